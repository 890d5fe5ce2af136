"""A node flushes the shards that it receives over the network before it acknowledges them.

Killing a node cannot show a skipped flush, because the page cache survives. These tests make one
kind of flush fail instead. A write that still succeeds has skipped that flush or ignored its result.
"""

import errno
from collections.abc import Iterator
from typing import Any

import pytest

from ops.config.environment import CANARY_SECONDS
from tests.functional.conftest import error_of
from tests.functional.faulty_disk import OBSERVE, FaultyDisk
from tests.support.cluster_clients import (
    BUCKET,
    LARGE_SIZE_BYTES,
    check_all,
    client_of,
    has_all_shards,
    locate,
    put_all_sizes,
)
from tests.support.local_cluster import LocalCluster
from tests.support.small_cluster import small_cluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def disk(tmp_path_factory: pytest.TempPathFactory) -> FaultyDisk:
    return FaultyDisk(tmp_path_factory.mktemp("disk"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, disk: FaultyDisk) -> Iterator[LocalCluster]:
    """A cluster without canary and keeper, so that only a test's own write can fail a drive."""
    with small_cluster(
        tmp_path_factory.mktemp("cluster"),
        bucket=BUCKET,
        environment={**disk.environment, CANARY_SECONDS: "0"},
        constants={"storage_node.drive.supervisor.REOPEN_SECONDS_MAX": 0.5},
    ) as running:
        running.members["keeper"].stop()
        yield running


@pytest.fixture
def s3(cluster: LocalCluster) -> Any:
    """Root's client, once the gateway writes to all six drives again."""
    client = client_of(cluster)

    def uses_all_drives() -> bool:
        try:
            client.put_object(Bucket=BUCKET, Key="probe", Body=bytes(100_000))
        except client.exceptions.ClientError:
            return False
        return locate(cluster, "probe")["scheme"] == "4+2" and has_all_shards(cluster, "probe")

    eventually(uses_all_drives, 90)
    return client


@pytest.fixture(scope="module")
def digests(cluster: LocalCluster) -> dict[str, str]:
    return put_all_sizes(client_of(cluster), "before")


@pytest.mark.parametrize(
    ("flushed", "size_bytes"),
    [
        pytest.param("segments/*.seg", 1_000, id="copies"),
        pytest.param("segments/*.seg", 200_000, id="small shards"),
        pytest.param("tmp/*", LARGE_SIZE_BYTES, id="data of large shards"),
        pytest.param("segments/*.seg", LARGE_SIZE_BYTES, id="records of large shards"),
        pytest.param("files/??", LARGE_SIZE_BYTES, id="names of large shards"),
    ],
)
@pytest.mark.usefixtures("digests")
def test_write_is_not_acknowledged_if_its_flush_fails(
    cluster: LocalCluster, disk: FaultyDisk, s3: Any, flushed: str, size_bytes: int
) -> None:
    key, faults_before = f"{flushed}/{size_bytes}", disk.count_faults()
    with disk.rule("flush", errno.EIO, cluster.directory / "node*" / "drive*" / flushed):
        failure = error_of(s3.put_object, Bucket=BUCKET, Key=key, Body=bytes(size_bytes))
    assert failure == ("ServiceUnavailable", 503)
    assert disk.count_faults() > faults_before, "the write failed for another reason"
    assert error_of(s3.head_object, Bucket=BUCKET, Key=key)[1] == 404


@pytest.mark.parametrize(
    ("flushed", "size_bytes"), [("segments/*.seg", 200_000), ("tmp/*", LARGE_SIZE_BYTES)]
)
def test_write_keeps_a_spare_shard_if_the_flushes_of_one_node_fail(
    cluster: LocalCluster, disk: FaultyDisk, s3: Any, flushed: str, size_bytes: int
) -> None:
    """The other nodes store four shards of 4+2, which is one too few to acknowledge the write."""
    with disk.rule("flush", errno.EIO, cluster.directory / "node1" / "drive*" / flushed):
        s3.put_object(Bucket=BUCKET, Key="partly", Body=bytes(size_bytes))
    blob = locate(cluster, "partly")
    durable = {
        s["drive"] for s in blob["shards"] if s["health"] == "whole" and s["host"] != "host1"
    }
    assert len(durable) > int(blob["scheme"].partition("+")[0]), blob


def test_small_object_is_not_acknowledged_with_one_copy(
    cluster: LocalCluster, disk: FaultyDisk, s3: Any
) -> None:
    """The gateway tries other drives for the copies that fail, so it finds the one that works."""
    working, events_before = cluster.directory / "node1" / "drive1", len(disk.events())
    with (
        disk.rule("flush", errno.EIO, cluster.directory / "node*/drive*/segments/*.seg"),
        disk.rule("flush", OBSERVE, working / "segments/*.seg"),
    ):
        failure = error_of(s3.put_object, Bucket=BUCKET, Key="one copy", Body=bytes(1_000))
    assert failure == ("ServiceUnavailable", 503)
    flushed = [event.path for event in disk.events()[events_before:] if event.name == "flushed"]
    assert any(path.is_relative_to(working) for path in flushed), "no copy was stored"
    assert error_of(s3.head_object, Bucket=BUCKET, Key="one copy")[1] == 404


def test_earlier_objects_survive_the_failed_flushes(s3: Any, digests: dict[str, str]) -> None:
    check_all(s3, digests)
