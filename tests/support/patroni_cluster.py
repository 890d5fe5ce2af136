"""Runs three PostgreSQL servers under Patroni, each on a simulated machine that can fail.

Machines 1 to 3 run the servers, and machine 4 runs Patroni's etcd. Clients run on the bridge's host,
which is machine 0. Each machine has its own network and process ids, which requires root.
"""

import contextlib
import json
import os
import secrets
import shutil
import signal
import subprocess
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.functional.namespaces import NETWORK, Namespaces
from tests.support.local_cluster import (
    ClusterFailed,
    awaiting_descendants,
    descendants,
    etcd_binary,
)
from tests.support.postgres_process import (
    USER,
    hand_over,
    postgres_programs,
    spawn,
    unprivileged,
)
from tests.support.programs import find_program
from tests.support.signals import signal_all

CLIENTS = 0
ETCD = 4
WAIT_SECONDS = 240.0
DYNAMIC_SETTINGS = {
    "synchronous_mode": True,
    "synchronous_mode_strict": True,
    # These are the shortest timings that Patroni accepts.
    "ttl": 20,
    "loop_wait": 1,
    "retry_timeout": 3,
    "primary_start_timeout": 0,
    "postgresql": {"use_pg_rewind": True, "use_slots": True},
}
_SMALL_SERVER = {"shared_buffers": "32MB", "dynamic_shared_memory_type": "mmap"}
_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def patroni_binary() -> str | None:
    """Return the path of Patroni, which the user `nobody` must be able to run."""
    return find_program("patroni")


class PatroniMachine:
    """One Patroni process and its PostgreSQL server."""

    def __init__(self, network: Namespaces, number: int, folder: Path) -> None:
        self.number = number
        self.name = f"db{number}"
        self.address = network.address(number)
        self.folder = folder / self.name
        self.log = folder / f"{self.name}.log"
        self.sockets = self.folder / "run"
        self._network = network
        self._process: subprocess.Popen[bytes] | None = None

    def configure(self, password: str, dynamic_settings: Mapping[str, object]) -> None:
        """Write Patroni's configuration file."""
        settings = {
            "scope": "ostraka",
            "name": self.name,
            "restapi": {"listen": f"{self.address}:8008"},
            "etcd3": {"hosts": f"{self._network.address(ETCD)}:2379"},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": dynamic_settings, "initdb": ["data-checksums", "no-sync"]},
            "postgresql": {
                "listen": f"{self.address}:5432",
                "data_dir": str(self.folder / "data"),
                "bin_dir": str(postgres_programs()),
                "pgpass": str(self.folder / "pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres", "password": password},
                    "replication": {"username": "replicator", "password": password},
                },
                "parameters": {"unix_socket_directories": str(self.sockets), **_SMALL_SERVER},
                "basebackup": [{"checkpoint": "fast"}],
                "pg_hba": [
                    "local all all trust",
                    f"host all,replication all {NETWORK}.0/24 scram-sha-256",
                ],
            },
        }
        self.folder.mkdir(mode=0o700)
        (self.folder / "patroni.yml").write_text(json.dumps(settings))

    def start(self) -> None:
        """Boot the machine, unless it is running."""
        if self._process is not None:
            return
        shutil.rmtree(self.sockets, ignore_errors=True)
        self.sockets.mkdir()
        hand_over(self.folder)
        patroni = unprivileged([str(patroni_binary()), self.folder / "patroni.yml"])
        isolated = ["unshare", "--pid", "--ipc", "--mount-proc", "--kill-child", *patroni]
        command = self._network.command(self.number, ["setpriv", "--pdeathsig=KILL", *isolated])
        self._process = spawn(command, self.log, {"PATH": os.environ["PATH"], "LC_ALL": "C"})

    def _pids(self, program: str = "") -> list[int]:
        """Return the machine's processes, or those that run one program."""
        found = []
        for pid in descendants(self._process.pid) if self._process else ():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if Path(f"/proc/{pid}/comm").read_text().startswith(program):
                    found.append(pid)
        return found

    def send_signal(self, number: signal.Signals, program: str = "") -> None:
        """Signal all of the machine's processes, or only those of `postgres` or `patroni`."""
        signal_all(self._pids(program), number)

    def kill(self) -> None:
        """Kill all of the machine's processes."""
        if self._process is not None:
            with awaiting_descendants(self._process.pid):
                self._process.kill()
                self._process.wait()
            self._process = None

    def sql(self, statements: str) -> str:
        """Run SQL as the superuser. This works even while the machine's network is cut."""
        psql = [str(postgres_programs() / "psql"), "-XqAt", "--set=ON_ERROR_STOP=1"]
        return subprocess.run(
            [*psql, f"host={self.sockets} port=5432 user=postgres dbname=postgres"],
            input=statements, stdout=subprocess.PIPE, text=True, check=True, timeout=WAIT_SECONDS,
        ).stdout.strip()  # fmt: skip

    def get(self, path: str) -> dict[str, Any]:
        """Return a response of Patroni's API, or {} if the request fails."""
        try:
            with _DIRECT.open(f"http://{self.address}:8008{path}", timeout=2) as response:
                return dict(json.load(response))
        except OSError:
            return {}


class PatroniCluster:
    """A cluster with an empty database at `url`. The caller must have entered `network`."""

    def __init__(self, network: Namespaces, folder: Path, *, is_synchronous: bool = True) -> None:
        self.machines = [PatroniMachine(network, number, folder) for number in (1, 2, 3)]
        self._network = network
        self._folder = folder
        self.is_synchronous = is_synchronous
        self._timeline = 1
        self._password = secrets.token_hex(12)
        self._etcd: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start all machines, and wait until both standbys follow the primary."""
        url = f"http://{self._network.address(ETCD)}:2379"
        etcd = ["setpriv", "--pdeathsig=KILL", etcd_binary(), "--unsafe-no-fsync"]
        etcd += ["--data-dir", str(self._folder / "etcd"), "--log-level", "warn"]
        etcd += ["--listen-client-urls", url, "--advertise-client-urls", url]
        self._etcd = spawn(self._network.command(ETCD, etcd), self._folder / "etcd.log")
        settings = {**DYNAMIC_SETTINGS, "synchronous_mode": self.is_synchronous}
        for machine in self.machines:
            machine.configure(self._password, settings)
            machine.start()
        primary, _ = self.wait_until_healthy()
        primary.sql(
            f"CREATE ROLE {USER} LOGIN PASSWORD '{self._password}';"
            f"CREATE DATABASE records OWNER {USER}"
        )

    def url(self, machines: Sequence[PatroniMachine] = ()) -> str:
        """Return the database's URL, which names these machines or all of them."""
        hosts = ",".join(f"{machine.address}:5432" for machine in machines or self.machines)
        return f"postgresql://{USER}:{self._password}@{hosts}/records"

    def wait_until_healthy(self) -> tuple[PatroniMachine, int]:
        """Wait until a failover is possible. Return the primary and its timeline."""

        def has_standbys(machine: PatroniMachine, status: Mapping[str, Any]) -> bool:
            streaming = [s for s in status.get("replication", ()) if s["state"] == "streaming"]
            roles = [member["role"] for member in machine.get("/cluster").get("members", ())]
            return len(streaming) == 2 and ("sync_standby" in roles or not self.is_synchronous)

        return self._wait_for_primary(self.machines, has_standbys)

    def wait_for_promotion(self, old: PatroniMachine, timeline: int) -> tuple[PatroniMachine, int]:
        """Wait until another machine is the primary of a later timeline, and return both."""
        others = [machine for machine in self.machines if machine is not old]
        return self._wait_for_primary(others, lambda _, status: status["timeline"] > timeline)

    def _wait_for_primary(
        self,
        machines: list[PatroniMachine],
        condition: Callable[[PatroniMachine, Mapping[str, Any]], bool],
    ) -> tuple[PatroniMachine, int]:
        until = time.monotonic() + WAIT_SECONDS
        while time.monotonic() < until:
            for machine in machines:
                status = machine.get("/primary")
                # A deposed primary still reports its role and its standbys for a while.
                if status.get("timeline", 0) >= self._timeline and condition(machine, status):
                    self._timeline = status["timeline"]
                    return machine, status["timeline"]
            time.sleep(1)
        logs = "\n".join(f"{m.name}:\n{m.log.read_text()[-2000:]}" for m in self.machines)
        raise ClusterFailed(f"Patroni did not reach the expected state.\n{logs}")

    def close(self) -> None:
        """Kill all processes."""
        for machine in self.machines:
            machine.kill()
        if self._etcd is not None:
            self._etcd.kill()
            self._etcd.wait()
