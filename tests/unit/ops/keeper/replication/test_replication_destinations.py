"""Buckets with several replication destinations, and records of the older format."""

import msgspec
import pytest

from gateway.domain.versions import format_version_id
from gateway.metadata import keys
from gateway.metadata.buckets.replication import BackfillRecord
from gateway.metadata.records import ObjectRecord, decode, encode
from ops.keeper.replication.queues import pending_queues
from ops.keeper.replication.replicator import REJECTED_RETRY_SECONDS
from ops.keeper.target_workers import BACKOFF_RANGE_SECONDS
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.replicated_bucket import RULE, ReplicatedBucket

OTHER = msgspec.structs.replace(RULE, id="other", arn="arn:aws:s3:::other/copies", priority=2)
EXISTING = msgspec.structs.replace(OTHER, existing=True)


async def test_offline_destination_does_not_block_others() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.configure(RULE, OTHER)
    harness.other.is_down = True
    made = [await harness.put("a") for _ in range(3)]
    await harness.later()
    in_order = [format_version_id(each.version_id) for each in made]
    assert [version for _, _, version in harness.far.taken] == in_order
    assert await harness.status("a") == "PENDING"
    assert (harness.progress().waiting, harness.progress(OTHER).waiting) == (0, 3)
    harness.other.is_down = False
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert [version for _, _, version in harness.other.taken] == in_order
    assert len(harness.far.taken) == 3
    assert await harness.status("a") == "COMPLETED"
    assert await harness.waiting() == 0


async def test_version_is_failed_until_every_destination_accepts_it() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.configure(RULE, OTHER)
    harness.other.refused.add("a")
    await harness.put("a")
    await harness.put("b")
    await harness.later()
    assert (await harness.status("a"), await harness.status("b")) == ("FAILED", "COMPLETED")
    assert sorted(harness.far.methods_and_keys()) == [("PUT", "a"), ("PUT", "b")]
    harness.other.refused.clear()
    await harness.later(2 * REJECTED_RETRY_SECONDS)
    assert await harness.status("a") == "COMPLETED"
    assert len(harness.far.taken) == 2


async def test_changes_reach_each_destination_in_order() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.configure(RULE, OTHER)
    harness.other.is_down = True
    await harness.put("a")
    await harness.later()
    await harness.tag("a")
    assert await harness.status("a") == "PENDING"
    await harness.later()
    harness.other.is_down = False
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    expected = [("PUT", "a"), ("PUT?tagging?versionId", "a")]
    assert harness.far.methods_and_keys() == harness.other.methods_and_keys() == expected
    assert await harness.status("a") == "COMPLETED"


async def test_only_destinations_with_a_matching_rule_get_a_version() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.configure(RULE, msgspec.structs.replace(OTHER, prefix="p/"))
    await harness.put("a")
    await harness.put("p/a")
    await harness.later()
    assert sorted(harness.far.methods_and_keys()) == [("PUT", "a"), ("PUT", "p/a")]
    assert harness.other.methods_and_keys() == [("PUT", "p/a")]


async def test_added_destination_is_backfilled_without_resending_to_the_first() -> None:
    harness = await ReplicatedBucket().ready()
    for _ in range(3):
        await harness.put("a")
    await harness.later()
    await harness.configure(msgspec.structs.replace(RULE, existing=True), EXISTING)
    await harness.start_backfill()
    await harness.start_backfill(OTHER)
    await harness.later()
    assert (len(harness.far.taken), harness.other.methods_and_keys().count(("PUT", "a"))) == (
        3,
        3,
    )
    assert await harness.status("a") == "COMPLETED"


async def test_version_changed_during_its_backfill_is_sent_again() -> None:
    """The record did not list the destination yet, so the change was not queued for it."""
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.later()
    await harness.configure(RULE, EXISTING)
    await harness.start_backfill(OTHER)
    harness.other.server = "MinIO"  # the backfill scans the bucket only once
    while not await harness.waiting():
        await harness.duty.work()
    harness.other.before = lambda: harness.tag("a")
    await harness.later()
    await harness.later(1)
    assert (harness.other.methods_and_keys(), harness.other.tags) == (
        [("PUT", "a"), ("PUT", "a")],
        {"a": "a=b"},
    )
    assert harness.far.methods_and_keys() == [("PUT", "a"), ("PUT?tagging?versionId", "a")]
    assert await harness.status("a") == "COMPLETED"
    assert await harness.waiting() == 0


@pytest.mark.parametrize("is_refused", [False, True])
async def test_removed_destination_is_no_longer_waited_for(is_refused: bool) -> None:
    harness = await ReplicatedBucket().ready()
    await harness.configure(RULE, OTHER)
    harness.other.is_down = not is_refused
    harness.other.refused.add("a")
    await harness.put("a")
    await harness.later()
    await harness.configure(RULE)
    await harness.later(REJECTED_RETRY_SECONDS + 1)
    assert await harness.status("a") == "COMPLETED"
    assert await harness.waiting() == 0
    assert list(harness.duty.counts) == [("bucket", RULE.destination)]


async def convert_to_legacy_format(harness: ReplicatedBucket) -> None:
    """Convert records and keys to the older format, which names no destination."""
    queues = await harness.rig.memory.range(Range(keys.REPLICATIONS, prefix_end(keys.REPLICATIONS)))
    objects = await harness.rig.memory.range(Range(keys.OBJECTS, prefix_end(keys.OBJECTS)))
    for kv in queues.kvs:
        queue = keys.queue_prefix_of_task(kv.key)
        place = keys.replication_tasks_prefix(keys.bucket_of_queue(queue))
        moved = Put(place + kv.key.removeprefix(queue), kv.value)
        await harness.rig.memory.txn(Txn((), (DeleteRange(kv.key), moved)))
    for kv in objects.kvs:
        record = msgspec.structs.replace(decode(ObjectRecord, kv.value), replicas=())
        await harness.rig.memory.txn(Txn((), (Put(kv.key, encode(record)),)))


async def test_legacy_queue_entries_are_sent_in_order() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.refused.add("refused")
    await harness.put("refused")
    await harness.later()
    made = [await harness.put("a") for _ in range(200)]
    await convert_to_legacy_format(harness)
    made.append(await harness.put("a"))
    await harness.later()
    sent = [version for _, _, version in harness.far.taken]
    assert sent == [format_version_id(each.version_id) for each in made]
    assert (await harness.status("a"), await harness.status("refused")) == (
        "COMPLETED",
        "FAILED",
    )
    assert harness.progress().refused == 1
    harness.far.refused.clear()
    await harness.later(2 * REJECTED_RETRY_SECONDS)
    assert await harness.status("refused") == "COMPLETED"
    assert await harness.waiting() == 0


async def test_legacy_queue_entries_are_handled_before_the_other_queues_of_a_bucket() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.refused.add("a")
    await harness.put("a")
    await harness.later()
    await convert_to_legacy_format(harness)
    await harness.put("b")
    await harness.start_backfill()
    entry = await harness.rig.metadata.bucket("bucket", OWNER)
    first = keys.replication_tasks_prefix(entry.bucket_id)
    assert await pending_queues(harness.rig.memory) == [first]


async def test_legacy_completed_version_counts_as_replicated() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.later()
    await convert_to_legacy_format(harness)
    rule = msgspec.structs.replace(RULE, existing=True)
    await harness.configure(rule, EXISTING, earlier=RULE.destination)
    await harness.start_backfill()
    await harness.start_backfill(OTHER)
    await harness.later()
    assert (len(harness.far.taken), harness.other.methods_and_keys().count(("PUT", "a"))) == (
        1,
        1,
    )
    await harness.tag("a")
    await harness.later()
    assert harness.far.methods_and_keys()[1:] == [("PUT?tagging?versionId", "a")]
    assert await harness.status("a") == "COMPLETED"


async def test_legacy_entry_for_a_replaced_destination_is_sent_to_the_new_one() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await convert_to_legacy_format(harness)
    await harness.configure(OTHER, earlier=RULE.destination)
    await harness.later()
    assert (harness.far.methods_and_keys(), harness.other.methods_and_keys()) == (
        [],
        [("PUT", "a")],
    )
    assert await harness.status("a") == "COMPLETED"


async def test_legacy_entry_that_matches_no_rule_is_dropped() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await convert_to_legacy_format(harness)
    await harness.configure(None)
    await harness.later()
    assert (harness.far.taken, await harness.waiting(), await harness.status("a")) == (
        [],
        0,
        "",
    )


async def test_legacy_backfill_resumes_at_its_position() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.configure(None)
    for name in "abc":
        await harness.put(name)
    await harness.configure(msgspec.structs.replace(RULE, existing=True))
    entry = await harness.rig.metadata.bucket("bucket", OWNER)
    begun = BackfillRecord(bucket="bucket", family=3, after=entry.object_key("a"))
    key = keys.backfill_progress_key(keys.replication_tasks_prefix(entry.bucket_id))
    await harness.rig.memory.txn(Txn((), (Put(key, encode(begun)),)))
    await harness.later()
    assert [key for method, key in sorted(harness.far.methods_and_keys()) if method == "PUT"] == [
        "b",
        "c",
    ]
    left = await harness.rig.memory.range(Range(keys.BACKFILLS, prefix_end(keys.BACKFILLS)))
    assert left.kvs == ()
