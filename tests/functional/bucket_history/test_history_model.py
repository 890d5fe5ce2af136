"""Compares a store with a model, under seeded steps that cross all object features."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.functional.bucket_history.generator.bucket import Bucket
from tests.functional.bucket_history.generator.history_steps import rewind_to
from tests.functional.bucket_history.generator.object_steps import put
from tests.functional.bucket_history.generator.run import ALL_STEPS, PORTABLE_STEPS, run_steps
from tests.functional.bucket_history.generator.space import check_drive_space, turn_history_off
from tests.functional.bucket_history.generator.stores import (
    EARLY_METADATA_SNAPSHOTS,
    FAST_KEEPER,
    SHORT_DAYS,
    SMALL_PARTS,
    generator_store,
    history_cluster,
    leftovers,
)
from tests.support.change_feed import FeedClient, receive
from tests.support.sampling import sample_cases
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually


@pytest.fixture
def quick_store(tmp_path: Path) -> Iterator[StoreProcess]:
    """A store that collects garbage within seconds, so that data which history drops is lost."""
    with served(tmp_path / "data", (), SHORT_DAYS, FAST_KEEPER | SMALL_PARTS) as store:
        yield store


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("seed", "rounds"),
    [
        *(pytest.param(seed, 1, marks=pytest.mark.faults) for seed in (1, 2)),
        *(pytest.param(seed, 2, marks=pytest.mark.soak) for seed in sample_cases(range(3, 43), 4)),
    ],
)
def test_all_object_features_match_the_model(tmp_path: Path, seed: int, rounds: int) -> None:
    with generator_store(tmp_path, EARLY_METADATA_SNAPSHOTS if seed % 4 < 2 else {}) as store:
        bucket = Bucket(store, seed)
        run_steps(bucket, ALL_STEPS, rounds)
        bucket.check_marks(bucket.random.sample(bucket.model.marks, 4 * rounds))
        check_drive_space(bucket)
        turn_history_off(bucket)


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", sample_cases(range(2, 6), 2))
def test_snapshots_outlive_the_window_and_all_space_is_reclaimed(
    quick_store: StoreProcess, seed: int
) -> None:
    store = quick_store
    buckets = [Bucket(store, seed=10 * seed + n) for n in range(2)]
    for bucket in buckets:
        run_steps(bucket, PORTABLE_STEPS, rounds=4)
        bucket.check_marks(bucket.model.marks)
        store.admin("bucket", "history", bucket.name, "--keep", "1s", "--yes")
    expired, feeds = ("ExpiredCursor", 410), [bucket.feed for bucket in buckets]
    eventually(lambda: all(f.client.error(cursor=f.first_cursor) == expired for f in feeds), 30)
    time.sleep(3)  # for the garbage collector to delete whatever expiry has released
    assert any(key[1:2] != b"/" for key in leftovers(store)), "the indexes must list shards"
    for bucket in buckets:
        assert bucket.feed.client.read_all(bucket.feed.cursor)[0] == [], (
            "a cursor at the end stays valid"
        )
        snapshots = bucket.model.snapshots
        bucket.check_marks(snapshots)
        rewind_to(bucket, bucket.random.choice(snapshots))
        for each in store.admin("bucket", "snapshot", "list", bucket.name):
            done = store.run_admin("bucket", "snapshot", "delete", bucket.name, each["name"])
            # The snapshot of the last rewind is kept only for the window of one second.
            has_expired = "has no snapshot 'before-rewind-" in done.output
            assert done.exit_code == 0 or has_expired, done.output
        bucket.empty(bucket.name)
    try:
        eventually(lambda: not leftovers(store), 120)
    except AssertionError:
        assert leftovers(store) == []


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("metadata", ["etcd", "postgres"])
def test_cluster_matches_the_model_and_wakes_another_gateway(tmp_path: Path, metadata: str) -> None:
    with history_cluster(tmp_path, metadata, gateways=2) as cluster:
        store = StoreProcess(
            tmp_path, endpoint=cluster.endpoints[0], admin_url=cluster.admin_urls[0]
        )
        bucket = Bucket(store, seed=7)
        bucket.feed.client = FeedClient(cluster.endpoints[1], store.credentials, bucket.name)
        run_steps(bucket, PORTABLE_STEPS, rounds=2)
        bucket.check_marks(bucket.model.marks)
        waiting = bucket.feed.client.send(cursor=bucket.feed.cursor, wait=30)
        waiting.sock.settimeout(20)
        time.sleep(0.5)
        put(bucket)
        assert receive(waiting)["changes"]
