"""Buckets with several replication destinations, and records of the older format."""

import msgspec
import pytest

from gateway.domain.versions import version_text
from gateway.metadata import keys
from gateway.metadata.buckets.replication import BackfillRecord
from gateway.metadata.records import ObjectRecord, decode, encode
from ops.keeper.replication.queues import pending_queues
from ops.keeper.replication.replicator import REJECTED_RETRY_SECONDS
from ops.keeper.target_workers import PAUSE_SECONDS
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.replicated_bucket import RULE, ReplicatedBucket, play

OTHER = msgspec.structs.replace(RULE, id="other", arn="arn:aws:s3:::other/copies", priority=2)
EXISTING = msgspec.structs.replace(OTHER, existing=True)


def test_offline_destination_does_not_block_others() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(RULE, OTHER)
        it.other.is_down = True
        made = [await it.put("a") for _ in range(3)]
        await it.later()
        in_order = [version_text(each.version_id) for each in made]
        assert [version for _, _, version in it.far.taken] == in_order
        assert await it.status("a") == "PENDING"
        assert (it.progress().waiting, it.progress(OTHER).waiting) == (0, 3)
        it.other.is_down = False
        await it.later(PAUSE_SECONDS[1])
        assert [version for _, _, version in it.other.taken] == in_order
        assert len(it.far.taken) == 3
        assert await it.status("a") == "COMPLETED"
        assert await it.waiting() == 0

    play(scene)


def test_version_is_failed_until_every_destination_accepts_it() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(RULE, OTHER)
        it.other.refused.add("a")
        await it.put("a")
        await it.put("b")
        await it.later()
        assert (await it.status("a"), await it.status("b")) == ("FAILED", "COMPLETED")
        assert sorted(it.far.methods_and_keys()) == [("PUT", "a"), ("PUT", "b")]
        it.other.refused.clear()
        await it.later(2 * REJECTED_RETRY_SECONDS)
        assert await it.status("a") == "COMPLETED"
        assert len(it.far.taken) == 2

    play(scene)


def test_changes_reach_each_destination_in_order() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(RULE, OTHER)
        it.other.is_down = True
        await it.put("a")
        await it.later()
        await it.tag("a")
        assert await it.status("a") == "PENDING"
        await it.later()
        it.other.is_down = False
        await it.later(PAUSE_SECONDS[1])
        expected = [("PUT", "a"), ("PUT?tagging?versionId", "a")]
        assert it.far.methods_and_keys() == it.other.methods_and_keys() == expected
        assert await it.status("a") == "COMPLETED"

    play(scene)


def test_only_destinations_with_a_matching_rule_get_a_version() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(RULE, msgspec.structs.replace(OTHER, prefix="p/"))
        await it.put("a")
        await it.put("p/a")
        await it.later()
        assert sorted(it.far.methods_and_keys()) == [("PUT", "a"), ("PUT", "p/a")]
        assert it.other.methods_and_keys() == [("PUT", "p/a")]

    play(scene)


def test_added_destination_is_backfilled_without_resending_to_the_first() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        for _ in range(3):
            await it.put("a")
        await it.later()
        await it.configure(msgspec.structs.replace(RULE, existing=True), EXISTING)
        await it.start_backfill()
        await it.start_backfill(OTHER)
        await it.later()
        assert (len(it.far.taken), it.other.methods_and_keys().count(("PUT", "a"))) == (3, 3)
        assert await it.status("a") == "COMPLETED"

    play(scene)


def test_version_changed_during_its_backfill_is_sent_again() -> None:
    """The record did not list the destination yet, so the change was not queued for it."""

    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.later()
        await it.configure(RULE, EXISTING)
        await it.start_backfill(OTHER)
        it.other.server = "MinIO"  # the backfill scans the bucket only once
        while not await it.waiting():
            await it.duty.work()
        it.other.before = lambda: it.tag("a")
        await it.later()
        assert (it.other.methods_and_keys(), it.other.tags) == (
            [("PUT", "a"), ("PUT", "a")],
            {"a": "a=b"},
        )
        assert it.far.methods_and_keys() == [("PUT", "a"), ("PUT?tagging?versionId", "a")]
        assert await it.status("a") == "COMPLETED"
        assert await it.waiting() == 0

    play(scene)


@pytest.mark.parametrize("is_refused", [False, True])
def test_removed_destination_is_no_longer_waited_for(is_refused: bool) -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(RULE, OTHER)
        it.other.is_down = not is_refused
        it.other.refused.add("a")
        await it.put("a")
        await it.later()
        await it.configure(RULE)
        await it.later(REJECTED_RETRY_SECONDS + 1)
        assert await it.status("a") == "COMPLETED"
        assert await it.waiting() == 0
        assert list(it.duty.counts) == [("bucket", RULE.destination)]

    play(scene)


async def make_earlier(it: ReplicatedBucket) -> None:
    """Convert records and keys to the older format, which names no destination."""
    queues = await it.rig.memory.range(Range(keys.REPLICATIONS, prefix_end(keys.REPLICATIONS)))
    objects = await it.rig.memory.range(Range(keys.OBJECTS, prefix_end(keys.OBJECTS)))
    for kv in queues.kvs:
        queue = keys.queue_of(kv.key)
        place = keys.replications_of(keys.bucket_of_queue(queue))
        moved = Put(place + kv.key.removeprefix(queue), kv.value)
        await it.rig.memory.txn(Txn((), (DeleteRange(kv.key), moved)))
    for kv in objects.kvs:
        record = msgspec.structs.replace(decode(ObjectRecord, kv.value), replicas=())
        await it.rig.memory.txn(Txn((), (Put(kv.key, encode(record)),)))


def test_legacy_queue_entries_are_sent_in_order() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.refused.add("refused")
        await it.put("refused")
        await it.later()
        made = [await it.put("a") for _ in range(200)]
        await make_earlier(it)
        made.append(await it.put("a"))
        await it.later()
        sent = [version for _, _, version in it.far.taken]
        assert sent == [version_text(each.version_id) for each in made]
        assert (await it.status("a"), await it.status("refused")) == ("COMPLETED", "FAILED")
        assert it.progress().refused == 1
        it.far.refused.clear()
        await it.later(2 * REJECTED_RETRY_SECONDS)
        assert await it.status("refused") == "COMPLETED"
        assert await it.waiting() == 0

    play(scene)


def test_legacy_queue_entries_are_handled_before_the_other_queues_of_a_bucket() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.refused.add("a")
        await it.put("a")
        await it.later()
        await make_earlier(it)
        await it.put("b")
        await it.start_backfill()
        entry = await it.rig.metadata.bucket("bucket", OWNER)
        first = keys.replications_of(entry.bucket_id)
        assert await pending_queues(it.rig.memory) == [first]

    play(scene)


def test_legacy_completed_version_counts_as_replicated() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.later()
        await make_earlier(it)
        rule = msgspec.structs.replace(RULE, existing=True)
        await it.configure(rule, EXISTING, earlier=RULE.destination)
        await it.start_backfill()
        await it.start_backfill(OTHER)
        await it.later()
        assert (len(it.far.taken), it.other.methods_and_keys().count(("PUT", "a"))) == (1, 1)
        await it.tag("a")
        await it.later()
        assert it.far.methods_and_keys()[1:] == [("PUT?tagging?versionId", "a")]
        assert await it.status("a") == "COMPLETED"

    play(scene)


def test_legacy_entry_for_a_replaced_destination_is_sent_to_the_new_one() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await make_earlier(it)
        await it.configure(OTHER, earlier=RULE.destination)
        await it.later()
        assert (it.far.methods_and_keys(), it.other.methods_and_keys()) == ([], [("PUT", "a")])
        assert await it.status("a") == "COMPLETED"

    play(scene)


def test_legacy_entry_that_matches_no_rule_is_dropped() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await make_earlier(it)
        await it.configure(None)
        await it.later()
        assert (it.far.taken, await it.waiting(), await it.status("a")) == ([], 0, "")

    play(scene)


def test_legacy_backfill_resumes_at_its_position() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(None)
        for name in "abc":
            await it.put(name)
        await it.configure(msgspec.structs.replace(RULE, existing=True))
        entry = await it.rig.metadata.bucket("bucket", OWNER)
        begun = BackfillRecord(bucket="bucket", family=3, after=entry.object_key("a"))
        key = keys.backfill(keys.replications_of(entry.bucket_id))
        await it.rig.memory.txn(Txn((), (Put(key, encode(begun)),)))
        await it.later()
        assert [key for method, key in sorted(it.far.methods_and_keys()) if method == "PUT"] == [
            "b",
            "c",
        ]
        left = await it.rig.memory.range(Range(keys.BACKFILLS, prefix_end(keys.BACKFILLS)))
        assert left.kvs == ()

    play(scene)
