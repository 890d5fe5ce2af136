"""An upgrade can be undone until the operator finishes it."""

from functools import partial
from pathlib import Path

import pytest

from tests.functional.process_faults import start_again
from tests.functional.store_contents import contents, differences, fill, fill_extended
from tests.functional.upgrades.test_cluster_upgrade import SETTLE_SECONDS, OldCluster, load_through
from tests.support.cluster_clients import BUCKET, check_all, client_of, put_all_sizes
from tests.support.compiled_sources import PACKAGES
from tests.support.health_oracle import HealthOracle
from tests.support.local_cluster import ClusterFailed, LocalCluster
from tests.support.releases import LAST_RELEASE, extract_release
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]
FINISHED = {"number": 7, "oldest_release": "0.4.0", "is_upgrade_finished": True}


def problems_of(status):
    return {problem["code"]: problem for problem in status["health"]["problems"]}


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
            unfinished = {"number": 6, "oldest_release": "0.3.0", "is_upgrade_finished": False}
            assert status["format"] == unfinished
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


class TwoZoneCluster(OldCluster):
    """Three nodes in the zones a, a and b, whose processes can return to the earlier release."""

    def _member(self, name, kind, command):
        zone = ("--zone", "b" if name == "node3" else "a") if kind == "node" else ()
        return super()._member(name, kind, (*command, *zone))

    def go_back(self, name):
        new = self.members[name]
        new.stop()
        start_again(self, super()._member(name, new.kind, self._new_commands[name]))

    def new_admin(self, *arguments):
        return LocalCluster.admin(self, *arguments, "--url", self.admin_urls[0])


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
