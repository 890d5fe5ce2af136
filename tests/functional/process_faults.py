"""Kills and restarts the processes of a cluster under load."""

import itertools
import threading
import time
from collections.abc import Iterable
from types import TracebackType

from tests.support.cluster_clients import is_responding
from tests.support.health_oracle import check_health
from tests.support.local_cluster import LocalCluster, Member
from tests.support.waiting import eventually

READY_SECONDS = 60.0


def in_turn(cluster: LocalCluster, without: Iterable[str] = ()) -> list[str]:
    """Return the names of all processes, alternating between nodes, gateways, etcd and keepers."""
    kinds = ("node", "gateway", "etcd", "keeper")
    spared = set(without)
    ranks: list[list[str]] = [
        [m.name for m in cluster.members.values() if m.kind == kind and m.name not in spared]
        for kind in kinds
    ]
    rows = itertools.zip_longest(*ranks)
    return [name for row in rows for name in row if name is not None]


def start_again(cluster: LocalCluster, member: Member) -> None:
    """Start a stopped process with its last command, and wait until it is ready."""
    member.start()
    _await_ready(cluster, member)


def start_all(cluster: LocalCluster) -> None:
    """Start all processes of a stopped cluster, dependents last, and wait until they are ready."""
    for kinds in (("etcd",), ("node",), ("gateway", "keeper")):
        group = [member for member in cluster.members.values() if member.kind in kinds]
        for member in group:
            member.start()
        for member in group:
            _await_ready(cluster, member)


def _await_ready(cluster: LocalCluster, member: Member) -> None:
    match member.kind:
        case "etcd":
            url = cluster.etcd_urls[int(member.name.removeprefix("etcd")) - 1]
            eventually(lambda: is_responding(f"{url}/health"), READY_SECONDS)
        case "gateway":
            url = cluster.admin_urls[int(member.name.removeprefix("gateway")) - 1]
            eventually(lambda: is_responding(f"{url}/health/ready"), READY_SECONDS)
        case _:
            member.await_output("ready ", READY_SECONDS)


class Killer:
    """Kills and restarts one process after another while the block runs."""

    def __init__(
        self, cluster: LocalCluster, victims: Iterable[str], *, away_seconds: float = 2.0
    ) -> None:
        self._cluster = cluster
        self._victims = itertools.cycle(victims)
        self._away_seconds = away_seconds
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._work)
        self._failure: BaseException | None = None
        self.killed: list[str] = []

    def __enter__(self) -> Killer:
        self._thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._stop.set()
        self._thread.join()
        if error is None and self._failure is not None:
            raise self._failure
        if error is None:
            check_health(self._cluster)

    def await_first_kill(self) -> None:
        eventually(lambda: bool(self.killed), READY_SECONDS)

    def _work(self) -> None:
        try:
            while not self._stop.is_set():
                member = self._cluster.members[next(self._victims)]
                member.kill()
                self.killed.append(member.name)
                # Always restart the process, so that only one is down at a time.
                time.sleep(self._away_seconds)
                start_again(self._cluster, member)
                self._stop.wait(self._away_seconds)
        except BaseException as failure:
            self._failure = failure
