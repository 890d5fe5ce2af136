"""Runs `ostraka up` machines, each on its own loopback address."""

import json
import random
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from botocore.config import Config
from typer.testing import CliRunner

from ops.cli.admin.cluster_gateway import read_root_credentials
from ops.cli.admin.main import admin
from tests.support import warm_start
from tests.support.aws_session import SESSION
from tests.support.local_cluster import (
    assert_shards_cross_the_network,
    awaiting_descendants,
    etcd_binary,
    find_drive_users,
    runs_another_checkout,
)
from tests.support.store_process import CLEAN_ENVIRONMENT
from tests.support.waiting import eventually

PORT = 21_700
START_SECONDS = 60.0


class Machine:
    """One machine of a cluster. Its directory survives restarts."""

    def __init__(self, folder: Path, name: str, address: str, store: Path | None = None) -> None:
        """`store` is the directory of an existing `serve` store that the machine takes over."""
        self.folder, self.name, self.address = folder, name, address
        self.state = store or folder / "state"
        self.log = folder / "output"
        self.process: warm_start.WarmProcess | None = None
        self.etcd_program = etcd_binary()
        self.constants: dict[str, float] = {}
        self.environment: dict[str, str] = {}
        self.drives: tuple[Path, ...] = () if store else (folder / "d1", folder / "d2")
        for drive in self.drives:
            drive.mkdir(parents=True)

    @property
    def output(self) -> str:
        return self.log.read_text()

    def command(self, *options: str) -> list[str]:
        """Return the arguments of `ostraka up`. Only the first start needs the full set of
        options.
        """
        words = ["up", "--foreground", "--dir", str(self.state), *options]
        if not any((self.state / name).exists() for name in ("machine.json", "spare.json")):
            words += ["--name", self.name, "--address", self.address, "--bind", self.address]
            words += ["--port", str(PORT), "--admin-port", str(PORT + 1)]
            words += ["--cluster-port", str(PORT + 10), "--workers", "1"]
            words += [word for drive in self.drives for word in ("--drive", str(drive))]
            words += ["--etcd-program", self.etcd_program, "--accept-faulty-etcd"]
        return words

    def up(self, *options: str, constants: Mapping[str, float] | None = None) -> "Machine":
        with self.log.open("w") as log:
            number = log.fileno()
            self.process = warm_start.start(
                self.command(*options),
                CLEAN_ENVIRONMENT | self.environment,
                number,
                number,
                {**self.constants, **(constants or {})},
            )
        return self

    def await_output(self, words: str) -> None:
        """Wait until the machine's output contains `words`."""

        def has_printed() -> bool:
            assert self.process is not None
            assert words in self.output or self.process.poll() is None, self.output
            return words in self.output

        eventually(has_printed, START_SECONDS)

    def admin(self, *words: str) -> Any:
        """Run `ostraka admin … --json` as the machine's operator would, and return the decoded
        output.
        """
        # The command runs in this process, because starting an interpreter takes longer than the
        # command.
        done = CliRunner().invoke(admin, [*words, "--json"], env={"OSTRAKA_DIR": str(self.state)})
        assert done.exit_code == 0, done.output
        return json.loads(done.stdout)

    def invite(self) -> str:
        """Return a join token, taken from the command that `ostraka invite` prints."""
        eventually((self.state / "machine.json").exists, START_SECONDS)
        done = warm_start.run(["invite", "--dir", str(self.state)], CLEAN_ENVIRONMENT, 60)
        found = re.fullmatch(r"ostraka up --join (\S+) --drive …\n", done.stdout)
        assert found, done.stderr
        return found[1]

    def client(self, credentials: Path, region: str = "us-east-1") -> Any:
        """Return an S3 client for this machine's gateway, with root's credentials and no
        retries.
        """
        content = json.loads(credentials.read_text())
        return SESSION.client(
            "s3",
            endpoint_url=f"http://{self.address}:{PORT}",
            aws_access_key_id=content["access_key"],
            aws_secret_access_key=content["secret_key"],
            region_name=region,
            config=Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}),
        )

    def kill(self) -> None:
        """Kill the main process. Its children die with it, as in a power failure."""
        if self.process is not None:
            with awaiting_descendants(self.process.pid):
                self.process.kill()
                self.process.wait()
            self.process = None


def new_machines(folder: Path, count: int) -> list[Machine]:
    """Create machines on a random loopback network, so that parallel tests do not collide."""
    network = f"127.{random.randrange(1, 255)}.{random.randrange(255)}"
    return [
        Machine(folder / f"m{number}", f"m{number}", f"{network}.{number}")
        for number in range(1, count + 1)
    ]


def drive_users_of(machines: list[Machine]) -> dict[Path, list[str]]:
    """Return `find_drive_users` for the running machines of this release."""
    return find_drive_users(
        {
            str(machine.folder): machine.process.pid
            for machine in machines
            if machine.process is not None and not runs_another_checkout(machine.environment)
        }
    )


@contextmanager
def killed_at_the_end(machines: list[Machine]) -> Iterator[list[Machine]]:
    """Assert that the machines used the network, and kill them when the block ends."""
    try:
        yield machines
        assert_shards_cross_the_network(drive_users_of(machines))
    finally:
        for machine in machines:
            machine.kill()
        read_root_credentials.cache_clear()  # later tests run commands in this process too


def start_cluster(machines: list[Machine], *options: str) -> None:
    """Create a cluster on the first machine, join the others, and wait until all are ready."""
    first, *others = machines
    first.up(*options)
    for machine in others:
        machine.up("--join", first.invite())
    for machine in machines:
        machine.await_output("ready http://")
