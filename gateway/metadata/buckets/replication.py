"""Storage format of replication configurations, and the queue of versions to replicate.

The transaction that creates a version also queues it for each destination, so exactly the committed
versions are replicated, whatever fails. The keeper sends a version, then removes it from the queue
in the transaction that updates its replication status.
"""

from collections.abc import Mapping

import msgspec

from gateway.domain.encryption import EncryptionKind
from gateway.domain.imports import LIFECYCLE_MARKER_HEADERS
from gateway.domain.notifications import EventCause
from gateway.domain.replication import (
    Replication,
    ReplicationRule,
    ReplicationStatus,
    destination_id,
    matching_rules_by_destination,
    overall_status,
)
from gateway.metadata import keys
from gateway.metadata.buckets.compressed_settings import CompressedSettingCodec
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import EncryptionEnvelope, ObjectRecord, Record, decode, encode
from placement.metastore.interface import Put

_CODEC: CompressedSettingCodec[Replication] = CompressedSettingCodec(
    Replication, "replication", 4 << 20
)
pack_replication = _CODEC.pack
_LIFECYCLE_EVENT = "LifecycleExpiration"
"""Event name prefix of delete markers made by lifecycle rules. Such markers are never replicated,
not even with existing objects.
"""
_REPLICATED_ENCRYPTION_KINDS = frozenset(
    {EncryptionKind.SSE_S3.value, EncryptionKind.AT_REST.value}
)
"""The encryption types that use the store's own keys. Objects under any other key are not
replicated. Source: S3 User Guide, "Replicating encrypted objects".
"""


def unpack_replication(stored: bytes, bucket: str) -> Replication | None:
    """Decode a bucket's replication configuration. Return None if it is unset or unreadable."""
    return _CODEC.unpack(stored, bucket)


class ReplicationTask(Record, frozen=True, kw_only=True):
    """A version or delete marker that is queued for replication.

    `is_new` means that it has not been sent before. `is_amended` means that its metadata changed
    after it was created (only keepers of release 0.1.0 read this). `upload_id` identifies the
    multipart upload in progress at the destination.
    """

    bucket: str
    object_key: bytes
    version_id: bytes
    is_new: bool = True
    is_amended: bool = False
    upload_id: str = ""


class BackfillRecord(Record, frozen=True, kw_only=True):
    """Progress of queueing a bucket's existing versions for a newly added destination.

    `family` is the index of the key family being scanned, and `after` is the last key scanned.
    """

    bucket: str
    family: int = 0
    after: bytes = b""


def is_unreplicated(entry: BucketEntry, record: ObjectRecord) -> bool:
    """Return whether a version's replication is pending or failed.

    Lifecycle rules skip such versions. Source: S3 User Guide, "Getting replication status
    information".
    """
    return entry.replication is not None and record.replication in (
        ReplicationStatus.PENDING,
        ReplicationStatus.FAILED,
    )


def statuses_by_destination(replication: Replication, record: ObjectRecord) -> dict[bytes, str]:
    """Return a version's replication status by destination id, for current destinations only."""
    named = dict(record.replicas)
    if record.replication and not named:
        named = {destination_id(replication.legacy_destination): record.replication}
    destinations = replication.destinations
    return {each: status for each, status in named.items() if each in destinations}


def with_replication_status(
    entry: BucketEntry, record: ObjectRecord, destination: bytes, status: str
) -> ObjectRecord:
    """Return the record with its replication status for one destination set to `status`.

    An empty `status` removes the destination from the record.
    """
    statuses = (
        {} if entry.replication is None else statuses_by_destination(entry.replication, record)
    )
    statuses[destination] = status
    return _with_statuses(record, {each: value for each, value in statuses.items() if value})


def queue_existing_version(
    entry: BucketEntry, destination: bytes, record_key: bytes, record: ObjectRecord
) -> tuple[Put, ...]:
    """Return the write that queues an existing version for a destination, if one is needed.

    A version is queued if it has not been replicated there yet, and either the rule covers existing
    objects or the version was queued before.
    """
    assert entry.replication is not None
    if record.replication == ReplicationStatus.REPLICA:
        return ()
    if record.delete_marker and record.headers == LIFECYCLE_MARKER_HEADERS:
        return ()
    status = statuses_by_destination(entry.replication, record).get(destination, "")
    object_key = keys.current_key_of_version(record_key)
    rule = matching_replication_rules(entry, object_key, record).get(destination)
    if status == ReplicationStatus.COMPLETED or rule is None or not (rule.existing or status):
        return ()
    return (
        _queue_task_write(
            entry, destination, object_key, record, is_amended=not record.delete_marker
        ),
    )


def queue_new_version(
    entry: BucketEntry, object_key: bytes, record: ObjectRecord, cause: EventCause | None
) -> tuple[ObjectRecord, tuple[Put, ...]]:
    """Return a new version's record with its replication status, and the writes that queue it.

    The writes must go into the transaction that creates the version.
    """
    if cause is not None and cause.replica is not None:
        return msgspec.structs.replace(
            record, replication=ReplicationStatus.REPLICA, replicas=()
        ), ()
    if record.delete_marker and cause is not None and cause.event.startswith(_LIFECYCLE_EVENT):
        return msgspec.structs.replace(record, headers=LIFECYCLE_MARKER_HEADERS), ()
    is_internal_marker = record.delete_marker and cause is None
    if entry.replication is None or not record.version_id or is_internal_marker:
        return _with_statuses(record, {}), ()
    destinations = matching_replication_rules(entry, object_key, record)
    tasks = tuple(_queue_task_write(entry, each, object_key, record) for each in destinations)
    return _with_statuses(record, dict.fromkeys(destinations, ReplicationStatus.PENDING)), tasks


def queue_updated_version(
    entry: BucketEntry, object_key: bytes, record: ObjectRecord
) -> tuple[ObjectRecord, tuple[Put, ...]]:
    """Return an updated version's record and the writes that queue it for replication again.

    A version that was never replicated is not queued. A version whose replication failed is queued
    as new, because the destination may not have it.
    """
    if record.replication in ("", ReplicationStatus.REPLICA):
        return record, ()
    # Without rules, clear the status: the replica is out of date, and a later rule for existing
    # objects must send it again.
    statuses = (
        {} if entry.replication is None else statuses_by_destination(entry.replication, record)
    )
    tasks = tuple(
        _queue_task_write(
            *(entry, each, object_key, record),
            is_new=status == ReplicationStatus.FAILED,
            is_amended=True,
        )
        for each, status in statuses.items()
    )
    return _with_statuses(record, dict.fromkeys(statuses, ReplicationStatus.PENDING)), tasks


def _with_statuses(record: ObjectRecord, statuses: Mapping[bytes, str]) -> ObjectRecord:
    if not statuses and not record.replication:
        return record
    return msgspec.structs.replace(
        record,
        replication=overall_status(statuses.values()),
        replicas=tuple(statuses.items()),
    )


def _queue_task_write(
    entry: BucketEntry,
    destination: bytes,
    object_key: bytes,
    record: ObjectRecord,
    *,
    is_new: bool = True,
    is_amended: bool = False,
) -> Put:
    queue = keys.replication_queue_prefix(entry.bucket_id, destination)
    key = keys.replication_task_key(queue, record.order, record.commit_id, is_new=is_new)
    task = ReplicationTask(
        bucket=entry.name,
        object_key=object_key,
        version_id=record.version_id,
        is_new=is_new,
        is_amended=is_amended,
    )
    return Put(key, encode(task))


def matching_replication_rules(
    entry: BucketEntry, object_key: bytes, record: ObjectRecord
) -> dict[bytes, ReplicationRule]:
    """Return the replication rules that match a version or delete marker, by destination id."""
    assert entry.replication is not None
    if record.encryption:
        envelope = decode(EncryptionEnvelope, record.encryption)
        if envelope.kind not in _REPLICATED_ENCRYPTION_KINDS:
            return {}
    key = keys.s3_key_of_record_key(object_key).decode()
    return matching_rules_by_destination(
        entry.replication, key, record.tags, marker=record.delete_marker
    )
