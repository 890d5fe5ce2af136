"""A process that is still running when the stored format becomes too new for it does no harm."""

import asyncio
from functools import partial
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from ops.store.map_store import MapStore
from placement.cluster_map import EXTENDED_OBJECTS_FORMAT, NEWEST_FORMAT
from tests.functional.upgrades.test_cluster_upgrade import OldCluster
from tests.support.cluster_clients import BUCKET, admin, client_of, is_responding, run_as_member
from tests.support.compressible_data import compressible_bytes
from tests.support.releases import RELEASE_0_2
from tests.support.small_cluster import small_cluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def raise_format(cluster, stored_format):
    """Raise the format without the check that would notice the running processes."""

    async def work(clients):
        await MapStore(clients.metastore).raise_stored_format(stored_format)

    asyncio.run(run_as_member(cluster, work))


def test_an_overlooked_old_gateway_rejects_compressed_and_appended_objects(tmp_path: Path) -> None:
    cluster = OldCluster(tmp_path, RELEASE_0_2, nodes=1, gateways=2)
    try:
        cluster.start()
        for name in ("keeper", "node1", "gateway1"):
            cluster.upgrade(name)
        new, old = client_of(cluster, 0), client_of(cluster, 1)
        new.create_bucket(Bucket=BUCKET)
        body = compressible_bytes(300_000)
        new.put_object(Bucket=BUCKET, Key="appended", Body=body[:200_000])
        raise_format(cluster, EXTENDED_OBJECTS_FORMAT)
        new.put_object(Bucket=BUCKET, Key="appended", Body=body[200_000:], WriteOffsetBytes=200_000)
        admin(cluster, "bucket", "compression", BUCKET, "on", "--url", cluster.admin_urls[0])
        new.put_object(Bucket=BUCKET, Key="compressed", Body=body)
        for key in ("compressed", "appended"):
            named = {"Bucket": BUCKET, "Key": key}
            for request in (
                partial(old.get_object, **named),
                partial(old.put_object_tagging, **named, Tagging={"TagSet": []}),
                partial(old.copy_object, Bucket=BUCKET, Key="copy", CopySource=named),
            ):
                with pytest.raises(ClientError, match=r"ServiceUnavailable|InternalError"):
                    request()
            assert new.get_object(**named)["Body"].read() == body
        assert [each["Size"] for each in new.list_objects_v2(Bucket=BUCKET)["Contents"]] == [
            len(body)
        ] * 2
    finally:
        cluster.stop()


def test_gateways_and_keepers_stop_at_a_format_that_they_do_not_know(tmp_path: Path) -> None:
    with small_cluster(tmp_path, nodes=1, drives_per_node=6) as cluster:
        readiness = f"{cluster.endpoints[0]}/minio/health/live"
        assert is_responding(readiness)
        raise_format(cluster, NEWEST_FORMAT + 1)
        keeper = cluster.members["keeper"]
        assert keeper.process is not None
        keeper.process.wait(60)
        eventually(lambda: cluster.members["gateway1"].output.count("newer version") > 2, 60)
        eventually(lambda: not is_responding(readiness), 60)
        assert "newer version of Ostraka" in keeper.output
