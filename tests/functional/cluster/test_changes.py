"""Real nodes are lost, replaced, added and drained under load, without data loss.

A longer form: CHANGES_OBJECTS=3000 python -m pytest -m soak -s
tests/functional/cluster/test_changes.py
"""

import asyncio
import os
import random
import signal
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ops.keeper.job_status import RepairStatus, read_job_statuses
from ops.store.clients import Clients as ClusterClients
from tests.support.cluster_clients import (
    BUCKET,
    Clients,
    check,
    client_of,
    locate_all,
    metric,
    read_cluster_state,
    run_as_member,
)
from tests.support.health_oracle import check_health
from tests.support.local_cluster import ClusterFailed, LocalCluster
from tests.support.small_cluster import small_cluster
from tests.support.waiting import eventually

OBJECTS = int(os.environ.get("CHANGES_OBJECTS", "90"))
SIZES = (100, 5_000, 20_000, 60_000, 150_000, 300_000)
SETTLED_SECONDS = 120 + OBJECTS / 5

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(600 + 3 * OBJECTS),
]


@pytest.fixture
def six(tmp_path: Path) -> Iterator[LocalCluster]:
    """Six nodes with two drives each. A node that is offline for five seconds is marked out."""
    with small_cluster(tmp_path / "cluster", nodes=6, grace_seconds=5) as running:
        yield running


def fill(s3: Any) -> list[str]:
    s3.create_bucket(Bucket=BUCKET)
    chance = random.Random(7)
    keys = [f"filled/{number}" for number in range(OBJECTS)]
    for number, key in enumerate(keys):
        s3.put_object(Bucket=BUCKET, Key=key, Body=chance.randbytes(SIZES[number % len(SIZES)]))
    return keys


def whole(cluster: LocalCluster, keys: Sequence[str]) -> bool:
    """Return whether every shard of these objects is healthy and on its preferred drive."""
    return all(
        blob.tolerance == 2 and all(s.health == "whole" and s.home for s in blob.shards)
        for blobs in locate_all(cluster, keys).values()
        for blob in blobs
    )


def settled(cluster: LocalCluster) -> bool:
    """No shard is missing and none has to move. Then status must also be truthful."""
    if metric(cluster, "ostraka_repairs_pending"):
        return False
    if read_cluster_state(cluster)[0].open_epochs:
        return False
    check_health(cluster)
    return True


def moved_bytes(cluster: LocalCluster) -> int:
    """Return the bytes that repair has moved, once it has scanned all shards under the newest
    map.
    """

    async def work(clients: ClusterClients) -> dict[str, Any]:
        repair = (await read_job_statuses(clients.membership)).repair
        return msgspec.structs.asdict(repair or RepairStatus())

    def is_whole() -> bool:
        progress.update(asyncio.run(run_as_member(cluster, work)))
        return not progress["due"] and progress["epoch"] == read_cluster_state(cluster)[0].epoch

    progress: dict[str, Any] = {}
    eventually(is_whole, 60)
    return int(progress["moved_bytes"])


def shard_places(cluster: LocalCluster, keys: Sequence[str]) -> set[tuple[str, int, str, float]]:
    """Return the blob, index, drive and approximate size in bytes of these objects' shards."""
    return {
        (blob.blob, shard.index, shard.drive, blob.size_bytes / int(blob.scheme.split("+")[0]))
        for blobs in locate_all(cluster, keys).values()
        for blob in blobs
        for shard in blob.shards
    }


def states_of(cluster: LocalCluster) -> dict[str, Counter[str]]:
    """How many drives of each host are in which state."""
    states: dict[str, Counter[str]] = {}
    for drive in read_cluster_state(cluster)[1]:
        states.setdefault(drive.host, Counter())[drive.state] += 1
    return states


def test_a_node_is_lost_replaced_added_and_drained(six: LocalCluster) -> None:
    s3 = client_of(six)
    keys = fill(s3)
    some = keys[:: max(len(keys) // 60, 1)]

    began = time.monotonic()
    with Clients(s3, "lost", threads=1, pause_seconds=0.3) as lost:
        six.members["node3"].kill()
        eventually(lambda: states_of(six)["host3"] == Counter(out=2), 60)
        out_after = time.monotonic() - began
    eventually(lambda: settled(six), SETTLED_SECONDS)
    status = six.admin("status", "--url", six.admin_urls[0])
    assert status["repairs_pending"] == 0
    assert whole(six, some)
    print(
        f"\nlost: out after {out_after:.1f} s (grace 5 s), repaired after"
        f" {time.monotonic() - began:.1f} s; {len(lost.acknowledged)} writes meanwhile,"
        f" {len(lost.errors)} failed; status {status['state']}, {len(some)} objects whole"
    )

    gone = [d.drive.hex() for d in read_cluster_state(six)[1] if d.host == "host3"]
    six.add_node(7, drives=2).await_output("ready ")
    eventually(lambda: states_of(six).get("host7") == Counter(new=2), 30)
    fresh = [d.drive.hex() for d in read_cluster_state(six)[1] if d.host == "host7"]
    for old, new in zip(gone, fresh, strict=True):
        six.admin("drive", "replace", old, new)
    eventually(lambda: settled(six), SETTLED_SECONDS)
    assert states_of(six) == {f"host{n}": Counter(up=2) for n in (1, 2, 4, 5, 6, 7)}
    assert whole(six, some)
    print("replaced: every shard is back in its place")

    all_keys = [*keys, *lost.acknowledged]
    places, before = shard_places(six, all_keys), moved_bytes(six)
    six.add_node(8, drives=2).await_output("ready ")
    eventually(lambda: states_of(six).get("host8") == Counter(new=2), 30)
    planned = six.admin("drive", "add", "--all")["moved_share"]
    eventually(lambda: settled(six), SETTLED_SECONDS)
    moved = moved_bytes(six) - before
    arrived = shard_places(six, all_keys) - places
    share = len(arrived) / len(places)
    print(
        f"added a seventh: moved {moved / 1e6:.2f} MB in {len(arrived)} shards, {share:.4f} of all;"
        f" planned {planned:.4f}; 1/7 is {1 / 7:.4f}, 1.3/7 {1.3 / 7:.4f}"
    )
    assert moved == pytest.approx(sum(size for *_, size in arrived), rel=0.05)
    # The share counts shards, because one large object would decide a share of the bytes.
    # The slack is four standard deviations.
    slack = 4 * 0.58 / OBJECTS**0.5
    assert (1 - slack) / 7 < share < max(1.3, 1 + slack) / 7
    assert whole(six, some)

    leaving = [d.drive.hex() for d in read_cluster_state(six)[1] if d.host == "host1"]
    with Clients(s3, "drained", threads=1, pause_seconds=0.3) as drained:
        keeper = six.members["keeper"]
        keeper.signal(signal.SIGSTOP)  # so that nothing has moved yet
        try:
            six.admin("drive", "drain", *leaving)
            with pytest.raises(ClusterFailed, match="still"):
                six.admin("drive", "remove", *leaving)
        finally:
            keeper.signal(signal.SIGCONT)
        eventually(lambda: settled(six), SETTLED_SECONDS)
        eventually(
            lambda: not any(d.shards for d in read_cluster_state(six)[1] if d.host == "host1"), 60
        )
        six.admin("drive", "remove", *leaving)
        six.members["node1"].stop()
        written = len(drained.acknowledged)
        eventually(lambda: len(drained.acknowledged) > written + 5, 30)
    assert "host1" not in states_of(six)
    assert whole(six, some)
    assert (lost.errors, drained.errors) == ([], [])
    for key, digest in (lost.acknowledged | drained.acknowledged).items():
        check(s3, key, digest)
    print(f"drained and removed: {len(drained.acknowledged)} writes meanwhile, none failed")


@pytest.fixture
def three(tmp_path: Path) -> Iterator[LocalCluster]:
    """Three hosts of two drives each at 4+2."""
    with small_cluster(tmp_path / "cluster") as running:
        yield running


def drive_at(cluster: LocalCluster, path: Path) -> list[str]:
    """Return the conditions of the drives that are registered at a path."""
    return [drive.condition for drive in read_cluster_state(cluster)[1] if drive.path == str(path)]


def test_three_hosts_survive_a_failed_mount_a_dead_drive_and_the_loss_of_a_host(
    three: LocalCluster,
) -> None:
    s3 = client_of(three)
    s3.create_bucket(Bucket=BUCKET)
    body = random.Random(3).randbytes(1_300_000)
    s3.put_object(Bucket=BUCKET, Key="before", Body=body)
    node = three.members["node2"]
    mount = three.directory / "node2" / "drive2"

    # The mount fails: its folder is there, and empty.
    (old,) = [d.drive.hex() for d in read_cluster_state(three)[1] if d.path == str(mount)]
    node.stop()
    mount.rename(mount.with_name("unmounted"))
    mount.mkdir()
    node.start()
    node.await_output("ready ")
    assert f"drive {mount} is not used: it is empty" in node.output
    assert f"ostraka admin drive adopt {mount}" in node.output
    assert list(mount.iterdir()) == []
    eventually(lambda: drive_at(three, mount) == ["missing"], 30)
    assert drive_at(three, mount.with_name("drive1")) == ["up"]
    s3.put_object(Bucket=BUCKET, Key="unmounted", Body=body)
    # Mounted after all: it is taken back as it was.
    mount.rmdir()
    mount.with_name("unmounted").rename(mount)
    eventually(lambda: drive_at(three, mount) == ["up"], 30)
    eventually(lambda: settled(three), 60)
    assert whole(three, ["before", "unmounted"])

    # The drive is dead: an operator says so, and a new one takes over its place.
    node.stop()
    mount.rename(mount.with_name("dead"))
    mount.mkdir()
    warnings = three.admin("drive", "out", old)["warnings"]
    assert any("5 drives are left" in warning for warning in warnings)
    node.start()
    node.await_output("ready ")
    assert "is not used" not in node.output
    eventually(lambda: drive_at(three, mount) == ["up"], 30)
    (new,) = [d.drive.hex() for d in read_cluster_state(three)[1] if d.path == str(mount)]
    assert new != old
    three.admin("drive", "replace", old, new)
    eventually(lambda: settled(three), 60)
    assert whole(three, ["before", "unmounted"])

    # A whole host goes: two drives of six.
    with Clients(s3, "without", threads=2) as clients:
        three.members["node3"].kill()
        written = len(clients.acknowledged)
        eventually(lambda: len(clients.acknowledged) > written + 30, 60)
    assert clients.errors == []
    for key, digest in clients.acknowledged.items():
        check(s3, key, digest)
    assert s3.get_object(Bucket=BUCKET, Key="before")["Body"].read() == body
    print(f"\none host of three lost: {len(clients.acknowledged)} writes, none failed")
