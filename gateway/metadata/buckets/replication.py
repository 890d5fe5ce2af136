"""Storage format of replication configurations, and the queue of versions to replicate.

The transaction that creates a version also queues it for each destination, so exactly the committed
versions are replicated, whatever fails. The keeper sends a version, then removes it from the queue
in the transaction that updates its replication status.
"""

from collections.abc import Iterable, Mapping

import msgspec

from gateway.domain.encryption import EncryptionKind
from gateway.domain.imports import LIFECYCLE_MARKER_HEADERS
from gateway.domain.notifications import EventCause
from gateway.domain.replication import (
    Attribute,
    AttributeChange,
    Replication,
    ReplicationRule,
    ReplicationStatus,
    ResyncScope,
    matching_rules_by_destination,
)
from gateway.metadata import keys
from gateway.metadata.buckets.compressed_settings import CompressedSettingCodec
from gateway.metadata.buckets.replica_state import (
    ReplicaState,
    changed_attributes,
    is_replica,
    read_replica_state,
    with_replica_state,
)
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.records import (
    EncryptionEnvelope,
    ObjectRecord,
    Record,
    RecordError,
    UnreadableRecord,
    decode,
    encode,
)
from placement.metastore.interface import Metastore, Put, Txn, key_unchanged_condition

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
    queued_ms: int = 0  # 0 in tasks of 0.3.0 and earlier
    scan: ResyncScope | None = None  # set if a scan of the bucket queued the task
    is_promotion: bool = False  # the version has become current again
    changed: tuple[Attribute, ...] = ()


class BackfillRecord(Record, frozen=True, kw_only=True):
    """Progress of queueing a bucket's existing versions for a destination.

    `family` is the index of the key family being scanned, and `after` is the last key scanned.
    """

    bucket: str
    family: int = 0
    after: bytes = b""
    started_ms: int = 0
    scope: ResyncScope = ResyncScope.NONE


async def start_backfill(
    metastore: Metastore,
    queue: bytes,
    bucket: str,
    now_ms: int,
    scope: ResyncScope = ResyncScope.NONE,
) -> None:
    """Scan a bucket for a destination from the start, keeping a running scan's scope and age."""
    key = keys.backfill_progress_key(queue)
    while True:  # Each conflict means that another scan has advanced.
        (kv,) = await metastore.get_many([key])
        try:
            running = decode(BackfillRecord, kv.value) if kv else BackfillRecord(bucket=bucket)
        except RecordError:  # It may have been a resync.
            running = BackfillRecord(bucket=bucket, scope=ResyncScope.COMPLETED)
        started_ms = min(running.started_ms or now_ms, now_ms)
        record = BackfillRecord(
            bucket=bucket, started_ms=started_ms, scope=max(scope, running.scope)
        )
        # The widest scope cannot lose anything, so it need not race with the keeper.
        unchanged = key_unchanged_condition(key, kv.mod_revision if kv else 0)
        compares = () if record.scope is ResyncScope.ALL else (unchanged,)
        if (await metastore.txn(Txn(compares, (Put(key, encode(record)),)))).succeeded:
            return


def is_unreplicated(entry: BucketEntry, record: ObjectRecord) -> bool:
    """Return whether a version's replication is pending or failed.

    Lifecycle rules skip such versions. Source: S3 User Guide, "Getting replication status
    information".
    """
    return entry.replication is not None and record.replication in (
        ReplicationStatus.PENDING,
        ReplicationStatus.FAILED,
    )


def with_replication_status(
    entry: BucketEntry, record: ObjectRecord, destination: bytes, status: str
) -> ObjectRecord:
    """Return the record with its replication status for one destination set to `status`.

    An empty `status` removes the destination from the record.
    """
    state = read_replica_state(record, entry.replication)
    statuses = {**state.statuses, destination: status}
    return with_replica_state(record, state._replace(statuses=statuses))


def queue_existing_version(
    entry: BucketEntry,
    destination: bytes,
    record_key: bytes,
    record: ObjectRecord,
    scan: BackfillRecord,
) -> tuple[Put, ...]:
    """Return the write that queues an existing version for a destination, if one is needed.

    Without a resync, a version is queued if it has not been replicated there yet, and either the rule
    covers existing objects or the version was queued before. Of a replica, only changes are queued.
    """
    object_key = keys.current_key_of_version(record_key)
    rule = matching_replication_rules(entry, object_key, record).get(destination)
    if rule is None or _is_lifecycle_marker(record):
        return ()
    state = read_replica_state(record, entry.replication)
    if is_replica(record):
        scope = ResyncScope.WITH_REPLICAS
    elif state.statuses.get(destination) == ReplicationStatus.COMPLETED:
        scope = ResyncScope.COMPLETED
    else:
        scope = (
            ResyncScope.NONE if rule.existing or destination in state.statuses else ResyncScope.ALL
        )
    task = _new_task(entry, object_key, record, scan.started_ms)
    task = msgspec.structs.replace(task, is_amended=not record.delete_marker, scan=scan.scope)
    if scan.scope < scope:
        has_changes = is_replica(record) and (state.unsent or state.promoted_order)
        if not (has_changes and _returns_changes(rule)):
            return ()
        task = msgspec.structs.replace(task, is_new=False, is_promotion=bool(state.promoted_order))
    return _task_writes(entry, (destination,), record, task)


def queue_new_version(
    entry: BucketEntry,
    object_key: bytes,
    record: ObjectRecord,
    cause: EventCause | None,
    now_ms: int,
) -> tuple[ObjectRecord, tuple[Put, ...]]:
    """Return a new version's record with its replication status, and the writes that queue it.

    The writes must go into the transaction that creates the version. A version whose encryption rules
    out replication gets no status, but is queued so that the keeper reports it.
    """
    if cause is not None and cause.replica is not None:
        return msgspec.structs.replace(
            record, replication=ReplicationStatus.REPLICA, replicas=()
        ), ()
    if record.delete_marker and cause is not None and cause.event.startswith(_LIFECYCLE_EVENT):
        return msgspec.structs.replace(record, headers=LIFECYCLE_MARKER_HEADERS), ()
    if record.replication or record.replicas:
        record = msgspec.structs.replace(record, replication="", replicas=())
    is_internal_marker = record.delete_marker and cause is None
    if entry.replication is None or not record.version_id or is_internal_marker:
        return record, ()
    destinations = _rules_for(entry, object_key, record, marker=record.delete_marker)
    if destinations and _has_replicable_encryption(record):
        record = _as_pending(record, ReplicaState({}, {}), destinations)
    task = _new_task(entry, object_key, record, now_ms)
    return record, _task_writes(entry, destinations, record, task)


def queue_updated_version(
    entry: BucketEntry,
    old: ObjectEntry,
    record: ObjectRecord,
    now_ms: int,
    change: AttributeChange | None = None,
) -> tuple[ObjectRecord, tuple[Put, ...]]:
    """Return an updated version's record and the writes that queue it for replication again.

    A version that was never replicated is not queued. A version whose replication failed is queued
    as new, because the destination may not have it. A replica passes on only the changes of clients,
    so that no change travels in a circle.
    """
    if entry.replication is None and not (record.replication or record.replicas):
        return record, ()
    # Without rules, this clears the status: the replica is out of date, and a later rule for existing
    # objects must send it again.
    state = read_replica_state(record, entry.replication)
    changed = changed_attributes(old.record, record)
    if change is not None and change.replicated_ms is not None:
        times = {change.attribute: change.replicated_ms}
        is_known = not changed and record.replication == ReplicationStatus.COMPLETED
        if is_replica(record) or is_known:
            state = state._replace(changed_ms={**state.changed_ms, **times})
            return with_replica_state(record, state), ()
    else:
        changed |= set() if change is None else {change.attribute}
        times = {each: max(now_ms, state.changed_ms.get(each, 0) + 1) for each in changed}
    state = state._replace(changed_ms={**state.changed_ms, **times}, unsent=state.unsent | changed)
    object_key, statuses = keys.current_key_of_version(old.record_key), state.statuses
    if is_replica(record) and changed and entry.replication is not None:
        rules = matching_replication_rules(entry, object_key, record)
        statuses = {each: "" for each, rule in rules.items() if _returns_changes(rule)}
    task = _new_task(entry, object_key, record, now_ms)
    task = msgspec.structs.replace(task, changed=tuple(sorted(changed)))
    return _as_pending(record, state, statuses), _update_writes(entry, statuses, record, task)


def queue_promoted_version(
    entry: BucketEntry,
    deleted: ObjectRecord,
    promoted: ObjectEntry,
    cause: EventCause | None,
    now_ms: int,
) -> tuple[ObjectEntry, tuple[Put, ...]]:
    """Return the version that becomes current in place of `deleted`, and its queue writes.

    No version is ever deleted at a destination. Instead, it gets a copy of the promoted version that
    sorts just above the deleted one. Only rules that replicate delete markers do this.
    """
    record = promoted.record
    if entry.replication is None or cause is None or cause.event.startswith(_LIFECYCLE_EVENT):
        return promoted, ()
    if isinstance(record, UnreadableRecord) or _is_lifecycle_marker(record):
        return promoted, ()
    object_key = keys.current_key_of_version(promoted.record_key)
    state = read_replica_state(record, entry.replication)
    statuses = {}
    for each, rule in _rules_for(entry, object_key, record, marker=True).items():
        if each in state.statuses or (is_replica(record) and _returns_changes(rule)):
            statuses[each] = state.statuses.get(each, "")
        elif rule.existing and not is_replica(record):
            # The scan of existing objects left it out, so it is sent in full like a failed version.
            statuses[each] = ReplicationStatus.FAILED
    if not statuses:
        return promoted, ()
    above = max(deleted.order, read_replica_state(deleted).promoted_order, state.promoted_order)
    record = _as_pending(record, state._replace(promoted_order=above + 1), statuses)
    task = msgspec.structs.replace(_new_task(entry, object_key, record, now_ms), is_promotion=True)
    # The commit id is part of a task's key, which must differ from those of earlier tasks.
    keyed = msgspec.structs.replace(record, commit_id=(above + 1).to_bytes(8, "big"))
    return (
        msgspec.structs.replace(promoted, record=record),
        _update_writes(entry, statuses, keyed, task),
    )


def with_promoted_order(entry: BucketEntry, record: ObjectRecord, order: int) -> ObjectRecord:
    """Return a queued record that is copied at `order` if a destination shows another version."""
    state = read_replica_state(record, entry.replication)
    return with_replica_state(record, state._replace(promoted_order=order))


def _as_pending(
    record: ObjectRecord, state: ReplicaState, destinations: Iterable[bytes]
) -> ObjectRecord:
    statuses = {**state.statuses, **dict.fromkeys(destinations, ReplicationStatus.PENDING)}
    return with_replica_state(record, state._replace(statuses=statuses))


def _new_task(
    entry: BucketEntry, object_key: bytes, record: ObjectRecord, now_ms: int
) -> ReplicationTask:
    return ReplicationTask(
        bucket=entry.name, object_key=object_key, version_id=record.version_id, queued_ms=now_ms
    )


def _update_writes(
    entry: BucketEntry, statuses: Mapping[bytes, str], record: ObjectRecord, task: ReplicationTask
) -> tuple[Put, ...]:
    writes: tuple[Put, ...] = ()
    for each, status in statuses.items():
        is_new = status == ReplicationStatus.FAILED
        update = msgspec.structs.replace(task, is_new=is_new, is_amended=True)
        writes += _task_writes(entry, (each,), record, update)
    return writes


def _task_writes(
    entry: BucketEntry, destinations: Iterable[bytes], record: ObjectRecord, task: ReplicationTask
) -> tuple[Put, ...]:
    writes = []
    for each in destinations:
        queue = keys.replication_queue_prefix(entry.bucket_id, each)
        key = keys.replication_task_key(queue, record.order, record.commit_id, is_new=task.is_new)
        writes.append(Put(key, encode(task)))
    return tuple(writes)


def matching_replication_rules(
    entry: BucketEntry, object_key: bytes, record: ObjectRecord
) -> dict[bytes, ReplicationRule]:
    """Return the replication rules that match a version or delete marker, by destination id."""
    if not _has_replicable_encryption(record):
        return {}
    return _rules_for(entry, object_key, record, marker=record.delete_marker)


def is_skipped_for_encryption(
    entry: BucketEntry, destination: bytes, object_key: bytes, record: ObjectRecord
) -> bool:
    """Return whether only its encryption keeps a version from being replicated to a destination."""
    if is_replica(record) or _has_replicable_encryption(record):
        return False
    return destination in _rules_for(entry, object_key, record, marker=False)


def _rules_for(
    entry: BucketEntry, object_key: bytes, record: ObjectRecord, *, marker: bool
) -> dict[bytes, ReplicationRule]:
    assert entry.replication is not None
    key = keys.s3_key_of_record_key(object_key).decode()
    return matching_rules_by_destination(entry.replication, key, record.tags, marker=marker)


def _has_replicable_encryption(record: ObjectRecord) -> bool:
    return (
        not record.encryption
        or decode(EncryptionEnvelope, record.encryption).kind in _REPLICATED_ENCRYPTION_KINDS
    )


def _is_lifecycle_marker(record: ObjectRecord) -> bool:
    return record.delete_marker and record.headers == LIFECYCLE_MARKER_HEADERS


def _returns_changes(rule: ReplicationRule) -> bool:
    return "ReplicaModifications" not in rule.disabled
