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


def test_versions_of_a_key_go_in_order_and_only_once() -> None:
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


def test_a_store_that_is_down_gets_all_later() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        await it.put("a")
        for _ in range(5):
            await it.later(PAUSE_SECONDS[1])
        assert await it.status("a") == "PENDING"
        assert it.progress().failed == 5
        it.far.is_down = False
        await it.later(1)
        assert it.far.taken == []  # not before its pause is over
        await it.later(PAUSE_SECONDS[1])
        assert it.far.methods_and_keys() == [("PUT", "a")]
        assert await it.status("a") == "COMPLETED"

    play(scene)


def test_what_is_refused_is_marked_and_tried_again_behind_the_others() -> None:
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


def test_the_event_of_a_refused_version_tells_the_destination_and_the_reason() -> None:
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
def test_what_was_refused_does_not_come_in_front_of_what_is_newer(server: str) -> None:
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


def test_a_change_while_the_version_is_sent_follows_it() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        it.far.before = lambda: it.tag("a")
        await it.later()
        assert await it.status("a") == "PENDING"
        await it.later()
        assert it.far.methods_and_keys() == [("PUT", "a"), ("PUT?tagging?versionId", "a")]
        assert await it.status("a") == "COMPLETED"

    play(scene)


def test_what_is_amended_before_the_version_is_sent_follows_it() -> None:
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


def test_what_is_amended_of_a_refused_version_goes_with_it() -> None:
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


def test_a_bucket_whose_rules_are_gone_is_not_told_of_any_more() -> None:
    """Alerts would go on."""

    async def scene(it: ReplicatedBucket) -> None:
        it.far.is_down = True
        await it.put("a")
        await it.later()
        assert it.duty.waiting == 1
        await it.configure(None)
        await it.later(PAUSE_SECONDS[1])
        assert it.duty.counts == {}

    play(scene)


def test_a_bucket_whose_rules_are_gone_sends_nothing_more() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.configure(None)
        await it.put("b")
        await it.later()
        assert it.far.taken == []
        assert await it.waiting() == 0

    play(scene)


def test_what_changes_its_place_is_sent_where_a_rule_is_for_what_was_there() -> None:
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
def test_what_no_rule_asks_for_any_more_does_not_stay_pending(rule: ReplicationRule | None) -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.configure(rule)
        await it.later()
        await it.configure(RULE)
        assert await it.status("a") == ""

    play(scene)


def test_what_was_refused_is_tried_again_however_much_is_new() -> None:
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


def test_a_bucket_that_was_made_again_is_told_of() -> None:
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


def test_what_cannot_be_read_or_taken_now_holds_up_no_other() -> None:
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


def test_however_many_never_go_the_others_do() -> None:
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
def test_what_is_wrong_with_every_version_refuses_none(status: int, code: str, told: str) -> None:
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
def test_what_answers_in_place_of_the_store_takes_and_refuses_nothing(
    status: int, told: str
) -> None:
    """A proxy's page: it says something of the version only where it says that it is too large."""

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
def test_a_change_of_what_cannot_be_looked_at_is_told_all_the_same(
    server: str, status: int, code: str, told: str
) -> None:
    """Only that answer says whether it was deleted there, or may not be seen."""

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


def test_what_was_there_after_all_is_told_what_changed_since() -> None:
    """The answer to the first try was lost, the second one was refused."""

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


def test_an_upload_that_a_keeper_left_behind_is_ended() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        every = Range(keys.REPLICATIONS, prefix_end(keys.REPLICATIONS))
        (kv,) = (await it.rig.memory.range(every)).kvs
        task = msgspec.structs.replace(decode(ReplicationTask, kv.value), upload_id="x")
        await it.rig.memory.txn(Txn((), (Put(kv.key, encode(task)),)))
        await it.later()
        assert it.far.methods_and_keys() == [("DELETE?uploadId", "a"), ("PUT", "a")]

    play(scene)


def test_a_damaged_version_is_refused_unless_it_was_stored_anew_or_deleted() -> None:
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


def test_only_what_a_rule_asks_for_is_queued() -> None:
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


def test_too_many_are_put_off_and_found_again(monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_what_was_there_before_is_sent_where_a_rule_is_for_it() -> None:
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
def test_a_retention_that_the_other_bucket_gave_stays(has_lock: bool) -> None:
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
        if not has_lock:  # else it might have been given here, and ended since
            await it.tag("a")
            await it.later()
        assert ("PUT", "a") in it.far.methods_and_keys()
        assert ("PUT?retention?versionId", "a") not in it.far.methods_and_keys()

    play(scene)


def test_what_was_put_under_a_master_key_before_it_left_is_not_sent() -> None:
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


def test_what_was_deleted_before_does_not_come_behind_its_marker() -> None:
    """Alone a marker may be ended there, and the object would be there again."""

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


def test_a_store_behind_a_proxy_that_hides_its_name_gets_every_version() -> None:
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


def test_what_was_amended_while_no_rule_asked_for_it_is_sent_where_one_is_for_it() -> None:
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


def test_a_store_that_is_another_accounts_now_gets_nothing_more() -> None:
    async def scene(it: ReplicatedBucket) -> None:
        await it.put("a")
        await it.rig.metadata.remotes.create(
            "far", "http://far", "AKIA", "secret", account_id="9" * 12, replace=True
        )
        await it.later()
        assert (it.far.taken, await it.status("a")) == ([], "PENDING")

    play(scene)
