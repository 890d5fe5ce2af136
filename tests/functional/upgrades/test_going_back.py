"""An upgrade can be undone until the operator finishes it."""

import hashlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.functional.store_contents import contents, differences, fill, fill_extended
from tests.functional.upgrades.test_cluster_upgrade import (
    SETTLE_SECONDS,
    SETTLED,
    OldCluster,
    load_through,
)
from tests.support.cluster_clients import (
    BUCKET,
    Clients,
    admin,
    check_all,
    client_of,
    is_responding,
    put_all_sizes,
)
from tests.support.compiled_sources import PACKAGES
from tests.support.health_oracle import HealthOracle
from tests.support.local_cluster import ClusterFailed, LocalCluster
from tests.support.releases import LAST_RELEASE, extract_release
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(600)
UNFINISHED = {"number": 6, "oldest_release": "0.3.0", "is_upgrade_finished": False}
FINISHED = {"number": 7, "oldest_release": "0.4.0", "is_upgrade_finished": True}


def problems_of(status):
    return {problem["code"]: problem for problem in status["health"]["problems"]}


@pytest.mark.faults
def test_serve_goes_back_until_the_upgrade_is_finished(tmp_path: Path) -> None:
    release = extract_release(LAST_RELEASE, tmp_path / "release", *PACKAGES)
    environment = {"PYTHONPATH": str(release), "PYTHONDONTWRITEBYTECODE": ""}
    directory = tmp_path / "store"
    old = StoreProcess(directory, ("--workers", "1"), environment, started_in=tmp_path)
    try:
        fill(old.start())
        assert old.stop() == 0
        old.options += ("--scheme", "3+2")
        old.start().admin("drive", "drain", str(directory / "drive6"))  # it can never finish
        assert old.stop() == 0
        with served(directory) as new:
            assert new.admin("status")["format"]["number"] == 2
            oracle = HealthOracle.of_store(new)
            oracle.check(lambda health: health.has("drain_blocked"), seconds=SETTLE_SECONDS)
            oracle.follow_advice("drain_blocked")
            oracle.check(lambda health: health.state == "ok", seconds=SETTLE_SECONDS)
            fill_extended(new)
            status = new.admin("status")
            assert status["format"] == UNFINISHED
            command = problems_of(status)["upgrade_unfinished"]["command"]
            assert command[:4] == ["ostraka", "admin", "upgrade", "finish"]
            expected = contents(new)
        assert differences(expected, contents(old.start())) == []
        assert old.stop() == 0
        with served(directory) as new:
            assert new.admin("upgrade", "finish") == new.admin("upgrade", "finish") == FINISHED
            assert "upgrade_unfinished" not in problems_of(new.admin("status"))
        with pytest.raises(AssertionError, match="newer version"):
            old.start()
    finally:
        old.kill()
    with served(directory) as new:
        assert differences(expected, contents(new)) == []


class GatewayLoad:
    """A client without retries for each gateway, which pauses only while its gateway restarts."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._gateways = {f"gateway{n + 1}": client_of(cluster, n) for n in range(2)}
        self._started: list[Clients] = []
        self._running: dict[str, Clients] = {}
        self._stacks = {name: ExitStack() for name in self._gateways}
        self._log = b""
        for name in self._gateways:
            self._start(name)

    def _start(self, name: str) -> None:
        prefix = f"load {len(self._started)} of {name}"
        clients = Clients(self._gateways[name], prefix, threads=1, pause_seconds=0.2)
        self._started.append(clients)
        self._running[name] = self._stacks[name].enter_context(clients)

    def close(self) -> None:
        for stack in self._stacks.values():
            stack.close()

    @contextmanager
    def avoiding(self, name: str) -> Iterator[None]:
        """Send no requests to this process during the block, if it is a gateway."""
        if name in self._gateways:
            self._stacks[name].close()
        yield
        if name in self._gateways:
            self._start(name)

    def check_progress(self) -> None:
        """Append to one object through each gateway, and wait for a write of each client."""
        before = [(each, len(each.acknowledged)) for each in self._running.values()]
        for s3 in self._gateways.values():
            lines = b"offset %d\n" % len(self._log) * 2000
            s3.put_object(Bucket=BUCKET, Key="log", Body=lines, WriteOffsetBytes=len(self._log))
            self._log += lines
        eventually(lambda: all(c.errors or len(c.acknowledged) > n for c, n in before), 60)
        self._check({})

    def check_all_writes(self) -> None:
        """Read every acknowledged write through each gateway."""
        digests: dict[str, str] = {}
        for clients in self._started:
            digests |= clients.acknowledged
        self._check(digests)

    def _check(self, digests: dict[str, str]) -> None:
        for s3 in self._gateways.values():
            check_all(s3, digests | {"log": hashlib.sha256(self._log).hexdigest()})
        assert [error for clients in self._started for error in clients.errors] == []


@pytest.mark.soak
@pytest.mark.timeout(1200)
def test_a_cluster_under_load_upgrades_goes_back_upgrades_and_finishes(tmp_path: Path) -> None:
    cluster = OldCluster(tmp_path, LAST_RELEASE, nodes=3, gateways=2)

    def restart_all(restart: Callable[[str], None]) -> None:
        for name in ("keeper", "node1", "node2", "node3", "gateway1", "gateway2"):
            print(restart.__name__, name)
            with load.avoiding(name):
                restart(name)
            for url in cluster.node_urls:
                eventually(partial(is_responding, url + SETTLED), SETTLE_SECONDS)
            load.check_progress()

    with cluster:
        client_of(cluster).create_bucket(Bucket=BUCKET)
        admin(cluster, "bucket", "compression", BUCKET, "on", "--url", cluster.admin_urls[0])
        with closing(GatewayLoad(cluster)) as load:
            load.check_progress()
            restart_all(cluster.upgrade)
            assert cluster.new_admin("status")["format"] == UNFINISHED
            restart_all(cluster.go_back)
            load.check_all_writes()
            restart_all(cluster.upgrade)
            assert cluster.new_admin("upgrade", "finish", "--wait", "60s") == FINISHED
            load.check_progress()
            HealthOracle.of_cluster(cluster).check(
                lambda health: health.state == "ok" and not health.has("upgrade_unfinished"),
                seconds=SETTLE_SECONDS,
            )
        load.check_all_writes()


class TwoZoneCluster(OldCluster):
    """Three nodes in the zones a, a and b."""

    def _member(self, name, kind, command):
        zone = ("--zone", "b" if name == "node3" else "a") if kind == "node" else ()
        return super()._member(name, kind, (*command, *zone))


@pytest.mark.faults
def test_a_cluster_in_two_zones_is_balanced_goes_back_and_is_finished(tmp_path: Path) -> None:
    cluster = TwoZoneCluster(tmp_path, LAST_RELEASE, nodes=3, gateways=1, drives_per_node=3)
    nodes = ("node1", "node2", "node3")

    def problems():
        return problems_of(cluster.new_admin("status"))

    try:
        cluster.start()
        s3 = client_of(cluster)
        s3.create_bucket(Bucket=BUCKET)
        digests = put_all_sizes(s3, "old")
        for name in ("gateway1", "keeper", *nodes[:2]):
            cluster.upgrade(name)
        with pytest.raises(ClusterFailed, match=r"UpgradeIncomplete.*host3"):
            cluster.new_admin("upgrade", "finish")
        cluster.upgrade("node3")
        eventually(lambda: "upgrade_unfinished" in problems(), SETTLE_SECONDS)
        assert problems()["zones_cost_machine"]["command"][2:] == ["map", "balance"]
        with pytest.raises(ClusterFailed, match='"may_change": false'):
            cluster.new_admin("ok-to-stop", "host3", "--wait", "10m")

        with load_through(s3, "balancing", digests):
            assert LocalCluster.admin(cluster, "map", "balance")["moved_share"] > 0.1
            assert cluster.new_admin("ok-to-stop", "host3", "--wait", "100s")["ok"]
            cluster.members["node3"].stop()
        for name in ("gateway1", "keeper", *nodes[:2]):
            cluster.go_back(name)
        eventually(partial(serves_all, s3, digests), SETTLE_SECONDS)
        cluster.go_back("node3")
        digests |= put_all_sizes(s3, "back")

        for name in ("gateway1", "keeper", *nodes):
            cluster.upgrade(name)
        assert cluster.new_admin("upgrade", "finish", "--wait", "60s") == FINISHED
        check_all(s3, digests)
        with pytest.raises(AssertionError, match="newer version"):
            cluster.admin("map", "show")
    finally:
        cluster.stop()


def serves_all(s3, digests):
    """Return whether the gateway has reconnected to the nodes. No response may be wrong."""
    try:
        check_all(s3, digests)
    except s3.exceptions.ClientError:
        return False
    return True
