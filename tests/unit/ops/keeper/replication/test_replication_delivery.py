"""Replication: retries, order per key and recorded status."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest

from gateway.blobs.errors import BlobDamaged
from gateway.domain.notifications import NotificationRule, destination_arn
from gateway.domain.replication import REPLICA_HEADER, ReplicationRule
from gateway.domain.versions import format_version_id
from gateway.http_client.s3_client import RemoteResponse
from gateway.metadata import keys
from gateway.metadata.buckets.notifications import pack_notifications
from gateway.metadata.buckets.replication import ReplicationTask
from gateway.metadata.objects.event_queue import EventRecord
from gateway.metadata.records import BucketRecord, EncryptionEnvelope, decode, encode
from gateway.operations.objects.lock_headers import LOCK_MODE_HEADER, RETAIN_UNTIL_HEADER
from ops.keeper.replication import replicator as replication
from ops.keeper.replication.replicator import REJECTED_RETRY_SECONDS
from ops.keeper.target_workers import BACKOFF_RANGE_SECONDS
from ops.keeper.windows.feeding import PAGE_ENTRIES_MIN
from placement.metastore.interface import Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.replicated_bucket import RULE, ReplicatedBucket


async def test_versions_of_a_key_are_sent_in_order_and_only_once() -> None:
    harness = await ReplicatedBucket().ready()
    made = [await harness.put(key) for _ in range(40) for key in ("a", "b")]
    await harness.delete("a")
    await harness.later()
    assert [version for _, key, version in harness.far.taken if key == "b"] == [
        format_version_id(record.version_id) for record in made[1::2]
    ]
    assert [method for method, key, _ in harness.far.taken if key == "a"] == ["PUT"] * 40 + [
        "DELETE"
    ]
    assert await harness.status("b") == "COMPLETED"
    assert await harness.waiting() == 0
    await harness.later(100)
    assert len(harness.far.taken) == 81


async def test_offline_destination_catches_up_later() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.is_down = True
    await harness.put("a")
    for _ in range(5):
        await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert await harness.status("a") == "PENDING"
    assert harness.progress().failed == 5
    harness.far.is_down = False
    await harness.later(1)
    assert harness.far.taken == []  # no retry before the backoff ends
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert harness.far.methods_and_keys() == [("PUT", "a")]
    assert await harness.status("a") == "COMPLETED"


async def test_rejected_version_is_marked_failed_and_retried_after_the_others() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.refused.add("a")
    for key in "abc":
        await harness.put(key)
    await harness.later()
    assert sorted(harness.far.methods_and_keys()) == [("PUT", "b"), ("PUT", "c")]
    assert await harness.status("a") == "FAILED"
    await harness.later(1)
    assert (harness.progress().waiting, harness.progress().refused) == (0, 1)
    await harness.later(REJECTED_RETRY_SECONDS)
    assert await harness.waiting() == 1
    harness.far.refused.clear()
    await harness.later(10)
    assert len(harness.far.taken) == 2
    await harness.later(REJECTED_RETRY_SECONDS)
    assert harness.far.methods_and_keys()[-1] == ("PUT", "a")
    assert await harness.status("a") == "COMPLETED"
    assert await harness.waiting() == 0


async def test_event_for_a_rejected_version_includes_destination_and_reason() -> None:
    harness = await ReplicatedBucket().ready()
    rule = NotificationRule(
        id="r", kind="Queue", arn=destination_arn("hook"), events=("s3:Replication:*",)
    )

    def notifying(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, notifications=pack_notifications((rule,)))

    await harness.rig.metadata.change_bucket("bucket", OWNER, notifying)
    harness.far.refused.add("a")
    await harness.put("a")
    await harness.later()
    found = await harness.rig.memory.range(Range(keys.EVENTS, prefix_end(keys.EVENTS)))
    (event,) = (decode(EventRecord, kv.value) for kv in found.kvs)
    assert event.remote == "s3.amazonaws.com"
    assert event.request_id
    assert event.replication is not None
    assert event.replication.destination == RULE.arn
    assert event.replication.reason == "DstPutObjectNotPermitted"


@pytest.mark.parametrize("server", ["Ostraka", "MinIO"])
async def test_retried_version_does_not_supersede_a_newer_one(server: str) -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.server = server
    harness.far.refused.add("a")
    old = await harness.put("a")
    await harness.later()
    harness.far.refused.clear()
    new = await harness.put("a")
    await harness.later()
    await harness.later(2 * REJECTED_RETRY_SECONDS)
    sent = [version for _, _, version in harness.far.taken]
    expected = [format_version_id(each.version_id) for each in (new, old)]
    assert sent == (expected if server == "Ostraka" else expected[:1])
    assert await harness.waiting() == 0


async def test_change_during_a_transfer_is_sent_afterward() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    harness.far.before = lambda: harness.tag("a")
    await harness.later()
    assert await harness.status("a") == "PENDING"
    await harness.later()
    assert harness.far.methods_and_keys() == [("PUT", "a"), ("PUT?tagging?versionId", "a")]
    assert await harness.status("a") == "COMPLETED"


async def test_change_before_a_transfer_is_sent_afterward() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.is_down = True
    names = [f"{number}" for number in range(10)]
    for name in names:
        await harness.put(name)
        await harness.tag(name)
    await harness.later()
    harness.far.is_down = False
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    for name in names:
        assert [method for method, key in harness.far.methods_and_keys() if key == name] == [
            "PUT",
            "PUT?tagging?versionId",
        ]


async def test_change_to_a_rejected_version_is_sent_with_its_retry() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.refused.add("a")
    await harness.put("a")
    harness.far.before = lambda: harness.tag("a")
    await harness.later()
    await harness.tag("a")
    await harness.later()
    assert await harness.status("a") == "FAILED"
    assert harness.far.taken == []
    harness.far.refused.clear()
    await harness.tag("a")
    await harness.later()
    assert (harness.far.methods_and_keys(), harness.far.tags) == ([("PUT", "a")], {"a": "a=b"})
    await harness.later(2 * REJECTED_RETRY_SECONDS)
    assert len(harness.far.taken) == 1
    assert await harness.status("a") == "COMPLETED"
    assert await harness.waiting() == 0


async def test_bucket_without_rules_disappears_from_the_status() -> None:
    """Otherwise its alerts would keep firing."""
    harness = await ReplicatedBucket().ready()
    harness.far.is_down = True
    await harness.put("a")
    await harness.later()
    assert harness.duty.waiting == 1
    await harness.configure(None)
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert harness.duty.counts == {}


async def test_bucket_without_rules_sends_nothing_more() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.configure(None)
    await harness.put("b")
    await harness.later()
    assert harness.far.taken == []
    assert await harness.waiting() == 0


async def test_backfill_sends_versions_whose_records_move_during_the_scan() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.configure(None)
    made = {name: [await harness.put(name) for _ in range(2)] for name in "abcd"}
    await harness.configure(msgspec.structs.replace(RULE, existing=True))
    await harness.start_backfill()
    await harness.duty.work()
    await harness.put("a")
    entry = await harness.rig.metadata.bucket("bucket", OWNER)
    await harness.rig.metadata.versions.delete_version(entry, "b", made["b"][1].version_id)
    await harness.later()
    sent = {version for _, _, version in harness.far.taken}
    assert {format_version_id(each.version_id) for each in (*made["a"], made["b"][0])} <= sent


@pytest.mark.parametrize("rule", [None, msgspec.structs.replace(RULE, prefix="other")])
async def test_version_that_no_longer_matches_a_rule_does_not_stay_pending(
    rule: ReplicationRule | None,
) -> None:
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.configure(rule)
    await harness.later()
    await harness.configure(RULE)
    assert await harness.status("a") == ""


async def test_rejected_version_is_retried_despite_many_new_versions() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.refused.add("a")
    await harness.put("a")
    await harness.later()
    harness.far.refused.clear()
    harness.rig.clock.wall_ms += int(REJECTED_RETRY_SECONDS * 1000) + 1
    await harness.put("b")
    await harness.duty.work()
    assert sorted(harness.far.methods_and_keys()) == [("PUT", "a"), ("PUT", "b")]


async def test_a_bucket_may_be_deleted_while_it_is_replicated() -> None:
    harness = await ReplicatedBucket().ready()
    made = await harness.put("a")

    async def delete() -> None:
        entry = await harness.rig.metadata.bucket("bucket", OWNER)
        await harness.rig.metadata.versions.delete_version(entry, "a", made.version_id)
        await harness.rig.metadata.delete_bucket("bucket", OWNER)

    harness.far.before = delete
    await harness.later(1)
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert await harness.waiting() == 0


async def test_recreated_bucket_appears_in_the_status() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.is_down = True
    old, entry = await harness.put("a"), await harness.rig.metadata.bucket("bucket", OWNER)
    await harness.later()
    left = (await harness.rig.memory.range(Range(b"j/", b"j0"))).kvs
    await harness.rig.metadata.versions.delete_version(entry, "a", old.version_id)
    await harness.rig.metadata.delete_bucket("bucket", OWNER)
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert harness.duty.counts == {}
    await harness.rig.metadata.create_bucket("bucket", OWNER, "us-east-1")
    await harness.configure(RULE)
    await harness.put("b")
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    await harness.rig.memory.txn(Txn((), tuple(Put(kv.key, kv.value) for kv in left)))
    await harness.later()
    assert harness.progress().waiting == 1


async def test_unreadable_or_temporarily_rejected_version_does_not_block_others() -> None:
    harness = await ReplicatedBucket().ready()
    names = [f"{number:02}" for number in range(40)]
    harness.far.failing = set(names[:10])
    for name in names:
        await harness.put(name)
    await harness.later()
    assert sorted(key for _, key in harness.far.methods_and_keys()) == names[10:]
    assert await harness.waiting() == 10
    harness.far.failing.clear()
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert await harness.waiting() == 0


async def test_many_stuck_versions_do_not_block_others() -> None:
    harness = await ReplicatedBucket().ready()
    names = [f"{number:03}" for number in range(3 * PAGE_ENTRIES_MIN)]
    stuck, others = names[:-PAGE_ENTRIES_MIN], names[-PAGE_ENTRIES_MIN:]
    harness.far.failing = set(stuck)
    for name in names:
        await harness.put(name)
    for _ in range(8):
        await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert sorted(key for _, key in harness.far.methods_and_keys()) == others
    harness.far.failing.clear()
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert await harness.waiting() == 0


@pytest.mark.parametrize(
    ("status", "code", "expected"),
    [
        (403, "AccessDenied", "FAILED"),
        (501, "NotImplemented", "FAILED"),
        (500, "InternalError", "PENDING"),
        (403, "InvalidAccessKeyId", "PENDING"),
        (403, "SignatureDoesNotMatch", "PENDING"),
        (403, "RequestTimeTooSkewed", "PENDING"),
        (404, "NoSuchBucket", "PENDING"),
        (301, "PermanentRedirect", "PENDING"),
        (400, "AuthorizationHeaderMalformed", "PENDING"),
    ],
)
async def test_destination_wide_error_does_not_mark_the_version_failed(
    status: int, code: str, expected: str
) -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.response = RemoteResponse(
        status, {}, f"<Error><Code>{code}</Code></Error>".encode()
    )
    await harness.put("a")
    await harness.later()
    assert await harness.status("a") == expected


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        *((200, "PENDING"), (302, "PENDING"), (401, "PENDING"), (403, "PENDING")),
        *((404, "PENDING"), (400, "FAILED"), (413, "FAILED")),
    ],
)
async def test_proxy_error_page_leaves_versions_queued(status: int, expected: str) -> None:
    """A proxy's error page fails the version only with status 400 or 413."""
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.put("marked")
    await harness.delete("marked")
    harness.far.response = RemoteResponse(status, {"server": "proxy"}, b"<html>Back soon</html>")
    await harness.later()
    assert await harness.status("a") == expected
    assert await harness.waiting() == 3


@pytest.mark.parametrize(
    ("server", "status", "code", "expected"),
    [
        ("Ostraka", 404, "NoSuchVersion", "COMPLETED"),
        ("Ostraka", 403, "AccessDenied", "FAILED"),
        ("MinIO", 404, "NoSuchKey", "COMPLETED"),
        ("MinIO", 405, "MethodNotAllowed", "COMPLETED"),
        ("MinIO", 403, "AccessDenied", "FAILED"),
        ("proxy", 404, "", "PENDING"),
    ],
)
async def test_change_is_sent_even_if_the_replica_cannot_be_read(
    server: str, status: int, code: str, expected: str
) -> None:
    """Only the response to the update shows whether the replica was deleted or access is denied."""
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.later()
    await harness.tag("a")
    harness.far.server = server
    harness.far.unseen["a"] = RemoteResponse(
        status, {}, f"<Error><Code>{code}</Code></Error>".encode() if code else b"gone"
    )
    await harness.later()
    assert await harness.status("a") == expected


async def test_replica_from_a_lost_response_receives_later_changes() -> None:
    """The response to the first attempt is lost, and the second attempt is rejected."""
    harness = await ReplicatedBucket().ready()
    harness.far.is_down = True
    await harness.put("a")
    await harness.later()
    await harness.tag("a")
    harness.far.is_down = False
    harness.far.refused.add("a")
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert await harness.status("a") == "FAILED"
    harness.far.refused.clear()
    harness.far.known.add("a")
    await harness.later(2 * REJECTED_RETRY_SECONDS)
    assert harness.far.methods_and_keys() == [("PUT?tagging?versionId", "a")]
    assert await harness.status("a") == "COMPLETED"


async def test_upload_abandoned_by_a_keeper_is_aborted() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    every = Range(keys.REPLICATIONS, prefix_end(keys.REPLICATIONS))
    (kv,) = (await harness.rig.memory.range(every)).kvs
    task = msgspec.structs.replace(decode(ReplicationTask, kv.value), upload_id="x")
    await harness.rig.memory.txn(Txn((), (Put(kv.key, encode(task)),)))
    await harness.later()
    assert harness.far.methods_and_keys() == [("DELETE?uploadId", "a"), ("PUT", "a")]


async def test_damaged_version_fails_unless_it_was_rewritten_or_deleted() -> None:
    harness = await ReplicatedBucket().ready()

    def failing(meanwhile: Callable[[], Awaitable[Any]]) -> Callable[[], Awaitable[None]]:
        async def fail() -> None:
            await meanwhile()
            raise BlobDamaged("gone")

        return fail

    async def delete() -> None:
        entry = await harness.rig.metadata.bucket("bucket", OWNER)
        await harness.rig.metadata.versions.delete_version(entry, "a", made.version_id)

    made = await harness.put("a")
    harness.far.before = failing(delete)
    await harness.later()
    assert await harness.waiting() == 0
    await harness.put("b")
    harness.far.before = failing(lambda: harness.tag("b"))
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert await harness.status("b") == "PENDING"
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert await harness.status("b") == "COMPLETED"
    await harness.put("c")
    harness.far.before = failing(lambda: asyncio.sleep(0))
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert await harness.status("c") == "FAILED"


async def test_only_versions_that_match_a_rule_are_queued() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.configure(msgspec.structs.replace(RULE, prefix="p/", replicates_markers=False))
    await harness.put("a")
    await harness.put("p/a")
    await harness.delete("p/a")
    assert await harness.waiting() == 1
    await harness.configure(RULE)
    await harness.put("b")
    await harness.delete("b", "LifecycleExpiration")
    assert await harness.waiting() == 2
    assert await harness.status("a") == ""


async def test_versions_beyond_the_queue_limit_are_deferred_and_found_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replication, "QUEUED_VERSIONS_MAX", 150)
    harness = await ReplicatedBucket().ready()
    harness.far.is_down = True
    names = [f"{number:03}" for number in range(220)]
    for name in names:
        await harness.put(name)
    await harness.later()
    assert await harness.waiting() < 220
    harness.far.is_down = False
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert sorted({key for _, key in harness.far.methods_and_keys()}) == names
    assert {await harness.status(name) for name in names} == {"COMPLETED"}


async def test_a_deferred_delete_marker_reaches_another_vendors_store(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.server = "Other"
    await harness.put("a")
    await harness.later()
    monkeypatch.setattr(replication, "QUEUED_VERSIONS_MAX", 0)
    harness.far.is_down = True
    await harness.delete("a")
    await harness.later()
    assert await harness.waiting() == 0
    monkeypatch.undo()
    harness.far.is_down = False
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert ("DELETE", "a") in harness.far.methods_and_keys()


async def test_existing_versions_are_sent_if_a_rule_includes_them() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.configure(None)
    for _ in range(3):
        await harness.put("a")
    await harness.configure(RULE)
    await harness.start_backfill()
    await harness.later()
    assert harness.far.taken == []
    await harness.configure(msgspec.structs.replace(RULE, existing=True))
    await harness.start_backfill()
    await harness.later()
    assert harness.far.methods_and_keys().count(("PUT", "a")) == 3
    assert await harness.status("a") == "COMPLETED"


@pytest.mark.parametrize("has_lock", [True, False])
async def test_retention_set_by_the_destination_bucket_is_kept(has_lock: bool) -> None:
    def change(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, object_lock=has_lock)

    harness = await ReplicatedBucket().ready()
    harness.far.kept = {
        LOCK_MODE_HEADER: "GOVERNANCE",
        RETAIN_UNTIL_HEADER: "2099-01-01T00:00:00.000Z",
    }
    await harness.configure(None)
    await harness.put("a")
    await harness.rig.metadata.change_bucket("bucket", OWNER, change)
    await harness.configure(msgspec.structs.replace(RULE, existing=True))
    await harness.start_backfill()
    await harness.later()
    if not has_lock:  # otherwise the source may have had a retention that was since removed
        await harness.tag("a")
        await harness.later()
    assert ("PUT", "a") in harness.far.methods_and_keys()
    assert ("PUT?retention?versionId", "a") not in harness.far.methods_and_keys()


async def test_version_encrypted_with_kms_while_queued_is_not_sent() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.is_down = True
    await harness.put("a")
    await harness.later()
    entry, current = await harness.rig.metadata.lookup("bucket", "a", OWNER)
    assert current is not None
    envelope = EncryptionEnvelope(kind="aws:kms", wrapped_key=b"w")
    changed = msgspec.structs.replace(current.record, encryption=encode(envelope))
    assert await harness.rig.metadata.versions.update(entry, current, changed)
    harness.far.is_down = False
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert (harness.far.taken, await harness.waiting(), await harness.status("a")) == (
        [],
        0,
        "",
    )


async def test_backfill_sends_a_deleted_object_before_its_delete_marker() -> None:
    """The destination may expire a lone delete marker, and the object would then reappear."""
    harness = await ReplicatedBucket().ready()
    await harness.configure(None)
    for _ in range(2):
        await harness.put("a")
    await harness.delete("a")
    await harness.configure(msgspec.structs.replace(RULE, existing=True))
    await harness.start_backfill()
    await harness.later()
    assert harness.far.methods_and_keys() == [("PUT", "a"), ("PUT", "a"), ("DELETE", "a")]


async def test_destination_behind_a_proxy_that_hides_its_name_gets_every_version() -> None:
    harness = await ReplicatedBucket().ready()
    harness.far.server, harness.far.kept = "nginx", {REPLICA_HEADER: "known"}
    await harness.configure(None)
    for _ in range(3):
        await harness.put("a")
    await harness.configure(msgspec.structs.replace(RULE, existing=True))
    await harness.start_backfill()
    await harness.later()
    assert harness.far.methods_and_keys().count(("PUT", "a")) == 3


async def test_backfill_sends_changes_made_while_no_rule_matched() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.later()
    await harness.configure(None)
    await harness.tag("a")
    harness.far.known.add("a")
    await harness.configure(msgspec.structs.replace(RULE, existing=True))
    await harness.start_backfill()
    await harness.later()
    assert ("PUT?tagging?versionId", "a") in harness.far.methods_and_keys()
    assert await harness.status("a") == "COMPLETED"


async def test_remote_that_now_belongs_to_another_account_gets_nothing_more() -> None:
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.rig.metadata.remotes.create(
        "far", "http://far", "AKIA", "secret", account_id="9" * 12, replace=True
    )
    await harness.later()
    assert (harness.far.taken, await harness.status("a")) == ([], "PENDING")
