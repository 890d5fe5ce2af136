"""The queue of events that wait for delivery.

An event is put by the transaction that changes its object. So there is one for each change that took
place and none for any other, whatever fails. The keeper delivers it, and deletes it then.
"""

import msgspec

from gateway.domain.notifications import Cause, NotificationRule, destination_of, rule_for
from gateway.domain.versions import version_text
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry, etag_text
from gateway.metadata.records import ObjectRecord, Record, encode
from placement.metastore.interface import Put

TEST_EVENT = "TestEvent"
DELETED = "Delete"
MARKED = "DeleteMarkerCreated"
"""The two ways in which an object is removed."""
TRANSITION = "LifecycleTransition"


class FailedReplication(Record, frozen=True, kw_only=True):
    """What is told of a version that a destination refused: by which rule it was sent there, where that
    is (an ARN), when the version was made, and why it was refused."""

    rule_id: str
    destination: str
    made_ms: int
    reason: str


class EventRecord(Record, frozen=True, kw_only=True):
    """What is told of one change, on its own: the bucket may be gone when it is delivered. `event` is
    without "s3:"; of a test event only the bucket and the request are told."""

    event: str
    rule_id: str
    bucket: str
    owner: str  # account id
    region: str
    at_ms: int
    principal: str
    remote: str
    request_id: str
    key: str = ""
    size_bytes: int = 0
    etag: str = ""
    version: str = ""
    host_id: str = ""
    storage_class: str = ""  # to which a transition moved the object
    replication: FailedReplication | None = None


def announced(
    entry: BucketEntry,
    cause: Cause | None,
    record_key: bytes,
    record: ObjectRecord,
    now_ms: int,
    *,
    kind: str = "",
    replication: FailedReplication | None = None,
) -> tuple[Put, ...]:
    """The write that announces a change to the object of this key, if a rule of the bucket asks for it:
    for the very transaction that makes the change. `record` is what it makes, or ends; `kind` says
    which event of the cause's family it is. What the store does by itself has the id of the write that
    made the version for a request's: consumers tell events apart by it."""
    if not entry.notifications or cause is None:
        return ()
    key = keys.key_of_object(keys.object_of(record_key)).decode()
    if kind:
        cause = cause._replace(event=f"{cause.event}:{kind}")
    rule = rule_for(entry.notifications, cause.event, key)
    if rule is None:
        return ()
    event = msgspec.structs.replace(
        _of_bucket(entry, rule, cause, now_ms),
        key=key,
        size_bytes=record.size_bytes,
        etag=etag_text(record),
        version=version_text(record.version_id) if record.version_id else "",
        request_id=cause.request_id or record.commit_id.hex().upper(),
        storage_class=record.storage_class if cause.event == TRANSITION else "",
        replication=replication,
    )
    # What ends has the id of the write that made it, whose event may be of the same millisecond: the
    # clocks of two machines differ.
    return _queued(rule, event, record.commit_id + (b"-" if kind == DELETED else b""))


def tested(
    entry: BucketEntry, rule: NotificationRule, cause: Cause, now_ms: int, unique: bytes
) -> tuple[Put, ...]:
    """The write that tells a destination that a rule names it from now on."""
    return _queued(rule, _of_bucket(entry, rule, cause, now_ms), unique)


def _of_bucket(
    entry: BucketEntry, rule: NotificationRule, cause: Cause, now_ms: int
) -> EventRecord:
    return EventRecord(
        event=cause.event,
        rule_id=rule.id,
        bucket=entry.name,
        owner=entry.record.owner,
        region=entry.record.region,
        at_ms=now_ms,
        principal=cause.principal,
        remote=cause.remote,
        request_id=cause.request_id,
        host_id=cause.host_id,
    )


def _queued(rule: NotificationRule, event: EventRecord, unique: bytes) -> tuple[Put, ...]:
    destination = destination_of(rule)
    assert destination is not None, "a rule was taken without a destination"
    return (Put(keys.event(destination, event.at_ms, unique), encode(event)),)
