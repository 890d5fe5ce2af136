"""Runs `ostraka up` machines, each on its own loopback address."""

import json
import random
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from botocore.config import Config
from typer.testing import CliRunner

from ops.cli.admin.cluster_gateway import read_root_credentials
from ops.cli.admin.main import admin
from placement.metastore.etcd.versions import worst_known_bug
from tests.support import warm_start
from tests.support.aws_session import SESSION
from tests.support.local_cluster import (
    accepted_variables,
    assert_shards_cross_the_network,
    awaiting_descendants,
    etcd_binary,
    find_drive_users,
    runs_another_checkout,
)
from tests.support.programs import etcd_version
from tests.support.releases import with_matching_python
from tests.support.store_process import CLEAN_ENVIRONMENT, PROGRAM
from tests.support.waiting import eventually

PORT = 21_700
START_SECONDS = 120.0


def etcd_options(program: str) -> list[str]:
    """Return the options of `ostraka up` that select this etcd, and accept it if it has known bugs."""
    is_faulty = worst_known_bug(etcd_version(program))
    return ["--etcd-program", program, *(["--accept-faulty-etcd"] if is_faulty else [])]


class Machine:
    """One machine of a cluster. Its directory survives restarts."""

    def __init__(self, folder: Path, name: str, address: str, store: Path | None = None) -> None:
        """`store` is the directory of an existing `serve` store that the machine takes over."""
        self.folder, self.name, self.address = folder, name, address
        self.state = store or folder / "state"
        self.log = folder / "output"
        self.process: warm_start.WarmProcess | subprocess.Popen[bytes] | None = None
        self.etcd_program = etcd_binary()
        self.constants: dict[str, float] = {}
        self.environment: dict[str, str] = {}
        """With PYTHONPATH, the machine runs the code in that directory, and ignores `constants`."""
        self.launcher: tuple[str, ...] = ()
        """A command prefix, such as `unshare`, for a machine that runs with PYTHONPATH."""
        self.drives: tuple[Path, ...] = () if store else (folder / "d1", folder / "d2")
        for drive in self.drives:
            drive.mkdir(parents=True)

    @property
    def output(self) -> str:
        return self.log.read_text()

    @property
    def url(self) -> str:
        return f"http://{self.address}:{PORT}"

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
            words += etcd_options(self.etcd_program)
        return words

    def up(self, *options: str, constants: Mapping[str, float] | None = None) -> Machine:
        words, environment = self.command(*options), CLEAN_ENVIRONMENT | self.environment
        with self.log.open("w") as log:
            if runs_another_checkout(self.environment):
                command = [*self.launcher, sys.executable, "-P", "-c", PROGRAM, *words]
                self.process = subprocess.Popen(
                    with_matching_python(command, environment),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    env=accepted_variables(environment),
                    start_new_session=True,
                )
            else:
                constants = {**self.constants, **(constants or {})}
                number = log.fileno()
                self.process = warm_start.start(words, environment, number, number, constants)
        return self

    def await_output(self, words: str) -> None:
        """Wait until the machine's output contains `words`."""

        def has_printed() -> bool:
            assert self.process is not None
            assert self.process.poll() is None or words in self.output, f"{self.name} has exited"
            return words in self.output

        try:
            eventually(has_printed, START_SECONDS, f"{self.name} did not print {words!r}")
        except AssertionError as error:
            error.add_note(self.output[-4000:])
            raise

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
            endpoint_url=self.url,
            aws_access_key_id=content["access_key"],
            aws_secret_access_key=content["secret_key"],
            region_name=region,
            config=Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}),
        )

    def stop(self) -> None:
        """Stop the machine as systemd does."""
        assert self.process is not None
        self.process.terminate()
        assert self.process.wait(START_SECONDS) == 0, self.output
        self.process = None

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
