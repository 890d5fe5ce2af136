"""Replication: retries, order per key and recorded status."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest

from gateway.domain.notifications import NotificationRule, destination_arn
from gateway.domain.replication import REPLICA_HEADER, ReplicationRule
from gateway.domain.versions import version_text
from gateway.http_client.s3_client import RemoteResponse
from gateway.metadata import keys
from gateway.metadata.buckets.notifications import pack_notifications
from gateway.metadata.buckets.replication import ReplicationTask
from gateway.metadata.objects.event_queue import EventRecord
from gateway.metadata.records import BucketRecord, EncryptionEnvelope, decode, encode
from gateway.objects.errors import BlobDamaged
from gateway.operations.objects.lock_headers import MODE, UNTIL
from ops.keeper.replication import replicator as replication
from ops.keeper.replication.replicator import REJECTED_RETRY_SECONDS
from ops.keeper.target_workers import PAUSE_SECONDS
from placement.metastore.interface import Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.replicated_bucket import RULE, ReplicatedBucket, play


def test_versions_of_a_key_are_sent_in_order_and_only_once() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        made = [await it.put(key) for _ in range(40) for key in ("a", "b")]
        await it.delete("a")
        await it.later()
        assert [version for _, key, version in it.far.taken if key == "b"] == [
            version_text(record.version_id) for record in made[1::2]
        ]
        assert [method for method, key, _ in it.far.taken if key == "a"] == ["PUT"] * 40 + [
            "DELETE"
        ]
        assert await it.status("b") == "COMPLETED"
        assert await it.waiting() == 0
        await it.later(100)
        assert len(it.far.taken) == 81

    play(scene)


def test_offline_destination_catches_up_later() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        await it.put("a")
        for _ in range(5):
            await it.later(PAUSE_SECONDS[1])
        assert await it.status("a") == "PENDING"
        assert it.progress().failed == 5
        it.far.is_down = False
        await it.later(1)
        assert it.far.taken == []  # no retry before the backoff ends
        await it.later(PAUSE_SECONDS[1])
        assert it.far.methods_and_keys() == [("PUT", "a")]
        assert await it.status("a") == "COMPLETED"

    play(scene)


def test_rejected_version_is_marked_failed_and_retried_after_the_others() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.refused.add("a")
        for key in "abc":
            await it.put(key)
        await it.later()
        assert sorted(it.far.methods_and_keys()) == [("PUT", "b"), ("PUT", "c")]
        assert await it.status("a") == "FAILED"
        await it.later(1)
        assert (it.progress().waiting, it.progress().refused) == (0, 1)
        await it.later(REJECTED_RETRY_SECONDS)
        assert await it.waiting() == 1
        it.far.refused.clear()
        await it.later(10)
        assert len(it.far.taken) == 2
        await it.later(REJECTED_RETRY_SECONDS)
        assert it.far.methods_and_keys()[-1] == ("PUT", "a")
        assert await it.status("a") == "COMPLETED"
        assert await it.waiting() == 0

    play(scene)


def test_event_for_a_rejected_version_includes_destination_and_reason() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        rule = NotificationRule(
            id="r", kind="Queue", arn=destination_arn("hook"), events=("s3:Replication:*",)
        )

        def notifying(record: BucketRecord) -> BucketRecord:
            return msgspec.structs.replace(record, notifications=pack_notifications((rule,)))

        await it.rig.metadata.change_bucket("bucket", OWNER, notifying)
        it.far.refused.add("a")
        await it.put("a")
        await it.later()
        found = await it.rig.memory.range(Range(keys.EVENTS, prefix_end(keys.EVENTS)))
        (event,) = (decode(EventRecord, kv.value) for kv in found.kvs)
        assert event.remote == "s3.amazonaws.com"
        assert event.request_id
        assert event.replication is not None
        assert event.replication.destination == RULE.arn
        assert event.replication.reason == "DstPutObjectNotPermitted"

    play(scene)


@pytest.mark.parametrize("server", ["Ostraka", "MinIO"])
def test_retried_version_does_not_supersede_a_newer_one(server: str) -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.server = server
        it.far.refused.add("a")
        old = await it.put("a")
        await it.later()
        it.far.refused.clear()
        new = await it.put("a")
        await it.later()
        await it.later(2 * REJECTED_RETRY_SECONDS)
        sent = [version for _, _, version in it.far.taken]
        expected = [version_text(each.version_id) for each in (new, old)]
        assert sent == (expected if server == "Ostraka" else expected[:1])
        assert await it.waiting() == 0

    play(scene)


def test_change_during_a_transfer_is_sent_afterward() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        it.far.before = lambda: it.tag("a")
        await it.later()
        assert await it.status("a") == "PENDING"
        await it.later()
        assert it.far.methods_and_keys() == [("PUT", "a"), ("PUT?tagging?versionId", "a")]
        assert await it.status("a") == "COMPLETED"

    play(scene)


def test_change_before_a_transfer_is_sent_afterward() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        names = [f"{number}" for number in range(10)]
        for name in names:
            await it.put(name)
            await it.tag(name)
        await it.later()
        it.far.is_down = False
        await it.later(PAUSE_SECONDS[1])
        for name in names:
            assert [method for method, key in it.far.methods_and_keys() if key == name] == [
                "PUT",
                "PUT?tagging?versionId",
            ]

    play(scene)


def test_change_to_a_rejected_version_is_sent_with_its_retry() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.refused.add("a")
        await it.put("a")
        it.far.before = lambda: it.tag("a")
        await it.later()
        await it.tag("a")
        await it.later()
        assert await it.status("a") == "FAILED"
        assert it.far.taken == []
        it.far.refused.clear()
        await it.tag("a")
        await it.later()
        assert (it.far.methods_and_keys(), it.far.tags) == ([("PUT", "a")], {"a": "a=b"})
        await it.later(2 * REJECTED_RETRY_SECONDS)
        assert len(it.far.taken) == 1
        assert await it.status("a") == "COMPLETED"
        assert await it.waiting() == 0

    play(scene)


def test_bucket_without_rules_disappears_from_the_status() -> None:
    """Otherwise its alerts would keep firing."""

    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        await it.put("a")
        await it.later()
        assert it.duty.waiting == 1
        await it.configure(None)
        await it.later(PAUSE_SECONDS[1])
        assert it.duty.counts == {}

    play(scene)


def test_bucket_without_rules_sends_nothing_more() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.configure(None)
        await it.put("b")
        await it.later()
        assert it.far.taken == []
        assert await it.waiting() == 0

    play(scene)


def test_backfill_sends_versions_whose_records_move_during_the_scan() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(None)
        made = {name: [await it.put(name) for _ in range(2)] for name in "abcd"}
        await it.configure(msgspec.structs.replace(RULE, existing=True))
        await it.start_backfill()
        await it.duty.work()
        await it.put("a")
        entry = await it.rig.metadata.bucket("bucket", OWNER)
        await it.rig.metadata.versions.delete_version(entry, "b", made["b"][1].version_id)
        await it.later()
        sent = {version for _, _, version in it.far.taken}
        assert {version_text(each.version_id) for each in (*made["a"], made["b"][0])} <= sent

    play(scene)


@pytest.mark.parametrize("rule", [None, msgspec.structs.replace(RULE, prefix="other")])
def test_version_that_no_longer_matches_a_rule_does_not_stay_pending(
    rule: ReplicationRule | None,
) -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.configure(rule)
        await it.later()
        await it.configure(RULE)
        assert await it.status("a") == ""

    play(scene)


def test_rejected_version_is_retried_despite_many_new_versions() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.refused.add("a")
        await it.put("a")
        await it.later()
        it.far.refused.clear()
        it.rig.clock.wall_ms += int(REJECTED_RETRY_SECONDS * 1000) + 1
        await it.put("b")
        await it.duty.work()
        assert sorted(it.far.methods_and_keys()) == [("PUT", "a"), ("PUT", "b")]

    play(scene)


def test_a_bucket_may_be_deleted_while_it_is_replicated() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        made = await it.put("a")

        async def delete() -> None:
            entry = await it.rig.metadata.bucket("bucket", OWNER)
            await it.rig.metadata.versions.delete_version(entry, "a", made.version_id)
            await it.rig.metadata.delete_bucket("bucket", OWNER)

        it.far.before = delete
        await it.later(1)
        await it.later(PAUSE_SECONDS[1])
        assert await it.waiting() == 0

    play(scene)


def test_recreated_bucket_appears_in_the_status() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        old, entry = await it.put("a"), await it.rig.metadata.bucket("bucket", OWNER)
        await it.later()
        left = (await it.rig.memory.range(Range(b"j/", b"j0"))).kvs
        await it.rig.metadata.versions.delete_version(entry, "a", old.version_id)
        await it.rig.metadata.delete_bucket("bucket", OWNER)
        await it.later(PAUSE_SECONDS[1])
        assert it.duty.counts == {}
        await it.rig.metadata.create_bucket("bucket", OWNER, "us-east-1")
        await it.configure(RULE)
        await it.put("b")
        await it.later(PAUSE_SECONDS[1])
        await it.rig.memory.txn(Txn((), tuple(Put(kv.key, kv.value) for kv in left)))
        await it.later()
        assert it.progress().waiting == 1

    play(scene)


def test_unreadable_or_temporarily_rejected_version_does_not_block_others() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        names = [f"{number:02}" for number in range(40)]
        it.far.failing = set(names[30:])
        for name in names:
            await it.put(name)
        for _ in range(4):
            await it.later(PAUSE_SECONDS[1])
        assert sorted(key for _, key in it.far.methods_and_keys()) == names[:30]
        assert await it.waiting() == 10
        it.far.failing.clear()
        await it.later(PAUSE_SECONDS[1])
        assert await it.waiting() == 0

    play(scene)


def test_many_stuck_versions_do_not_block_others() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        names = [f"{number:03}" for number in range(3 * replication.ROUND_VERSIONS)]
        stuck, others = names[: -replication.ROUND_VERSIONS], names[-replication.ROUND_VERSIONS :]
        it.far.failing = set(stuck)
        for name in names:
            await it.put(name)
        for _ in stuck:
            await it.later(PAUSE_SECONDS[1])
        assert sorted(key for _, key in it.far.methods_and_keys()) == others
        it.far.failing.clear()
        await it.later(PAUSE_SECONDS[1])
        assert await it.waiting() == 0

    play(scene)


@pytest.mark.parametrize(
    ("status", "code", "told"),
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
def test_destination_wide_error_does_not_mark_the_version_failed(
    status: int, code: str, told: str
) -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.response = RemoteResponse(status, {}, f"<Error><Code>{code}</Code></Error>".encode())
        await it.put("a")
        await it.later()
        assert await it.status("a") == told

    play(scene)


@pytest.mark.parametrize(
    ("status", "told"),
    [
        *((200, "PENDING"), (302, "PENDING"), (401, "PENDING"), (403, "PENDING")),
        *((404, "PENDING"), (400, "FAILED"), (413, "FAILED")),
    ],
)
def test_proxy_error_page_leaves_versions_queued(status: int, told: str) -> None:
    """A proxy's error page fails the version only with status 400 or 413."""

    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.put("marked")
        await it.delete("marked")
        it.far.response = RemoteResponse(status, {"server": "proxy"}, b"<html>Back soon</html>")
        await it.later()
        assert await it.status("a") == told
        assert await it.waiting() == 3

    play(scene)


@pytest.mark.parametrize(
    ("server", "status", "code", "told"),
    [
        ("Ostraka", 404, "NoSuchVersion", "COMPLETED"),
        ("Ostraka", 403, "AccessDenied", "FAILED"),
        ("MinIO", 404, "NoSuchKey", "COMPLETED"),
        ("MinIO", 405, "MethodNotAllowed", "COMPLETED"),
        ("MinIO", 403, "AccessDenied", "FAILED"),
        ("proxy", 404, "", "PENDING"),
    ],
)
def test_change_is_sent_even_if_the_replica_cannot_be_read(
    server: str, status: int, code: str, told: str
) -> None:
    """Only the response to the update shows whether the replica was deleted or access is denied."""

    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.later()
        await it.tag("a")
        it.far.server = server
        it.far.unseen["a"] = RemoteResponse(
            status, {}, f"<Error><Code>{code}</Code></Error>".encode() if code else b"gone"
        )
        await it.later()
        assert await it.status("a") == told

    play(scene)


def test_replica_from_a_lost_response_receives_later_changes() -> None:
    """The response to the first attempt is lost, and the second attempt is rejected."""

    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        await it.put("a")
        await it.later()
        await it.tag("a")
        it.far.is_down = False
        it.far.refused.add("a")
        await it.later(PAUSE_SECONDS[1])
        assert await it.status("a") == "FAILED"
        it.far.refused.clear()
        it.far.known.add("a")
        await it.later(2 * REJECTED_RETRY_SECONDS)
        assert it.far.methods_and_keys() == [("PUT?tagging?versionId", "a")]
        assert await it.status("a") == "COMPLETED"

    play(scene)


def test_upload_abandoned_by_a_keeper_is_aborted() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        every = Range(keys.REPLICATIONS, prefix_end(keys.REPLICATIONS))
        (kv,) = (await it.rig.memory.range(every)).kvs
        task = msgspec.structs.replace(decode(ReplicationTask, kv.value), upload_id="x")
        await it.rig.memory.txn(Txn((), (Put(kv.key, encode(task)),)))
        await it.later()
        assert it.far.methods_and_keys() == [("DELETE?uploadId", "a"), ("PUT", "a")]

    play(scene)


def test_damaged_version_fails_unless_it_was_rewritten_or_deleted() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        def failing(meanwhile: Callable[[], Awaitable[Any]]) -> Callable[[], Awaitable[None]]:
            async def fail() -> None:
                await meanwhile()
                raise BlobDamaged("gone")

            return fail

        async def delete() -> None:
            entry = await it.rig.metadata.bucket("bucket", OWNER)
            await it.rig.metadata.versions.delete_version(entry, "a", made.version_id)

        made = await it.put("a")
        it.far.before = failing(delete)
        await it.later()
        assert await it.waiting() == 0
        await it.put("b")
        it.far.before = failing(lambda: it.tag("b"))
        await it.later(PAUSE_SECONDS[1])
        assert await it.status("b") == "PENDING"
        await it.later(PAUSE_SECONDS[1])
        assert await it.status("b") == "COMPLETED"
        await it.put("c")
        it.far.before = failing(lambda: asyncio.sleep(0))
        await it.later(PAUSE_SECONDS[1])
        assert await it.status("c") == "FAILED"

    play(scene)


def test_only_versions_that_match_a_rule_are_queued() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(msgspec.structs.replace(RULE, prefix="p/", replicates_markers=False))
        await it.put("a")
        await it.put("p/a")
        await it.delete("p/a")
        assert await it.waiting() == 1
        await it.configure(RULE)
        await it.put("b")
        await it.delete("b", "LifecycleExpiration")
        assert await it.waiting() == 2
        assert await it.status("a") == ""

    play(scene)


def test_versions_beyond_the_queue_limit_are_deferred_and_found_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replication, "WAITING_MAX", 150)

    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        names = [f"{number:03}" for number in range(220)]
        for name in names:
            await it.put(name)
        await it.later()
        assert await it.waiting() < 220
        it.far.is_down = False
        await it.later(PAUSE_SECONDS[1])
        assert sorted({key for _, key in it.far.methods_and_keys()}) == names
        assert {await it.status(name) for name in names} == {"COMPLETED"}

    play(scene)


def test_existing_versions_are_sent_if_a_rule_includes_them() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(None)
        for _ in range(3):
            await it.put("a")
        await it.configure(RULE)
        await it.start_backfill()
        await it.later()
        assert it.far.taken == []
        await it.configure(msgspec.structs.replace(RULE, existing=True))
        await it.start_backfill()
        await it.later()
        assert it.far.methods_and_keys().count(("PUT", "a")) == 3
        assert await it.status("a") == "COMPLETED"

    play(scene)


@pytest.mark.parametrize("has_lock", [True, False])
def test_retention_set_by_the_destination_bucket_is_kept(has_lock: bool) -> None:
    def change(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, object_lock=has_lock)

    async def scene(it: ReplicatedBucket) -> None:
        it.far.kept = {MODE: "GOVERNANCE", UNTIL: "2099-01-01T00:00:00.000Z"}
        await it.configure(None)
        await it.put("a")
        await it.rig.metadata.change_bucket("bucket", OWNER, change)
        await it.configure(msgspec.structs.replace(RULE, existing=True))
        await it.start_backfill()
        await it.later()
        if not has_lock:  # otherwise the source may have had a retention that was since removed
            await it.tag("a")
            await it.later()
        assert ("PUT", "a") in it.far.methods_and_keys()
        assert ("PUT?retention?versionId", "a") not in it.far.methods_and_keys()

    play(scene)


def test_version_encrypted_with_kms_while_queued_is_not_sent() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        await it.put("a")
        await it.later()
        entry, current = await it.rig.metadata.lookup("bucket", "a", OWNER)
        assert current is not None
        envelope = EncryptionEnvelope(kind="aws:kms", wrapped_key=b"w")
        changed = msgspec.structs.replace(current.record, encryption=encode(envelope))
        assert await it.rig.metadata.versions.update(entry, current, changed)
        it.far.is_down = False
        await it.later(PAUSE_SECONDS[1])
        assert (it.far.taken, await it.waiting(), await it.status("a")) == ([], 0, "")

    play(scene)


def test_backfill_sends_a_deleted_object_before_its_delete_marker() -> None:
    """The destination may expire a lone delete marker, and the object would then reappear."""

    async def scene(it: ReplicatedBucket) -> None:
        await it.configure(None)
        for _ in range(2):
            await it.put("a")
        await it.delete("a")
        await it.configure(msgspec.structs.replace(RULE, existing=True))
        await it.start_backfill()
        await it.later()
        assert it.far.methods_and_keys() == [("PUT", "a"), ("DELETE", "a"), ("PUT", "a")]

    play(scene)


def test_destination_behind_a_proxy_that_hides_its_name_gets_every_version() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.server, it.far.kept = "nginx", {REPLICA_HEADER: "known"}
        await it.configure(None)
        for _ in range(3):
            await it.put("a")
        await it.configure(msgspec.structs.replace(RULE, existing=True))
        await it.start_backfill()
        await it.later()
        assert it.far.methods_and_keys().count(("PUT", "a")) == 3

    play(scene)


def test_backfill_sends_changes_made_while_no_rule_matched() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.later()
        await it.configure(None)
        await it.tag("a")
        it.far.known.add("a")
        await it.configure(msgspec.structs.replace(RULE, existing=True))
        await it.start_backfill()
        await it.later()
        assert ("PUT?tagging?versionId", "a") in it.far.methods_and_keys()
        assert await it.status("a") == "COMPLETED"

    play(scene)


def test_remote_that_now_belongs_to_another_account_gets_nothing_more() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.rig.metadata.remotes.create(
            "far", "http://far", "AKIA", "secret", account_id="9" * 12, replace=True
        )
        await it.later()
        assert (it.far.taken, await it.status("a")) == ([], "PENDING")

    play(scene)
