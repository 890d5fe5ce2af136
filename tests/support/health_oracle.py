"""Checks that `ostraka admin status` tells the truth about a running store.

`check` is cheap, and belongs after every fault that a test injects. `check_tolerance`,
`check_machine_can_stop` and `follow_advice` change the store, and are for scenario tests.
"""

import contextlib
import json
import os
import random
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from typer.testing import CliRunner

from ops.admin.status import StatusResponse
from ops.cli.admin.main import admin
from ops.health.result import Health, State
from tests.support.aws_session import SESSION
from tests.support.health_claims import Evidence, false_claims
from tests.support.local_cluster import LocalCluster
from tests.support.machines import PORT, START_SECONDS
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess

if TYPE_CHECKING:
    from tests.support.machines import Machine

SETTLE_SECONDS = 30.0
"""How long status may be wrong after a fault: the canary's interval and timeout, and a node's lease."""
BUCKET = "health-oracle"
"""Exists only while writes are tested."""
WRITE_SIZES = (1_000, 40_000, 700_000)
"""One for each way in which objects are stored: copies, shards in segments, shards in files."""
SAMPLE_OBJECTS = 12
"""`check` reads this many objects of each bucket."""


@dataclass(frozen=True, slots=True)
class HealthOracle:
    """Accesses a store as its users do: through an S3 endpoint and `ostraka admin`."""

    endpoint: str
    credentials: tuple[str, str]
    options: tuple[str, ...]
    """The options with which the operator runs `ostraka admin status`."""
    environment: dict[str, str]

    @classmethod
    def of_store(cls, store: StoreProcess) -> HealthOracle:
        """Return the oracle of `ostraka serve`."""
        access_key, secret_key = store.credentials
        root = {"OSTRAKA_ROOT_ACCESS_KEY": access_key, "OSTRAKA_ROOT_SECRET_KEY": secret_key}
        return cls(store.endpoint, store.credentials, ("--url", store.admin_url), root)

    @classmethod
    def of_cluster(cls, cluster: LocalCluster, gateway: int = 0) -> HealthOracle:
        """Return the oracle of one gateway of a cluster."""
        environment = cluster._environment_of("admin") | cluster._root()
        options = ("--url", cluster.admin_urls[gateway])
        return cls(cluster.endpoints[gateway], cluster.credentials, options, environment)

    @classmethod
    def of_machine(cls, machine: Machine, credentials: Path) -> HealthOracle:
        """Return the oracle of one machine of `ostraka up`."""
        root = json.loads(credentials.read_text())
        endpoint = f"http://{machine.address}:{PORT}"
        keys = (root["access_key"], root["secret_key"])
        return cls(endpoint, keys, (), {"OSTRAKA_DIR": str(machine.state)})

    def check(
        self,
        until: Callable[[Health], bool] = lambda _: True,
        *,
        reads_all: bool = False,
        seconds: float = 0,
    ) -> Health:
        """Wait until status agrees with real requests and `until` holds, and return its health.

        Raises AssertionError if that takes longer than `seconds`, by default `SETTLE_SECONDS`.
        """
        deadline = time.monotonic() + (seconds or SETTLE_SECONDS)
        while True:
            is_last_try = time.monotonic() > deadline
            health = self.read_health()
            if isinstance(health, str):
                wrong = f"status does not work: {health}"
            elif not until(health):
                wrong = "status does not report what the test expects"
            else:
                found = false_claims(health, self._evidence(health, reads_all=reads_all))
                if not found:
                    return health
                wrong = "; ".join(found.values())
            assert not is_last_try, f"{wrong}\n{health}"
            time.sleep(0.3)

    def check_tolerance(
        self, drives: Sequence[Path], restart: Callable[[], object], chance: random.Random
    ) -> int:
        """Remove as many of the online `drives` as status says may fail, and return that number.

        Every object must be readable without them, before and after `restart`. They are then put back.
        """
        claimed = self.check().tolerance.drives
        assert claimed is not None
        assert claimed >= 0
        with taken_away(chance.sample(list(drives), claimed)) as removed:
            for moment in ("before", "after"):
                if moment == "after":
                    restart()
                self.check(lambda health: health.reads_work, reads_all=True)
                error = self._read_error(reads_all=True)
                assert not error, f"without {removed}, {moment} a restart: {error}"

        def has_recovered(health: Health) -> bool:
            named = [drive.path for problem in health.problems for drive in problem.drives]
            is_back = not any(path.endswith(str(drive)) for path in named for drive in removed)
            return is_back and health.tolerance.drives == claimed

        self.check(has_recovered, seconds=4 * SETTLE_SECONDS)
        return claimed

    def await_ok(self, *, poll_seconds: float) -> Health:
        """Return the first health whose state is `ok`, without testing it."""
        deadline = time.monotonic() + START_SECONDS
        while isinstance(health := self.read_health(), str) or health.state is not State.OK:
            assert time.monotonic() < deadline, f"the state does not become ok\n{health}"
            time.sleep(poll_seconds)
        return health

    def check_machine_can_stop(self, stop: Callable[[], object]) -> None:
        """Call `stop` as soon as the state is `ok`, and assert that no request fails afterwards.

        `stop` must stop a machine other than this oracle's. Status gets no time to correct itself,
        and no request is retried, because a rolling upgrade acts on the first `ok`.
        """
        health = self.await_ok(poll_seconds=0.1)
        stop()
        error = self._read_error(reads_all=True) or self._write_error()
        evidence = Evidence(machine_loss_error=error and f"without one machine, {error}")
        found = false_claims(health, evidence)
        assert not found, f"{'; '.join(found.values())}\n{health}"

    def follow_advice(self, code: str, *, seconds: float = 0) -> str:
        """Wait for a problem, and run its command in a shell exactly as status prints it.

        Return the command's output.
        """
        lines: list[str] = []

        def is_printed(health: Health) -> bool:
            commands = [shlex.join(p.command) for p in health.problems if p.code == code]
            if not any(commands):
                return False
            printed = self._status().stdout.splitlines()
            lines[:] = [line for line in printed if line.strip().startswith(commands[0])]
            return bool(lines)

        self.check(is_printed, seconds=seconds)
        line = lines[0]
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        done = subprocess.run(
            ["/bin/sh", "-c", line],
            env=CLEAN_ENVIRONMENT | self.environment | {"PATH": path},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        output = done.stdout + done.stderr
        assert done.returncode == 0, f"`{line.strip()}` does not work as printed: {output}"
        return output

    def _status(self, *options: str) -> Any:
        return CliRunner().invoke(admin, ["status", *self.options, *options], env=self.environment)

    def read_health(self) -> Health | str:
        """Return the health that status reports now, or the output of a failed command."""
        done = self._status("--json")
        return health_in(json.loads(done.stdout)) if done.stdout else f"{done.output} {done}"

    def _evidence(self, health: Health, *, reads_all: bool) -> Evidence:
        if health.state is State.UNAVAILABLE and not health.writes_work:
            return Evidence()  # nothing is promised, and each request would wait for its timeout
        read_error = self._read_error(reads_all=reads_all) if health.reads_work else None
        return Evidence(read_error=read_error, write_error=self._write_error())

    def _client(self) -> Any:
        access_key, secret_key = self.credentials
        client = SESSION.client(
            "s3",
            endpoint_url=self.endpoint,
            aws_access_key_id=access_key,
            aws_secret_access_key=secret_key,
            region_name="us-east-1",
            config=Config(
                s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}, read_timeout=30
            ),
            verify=False,
        )
        return contextlib.closing(client)

    def _read_error(self, *, reads_all: bool) -> str:
        name = "ListBuckets"
        try:
            with self._client() as s3:
                for bucket in (each["Name"] for each in s3.list_buckets()["Buckets"]):
                    name = bucket
                    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
                    keys = [item["Key"] for page in pages for item in page.get("Contents", ())]
                    for key in keys if reads_all else keys[:: len(keys) // SAMPLE_OBJECTS + 1]:
                        name = f"{bucket}/{key}"
                        _read(s3, bucket, key)
        except (ClientError, BotoCoreError) as error:
            return f"{name}: {error}"
        return ""

    def _write_error(self) -> str:
        with self._client() as s3:
            try:
                with contextlib.suppress(s3.exceptions.BucketAlreadyOwnedByYou):
                    s3.create_bucket(Bucket=BUCKET)
                for size in WRITE_SIZES:
                    body = os.urandom(size)
                    s3.put_object(Bucket=BUCKET, Key=str(size), Body=body)
                    assert s3.get_object(Bucket=BUCKET, Key=str(size))["Body"].read() == body
            except (ClientError, BotoCoreError) as error:
                with contextlib.suppress(ClientError, BotoCoreError):  # the first error is reported
                    _delete_bucket(s3)
                return str(error)
            try:
                _delete_bucket(s3)
            except (ClientError, BotoCoreError) as error:
                return str(error)
        return ""


def _read(s3: Any, bucket: str, key: str) -> None:
    try:
        s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    except ClientError as error:
        # The object may have been deleted by the test's own load, or may need a customer's key.
        if error.response["ResponseMetadata"]["HTTPStatusCode"] >= 500:
            raise


def _delete_bucket(s3: Any) -> None:
    s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": str(n)} for n in WRITE_SIZES]})
    s3.delete_bucket(Bucket=BUCKET)


@contextlib.contextmanager
def taken_away(drives: Sequence[Path]) -> Iterator[Sequence[Path]]:
    """Move these drives' directories aside for the duration of the block."""
    moved = {drive: drive.rename(drive.with_name(f"{drive.name}.away")) for drive in drives}
    try:
        yield drives
    finally:
        for drive, aside in moved.items():
            aside.rename(drive)


def check_health(store: StoreProcess | LocalCluster) -> Health:
    """Check that the status of a store or a cluster agrees with real requests."""
    if isinstance(store, LocalCluster):
        return HealthOracle.of_cluster(store).check()
    return HealthOracle.of_store(store).check()


def check_recovery(store: StoreProcess) -> None:
    """Wait until status reports that writes work again, and check that claim.

    Each process reconnects on its own, so a client can write before status knows that it can.
    """
    HealthOracle.of_store(store).check(lambda health: health.writes_work)


def health_in(document: dict[str, Any]) -> Health:
    return StatusResponse.from_json(document).known_health()
