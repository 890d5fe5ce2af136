"""Replication configurations as stored, and the queue of versions to replicate.

A version is queued for each of its destinations by the transaction that makes it. So each one is
replicated, whatever fails, and no other. The keeper sends it, and deletes it from the queue by the
transaction that notes it in its record.
"""

from collections.abc import Mapping

import msgspec

from gateway.domain.encryption import Kind
from gateway.domain.notifications import Cause
from gateway.domain.replication import (
    Replication,
    ReplicationRule,
    ReplicationStatus,
    destination_id,
    rules_for,
    status_of_all,
)
from gateway.metadata import keys
from gateway.metadata.buckets.compressed_settings import CompressedSetting
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import EncryptionEnvelope, ObjectRecord, Record, decode, encode
from placement.metastore.interface import Put

_PACKED: CompressedSetting[Replication] = CompressedSetting(Replication, "replication", 4 << 20)
pack_replication = _PACKED.pack
_BY_RULE = "LifecycleExpiration"
_MADE_BY_RULE = (("made-by", "lifecycle"),)
"""Headers in the record of a delete marker, which has no others: it stays in this store, also when what was
there before is replicated."""
_SENT_PLAIN = frozenset({Kind.SSE_S3.value, Kind.AT_REST.value})
"""Encryption under the store's own keys. What has another key is not sent: S3 User Guide, "Replicating
encrypted objects"."""


def stored_replication(stored: bytes, bucket: str) -> Replication | None:
    """The configuration of a bucket. One that cannot be read any more replicates nothing."""
    return _PACKED.unpack(stored, bucket)


class ReplicationTask(Record, frozen=True, kw_only=True):
    """A version, or a delete marker, that waits. `is_new`: it was not sent before; `is_amended`: what is
    recorded of it has changed since it was made (only keepers of 0.1.0 ask for it). `upload_id` is that of
    the upload by which the other store was getting it."""

    bucket: str
    object_key: bytes
    version_id: bytes
    is_new: bool = True
    is_amended: bool = False
    upload_id: str = ""


class ExistingRecord(Record, frozen=True, kw_only=True):
    """Versions of a bucket that were there before their replication to a destination was asked for are
    being queued. `family` counts those of their records, `after` is the key of the last one that was
    looked at."""

    bucket: str
    family: int = 0
    after: bytes = b""


def is_unreplicated(entry: BucketEntry, record: ObjectRecord) -> bool:
    """Whether a version has still to be replicated: no rule of lifecycle touches it before. Source: S3 User
    Guide, "Getting replication status information"."""
    return entry.replication is not None and record.replication in (
        ReplicationStatus.PENDING,
        ReplicationStatus.FAILED,
    )


def statuses_of(replication: Replication, record: ObjectRecord) -> dict[bytes, str]:
    """How the replication of a version stands at the destinations that the bucket still has, by their
    ids."""
    named = dict(record.replicas)
    if record.replication and not named:
        named = {destination_id(replication.unnamed): record.replication}
    there = replication.destinations
    return {each: status for each, status in named.items() if each in there}


def noted(
    entry: BucketEntry, record: ObjectRecord, destination: bytes, status: str
) -> ObjectRecord:
    """The record of a version once it is known how it went with one destination; `status` is "" when
    nobody asks for it there any more."""
    statuses = {} if entry.replication is None else statuses_of(entry.replication, record)
    statuses[destination] = status
    return _noted(record, {each: told for each, told in statuses.items() if told})


def queued_late(
    entry: BucketEntry, destination: bytes, record_key: bytes, record: ObjectRecord
) -> tuple[Put, ...]:
    """The write that queues for a destination a version which was there before, if a rule of the bucket
    is for such, or it was queued once, and it was not replicated there yet."""
    assert entry.replication is not None
    if record.replication == ReplicationStatus.REPLICA:
        return ()
    if record.delete_marker and record.headers == _MADE_BY_RULE:
        return ()
    status = statuses_of(entry.replication, record).get(destination, "")
    object_key = keys.object_of(record_key)
    rule = rules_of_version(entry, object_key, record).get(destination)
    if status == ReplicationStatus.COMPLETED or rule is None or not (rule.existing or status):
        return ()
    return (_task(entry, destination, object_key, record, is_amended=not record.delete_marker),)


def queued(
    entry: BucketEntry, object_key: bytes, record: ObjectRecord, cause: Cause | None
) -> tuple[ObjectRecord, tuple[Put, ...]]:
    """A new version as it is to be recorded, and the writes that queue it for the destinations that the
    bucket's rules ask for: for the very transaction that makes it."""
    if cause is not None and cause.replica is not None:
        return msgspec.structs.replace(
            record, replication=ReplicationStatus.REPLICA, replicas=()
        ), ()
    if record.delete_marker and cause is not None and cause.event.startswith(_BY_RULE):
        return msgspec.structs.replace(record, headers=_MADE_BY_RULE), ()
    is_unasked = record.delete_marker and cause is None
    if entry.replication is None or not record.version_id or is_unasked:
        return _noted(record, {}), ()
    destinations = rules_of_version(entry, object_key, record)
    tasks = tuple(_task(entry, each, object_key, record) for each in destinations)
    return _noted(record, dict.fromkeys(destinations, ReplicationStatus.PENDING)), tasks


def queued_again(
    entry: BucketEntry, object_key: bytes, record: ObjectRecord
) -> tuple[ObjectRecord, tuple[Put, ...]]:
    """The same of a version whose record is amended. What never was replicated is not because of it;
    what was refused may not be there yet."""
    if record.replication in ("", ReplicationStatus.REPLICA):
        return record, ()
    # Without rules it is not the same there any more, which one for what is there already will find.
    statuses = {} if entry.replication is None else statuses_of(entry.replication, record)
    tasks = tuple(
        _task(
            *(entry, each, object_key, record),
            is_new=status == ReplicationStatus.FAILED,
            is_amended=True,
        )
        for each, status in statuses.items()
    )
    return _noted(record, dict.fromkeys(statuses, ReplicationStatus.PENDING)), tasks


def _noted(record: ObjectRecord, statuses: Mapping[bytes, str]) -> ObjectRecord:
    if not statuses and not record.replication:
        return record
    return msgspec.structs.replace(
        record,
        replication=status_of_all(statuses.values()),
        replicas=tuple(statuses.items()),
    )


def _task(
    entry: BucketEntry,
    destination: bytes,
    object_key: bytes,
    record: ObjectRecord,
    *,
    is_new: bool = True,
    is_amended: bool = False,
) -> Put:
    queue = keys.replication_queue(entry.bucket_id, destination)
    key = keys.replication(queue, record.order, record.commit_id, is_new=is_new)
    task = ReplicationTask(
        bucket=entry.name,
        object_key=object_key,
        version_id=record.version_id,
        is_new=is_new,
        is_amended=is_amended,
    )
    return Put(key, encode(task))


def rules_of_version(
    entry: BucketEntry, object_key: bytes, record: ObjectRecord
) -> dict[bytes, ReplicationRule]:
    """The rules by which a version, or a delete marker, of a bucket with replication is sent, by the ids
    of their destinations."""
    assert entry.replication is not None
    if record.encryption:
        envelope = decode(EncryptionEnvelope, record.encryption)
        if envelope.kind not in _SENT_PLAIN:
            return {}
    key = keys.key_of_object(object_key).decode()
    return rules_for(entry.replication, key, record.tags, marker=record.delete_marker)
