"""Runs a real `ostraka serve` for tests, as its own process group on free ports."""

import contextlib
import functools
import json
import os
import re
import select
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import typer.testing
from botocore.config import Config
from typer.testing import CliRunner, Result

from ops.cli.admin.main import admin
from ops.config.environment import NODE_PROCESSES
from tests.support import warm_start
from tests.support.aws_session import SESSION
from tests.support.local_cluster import accepted_variables, free_ports, kill_group
from tests.support.releases import with_matching_python
from tests.support.warm_start import WarmProcess

# Else each command that a test runs in this process builds the parsers of all of them first.
typer.testing._get_command = functools.cache(typer.testing._get_command)  # type: ignore[attr-defined]

PROGRAM = "from ops.cli import main; getattr(main, 'main', main)()"
"""Also starts checkouts of earlier releases, in which `ops.cli.main` is the function itself."""
CLEAN_ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith(("OSTRAKA_", "AWS_", "S3_")) or name == NODE_PROCESSES
}

NO_WAITING_FOR_LIMITS = {"gateway.tenants.allowances.WAITING_REQUESTS_MAX": 0.0}
"""Constants with which each request over a rate limit shows as an error."""


@dataclass
class StoreProcess:
    """Starts, kills and restarts one store. `options` are passed to `ostraka serve` unchanged."""

    directory: Path
    options: tuple[str, ...] = ()
    environment: dict[str, str] = field(default_factory=dict)
    started_in: Path | None = None
    """The working directory, or None for that of the tests."""
    launcher: tuple[str, ...] = ()
    """A command prefix, such as `env` or `unshare`."""
    descriptors: tuple[int, ...] = ()
    """File descriptors that the store inherits."""
    constants: dict[str, float] = field(default_factory=dict)
    """Module constants to override, by qualified name. Tests use this to shorten intervals."""
    program: Path | None = None
    """An installed `ostraka` to run instead of this checkout."""
    process: subprocess.Popen[bytes] | WarmProcess | None = None
    endpoint: str = ""
    admin_url: str = ""
    output: str = ""
    _stdout: int = -1

    def start(self, timeout_seconds: float = 60) -> StoreProcess:
        """Start the store and wait until it is ready, or fail with its output.

        A restart uses the same ports. They are reserved, because any connection could take an
        ephemeral port while the store is stopped.
        """
        port, admin = (
            url.rpartition(":")[2] or str(free_ports(1)[0])
            for url in (self.endpoint, self.admin_url)
        )
        words = [
            "serve", str(self.directory), "--port", port, "--admin-port", admin, *self.options
        ]  # fmt: skip
        environment = {**CLEAN_ENVIRONMENT, **self.environment}
        if self.program:  # it may be an earlier release
            environment.pop(NODE_PROCESSES, None)
        self._stdout, output = os.pipe()
        try:
            if self.launcher or self.started_in or self.descriptors or self.program:
                program = [self.program] if self.program else [sys.executable, "-P", "-c", PROGRAM]
                self.process = subprocess.Popen(
                    with_matching_python([*self.launcher, *program, *words], environment),
                    stdout=output,
                    stderr=output,
                    env=accepted_variables(environment),
                    cwd=self.started_in,
                    start_new_session=True,
                    pass_fds=self.descriptors,
                )
            else:
                self.process = warm_start.start(words, environment, output, output, self.constants)
        finally:
            os.close(output)
        self.output = ""
        end = time.monotonic() + timeout_seconds
        while "my-bucket" not in self.output:
            assert time.monotonic() < end, f"not ready in time:\n{self.output}"
            self.read(0.2)
            if self.process.poll() is not None:
                self.read(0.2)
                raise AssertionError(f"ended with {self.process.returncode}:\n{self.output}")
        self.endpoint = self._announced(r"^ready (\S+)$")
        self.admin_url = self._announced(r"^admin (\S+)")
        return self

    def _announced(self, pattern: str) -> str:
        found = re.search(pattern, self.output, re.MULTILINE)
        assert found is not None, self.output
        return found[1]

    def read(self, seconds: float) -> None:
        """Append what the store has printed to `output`."""
        ready, _, _ = select.select([self._stdout], [], [], seconds)
        if ready:
            self.output += os.read(self._stdout, 65536).decode(errors="replace")

    def run_to_end(self, timeout_seconds: float = 30) -> tuple[int, str]:
        """Run a start that is expected to fail, and return its exit status and output."""
        done = warm_start.run(
            ["serve", str(self.directory), "--port", "0", "--admin-port", "0", *self.options],
            {**CLEAN_ENVIRONMENT, **self.environment},
            timeout_seconds,
        )
        return done.returncode, done.stdout + done.stderr

    def stop(self, timeout_seconds: float = 45) -> int:
        """Stop the store with SIGTERM and return its exit status."""
        assert self.process is not None
        self.process.terminate()
        try:
            return self.process.wait(timeout_seconds)
        finally:
            self.kill()

    def kill(self) -> None:
        """Kill the whole process group with SIGKILL."""
        if self.process is None:
            return
        kill_group(self.process)
        os.close(self._stdout)
        self.process = None

    @property
    def credentials(self) -> tuple[str, str]:
        """Access key and secret key of root."""
        if "OSTRAKA_ROOT_ACCESS_KEY" in self.environment:
            return (
                self.environment["OSTRAKA_ROOT_ACCESS_KEY"],
                self.environment["OSTRAKA_ROOT_SECRET_KEY"],
            )
        content = json.loads((self.directory / "credentials.json").read_text())
        return content["access_key"], content["secret_key"]

    def client(
        self, access_key: str | None = None, secret_key: str | None = None, **config: Any
    ) -> Any:
        """Return a boto3 client that does not retry."""
        root_access, root_secret = self.credentials
        settings = {
            "s3": {"addressing_style": "path"},
            "retries": {"total_max_attempts": 1},
            "signature_version": "s3v4",
            "connect_timeout": 5,
            "read_timeout": 60,
            "max_pool_connections": 64,
            **config,
        }
        return SESSION.client(
            "s3",
            endpoint_url=self.endpoint,
            aws_access_key_id=access_key or root_access,
            aws_secret_access_key=secret_key or root_secret,
            region_name="us-east-1",
            config=Config(**settings),
            verify=False,
        )

    def admin(self, *arguments: str) -> Any:
        """Run `ostraka admin … --json` against this store and return the decoded output."""
        done = self.run_admin(*arguments, "--json")
        assert done.exit_code == 0, done.output
        return json.loads(done.stdout)

    def refused(self, *arguments: str) -> str:
        """Run an `ostraka admin` command that must fail, and return its error message."""
        done = self.run_admin(*arguments)
        assert done.exit_code == 1, done.output
        return done.stderr

    def run_admin(self, *arguments: str) -> Result:
        """Run an `ostraka admin` command against this store."""
        # The command runs in this process, because starting an interpreter takes longer than the
        # command.
        access_key, secret_key = self.credentials
        return CliRunner().invoke(
            admin,
            [*arguments, "--url", self.admin_url],
            env={"OSTRAKA_ROOT_ACCESS_KEY": access_key, "OSTRAKA_ROOT_SECRET_KEY": secret_key},
        )

    def run_admin_offline(self, *arguments: str) -> Result:
        """Run an `ostraka admin` command that does not contact a running store."""
        return CliRunner().invoke(admin, [*arguments])

    def metrics(self) -> dict[str, float]:
        """Return all samples of /metrics, keyed by name and labels as printed."""
        with urllib.request.urlopen(f"{self.admin_url}/metrics", timeout=10) as response:
            lines = response.read().decode().splitlines()
        samples = (line.rpartition(" ") for line in lines if not line.startswith("#"))
        return {name: float(value) for name, _, value in samples}


@contextlib.contextmanager
def served(
    directory: Path,
    options: tuple[str, ...] = (),
    environment: dict[str, str] | None = None,
    constants: dict[str, float] | None = None,
) -> Iterator[StoreProcess]:
    """Run a store for the duration of the block, and check that it stops cleanly."""
    running = StoreProcess(directory, options, environment or {}, constants=constants or {})
    try:
        yield running.start()
        assert running.stop() == 0, running.output
    finally:
        running.kill()


@contextlib.contextmanager
def served_until_killed(
    directory: Path, options: tuple[str, ...] = (), environment: dict[str, str] | None = None
) -> Iterator[StoreProcess]:
    """Run a store that the test may stop or damage, and kill it when the block ends."""
    running = StoreProcess(directory, options, environment or {})
    try:
        yield running.start()
    finally:
        running.kill()


def processes_of(store: StoreProcess, role: str) -> list[int]:
    """Return the PIDs of the store's processes with this role."""
    assert store.process is not None
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                name = (entry / "cmdline").read_text()
                parent = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
            except OSError:
                continue
            if parent == store.process.pid and name.startswith(f"ostraka {role}"):
                found.append(int(entry.name))
    return sorted(found)
