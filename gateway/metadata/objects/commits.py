"""Commits of object records: the single point at which an object is created, changed or deleted.

Every transaction requires the records that it depends on to be unchanged, and is rebuilt from a
fresh read if another write got there first. In an unversioned bucket, the first attempt relies on
the caller's lookup. A versioned bucket needs the key's whole state, which costs one more read.
"""

from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from gateway.domain.conditions import DeleteConditions, WriteConditions
from gateway.domain.imports import IMPORT_HEADER
from gateway.domain.notifications import EventCause
from gateway.domain.replication import REPLICA_HEADER
from gateway.domain.versions import (
    ENABLED,
    VersionStamp,
    is_valid_stamp,
    order_from_version_id,
)
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.entries import BucketEntry, CommittedDelete, ObjectEntry
from gateway.metadata.errors import (
    BlobGroupReclaimed,
    CommitPreconditionFailed,
    MetadataError,
    NewKeyPredictionFailed,
    PreconditionFailed,
    TooMuchContention,
)
from gateway.metadata.objects import restores, version_txns
from gateway.metadata.objects.event_queue import queue_event
from gateway.metadata.objects.imported_versions import (
    require_import_may_remove,
    require_import_may_supersede,
    with_source_id_and_time,
)
from gateway.metadata.objects.preconditions import check_delete_conditions, check_write_conditions
from gateway.metadata.objects.version_store import VersionStore
from gateway.metadata.objects.version_txns import RecordChange
from gateway.metadata.objects.versions import KeyState
from gateway.metadata.records import (
    GarbageRecord,
    ObjectRecord,
    decode,
    encode,
)
from gateway.metadata.settings.quotas import Quotas, usage_growth_of_object
from gateway.metadata.transactions import blob_groups
from gateway.metadata.transactions.retry import Transactions, TxnOutcome, UnknownOutcomeGuard
from gateway.metadata.transactions.stored_blob import ShardsAndTxnSender, StoredBlob
from gateway.metadata.transactions.write_windows import find_window_compare
from gateway.metadata.unreadable import entry_or_placeholder, record_or_placeholder
from placement.errors import OutcomeUnknown, RequestTooLarge
from placement.metastore.interface import (
    Compare,
    Metastore,
    Operation,
    Put,
    Txn,
    key_unchanged_condition,
)
from placement.metastore.transactions import matches
from placement.runtime.clock import Clock

_KEYS_PER_READ = 100


class DeleteRequest(msgspec.Struct, frozen=True):
    """One key of a DeleteObjects request."""

    record_key: bytes
    conditions: DeleteConditions | None = None


PresumedWrite = Callable[[BucketEntry, ObjectEntry | None], bool]
"""Tells whether a write that skipped its lookup is valid for the bucket and the object as read."""


class _PendingWrite(msgspec.Struct, frozen=True):
    """The arguments of one `Commits.commit` call, prepared for its attempts.

    `value` is the encoded record. `is_copy` means that the source record, at another key, already
    uses the blob group.
    """

    object_key: bytes
    record: ObjectRecord
    value: bytes
    is_new: bool
    is_copy: bool
    reduced_width: bool
    conditions: WriteConditions | None
    preconditions: Sequence[Compare]
    operations: Sequence[Operation]
    extra_write: Callable[[ObjectRecord], Operation] | None
    counted_bytes: int
    carrier: ShardsAndTxnSender | None
    cause: EventCause | None


class Commits:
    """Builds and runs transactions on objects. After a lost race it reads again and retries."""

    def __init__(
        self,
        metastore: Metastore,
        transactions: Transactions,
        buckets: Buckets,
        quotas: Quotas,
        versions: VersionStore,
        clock: Clock,
    ) -> None:
        self._metastore = metastore
        self._transactions = transactions
        self._buckets = buckets
        self._quotas = quotas
        self._versions = versions
        self._clock = clock

    async def commit(
        self,
        entry: BucketEntry,
        record_key: bytes,
        record: ObjectRecord,
        *,
        value: bytes | None = None,
        stored: StoredBlob | None = None,
        previous: ObjectEntry | None = None,
        source: ObjectEntry | None = None,
        conditions: WriteConditions | None = None,
        new_group: bool = False,
        reduced_width: bool = False,
        compares: Sequence[Compare] = (),
        operations: Sequence[Operation] = (),
        extra_write: Callable[[ObjectRecord], Operation] | None = None,
        counted_bytes: int = 0,
        presumed: PresumedWrite | None = None,
        lost: ObjectEntry | None = None,
        cause: EventCause | None = None,
    ) -> ObjectRecord:
        """Commit `record` as the object's record in one transaction, and return it as committed.

        `entry` and `previous` come from `lookup`; a stale `previous` only costs a retry. `value` is
        the encoded record, if the caller has it. `stored` holds the new blob's requirements.
        `new_group` marks the first use of a group when nothing was `stored` (a completed upload).
        `reduced_width` queues the record for re-encoding. `source` is a copy's source, and
        `group_owner` must then come from `blob_groups.group_owner_of_copy`.

        `compares` (conditions on single keys) and `operations` are added to the transaction. No
        operation may touch the record's own, garbage or reference keys. `extra_write` builds one
        more operation from the final record. `counted_bytes` are bytes that quotas already count,
        as upload parts. `cause` describes the event for notifications; without it none is sent.

        In a versioned bucket the record becomes the current version, with a new version id and
        order if needed. The previous version is kept unless both are null versions. `record_key` is
        still the object's key. With `lost`, `record` only supplies the data of that version.

        With `presumed`, `entry` comes from `cached_bucket_for_new_key`. If it is stale or the key
        exists, nothing is committed and NewKeyPredictionFailed is raised. Otherwise a lost race is
        retried, and `conditions` are evaluated again. A presumed write is also retried after a lost
        response, if it is still valid: starting again with a new blob could apply it twice.

        Raises PreconditionFailed, NoSuchKey (If-Match on a missing object), NoSuchBucket,
        ConditionalConflict, TooMuchContention, BlobGroupReclaimed, CommitPreconditionFailed (for
        `stored`, `source` or `compares`), QuotaExceeded or OutcomeUnknown.
        """
        assert (
            not record.group_owner
            or source is not None
            or (previous is not None and previous.record.group == record.group)
        )
        if cause is not None and cause.imported is not None and lost is None:
            record, value = with_source_id_and_time(record, cause.imported), None
        if stored is not None:
            compares, operations = (*compares, *stored.compares), (*operations, *stored.puts)
            reduced_width = reduced_width or stored.reduced_width
        is_copy = False
        if source is not None:
            compares = (*compares, key_unchanged_condition(source.record_key, source.mod_revision))
            is_copy = source.record_key != record_key
            if is_copy and not reduced_width:
                reduced_width = await self._awaits_reencoding(source.record_key)
        write = _PendingWrite(
            record_key,
            record,
            encode(record) if value is None else value,
            is_new=stored is not None or new_group,
            is_copy=is_copy,
            reduced_width=reduced_width,
            conditions=conditions,
            preconditions=compares,
            operations=operations,
            extra_write=extra_write,
            counted_bytes=counted_bytes,
            carrier=None if stored is None else stored.carrier,
            cause=cause,
        )
        if lost is not None:
            return await self._restore(entry, write, lost)
        return await self._commit_write(entry, write, previous, presumed=presumed)

    async def _restore(
        self, entry: BucketEntry, write: _PendingWrite, lost: ObjectEntry
    ) -> ObjectRecord:
        """Make a single attempt, because a changed version must be checked for its loss again."""
        if not restores.is_equal_copy(lost.record, write.record, self._clock.confirmed_ms()):
            raise PreconditionFailed(IMPORT_HEADER)
        change = restores.build_restore(
            lost, write.record, self._clock.now_ms(), reduced_width=write.reduced_width
        )
        unrecorded = entry._replace(record=msgspec.structs.replace(entry.record, history=None))
        applied = await self._apply(unrecorded, KeyState(write.object_key, 0, 0), change, write)
        if applied.succeeded:
            return change.record
        if not applied.certain:
            raise OutcomeUnknown("it is unknown whether the data was restored")
        await self._read_for_write(entry, write)
        raise TooMuchContention("the version changed while its data was restored")

    async def _awaits_reencoding(self, source_key: bytes) -> bool:
        """Return whether a copy's source has fewer shards than intended and awaits re-encoding.

        The re-encoding marker stays at the source's key for as long as the source record is
        unchanged.
        """
        (marker,) = await self._metastore.get_many([keys.reencode_marker_key(source_key)])
        return marker is not None

    async def _commit_write(
        self,
        entry: BucketEntry,
        write: _PendingWrite,
        previous: ObjectEntry | None,
        *,
        presumed: PresumedWrite | None,
    ) -> ObjectRecord:
        object_key, record, conditions = write.object_key, write.record, write.conditions
        state = _unversioned_key_state(object_key, previous)
        attempts = self._transactions.commit_attempts("write", conditional=conditions is not None)
        with (
            UnknownOutcomeGuard() as guard,
            self._transactions.key_locks.for_key(object_key) as lock,
        ):
            while await attempts.next():
                if attempts.number:
                    await lock.wait()
                if attempts.number or entry.record.versioning:
                    try:
                        entry, state = await self._read_for_write(entry, write)
                    except BlobGroupReclaimed, CommitPreconditionFailed:
                        # No earlier attempt can succeed from here on, but one may have since the
                        # last check.
                        if guard.is_unknown and await self._was_committed(
                            object_key, record, write
                        ):
                            return record
                        raise
                    if guard.is_unknown and await self._was_committed(object_key, record, write):
                        return record
                    if presumed is not None and not presumed(entry, state.present):
                        raise NewKeyPredictionFailed(entry.name)
                if conditions is not None:
                    check_write_conditions(conditions, object_key, state.object)
                if entry.record.versioning:
                    change = await self._add_version(entry, state, record, write)
                else:
                    change = self._replace_object(entry, state, write)
                record = change.record
                applied = await self._apply(entry, state, change, write)
                if applied.succeeded:
                    return record
                if not applied.certain:
                    guard.is_unknown = True
                    if await self._was_committed(object_key, record, write):
                        return record
                if presumed is not None and not guard.is_unknown:
                    raise NewKeyPredictionFailed(entry.name)

    async def _read_for_write(
        self, entry: BucketEntry, write: _PendingWrite
    ) -> tuple[BucketEntry, KeyState]:
        """Read the metadata that a write depends on, and raise if it can no longer succeed."""
        wanted = [compare.key for compare in write.preconditions]
        if write.is_new:
            wanted.append(keys.garbage(write.record.group))
        entry, state, found = await self._versions.read_key_state(entry, write.object_key, *wanted)
        if write.is_new and found[-1] is not None:
            raise BlobGroupReclaimed(write.record.group)
        for compare, kv in zip(write.preconditions, found, strict=False):
            if not matches(compare, kv):
                raise CommitPreconditionFailed(compare.key)
        return entry, state

    def _replace_object(
        self, entry: BucketEntry, state: KeyState, write: _PendingWrite
    ) -> RecordChange:
        """Return the change that creates or overwrites an object in an unversioned bucket."""
        object_key, record, previous = write.object_key, write.record, state.present
        if record.imported is not None:
            if record.version_id:  # only a versioned bucket can keep the id
                raise PreconditionFailed(IMPORT_HEADER)
            require_import_may_remove(write.cause, previous)
        now_ms = self._clock.now_ms()
        writes = blob_groups.replace_record_writes(
            object_key, record, write.value, None if previous is None else previous.record, now_ms
        )
        if entry.notifications:
            writes += queue_event(entry, write.cause, object_key, record, now_ms)
        if write.reduced_width:
            writes += (Put(keys.reencode_marker_key(object_key), b""),)
        unchanged = key_unchanged_condition(object_key, state.object_revision)
        return RecordChange(record, previous, (unchanged,), writes)

    async def _add_version(
        self, entry: BucketEntry, state: KeyState, record: ObjectRecord, write: _PendingWrite
    ) -> RecordChange:
        """Return the change that adds a version. On a retry, `record` has the id last tried."""
        if await self._find_existing_replica(entry, state.object_key, write.cause) is not None:
            raise PreconditionFailed(REPLICA_HEADER)  # the new blob is not needed
        record = await self._with_final_id_and_order(entry, state, record, write.cause)
        change = version_txns.add_version(
            entry,
            state,
            record,
            write.cause,
            self._clock.now_ms(),
            reduced_width=write.reduced_width,
        )
        self._versions.require_unlocked(change.replaced)
        return change

    async def _apply(
        self, entry: BucketEntry, state: KeyState, change: RecordChange, write: _PendingWrite
    ) -> TxnOutcome:
        """Commit a record change together with the extra conditions and operations of `write`."""
        record, replaced = change.record, change.replaced
        compares = (entry.unchanged_condition_for(write.cause), *change.compares)
        if write.is_new:
            compares += (blob_groups.group_unclaimed_compare(record.group),)
        elif write.is_copy and state.present is None:
            compares += await blob_groups.build_replay_guard_compares(
                self._metastore, keys.garbage(record.group)
            )
        writes = change.operations
        if write.extra_write is not None:
            writes += (write.extra_write(record),)
        txn = Txn((*compares, *write.preconditions), (*writes, *write.operations))
        growth = partial(usage_growth_of_object, record, replaced, write.counted_bytes)
        return await self._quotas.run(
            entry, growth, txn, write.carrier, (state.present, state.null)
        )

    async def _was_committed(
        self, object_key: bytes, record: ObjectRecord, write: _PendingWrite | None = None
    ) -> bool:
        """After an unknown outcome, return whether the record was committed.

        A committed record is now the current version, a noncurrent version, or deleted. If it was
        deleted, the garbage entry of its blob group has a commit id; an entry written by the orphan
        sweep has none. The entry stays for as long as the commit could still be applied (see
        `write_windows`).

        A new blob can be in use or garbage only if its first commit was applied. That does not hold
        for a group that a copy shares with its source, or for an upload's group, which another
        completion may have committed. Raises OutcomeUnknown if the evidence is inconclusive.
        A delete marker has no `write`.
        """
        is_new = write is not None and write.is_new
        window = None if write is None else find_window_compare(write.preconditions)
        version_keys = [
            keys.delete_marker_key(object_key) if record.delete_marker else object_key,
            keys.version(object_key, record.order),
        ]
        wanted = [*version_keys, keys.garbage(record.group)] if record.group else version_keys
        if window is not None:
            wanted = [*wanted, window.key]
        found = await self._metastore.get_many(wanted)
        for key, kv in zip(version_keys, found, strict=False):
            if kv is None:
                continue
            existing = record_or_placeholder(key, kv.value)
            same = bool(record.version_id) and existing.version_id == record.version_id
            if existing.commit_id == record.commit_id or same:
                return True
            if is_new and blob_groups.shares_new_blob(existing, record):
                return True
        queued = found[2] if record.group else None
        if queued is not None:
            ended = decode(GarbageRecord, queued.value)
            if blob_groups.garbage_entry_proves_commit(ended, record, is_new=is_new):
                return True
        if (is_new and blob_groups.is_window_open(window, found[-1])) or (
            record.delete_marker and record.version_id
        ):
            return False  # if a first marker was added and deleted, a second is harmless
        raise OutcomeUnknown("it is unknown whether the record was committed")

    # The id and order of a new version

    async def _find_existing_replica(
        self, entry: BucketEntry, object_key: bytes, cause: EventCause | None
    ) -> ObjectEntry | None:
        """Return the existing version if this write replicates one that is already stored."""
        if cause is None or cause.replica is None or not cause.replica.version_id:
            return None
        return (await self._versions.find_with_bucket(entry, object_key, cause.replica.version_id))[
            1
        ]

    async def _with_final_id_and_order(
        self, entry: BucketEntry, state: KeyState, record: ObjectRecord, cause: EventCause | None
    ) -> ObjectRecord:
        """Return the record with a version id and sort order that make it the newest version.

        A replica or an imported version keeps its own id instead, and therefore its position among
        the versions.
        """
        if cause is not None and cause.imported is not None:
            await self._require_no_import_conflict(entry, state, record)
            return record
        replica = None if cause is None else cause.replica
        if replica is not None:
            record = msgspec.structs.replace(record, modified_ms=replica.modified_ms)
            version_id = replica.version_id if entry.record.versioning == ENABLED else b""
            if version_id and order_from_version_id(version_id) != state.order:
                order = order_from_version_id(version_id)
                return msgspec.structs.replace(record, version_id=version_id, order=order)
        if is_valid_stamp(
            VersionStamp(record.version_id, record.order),
            entry.record.versioning,
            above=state.order,
        ):
            return record
        return self._versions.as_newest_version(entry, state, record)

    async def _require_no_import_conflict(
        self, entry: BucketEntry, state: KeyState, record: ObjectRecord
    ) -> None:
        """Raise PreconditionFailed unless an imported version's id and order are both unused.

        The version may become current only in place of one that no client wrote.
        """
        assert record.imported is not None
        if state.present is None:
            return
        if record.order > state.order:
            require_import_may_supersede(record.imported.source, state.present.record)
        (taken,) = await self._metastore.get_many([keys.version(state.object_key, record.order)])
        if record.order == state.order or taken is not None:
            raise PreconditionFailed(IMPORT_HEADER)
        if (
            not record.version_id
            and (await self._versions.find_with_bucket(entry, state.object_key, b""))[1] is not None
        ):
            raise PreconditionFailed(IMPORT_HEADER)

    # Deletes

    async def delete(
        self,
        entry: BucketEntry,
        record_key: bytes,
        *,
        previous: ObjectEntry | None,
        conditions: DeleteConditions | None = None,
        cause: EventCause | None = None,
    ) -> CommittedDelete:
        """Delete an object, or add a delete marker in a versioned bucket.

        If versioning is suspended, the marker replaces the null version. Conditions apply to the
        current version, and a marker does not count as an object. Deleting a missing object
        succeeds unless a condition requires one, and a conditional delete of a key without versions
        adds no marker. `previous` comes from `lookup`, and a versioned bucket does not need it.

        Raises PreconditionFailed, NoSuchKey, NoSuchBucket, ConditionalConflict, TooMuchContention
        or OutcomeUnknown.
        """
        state, marker = _unversioned_key_state(record_key, previous), None
        attempts = self._transactions.commit_attempts("delete", conditional=conditions is not None)
        with self._transactions.key_locks.for_key(record_key) as lock:
            while await attempts.next():
                if attempts.number:
                    await lock.wait()
                if attempts.number or entry.record.versioning:
                    entry, state, _ = await self._versions.read_key_state(entry, record_key)
                if conditions is not None:
                    check_delete_conditions(conditions, record_key, state.present)
                    if state.present is None:
                        return CommittedDelete(None)
                if entry.record.versioning:
                    known = await self._find_existing_replica(entry, record_key, cause)
                    if known is not None:
                        return CommittedDelete(None, known.record)
                    marker, txn = await self._delete_marker_txn(entry, state, marker, cause)
                    was_applied = partial(self._was_committed, record_key, marker)
                elif state.present is None:
                    return CommittedDelete(None)
                else:
                    require_import_may_remove(cause, state.present)
                    txn = version_txns.delete_txn(
                        entry, (state.present,), cause, self._clock.now_ms()
                    )
                    was_applied = partial(self._was_deleted, state.present)
                applied = await self._transactions.run(txn, None, (state.present, state.null))
                if applied.succeeded or (not applied.certain and await was_applied()):
                    return CommittedDelete(state.object, marker)

    async def _delete_marker_txn(
        self,
        entry: BucketEntry,
        state: KeyState,
        marker: ObjectRecord | None,
        cause: EventCause | None,
    ) -> tuple[ObjectRecord, Txn]:
        """Return a delete marker and its transaction. On a retry, pass the previous `marker`."""
        if cause is not None and cause.imported is not None:
            marker = marker or with_source_id_and_time(
                self._versions.new_delete_marker(entry), cause.imported
            )
        else:
            marker = marker or self._versions.new_delete_marker(entry)
            marker = self._versions.as_newest_version(entry, state, marker)
        marker = await self._with_final_id_and_order(entry, state, marker, cause)
        change = version_txns.add_version(entry, state, marker, cause, self._clock.now_ms())
        return change.record, Txn(
            (entry.unchanged_condition_for(cause), *change.compares), change.operations
        )

    async def delete_many(
        self,
        entry: BucketEntry,
        deletions: Sequence[DeleteRequest],
        cause: EventCause | None = None,
    ) -> tuple[MetadataError | None, ...]:
        """Delete objects, up to 100 per transaction. Return None or the error for each deletion."""
        results: dict[bytes, MetadataError | None] = {}
        by_key = {deletion.record_key: deletion for deletion in deletions}
        record_keys = list(by_key)
        for start in range(0, len(record_keys), _KEYS_PER_READ):
            step = record_keys[start : start + _KEYS_PER_READ]
            bucket, *found = await self._metastore.get_many([entry.key, *step])
            entry = self._buckets.require_same_bucket(entry, bucket)
            if entry.record.versioning:  # versioning was just enabled: add markers one by one
                for record_key in step:
                    results[record_key] = await self._delete_single_key(
                        entry, by_key[record_key], cause
                    )
                continue
            present: list[ObjectEntry] = []
            for record_key, kv in zip(step, found, strict=True):
                results[record_key] = None
                current = entry_or_placeholder(record_key, kv)
                conditions = by_key[record_key].conditions
                try:
                    if conditions is not None:
                        check_delete_conditions(conditions, record_key, current)
                except MetadataError as error:
                    results[record_key] = error
                else:
                    if current is not None:
                        present.append(current)
            size = (
                blob_groups.DELETES_PER_TXN_MAX
                if entry.history_settings is None
                else blob_groups.RECORDED_KEYS_PER_TXN_MAX
            )
            for batch in _batch_without_shared_blobs(present, size):
                await self._delete_batch(entry, batch, by_key, results, cause)
        return tuple(results[deletion.record_key] for deletion in deletions)

    async def _delete_batch(
        self,
        entry: BucketEntry,
        batch: Sequence[ObjectEntry],
        by_key: dict[bytes, DeleteRequest],
        results: dict[bytes, MetadataError | None],
        cause: EventCause | None,
    ) -> None:
        """Delete a batch in one transaction. If that fails, delete each key separately."""
        txn = version_txns.delete_txn(entry, batch, cause, self._clock.now_ms())
        try:
            applied = await self._transactions.run(txn, None, batch)
        except RequestTooLarge:  # with history, the transaction holds all the deleted records
            applied = TxnOutcome(succeeded=False, certain=True, revision=0)
        if applied.succeeded:
            return
        for current in batch:
            if not applied.certain and await self._was_deleted(current):
                continue
            results[current.record_key] = await self._delete_single_key(
                entry, by_key[current.record_key], cause, previous=current
            )

    async def _delete_single_key(
        self,
        entry: BucketEntry,
        deletion: DeleteRequest,
        cause: EventCause | None,
        *,
        previous: ObjectEntry | None = None,
    ) -> MetadataError | None:
        try:
            await self.delete(
                entry,
                deletion.record_key,
                previous=previous,
                conditions=deletion.conditions,
                cause=cause,
            )
        except MetadataError as error:
            return error
        return None

    async def _was_deleted(self, target: ObjectEntry) -> bool:
        """Return whether a delete whose response was lost can be reported as successful.

        It can if the key has been absent at some moment since it was read, whoever deleted it. A
        key that was only overwritten keeps its create revision, and then the delete was not
        applied. The delete cannot be ordered just before the overwrite, because that write may have
        required the object to exist.
        """
        (found,) = await self._metastore.get_many([target.record_key])
        return found is None or found.create_revision > target.mod_revision


def _unversioned_key_state(object_key: bytes, previous: ObjectEntry | None) -> KeyState:
    """Build the `KeyState` of an unversioned key from its current object, `previous`."""
    return KeyState(object_key, 0 if previous is None else previous.mod_revision, 0, previous)


def _batch_without_shared_blobs(
    entries: Sequence[ObjectEntry], size: int
) -> list[list[ObjectEntry]]:
    """Split objects into batches of at most `size`, in which no two share a blob group.

    Each delete then writes its own garbage entry and event, even if its record is damaged.
    """
    batches: list[list[ObjectEntry]] = []
    seen: list[set[bytes]] = []
    for entry in entries:
        for batch, groups_seen in zip(batches, seen, strict=True):
            if entry.record.group not in groups_seen and len(batch) < size:
                break
        else:
            batch, groups_seen = [], set()
            batches.append(batch)
            seen.append(groups_seen)
        batch.append(entry)
        groups_seen.add(entry.record.group)
    return batches
