"""A store that is kept in a directory between runs, and its variant for `ostraka serve`."""

import hashlib
import http.client
import json
import pkgutil
import shutil
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, TypeVar

import msgspec
from anyio.from_thread import start_blocking_portal

from ops.admin.status import StatusResponse
from ops.config.environment import SCRUB_PASS_SECONDS
from ops.config.process_settings import ClusterSettings
from ops.health.result import State
from ops.rebuild.targets import connect_store
from ops.store.directory import load_directory
from placement.metastore.interface import Metastore
from tests.bench._load import Signer, Target
from tests.bench.large import launcher
from tests.support.local_cluster import Member, free_ports
from tests.support.store_process import CLEAN_ENVIRONMENT

T = TypeVar("T")
MetadataCall = Callable[[Callable[[Metastore], Awaitable[Any]]], Any]
DRIVES = 6
REPORT_SECONDS = 60.0
QUICK_HANDOVER = {"ops.keeper.framework.elections.SETTLE_SECONDS": 1.0}
"""Lets the keepers spread their jobs before a measurement begins."""
SLOWEST_SCRUB = {SCRUB_PASS_SECONDS: str(366 * 86_400)}


class BenchmarkFailed(Exception):
    """A store did not do what a step expected."""


class KeptState(msgspec.Struct):
    """What a later run needs to bring a store back to its size. It is saved before each change."""

    filled: int = 0
    extra: int = 0
    """The number of objects beyond the store's size that may exist."""
    is_tidy: bool = False
    has_lost_metadata: bool = False
    has_spare_drive: bool = False
    has_history: bool = False
    has_ldap: bool = False


class Store(ABC):
    """The processes of one store, which should hold `size` objects."""

    is_cluster = False
    drive: Path
    """The drive that steps damage. It is known after the first start."""
    s3: Target
    admin_url: str

    def __init__(self, directory: Path, size: int) -> None:
        self.directory, self.size = directory, size
        self.spare_drive = directory / "spare-drive"
        self.members: dict[str, Member] = {}
        self.environment: dict[str, str] = {}
        self.usual_constants: Mapping[str, float] = {}
        self.timeout_seconds = 600 + size / 100
        self._state_file = directory / "state.json"
        self.state = KeptState()
        if self._state_file.exists():
            self.state = msgspec.json.decode(self._state_file.read_bytes(), type=KeptState)
        (directory / "log").mkdir(parents=True, exist_ok=True)

    def save(self, **changes: Any) -> None:
        self.state = msgspec.structs.replace(self.state, **changes)
        new = self._state_file.with_suffix(".new")
        new.write_bytes(msgspec.json.encode(self.state))
        new.replace(self._state_file)

    def report(self, text: str) -> None:
        print(f"{time.strftime('%H:%M:%S')} {self.directory.name}: {text}", file=sys.stderr)

    # -- Processes --

    @contextmanager
    def configured(
        self,
        constants: Mapping[str, float] | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> Iterator[None]:
        """Apply the settings to the processes that the block starts, and stop all at its end."""
        changed = {**QUICK_HANDOVER, **self.usual_constants, **(constants or {})}
        for name in changed:
            pkgutil.resolve_name(name)  # raises if the constant was renamed
        overrides = {launcher.CONSTANTS: json.dumps(changed)}
        self.environment = {**SLOWEST_SCRUB, **overrides, **(environment or {})}
        try:
            yield
        finally:
            self.stop()

    @abstractmethod
    def start(self) -> None:
        """Start the processes that do not run, and wait until the store accepts requests."""

    @abstractmethod
    def stop(self) -> None: ...

    @abstractmethod
    def lose_metadata(self) -> None:
        """Stop the store and delete its metadata."""

    @abstractmethod
    def rebuild_metadata(self) -> None:
        """Rebuild lost metadata from the drives."""

    @abstractmethod
    def restore_backup(self, file: Path) -> None:
        """Restore lost metadata from a backup."""

    @abstractmethod
    def adopt_empty_drive(self) -> None:
        """Put `drive` into use if it is empty."""

    @property
    @abstractmethod
    def drive_owner(self) -> Member:
        """The process that has `drive`."""

    @abstractmethod
    def _location(self) -> tuple[Path | None, ClusterSettings | None]:
        """Return the arguments of `connect_store`."""

    @abstractmethod
    def _admin_environment(self) -> dict[str, str]: ...

    def database_pids(self) -> dict[str, int]:
        """Return the main processes of etcd and PostgreSQL, by name."""
        return {}

    def ostraka_pids(self) -> dict[str, int]:
        """Return the main processes of the running Ostraka commands, by name."""
        members = list(self.members.values())
        return {m.name: p.pid for m in members if (p := m.process) and m.kind != "etcd"}

    def _launch(self, name: str, kind: str, words: list[str], variables: dict[str, str]) -> Member:
        log, environment = self.directory / "log" / f"{name}.log", CLEAN_ENVIRONMENT | variables
        member = Member(name, kind, (*launcher.COMMAND, *words), log, environment)
        member.environment |= self.environment
        self.members[name] = member
        member.start()
        return member

    # -- Operation --

    def start_admin(self, *words: str | Path) -> Member:
        arguments = ["admin", *map(str, words)]
        return self._launch("admin", "admin", arguments, self._admin_environment())

    def finish_admin(self, command: Member) -> str:
        """Wait until a command of `start_admin` has succeeded, and return its output."""
        assert command.process is not None
        try:
            if command.process.wait(self.timeout_seconds):
                raise BenchmarkFailed(command.describe())
        finally:
            command.kill()
        return command.output

    def admin(self, *words: str | Path) -> str:
        return self.finish_admin(self.start_admin(*words))

    @contextmanager
    def open_metadata(self) -> Iterator[MetadataCall]:
        """Yield a function that runs a coroutine function on the running store's metadata."""
        with (
            start_blocking_portal() as portal,
            portal.wrap_async_context_manager(connect_store(*self._location())) as clients,
        ):
            yield lambda work: portal.call(work, clients.metastore)

    def read_status(self) -> StatusResponse | None:
        """Return the store's status, or None if the admin port cannot give it yet."""
        target, path = (
            Target(self.admin_url, self.s3.access_key, self.s3.secret_key),
            "/api/v1/status",
        )
        headers = Signer(target).headers("GET", path, payload=hashlib.sha256().hexdigest())
        try:
            with closing(target.connect()) as connection:
                connection.request("GET", path, headers=headers)
                response = connection.getresponse()
                body = response.read()
        except OSError, http.client.HTTPException:
            return None
        if response.status == 503:
            return None
        if response.status != 200:
            raise BenchmarkFailed(f"status failed with {response.status}: {body[:300]!r}")
        return StatusResponse.from_json(json.loads(body))

    def wait_for(
        self, what: str, read: Callable[[StatusResponse], T | None], poll_seconds: float = 0.5
    ) -> T:
        """Poll the status until `read` returns a true value, and return that value."""
        began = reported = time.monotonic()
        while True:
            for member in self.members.values():
                if member.process is not None and member.process.poll() is not None:
                    raise BenchmarkFailed(member.describe())
            status = self.read_status()
            if status is not None and (found := read(status)):
                return found
            if (now := time.monotonic()) - reported > REPORT_SECONDS:
                reported = now
                problems = status.known_health().problems if status else ()
                state = f"{status.state if status else 'no status'}: {' '.join(p.code for p in problems)}"
                self.report(f"waiting for {what} since {now - began:.0f} s ({state})")
                if now - began > self.timeout_seconds:
                    raise BenchmarkFailed(f"gave up waiting for {what} ({state})")
            time.sleep(poll_seconds)

    def wait_until_ok(self, poll_seconds: float = 0.5) -> StatusResponse:
        return self.wait_for("ok", lambda s: s if s.state is State.OK else None, poll_seconds)


class ServeStore(Store):
    """`ostraka serve` with six drives, 4+2 and one worker."""

    def __init__(self, directory: Path, size: int) -> None:
        super().__init__(directory, size)
        self._data = directory / "data"
        self._ports = free_ports(2)
        self.admin_url = f"http://127.0.0.1:{self._ports[1]}"

    def start(self) -> None:
        if "serve" in self.ostraka_pids():
            return
        words = ["serve", str(self._data), "--workers", "1", "--log-level", "info"]
        words += ["--port", str(self._ports[0]), "--admin-port", str(self._ports[1])]
        self._launch("serve", "serve", words, {}).await_output("ready ", self.timeout_seconds)
        root = json.loads((self._data / "credentials.json").read_text())
        endpoint = f"http://127.0.0.1:{self._ports[0]}"
        self.s3 = Target(endpoint, root["access_key"], root["secret_key"])
        self.drive = Path(load_directory(self._data).drives[0].path)

    def stop(self) -> None:
        for member in self.members.values():
            member.stop()

    def lose_metadata(self) -> None:
        self.stop()
        self.save(has_lost_metadata=True, is_tidy=False)
        if (self._data / "metadata").exists():
            shutil.rmtree(self._data / "metadata")

    def rebuild_metadata(self) -> None:
        self.admin("rebuild", "directory", self._data)

    def restore_backup(self, file: Path) -> None:
        self.admin("backup", "restore", file, self._data)

    def adopt_empty_drive(self) -> None:
        """`serve` adopts the drives inside its directory by itself."""
        self.drive.mkdir(exist_ok=True)

    @property
    def drive_owner(self) -> Member:
        return self.members["serve"]

    def _location(self) -> tuple[Path | None, ClusterSettings | None]:
        return self._data, None

    def _admin_environment(self) -> dict[str, str]:
        return {}

    def start_admin(self, *words: str | Path) -> Member:
        is_running = "serve" in self.ostraka_pids()
        return super().start_admin(*words, *(("--dir", self._data) if is_running else ()))
