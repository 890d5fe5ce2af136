"""A drive that returns is checked for what it missed, and fully if it has gone back in time."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.functional.drive_checks import assert_contents, put_objects
from tests.support.cluster_clients import BUCKET, client_of, locate_all, put_all_sizes
from tests.support.mounted_stores import new_store
from tests.support.small_cluster import small_cluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]
OLD_OBJECTS = 400


def put_many(s3, bucket):
    with ThreadPoolExecutor(8) as pool:
        keys = (f"old/{number}" for number in range(OLD_OBJECTS))
        list(pool.map(lambda key: s3.put_object(Bucket=bucket, Key=key, Body=b"x"), keys))


def checked_when_ok(read_status):
    """Wait for the state `ok`, and return how many blobs the keeper has checked since it began."""
    statuses = []

    def is_ok():
        statuses.append(read_status())
        return statuses[-1]["state"] == "ok"

    eventually(is_ok, 90)
    return statuses[-1]["duties"]["repair"]["walked"]


def status_of(store):
    def read():
        store.read(0)
        return store.admin("status")

    return read


def test_a_restart_checks_only_recent_objects(tmp_path):
    store, _ = new_store(tmp_path, 6)
    try:
        checked_when_ok(status_of(store.start()))
        put_objects(store, "first")
        put_many(store.client(), "bucket")
        assert store.stop() == 0
        checked_when_ok(status_of(store.start()))  # the last seconds' objects count as recent
        for stop in (store.stop, store.kill):
            put_objects(store, stop.__name__)
            stop()
            assert checked_when_ok(status_of(store.start())) < OLD_OBJECTS / 10
    finally:
        store.kill()


@pytest.mark.parametrize("is_before_checkpoint", [False, True])
def test_a_drive_that_was_rolled_back_is_repaired_before_ok(tmp_path, is_before_checkpoint):
    store, mounts = new_store(tmp_path, 6)
    try:
        checked_when_ok(status_of(store.start()))
        stored = put_objects(store, "before")
        assert store.stop() == 0
        shutil.copytree(mounts[0], tmp_path / "snapshot")
        checked_when_ok(status_of(store.start()))
        stored |= put_objects(store, "after")
        if is_before_checkpoint:
            assert store.stop() == 0
            checked_when_ok(status_of(store.start()))
        store.kill()
        shutil.rmtree(mounts[0])
        (tmp_path / "snapshot").rename(mounts[0])
        checked_when_ok(status_of(store.start()))
        store.kill()
        for mount in mounts[1:3]:  # every read now needs the drive that was rolled back
            shutil.rmtree(mount)
            mount.mkdir()
        store.start()
        assert_contents(store, stored)
    finally:
        store.kill()


def test_a_node_is_checked_for_what_it_missed(tmp_path):
    with small_cluster(tmp_path, drives_per_node=4, bucket=BUCKET) as cluster:
        s3, node = client_of(cluster), cluster.members["node1"]

        def status():
            return cluster.admin("status", "--url", cluster.admin_urls[0])

        def restart(prefix):
            node.kill()
            missed = put_all_sizes(s3, prefix)
            eventually(lambda: status()["state"] != "ok", 60)
            node.start()
            return missed, checked_when_ok(status)

        checked_when_ok(status)
        put_many(s3, BUCKET)
        _, before = restart("first")  # the last seconds' objects count as recent
        missed, after = restart("second")
        assert after - before < OLD_OBJECTS / 10
        located = locate_all(cluster, missed).values()
        assert {blob.tolerance for blobs in located for blob in blobs} == {2}
