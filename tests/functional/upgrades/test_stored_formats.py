"""Stores written by earlier versions open without loss. See `stored_format.py`."""

import json
import shutil
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.functional.sample_objects import MIB
from tests.functional.store_contents import (
    SNAPSHOT,
    contents,
    differences,
    digests,
    history_contents,
)
from tests.functional.upgrades.killed_starts import StepKiller
from tests.functional.upgrades.stored_cluster import DATABASE_DUMP, StoredCluster
from tests.functional.upgrades.stored_format import CLUSTERS, ENDINGS, EXPECTED_FILE, STORES, unpack
from tests.support.health_oracle import HealthOracle
from tests.support.postgres_process import PostgresCluster, require_postgres
from tests.support.sampling import sample_cases
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(400)

FAST_SWEEP = {
    "ops.keeper.gc.sweep.FIRST_PASS_DELAY_SECONDS": 0.2,
    "ops.keeper.gc.sweep.EVERY_SECONDS": 1.0,
    "ops.keeper.gc.sweep.GRACE_SECONDS": 0.0,
    "ops.keeper.gc.orphan_rules.RETENTION_HOURS": 0.0,
    "ops.keeper.gc.garbage.GRACE_SECONDS": 0.0,
}
EXTENDED_ARCHIVES = ("format-6.tar.xz", "format-7.tar.xz")
SAMPLED_STEPS = 12


def is_fully_scanned(store: StoreProcess) -> bool:
    """Return whether repair and sweep have scanned every shard and found nothing to do."""
    status: dict[str, Any] = store.admin("status")
    return bool(
        (status["state"], status["repairs_pending"], status["orphan_shards"]) == ("ok", 0, 0)
        and "sweep" in status["duties"]  # a cluster lists a job once its leader has reported
        and status["duties"]["sweep"]["per_second"] > 0
    )


def check_contents(store: StoreProcess, expected: dict[str, Any]) -> None:
    """Check the store after its own jobs have had the chance to delete what they misread."""
    eventually(partial(is_fully_scanned, store), 120)
    assert store.admin("status")["tolerance"] == 2
    assert differences(expected["contents"], contents(store)) == []
    buckets = store.client(*expected["user"]).list_buckets()["Buckets"]
    assert [bucket["Name"] for bucket in buckets] == ["locked", "plain", "versions"]
    if "history" in expected:
        history = expected["history"]
        assert history_contents(store, expected["cursors"]) == history
        for bucket in expected["cursors"]:
            store.admin("bucket", "rewind", bucket, "--to", SNAPSHOT)
            assert digests(store, bucket) == history[f"{bucket} snapshot"]
    assert HealthOracle.of_store(store).check().writes_work


def check_extended_objects(store: StoreProcess) -> None:
    """Check that the objects of `fill_extended` are compressed or appended to, and can grow."""
    s3 = store.client()
    for kind in ("plain", "sealed", "fast"):
        compressed = {"Bucket": "plain", "Key": f"compressed/{kind}/{2 * MIB + 7}"}
        blobs = store.admin("object", "locate", *compressed.values())
        assert s3.head_object(**compressed)["ContentLength"] > 2 * MIB
        assert 0 < sum(blob["size_bytes"] for blob in blobs) < MIB
        appended = {"Bucket": "versions", "Key": f"appended/{kind}"}
        head = s3.head_object(**appended)
        assert head["ContentLength"] == 132_001
        assert head["ETag"].endswith('-7"')
        for name in (compressed, appended):
            body = s3.get_object(**name)["Body"].read()
            s3.put_object(**name, Body=b"more", WriteOffsetBytes=len(body))
            has_grown = s3.get_object(**name)["Body"].read() == body + b"more"
            assert has_grown, name


def archives_in(folder: Path) -> list[Any]:
    return [pytest.param(path, id=path.name[:-7]) for path in sorted(folder.glob("*.tar.xz"))]


@pytest.mark.faults
@pytest.mark.parametrize("archive", archives_in(STORES))
def test_store_of_an_earlier_version_opens_without_loss(archive: Path, scratch: Path) -> None:
    unpack(archive, scratch)
    for ending in ENDINGS:
        expected = json.loads((scratch / ending / EXPECTED_FILE).read_text())
        with served(scratch / ending, constants=FAST_SWEEP) as store:
            check_contents(store, expected)
            if archive.name in EXTENDED_ARCHIVES:
                check_extended_objects(store)


@pytest.mark.parametrize(
    "ending",
    [
        pytest.param("killed", marks=pytest.mark.faults),
        pytest.param("stopped", marks=pytest.mark.soak),
    ],
)
@pytest.mark.parametrize("archive", archives_in(CLUSTERS))
def test_cluster_of_an_earlier_version_opens_without_loss(
    archive: Path, ending: str, scratch: Path
) -> None:
    unpack(archive, scratch)
    folder = scratch / ending
    with ExitStack() as stack:
        postgres = None
        if (folder / DATABASE_DUMP).exists():
            require_postgres()
            postgres = stack.enter_context(PostgresCluster())
        cluster = StoredCluster(folder, postgres)
        cluster.constants |= FAST_SWEEP
        stack.callback(cluster.stop)
        cluster.start()
        check_contents(cluster.as_store(), json.loads((folder / EXPECTED_FILE).read_text()))


@pytest.mark.soak
@pytest.mark.timeout(3600)  # for ALL_CASES: a start has nearly 300 steps
@pytest.mark.parametrize("ending", ENDINGS)
def test_a_first_start_that_is_killed_at_any_step_loses_nothing(scratch: Path, ending: str) -> None:
    unpack(STORES / "0.1.0.tar.xz", scratch)
    packed, tried = scratch / ending, scratch / "tried"
    expected = json.loads((packed / EXPECTED_FILE).read_text())
    with StepKiller() as killer:
        shutil.copytree(packed, tried)
        steps = killer.start(tried)
        assert steps > SAMPLED_STEPS
        for step in sample_cases(range(1, steps + 1), SAMPLED_STEPS):
            shutil.rmtree(tried)
            shutil.copytree(packed, tried)
            killer.start(tried, step)
            with served(tried, ("--workers", "1")) as store:
                assert differences(expected["contents"], contents(store)) == [], step
