"""The etcd of a cluster is restored from an old snapshot, or replaced by a different etcd."""

import json
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ops.health.problems import Code
from ops.health.result import State
from placement.metastore.ancestry import DriveLineage
from storage_node.formats.metadata_mark import (
    MARK_FILE_NAME,
    MetadataMark,
    decode_drive_lineage,
    decode_marks,
)
from tests.functional.conftest import error_of
from tests.functional.process_faults import start_again, start_all
from tests.functional.store_states import copy_part
from tests.support import warm_start
from tests.support.cluster_clients import (
    BUCKET,
    LARGE_SIZE_BYTES,
    admin,
    await_metric,
    check_all,
    client_of,
    has_all_shards,
    locate,
    put_all_sizes,
    shard_files,
)
from tests.support.health_oracle import HealthOracle
from tests.support.local_cluster import LocalCluster, Member
from tests.support.small_cluster import small_cluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(400)

GARBAGE_GRACE_SECONDS = 0.5
OBSERVE_SECONDS = 5
"""How long a test watches that nothing is deleted. A keeper that may delete needs about two."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with small_cluster(
        tmp_path / "cluster",
        bucket=BUCKET,
        constants={"ops.keeper.gc.garbage.GRACE_SECONDS": GARBAGE_GRACE_SECONDS},
    ) as running:
        yield running


def nodes_of(cluster: LocalCluster) -> list[Member]:
    return [member for member in cluster.members.values() if member.kind == "node"]


def restore_old_snapshot(cluster: LocalCluster) -> tuple[dict[str, str], dict[str, str]]:
    """Restore etcd to an earlier state, and check that the cluster detects this.

    Return the digests of the objects that were written before and after the snapshot.
    """
    s3, etcd = client_of(cluster), cluster.members["etcd1"]
    data, snapshot = cluster.directory / "etcd1", cluster.directory / "snapshot"
    older = put_all_sizes(s3, "older")
    etcd.stop()
    copy_part(data, snapshot)
    start_again(cluster, etcd)
    HealthOracle.of_cluster(cluster).check(lambda health: health.writes_work, seconds=90)
    newer = put_all_sizes(s3, "newer")
    cluster.stop()
    shutil.rmtree(data)
    snapshot.rename(data)
    start_all(cluster)

    await_metric(cluster, "ostraka_metadata_behind", 1)
    HealthOracle.of_cluster(cluster).check(lambda h: h.has(Code.DELETION_HELD), seconds=90)
    assert any("the metadata is older than the drives" in n.output for n in nodes_of(cluster))
    check_all(s3, older)
    assert "Contents" not in s3.list_objects_v2(Bucket=BUCKET, Prefix="newer/")
    return older, newer


def confirm(cluster: LocalCluster) -> None:
    await_metric(cluster, "ostraka_rebuild_unconfirmed", 1)
    admin(cluster, "rebuild", "confirm")
    health = HealthOracle.of_cluster(cluster).read_health()
    assert isinstance(health, str) or not health.has(Code.DELETION_HELD), "the advice is outdated"
    for name in ("ostraka_rebuild_unconfirmed", "ostraka_metadata_behind"):
        await_metric(cluster, name, 0)


@pytest.mark.faults
def test_old_snapshot_deletes_nothing_until_later_objects_are_put_back_and_confirmed(
    cluster: LocalCluster,
) -> None:
    s3 = client_of(cluster)
    older, newer = restore_old_snapshot(cluster)
    deleted = f"older/{LARGE_SIZE_BYTES}"
    garbage = locate(cluster, deleted)["blob"]
    files = shard_files(cluster, garbage)
    s3.delete_object(Bucket=BUCKET, Key=deleted)
    del older[deleted]
    time.sleep(OBSERVE_SECONDS)
    assert shard_files(cluster, garbage) == files != set()

    output = cluster.admin("rebuild", "later", "--json", with_json=False)
    assert {json.loads(line)["key"] for line in output.splitlines()} >= newer.keys()
    assert "Contents" not in s3.list_objects_v2(Bucket=BUCKET, Prefix="newer/")
    cluster.admin("rebuild", "later", "--put-back", with_json=False)
    check_all(s3, newer)
    confirm(cluster)
    eventually(lambda: not shard_files(cluster, garbage), 90, "deletion does not resume")
    check_all(s3, older | newer)


@pytest.mark.faults
def test_fork_is_noticed_when_the_only_node_that_saw_the_other_history_returns(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    s3, oracle = client_of(cluster), HealthOracle.of_cluster(cluster)
    restored = ("etcd1", "node2", "node3")

    def newest_mark(node: str) -> MetadataMark:
        return max(
            decode_marks((cluster.directory / node / "drive1" / MARK_FILE_NAME).read_bytes())
        )

    def stamps() -> DriveLineage:
        data = (cluster.directory / "node1" / "drive1" / MARK_FILE_NAME).read_bytes()
        return decode_drive_lineage(data, newest_mark("node1").cluster_id)

    eventually(
        lambda: (
            len(
                [
                    p
                    for p in cluster.directory.glob(f"node*/drive*/{MARK_FILE_NAME}")
                    if p.stat().st_size
                ]
            )
            == 6
        ),
        90,
    )
    cluster.stop()
    shared = stamps()
    for name in restored:
        copy_part(cluster.directory / name, tmp_path / name)
    # Without a keeper, the metadata snapshots do not advance, which would reveal the restore.
    keeper = cluster.members.pop("keeper")
    start_all(cluster)

    def is_stored_on_every_node() -> bool:
        s3.put_object(Bucket=BUCKET, Key="lost", Body=b"lost")
        return has_all_shards(cluster, "lost")

    oracle.check(lambda health: health.writes_work, seconds=90)
    eventually(is_stored_on_every_node, 90)
    eventually(lambda: stamps() != shared, 90)
    cluster.stop()
    for name in restored:
        shutil.rmtree(cluster.directory / name)
        (tmp_path / name).rename(cluster.directory / name)
    offline = cluster.members.pop("node1")
    cluster.members["keeper"] = keeper
    start_all(cluster)
    cluster.members["node1"] = offline
    oracle.check(lambda health: health.writes_work, seconds=90)
    for number in range(newest_mark("node1").revision):
        s3.put_object(Bucket=BUCKET, Key=f"other/{number}", Body=b"")

    start_again(cluster, offline)
    assert "has continued from an older state" in offline.output
    health = oracle.check(lambda health: health.has(Code.METADATA_BEHIND), seconds=90)
    assert health.state is not State.OK
    assert error_of(s3.get_object, Bucket=BUCKET, Key="lost")[1] == 404
    oracle.follow_advice(Code.DELETION_HELD, seconds=90)
    eventually(lambda: has_all_shards(cluster, "lost"), 90, "the hold blocks repair")
    confirm(cluster)
    oracle.check(lambda health: health.state is State.OK, seconds=90)
    assert s3.get_object(Bucket=BUCKET, Key="lost")["Body"].read() == b"lost"


@pytest.mark.soak
def test_old_snapshot_is_brought_up_to_date_by_a_rebuild(cluster: LocalCluster) -> None:
    older, newer = restore_old_snapshot(cluster)
    stopped = [cluster.members[name] for name in ("gateway1", "keeper")]
    for member in stopped:
        member.stop()
    drive = cluster.directory / "node1" / "drive1"
    cluster.admin("rebuild", "cluster", "--drive", str(drive), "--drives", "6")
    for member in stopped:
        start_again(cluster, member)
    # The drives' copy of the metadata may lack the last changes.
    cluster.admin("rebuild", "later", "--put-back", with_json=False)
    check_all(client_of(cluster), older | newer)
    confirm(cluster)


@pytest.mark.faults
def test_nodes_do_not_join_a_different_etcd_and_nothing_is_deleted(cluster: LocalCluster) -> None:
    s3, etcd, nodes = client_of(cluster), cluster.members["etcd1"], nodes_of(cluster)
    data, own = cluster.directory / "etcd1", cluster.directory / "own etcd"
    digests = put_all_sizes(s3, "kept")
    etcd.stop()
    data.rename(own)
    start_again(cluster, etcd)

    # In an empty etcd, a node waits. A node with new drives creates a different cluster.
    nodes[0].kill()
    nodes[0].start()
    eventually(lambda: "holds no cluster" in nodes[0].output, 90)
    new_node = cluster.add_node(4, drives=3)
    new_node.await_output("ready ")
    init = ["admin", "init", "--drives", "3", "--scheme", "2+1"]
    assert warm_start.run(init, new_node.environment, 120).returncode == 0
    assert nodes[0].process is not None
    assert nodes[0].process.wait(90) != 0
    assert "belongs to another cluster" in nodes[0].output
    for node in nodes[1:]:
        eventually(lambda node=node: "cannot renew the node's" in node.output, 90)  # type: ignore[misc]
    time.sleep(OBSERVE_SECONDS)
    assert [node["host"] for node in admin(cluster, "node", "list")] == ["host4"]
    assert error_of(s3.get_object, Bucket=BUCKET, Key="kept/1")[1] in (403, 503)
    assert error_of(s3.put_object, Bucket=BUCKET, Key="new", Body=b"new")[1] in (403, 503)

    for member in cluster.members.values():
        member.kill()
    del cluster.members[new_node.name]
    shutil.rmtree(data)
    own.rename(data)
    start_all(cluster)
    HealthOracle.of_cluster(cluster).check(lambda health: health.reads_work, seconds=90)
    assert all(has_all_shards(cluster, key) for key in digests)
    check_all(s3, digests)
