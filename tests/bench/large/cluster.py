"""A cluster of three machines that is kept between runs, with its records in etcd or PostgreSQL.

`LocalCluster` creates it. Later starts repeat the commands in its cluster.json, because a node that
listens on another port would change the cluster map.
"""

import json
import shutil
from pathlib import Path
from typing import Any

from ops.config.process_settings import ClusterSettings
from ops.store.cluster_settings import cluster_settings
from tests.bench._load import Target
from tests.bench.large.store import DRIVES, BenchmarkFailed, Store
from tests.support.cluster_clients import is_responding
from tests.support.cluster_on_postgres import SINGLE_SERVER
from tests.support.local_cluster import OSTRAKA, START_SECONDS, LocalCluster, Member, reserve_port
from tests.support.postgres_process import USER, PostgresCluster
from tests.support.store_process import CLEAN_ENVIRONMENT
from tests.support.waiting import eventually

MACHINES = 3
DATABASE = "records"
_PORT_OPTIONS = (
    *("--port", "--admin-port", "--listen", "--writer-listen"),
    *("--listen-client-urls", "--listen-peer-urls"),
)


class ClusterStore(Store):
    """Three nodes with two drives each, three keepers, one gateway and one etcd member."""

    is_cluster = True

    def __init__(self, directory: Path, size: int, *, has_postgres: bool) -> None:
        super().__init__(directory, size)
        self._data = directory / "data"
        self._has_postgres = has_postgres
        self._postgres: PostgresCluster | None = None
        self._layout: dict[str, Any] = {}
        self.drive = self._data / "node1" / "drive1"

    def _load_layout(self) -> None:
        file = self._data / "cluster.json"
        if not file.exists():
            self._create()
        self._layout = json.loads(file.read_text())
        for process in self._layout["processes"]:
            for option, value in zip(process["command"], process["command"][1:], strict=False):
                if option in _PORT_OPTIONS and not reserve_port(int(value.rpartition(":")[2])):
                    raise BenchmarkFailed(
                        f"{process['name']} of {self.directory} needs the port in `{option} {value}`,"
                        " which is in use. Stop the process that has it."
                    )
        root = json.loads(Path(self._layout["credentials_file"]).read_text())
        self.s3 = Target(self._layout["endpoints"][0], root["access_key"], root["secret_key"])
        self.admin_url = self._layout["admin"][0]

    def _create(self) -> None:
        shutil.rmtree(self._data, ignore_errors=True)
        self._empty_database()
        LocalCluster(
            self._data,
            etcd_members=1,
            nodes=MACHINES,
            drives_per_node=DRIVES // MACHINES,
            gateways=1,
            keepers=MACHINES,
            scheme="4+2",
            etcd_options=["--quota-backend-bytes", str(8 << 30)],
            database=self._postgres.url(DATABASE) if self._postgres else "",
            keeper_options=[SINGLE_SERVER] if self._postgres else [],
        ).start().stop()

    def _start_postgres(self) -> None:
        if self._has_postgres and self._postgres is None:
            folder, settings = self.directory / "postgres", {"shared_buffers": "512MB"}
            self._postgres = PostgresCluster(folder=folder, settings=settings)

    def _empty_database(self) -> None:
        if self._postgres is not None:
            self._postgres.primary.sql(
                f"DROP DATABASE IF EXISTS {DATABASE}; CREATE DATABASE {DATABASE} OWNER {USER}"
            )

    def _start_databases(self) -> None:
        self._start_postgres()
        if not self._layout:
            self._load_layout()
        if "etcd" in self.database_pids():
            return
        (command,) = [one["command"] for one in self._layout["processes"] if one["kind"] == "etcd"]
        log = self.directory / "log" / "etcd.log"
        self.members["etcd"] = Member("etcd", "etcd", tuple(command), log, CLEAN_ENVIRONMENT)
        self.members["etcd"].start()
        url = f"{self._layout['etcd'][0]}/health"
        eventually(lambda: is_responding(url), START_SECONDS, f"etcd does not start: see {log}")

    def _start_kinds(self, *kinds: str) -> list[Member]:
        """Start the Ostraka processes of these kinds that do not run, and return them."""
        started = []
        for one in self._layout["processes"]:
            if one["kind"] in kinds and one["name"] not in self.ostraka_pids():
                variables = dict(one["environment"])
                if self._postgres is not None and "OSTRAKA_METADATA" in variables:
                    variables["OSTRAKA_METADATA"] = self._postgres.url(DATABASE)
                words = one["command"][len(OSTRAKA) :]
                if self.state.has_spare_drive and one["name"] == f"node{MACHINES}":
                    words += ["--drive", str(self.spare_drive)]
                started.append(self._launch(one["name"], one["kind"], words, variables))
        return started

    def start(self) -> None:
        self._start_databases()
        # Without PostgreSQL, the nodes need no keeper, and the keepers should find all drives.
        first = self._start_kinds("node", *(["keeper"] if self._has_postgres else []))
        for member in first:
            member.await_output("ready ", self.timeout_seconds)
        for member in self._start_kinds("keeper", "gateway"):
            member.await_output("ready ", self.timeout_seconds)

    def stop(self) -> None:
        for kind in ("admin", "gateway", "keeper", "node", "etcd"):
            group = [member for member in self.members.values() if member.kind == kind]
            for member in group:
                if member.process is not None:
                    member.process.terminate()
            for member in group:
                member.stop()
        if self._postgres is not None:
            self._postgres.close()
            self._postgres = None

    def lose_metadata(self) -> None:
        """With PostgreSQL, only the database is lost. Start what the recovery commands need."""
        self.stop()
        self.save(has_lost_metadata=True, is_tidy=False)
        if not self._has_postgres and (self._data / "etcd1").exists():
            shutil.rmtree(self._data / "etcd1")
        self._start_databases()
        self._empty_database()

    def rebuild_metadata(self) -> None:
        if self._has_postgres:
            self._start_kinds("keeper")
        command = self.start_admin(
            "rebuild", "cluster", "--drive", self.drive, "--drives", str(DRIVES)
        )
        command.await_output(f"0 of {DRIVES} drives")
        self._start_kinds("node")
        self.finish_admin(command)

    def restore_backup(self, file: Path) -> None:
        if self._has_postgres:
            self._start_kinds("keeper")
        self.admin("backup", "restore", file)

    def adopt_empty_drive(self) -> None:
        if not any(self.drive.iterdir()):
            self.admin("drive", "adopt", self.drive, "--no-mount")

    @property
    def drive_owner(self) -> Member:
        return self.members["node1"]

    def database_pids(self) -> dict[str, int]:
        etcd = self.members.get("etcd")
        pids = {"etcd": etcd.process.pid} if etcd and etcd.process else {}
        return pids | ({"postgres": self._postgres.primary.pids()[0]} if self._postgres else {})

    def _location(self) -> tuple[Path | None, ClusterSettings | None]:
        key_file = Path(self._layout["cluster_key_file"])
        return None, cluster_settings(self._layout["etcd"], None, None, None, key_file)

    def _admin_environment(self) -> dict[str, str]:
        return {
            "OSTRAKA_ETCD": " ".join(self._layout["etcd"]),
            "OSTRAKA_CLUSTER_KEY_FILE": self._layout["cluster_key_file"],
            "OSTRAKA_ROOT_ACCESS_KEY": self.s3.access_key,
            "OSTRAKA_ROOT_SECRET_KEY": self.s3.secret_key,
        }

    def start_admin(self, *words: str | Path) -> Member:
        needs_url = words[0] != "rebuild" and words[1] not in ("restore", "adopt")
        return super().start_admin(*words, *(("--url", self.admin_url) if needs_url else ()))
