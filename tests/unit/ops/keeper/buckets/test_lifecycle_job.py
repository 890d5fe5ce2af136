"""The keeper's lifecycle job, tested on an in-memory store."""

import contextlib
from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from gateway.domain.lifecycle import DAY_MS, LifecycleRule, current_expiry
from gateway.domain.tags import Tags
from gateway.metadata import keys
from gateway.metadata.buckets.lifecycle import pack_lifecycle
from gateway.metadata.records import BucketRecord
from ops.config.environment import LIFECYCLE_DAY_SECONDS
from ops.keeper.buckets import lifecycle_due, lifecycle_pass
from ops.keeper.buckets.lifecycle import Lifecycle
from ops.keeper.reencoding.scheme_change import ObjectReencoder
from ops.keeper.target_workers import BACKOFF_RANGE_SECONDS
from placement.errors import MetastoreUnavailable, OutcomeUnknown
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Put,
    Range,
    RangeResult,
    Txn,
    TxnResult,
)
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored
from tests.support.doubles.replicated_bucket import RULE, ReplicatedBucket

RULES = pack_lifecycle((LifecycleRule(id="r", enabled=True, expire_days=1, noncurrent_days=1),))


def _make_job(rig: Rig) -> Lifecycle:
    recoding = ObjectReencoder(rig.memory, None, rig.clock, rig.randomness, lambda: 3)  # type: ignore[arg-type]
    return Lifecycle(rig.metadata, rig.clock, recoding)


async def _run_pass(job: Lifecycle) -> None:
    while await job.work():
        pass


async def _put(rig: Rig, bucket: str, key: str) -> None:
    entry = await rig.metadata.bucket(bucket, OWNER)
    record = rig.record()
    await rig.metadata.commits.commit(entry, entry.object_key(key), record, stored=stored(record))


async def _tag(rig: Rig, key: str, tags: Tags) -> None:
    entry, current = await rig.metadata.lookup("bucket", key, OWNER)
    assert current is not None
    changed = msgspec.structs.replace(current.record, tags=tags)
    assert await rig.metadata.versions.update(entry, current, changed)


async def test_a_bucket_that_is_deleted_during_a_pass_logs_no_warning(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    rig = Rig()
    await rig.ready("one")
    await rig.metadata.change_bucket(
        "one", OWNER, lambda record: msgspec.structs.replace(record, lifecycle=RULES)
    )
    read = rig.metadata.buckets.read_unchecked

    async def delete_and_read(name: str) -> Any:
        await rig.memory.txn(Txn((), (DeleteRange(keys.bucket(name)),)))
        return await read(name)

    monkeypatch.setattr(rig.metadata.buckets, "read_unchecked", delete_and_read)
    job = _make_job(rig)
    await _run_pass(job)
    assert (job.progress.passes, caplog.messages) == (1, [])


async def test_damaged_record_blocks_neither_its_bucket_nor_the_next(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv(LIFECYCLE_DAY_SECONDS, "1")

    def with_rules(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, lifecycle=RULES, versioning="Enabled")

    rig = Rig()
    await rig.ready("one")
    await rig.metadata.create_bucket("two", OWNER, "us-east-1")
    for bucket in ("one", "two"):
        await _put(rig, bucket, "a")
        await _put(rig, bucket, "z")
        await rig.metadata.change_bucket(bucket, OWNER, with_rules)
    entry = await rig.metadata.bucket("one", OWNER)
    for key in (entry.object_key("a"), keys.bucket("damaged")):
        await rig.memory.txn(Txn((), (Put(key, b"\x01damaged"),)))
    rig.clock.wall_ms += 2_000
    job = _make_job(rig)
    await _run_pass(job)
    assert job.progress.expired == 3
    assert job.progress.unreadable == 1
    assert job.progress.passes == 1
    (left,) = await rig.memory.get_many([entry.object_key("a")])
    assert left is not None


async def test_lone_delete_marker_expires_only_if_it_was_not_overwritten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With versioning suspended, an object that overwrites a marker has the same version ID."""
    rules = pack_lifecycle((LifecycleRule(id="r", enabled=True, expire_lone_markers=True),))

    def suspended(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, lifecycle=rules, versioning="Suspended")

    rig = Rig()
    await rig.ready()
    entry = await rig.metadata.change_bucket("bucket", OWNER, suspended)
    for key in ("alone", "written"):
        await rig.metadata.commits.delete(entry, entry.object_key(key), previous=None)
    real_read = rig.faulty.range

    async def read_while_a_client_writes(request: Range) -> RangeResult:
        found = await real_read(request)
        if request.key == keys.noncurrent_versions_prefix(entry.object_key("written")):
            monkeypatch.setattr(rig.faulty, "range", real_read)
            await _put(rig, "bucket", "written")
        return found

    monkeypatch.setattr(rig.faulty, "range", read_while_a_client_writes)
    job = _make_job(rig)
    await _run_pass(job)
    _, written = await rig.metadata.lookup("bucket", "written", OWNER)
    assert written is not None
    assert await rig.metadata.versions.current_delete_marker(entry, "alone") is None
    assert (job.progress.markers, job.progress.skipped) == (1, 1)


async def test_object_retagged_after_evaluation_does_not_expire(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With versioning suspended, the delete marker would replace the object."""
    tags = (("keep", "no"),)
    rules = pack_lifecycle((LifecycleRule(id="r", enabled=True, expire_days=1, tags=tags),))

    def suspended(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, lifecycle=rules, versioning="Suspended")

    rig = Rig()
    await rig.ready()
    entry = await rig.metadata.change_bucket("bucket", OWNER, suspended)
    for key in ("gone", "kept"):
        await _put(rig, "bucket", key)
        await _tag(rig, key, tags)
    real_read = rig.faulty.get_many

    async def read_while_a_client_tags(wanted: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        if entry.object_key("kept") in wanted:
            monkeypatch.setattr(rig.faulty, "get_many", real_read)
            await _tag(rig, "kept", (("keep", "yes"),))
        return await real_read(wanted)

    rig.clock.wall_ms += 2 * DAY_MS
    monkeypatch.setattr(rig.faulty, "get_many", read_while_a_client_tags)
    job = _make_job(rig)
    await _run_pass(job)
    assert (await rig.metadata.lookup("bucket", "gone", OWNER))[1] is None
    assert (await rig.metadata.lookup("bucket", "kept", OWNER))[1] is not None
    assert (job.progress.expired, job.progress.skipped) == (1, 1)


async def test_lone_delete_marker_is_kept_until_it_is_replicated() -> None:
    """Otherwise the destination would keep the deleted object."""
    rules = pack_lifecycle((LifecycleRule(id="r", enabled=True, expire_lone_markers=True),))
    harness = await ReplicatedBucket().ready()
    metadata = harness.rig.metadata
    entry = await metadata.change_bucket(
        "bucket", OWNER, lambda record: msgspec.structs.replace(record, lifecycle=rules)
    )
    made = await harness.put("a")
    await harness.later()
    harness.far.is_down = True
    await harness.delete("a")
    await metadata.versions.delete_version(entry, "a", made.version_id)
    await harness.later()
    job = _make_job(harness.rig)
    await _run_pass(job)
    assert job.progress.markers == 0
    harness.far.is_down = False
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert harness.far.methods_and_keys() == [("PUT", "a"), ("DELETE", "a")]
    await _run_pass(job)
    assert job.progress.markers == 1


async def test_expiration_is_not_replicated() -> None:
    """This also holds for backfill, because the destination may be an archive with longer
    retention.
    """
    harness = await ReplicatedBucket().ready()
    await harness.rig.metadata.change_bucket(
        "bucket", OWNER, lambda record: msgspec.structs.replace(record, lifecycle=RULES)
    )
    await harness.put("a")
    await harness.later()
    harness.rig.clock.wall_ms += 2 * DAY_MS
    job = _make_job(harness.rig)
    await _run_pass(job)
    assert job.progress.expired == 1
    await harness.configure(msgspec.structs.replace(RULE, existing=True))
    await harness.start_backfill()
    await harness.later()
    assert harness.far.methods_and_keys() == [("PUT", "a")]


async def test_repeatedly_interrupted_pass_reaches_the_last_buckets(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A pass resumes after an outage or a leader change instead of restarting at the first
    bucket.
    """
    monkeypatch.setattr(lifecycle_pass, "PAGE_RECORDS", 2)
    monkeypatch.setattr(lifecycle_pass, "CHECKPOINT_INTERVAL_SECONDS", 0.0)
    rule = LifecycleRule(id="r", enabled=True, noncurrent_days=1, noncurrent_kept=1)
    rules = pack_lifecycle((rule,))

    def with_rules(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, lifecycle=rules, versioning="Enabled")

    rig = Rig()
    await rig.ready("one")
    for bucket in ("one", "two"):
        if bucket != "one":
            await rig.metadata.create_bucket(bucket, OWNER, "us-east-1")
        await rig.metadata.change_bucket(bucket, OWNER, with_rules)
        for key in "abc" * 5:
            await _put(rig, bucket, key)
    rig.clock.wall_ms += 2 * DAY_MS
    read, reads = rig.faulty.read, 0

    async def read_until_an_outage(requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        nonlocal reads
        reads += 1
        if reads % 4 == 0:
            raise MetastoreUnavailable("away")
        return await read(requests)

    monkeypatch.setattr(rig.faulty, "read", read_until_an_outage)
    ended = passes = 0
    for _ in range(50):
        job = _make_job(rig)
        with contextlib.suppress(MetastoreUnavailable):
            await _run_pass(job)
        ended += job.progress.noncurrent
        passes += job.progress.passes
        if passes:
            break
    assert (ended, passes) == (2 * 3 * 3, 1)
    assert (await rig.memory.get_many([keys.LIFECYCLE])) == (None,)


async def test_lost_response_does_not_block_the_rest_of_the_bucket(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rig = Rig()
    await rig.ready()
    for key in "abc":
        await _put(rig, "bucket", key)
    await rig.metadata.change_bucket(
        "bucket", OWNER, lambda record: msgspec.structs.replace(record, lifecycle=RULES)
    )
    entry = await rig.metadata.bucket("bucket", OWNER)
    rig.clock.wall_ms += 2 * DAY_MS
    transact = rig.faulty.txn

    async def lose(txn: Txn) -> TxnResult:
        children = [child for child in txn.success if isinstance(child, Txn)]
        compared = {compare.key for each in (txn, *children) for compare in each.compares}
        if entry.object_key("a") in compared:
            raise OutcomeUnknown("lost")
        return await transact(txn)

    monkeypatch.setattr(rig.faulty, "txn", lose)
    job = _make_job(rig)
    await _run_pass(job)
    assert (job.progress.expired, job.progress.skipped) == (2, 1)


async def test_unexpected_error_in_one_bucket_does_not_block_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def evaluate_or_fail(rules: Any, key: str, **more: Any) -> Any:
        if key == "bug":
            raise KeyError(key)
        return current_expiry(rules, key, **more)

    monkeypatch.setattr(lifecycle_due, "current_expiry", evaluate_or_fail)
    rig = Rig()
    await rig.ready("one")
    await rig.metadata.create_bucket("two", OWNER, "us-east-1")
    for bucket, key in (("one", "bug"), ("two", "a")):
        await _put(rig, bucket, key)
        await rig.metadata.change_bucket(
            bucket, OWNER, lambda record: msgspec.structs.replace(record, lifecycle=RULES)
        )
    rig.clock.wall_ms += 2 * DAY_MS
    job = _make_job(rig)
    await _run_pass(job)
    assert (job.progress.expired, job.progress.passes) == (1, 1)
