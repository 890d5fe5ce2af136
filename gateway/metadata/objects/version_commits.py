"""Commits in versioned buckets, where each write keeps the previous version.

As in `commits`, every transaction requires the records that it depends on to be unchanged, and is
rebuilt from a fresh read if another write got there first. The key's state (`versions.KeyState`) is
read before every attempt, so a write costs one more read than in an unversioned bucket.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from gateway.domain.conditions import DeleteConditions, WriteConditions
from gateway.domain.imports import IMPORT_HEADER
from gateway.domain.notifications import EventCause
from gateway.domain.object_lock import ObjectLock, is_locked
from gateway.domain.replication import REPLICA_HEADER
from gateway.domain.versions import (
    ENABLED,
    RANDOM_SIZE_BYTES,
    VersionStamp,
    is_valid_stamp,
    make_version_id,
    new_version_stamp,
    order_from_version_id,
)
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.buckets.replication import queue_new_version
from gateway.metadata.entries import BucketEntry, CommittedDelete, ObjectEntry
from gateway.metadata.errors import (
    BlobGroupReclaimed,
    BucketBusy,
    CommitPreconditionFailed,
    ObjectLocked,
    PreconditionFailed,
    contention_error,
)
from gateway.metadata.objects import versions
from gateway.metadata.objects.damaged_versions import place_damaged_version
from gateway.metadata.objects.event_queue import DELETED, MARKER_CREATED, queue_event
from gateway.metadata.objects.imported_versions import (
    as_imported,
    require_removable,
    require_supersedable,
)
from gateway.metadata.objects.preconditions import check_delete_conditions, check_write_conditions
from gateway.metadata.objects.versions import KeyState
from gateway.metadata.records import (
    GarbageRecord,
    ObjectRecord,
    UnreadableRecord,
    decode,
    encode,
)
from gateway.metadata.settings.quotas import Quotas, usage_growth_of_object
from gateway.metadata.transactions import blob_groups
from gateway.metadata.transactions.key_locks import KeyLock
from gateway.metadata.transactions.retry import Transactions, UnknownOutcomeGuard
from gateway.metadata.transactions.stored_blob import ShardCarrier
from gateway.metadata.transactions.write_windows import find_window_compare
from gateway.metadata.unreadable import entry_or_placeholder, record_or_placeholder
from placement.errors import OutcomeUnknown
from placement.metastore.interface import (
    Compare,
    KeyValue,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    absent,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.metastore.transactions import matches
from placement.runtime.clock import Clock, Randomness

RACES_MAX = 40
"""Number of races that one commit may lose before the client gets a SlowDown error."""
_REREADS_MAX = 8
_VERSIONS_PER_PAGE = 1000


class PendingWrite(NamedTuple):
    """The arguments of one `Commits.commit` call, prepared for its attempts.

    `value` is the encoded record. `is_copy` means that the source record, at another key, already
    uses the blob group.
    """

    object_key: bytes
    record: ObjectRecord
    value: bytes
    is_new: bool
    conditions: WriteConditions | None = None
    preconditions: Sequence[Compare] = ()
    operations: Sequence[Operation] = ()
    extra_write: Callable[[ObjectRecord], Operation] | None = None
    counted_bytes: int = 0
    carrier: ShardCarrier | None = None
    is_copy: bool = False
    cause: EventCause | None = None


class VersionCommits:
    """Builds and runs the transactions of versioned buckets, and looks up versions."""

    def __init__(
        self,
        metastore: Metastore,
        transactions: Transactions,
        buckets: Buckets,
        quotas: Quotas,
        *,
        clock: Clock,
        randomness: Randomness,
    ) -> None:
        self._metastore = metastore
        self._transactions = transactions
        self._buckets = buckets
        self._quotas = quotas
        self._clock = clock
        self._randomness = randomness

    def stamp(self, entry: BucketEntry, *, above: int) -> VersionStamp:
        """Return the id and order for a new version in this bucket, with an order above `above`."""
        return new_version_stamp(
            entry.record.versioning,
            above=above,
            now_ns=self._clock.now_ns(),
            random=self._randomness.token(RANDOM_SIZE_BYTES),
        )

    def with_new_version_id_and_order(
        self, entry: BucketEntry, record: ObjectRecord, *, above: int
    ) -> ObjectRecord:
        """Return the record with a new version id and an order above `above`."""
        stamp = self.stamp(entry, above=above)
        return msgspec.structs.replace(record, version_id=stamp.version_id, order=stamp.order)

    def new_delete_marker(self, entry: BucketEntry) -> ObjectRecord:
        """Return a delete marker that has no version id or order yet."""
        return ObjectRecord(
            owner=entry.record.owner,
            group=b"",
            size_bytes=0,
            etag=b"",
            modified_ms=self._clock.now_ms(),
            commit_id=self._randomness.token(8),
            delete_marker=True,
        )

    # Lookups

    async def find(
        self, entry: BucketEntry, object_key: bytes, version_id: bytes
    ) -> tuple[BucketEntry, ObjectEntry | None]:
        """Look up a version or delete marker by id, atomically with its bucket.

        The id b"" means the null version. Raises NoSuchBucket or BucketBusy.
        """
        version_keys = [object_key, keys.marker(object_key)]
        if len(version_id) == RANDOM_SIZE_BYTES:
            version_id = await self._full_version_id(object_key, version_id)
        if version_id:
            version_keys.append(keys.version(object_key, order_from_version_id(version_id)))
            bucket, *found = await self._metastore.get_many([entry.key, *version_keys])
            return self._buckets.require_same_bucket(entry, bucket), pick_version(
                version_keys, found, version_id
            )
        pointer, null_suffix = keys.null_version_pointer_key(object_key), b""
        for _ in range(_REREADS_MAX):
            wanted = [entry.key, pointer, *version_keys]
            if null_suffix:
                wanted.append(keys.noncurrent_versions_prefix(object_key) + null_suffix)
            bucket, pointed, *found = await self._metastore.get_many(wanted)
            entry = self._buckets.require_same_bucket(entry, bucket)
            version = pick_version(wanted[2:], found, b"")
            order = b"" if pointed is None else _null_version_suffix(pointed)
            if version is not None or order == null_suffix or not order:
                return entry, version
            null_suffix = order
        raise BucketBusy(entry.name)

    async def _full_version_id(self, object_key: bytes, random: bytes) -> bytes:
        """Find the version id that ends in these random bytes, or else return an unused id."""
        async for kv in self._all_versions(object_key):
            if random not in kv.value:  # much cheaper than decoding
                continue
            version_id = record_or_placeholder(kv.key, kv.value).version_id
            if version_id.endswith(random):
                return version_id
        return make_version_id(0, random)

    async def _all_versions(self, object_key: bytes) -> AsyncIterator[KeyValue]:
        """Yield every version of a key, some possibly twice.

        The current version is read again at the end, because a noncurrent one may have been
        promoted during the scan.
        """
        version_keys = object_key, keys.marker(object_key)
        for kv in await self._metastore.get_many(version_keys):
            if kv is not None:
                yield kv
        others = keys.noncurrent_versions_prefix(object_key)
        async for each in iter_keys_with_prefix(
            self._metastore, others, page_keys=_VERSIONS_PER_PAGE
        ):
            yield each
        for kv in await self._metastore.get_many(version_keys):
            if kv is not None:
                yield kv

    async def current_marker(self, entry: BucketEntry, object_key: bytes) -> ObjectEntry | None:
        """Return the key's current delete marker, for responses that explain a missing object."""
        key = keys.marker(object_key)
        (found,) = await self._metastore.get_many([key])
        return entry_or_placeholder(key, found)

    async def read_key_state(
        self,
        entry: BucketEntry,
        object_key: bytes,
        *,
        new_group: bytes | None = None,
        preconditions: Sequence[Compare] = (),
    ) -> tuple[BucketEntry, KeyState]:
        """Read a key's current version, and check that a write's preconditions still hold.

        Raises NoSuchBucket, BlobGroupReclaimed or CommitPreconditionFailed.
        """
        marker_key = keys.marker(object_key)
        wanted = [
            entry.key,
            object_key,
            marker_key,
            keys.reencode_marker_key(object_key),
            keys.null_version_pointer_key(object_key),
        ]
        own = len(wanted)
        wanted.extend(compare.key for compare in preconditions)
        if new_group is not None:
            wanted.append(keys.garbage(new_group))
        found = await self._metastore.get_many(wanted)
        entry = self._buckets.require_same_bucket(entry, found[0])
        if new_group is not None and found[-1] is not None:
            raise BlobGroupReclaimed(new_group)
        for compare, kv in zip(preconditions, found[own:], strict=False):
            if not matches(compare, kv):
                raise CommitPreconditionFailed(compare.key)
        _, on_object, on_marker, reencode, pointed = found[:own]
        null: ObjectEntry | None = None
        if pointed is not None and entry.record.versioning != ENABLED:
            key = keys.noncurrent_versions_prefix(object_key) + _null_version_suffix(pointed)
            (kv,) = await self._metastore.get_many([key])
            null = entry_or_placeholder(key, kv)
        state = KeyState(
            object_key,
            0 if on_object is None else on_object.mod_revision,
            0 if on_marker is None else on_marker.mod_revision,
            entry_or_placeholder(object_key, on_object)
            or entry_or_placeholder(marker_key, on_marker),
            null,
            reencode is not None,
        )
        if state.is_damaged and entry.record.versioning:
            state = await place_damaged_version(self._metastore, state)
        return entry, state

    # Writing

    async def commit(
        self, entry: BucketEntry, write: PendingWrite, guard: UnknownOutcomeGuard, key_lock: KeyLock
    ) -> ObjectRecord:
        """Commit a record as the current version of its key, for `Commits.commit`."""
        record, conditions = write.record, write.conditions
        new_group = record.group if write.is_new else None
        for race in range(RACES_MAX):
            try:
                entry, state = await self.read_key_state(
                    entry, write.object_key, new_group=new_group, preconditions=write.preconditions
                )
            except (BlobGroupReclaimed, CommitPreconditionFailed):
                if guard.is_unknown and await self._was_committed(write, record):
                    return record  # an earlier attempt arrived late
                raise
            if conditions is not None:
                check_write_conditions(conditions, write.object_key, state.object)
            if await self._find_existing_replica(entry, write.object_key, write.cause) is not None:
                raise PreconditionFailed(REPLICA_HEADER)  # the new blob is not needed
            if write.cause is not None and write.cause.imported is not None:
                await self._require_room_for_import(entry, state, record)
            else:
                record = self._with_final_id_and_order(entry, state, record, write.cause)
            record, tasks = queue_new_version(entry, write.object_key, record, write.cause)
            ended = versions.replaced_null_version(state, record)
            self.require_unlocked(ended)
            now_ms = self._clock.now_ms()
            events = queue_event(entry, write.cause, write.object_key, record, now_ms)
            extra_writes = () if write.extra_write is None else (write.extra_write(record),)
            compares = [
                entry.unchanged_for(write.cause),
                *state.compares,
                *null_version_compares(state),
                *write.preconditions,
            ]
            operations = (*write.operations, *extra_writes, *events, *tasks)
            if record.order > state.order:
                value = write.value if record is write.record else encode(record)
                writes = versions.make_current_writes(state, record, value, now_ms)
            else:
                version_key, writes = versions.insert_noncurrent_writes(state, record)
                compares.append(absent(version_key))
                operations = _move_reencode_marker(version_key, write.object_key, operations)
            if write.is_new:
                compares.append(blob_groups.group_unclaimed_compare(record.group))
            elif write.is_copy and state.present is None:
                compares.extend(
                    await blob_groups.build_replay_guard_compares(
                        self._metastore, keys.garbage(record.group)
                    )
                )
            txn = Txn(tuple(compares), writes.operations(operations))
            replaced = None if ended is None else ended.record
            growth = partial(usage_growth_of_object, record, replaced, write.counted_bytes)
            applied = await self._quotas.run(
                entry, growth, txn, write.carrier, (state.present, state.null)
            )
            if applied.succeeded:
                return record
            if not applied.certain:
                guard.is_unknown = True
                if await self._was_committed(write, record):
                    return record
            await self._transactions.back_off(race, first_seconds=0.001)
            await key_lock.wait()
        raise contention_error("write", conditional=conditions is not None)

    async def _was_committed(self, write: PendingWrite, record: ObjectRecord) -> bool:
        """Return whether `record` was committed by an attempt whose response was lost."""
        return await self.was_committed(
            write.object_key,
            record,
            is_new=write.is_new,
            window=find_window_compare(write.preconditions),
        )

    async def _find_existing_replica(
        self, entry: BucketEntry, object_key: bytes, cause: EventCause | None
    ) -> ObjectEntry | None:
        """Return the existing version if this write replicates one that is already stored."""
        if cause is None or cause.replica is None or not cause.replica.version_id:
            return None
        return (await self.find(entry, object_key, cause.replica.version_id))[1]

    async def _require_room_for_import(
        self, entry: BucketEntry, state: KeyState, record: ObjectRecord
    ) -> None:
        """Raise PreconditionFailed unless an imported version's id and order are both unused.

        The version may become current only in place of one that no client wrote.
        """
        assert record.imported is not None
        if state.present is None:
            return
        if record.order > state.order:
            require_supersedable(record.imported.source, state.present.record)
        (taken,) = await self._metastore.get_many([keys.version(state.object_key, record.order)])
        if record.order == state.order or taken is not None:
            raise PreconditionFailed(IMPORT_HEADER)
        if not record.version_id and (await self.find(entry, state.object_key, b""))[1] is not None:
            raise PreconditionFailed(IMPORT_HEADER)

    def _with_final_id_and_order(
        self, entry: BucketEntry, state: KeyState, record: ObjectRecord, cause: EventCause | None
    ) -> ObjectRecord:
        """Return the record with its final version id and order, above the current version's.

        A replica keeps its own version id instead, and therefore its position among the versions.
        """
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
        return self.with_new_version_id_and_order(entry, record, above=state.order)

    async def was_committed(
        self,
        object_key: bytes,
        record: ObjectRecord,
        *,
        is_new: bool,
        window: Compare | None = None,
    ) -> bool:
        """After an unknown outcome, return whether the record was committed.

        A committed record is now the current version, a noncurrent version, or deleted. If it was
        deleted, the garbage entry of its blob group has a commit id; an entry written by the orphan
        sweep has none. The entry stays for as long as the commit could still be applied (see
        `write_windows`).

        A new blob can be in use or garbage only if its first commit was applied. That does not hold
        for a group that a copy shares with its source, or for an upload's group, which another
        completion may have committed. Raises OutcomeUnknown if the evidence is inconclusive.
        """
        version_keys = [
            keys.marker(object_key) if record.delete_marker else object_key,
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
            if blob_groups.proves_commit(ended, record, is_new=is_new):
                return True
        if (is_new and blob_groups.is_window_open(window, found[-1])) or (
            record.delete_marker and record.version_id
        ):
            return False  # if a first marker was added and deleted, a second is harmless
        raise OutcomeUnknown("it is unknown whether the record was committed")

    async def delete(
        self,
        entry: BucketEntry,
        object_key: bytes,
        *,
        conditions: DeleteConditions | None = None,
        cause: EventCause | None = None,
    ) -> CommittedDelete:
        """Add a delete marker. If versioning is suspended, it replaces the null version.

        Conditions apply to the current version, and a marker does not count as an object. A
        conditional delete of a key without versions does nothing.
        """
        marker = self.new_delete_marker(entry)
        imported = None if cause is None else cause.imported
        if imported is not None:
            if imported.version is None:
                raise PreconditionFailed(IMPORT_HEADER)
            marker = as_imported(marker, imported.source, imported.version)
        with self._transactions.key_locks.for_key(object_key) as key_lock:
            for race in range(RACES_MAX):
                entry, state = await self.read_key_state(entry, object_key)
                if conditions is not None:
                    check_delete_conditions(conditions, object_key, state.present)
                    if state.present is None:
                        return CommittedDelete(None)
                known = await self._find_existing_replica(entry, object_key, cause)
                if known is not None:
                    return CommittedDelete(None, known.record)
                if imported is not None:
                    await self._require_room_for_import(entry, state, marker)
                else:
                    marker = self.with_new_version_id_and_order(entry, marker, above=state.order)
                    marker = self._with_final_id_and_order(entry, state, marker, cause)
                marker, tasks = queue_new_version(entry, object_key, marker, cause)
                now_ms = self._clock.now_ms()
                events = queue_event(entry, cause, object_key, marker, now_ms, kind=MARKER_CREATED)
                compares = (
                    entry.unchanged_for(cause),
                    *state.compares,
                    *null_version_compares(state),
                )
                if marker.order > state.order:
                    writes = versions.make_current_writes(state, marker, encode(marker), now_ms)
                else:
                    version_key, writes = versions.insert_noncurrent_writes(state, marker)
                    compares = (*compares, absent(version_key))
                txn = Txn(compares, writes.operations((*events, *tasks)))
                applied = await self._transactions.run(txn, None, (state.present, state.null))
                if applied.succeeded:
                    return CommittedDelete(state.object, marker)
                if not applied.certain and await self.was_committed(
                    object_key, marker, is_new=False
                ):
                    return CommittedDelete(state.object, marker)
                await self._transactions.back_off(race, first_seconds=0.001)
                await key_lock.wait()
        raise contention_error("delete", conditional=conditions is not None)

    async def delete_version(
        self,
        entry: BucketEntry,
        object_key: bytes,
        version_id: bytes,
        *,
        conditions: DeleteConditions | None = None,
        bypass_governance: bool = False,
        cause: EventCause | None = None,
    ) -> ObjectEntry | None:
        """Delete one version and return it, or return None if it does not exist.

        If it was current, the newest remaining version becomes current. Conditions apply to the
        version. Raises ObjectLocked if it is protected.
        """
        maybe_deleted: ObjectEntry | None = None
        for race in range(RACES_MAX):
            entry, found = await self.find(entry, object_key, version_id)
            if maybe_deleted is not None and not _is_same_version(maybe_deleted, found):
                return maybe_deleted  # it was deleted, at the latest just before its replacement
            if found is None:
                return None
            require_removable(cause, found)
            self.require_deletable(entry, found, conditions, bypass=bypass_governance)
            txn = await self._delete_version_txn(entry, object_key, found, cause)
            if txn is not None:
                applied = await self._transactions.run(txn, None, (found,))
                if applied.succeeded:
                    return found
                if not applied.certain:
                    maybe_deleted = found
            await self._transactions.back_off(race, first_seconds=0.001)
        raise contention_error("delete", conditional=conditions is not None)

    async def _delete_version_txn(
        self,
        entry: BucketEntry,
        object_key: bytes,
        version: ObjectEntry,
        cause: EventCause | None,
    ) -> Txn | None:
        """Build the transaction that deletes a version, or return None if the version has moved."""
        now_ms = self._clock.now_ms()
        events = queue_event(entry, cause, object_key, version.record, now_ms, kind=DELETED)
        if version.record_key.startswith(keys.VERSIONS):
            writes = versions.remove(version, now_ms)
            compares = (
                entry.unchanged_for(cause),
                key_unchanged_condition(version.record_key, version.mod_revision),
            )
            return Txn(compares, writes.operations(events))
        entry, state = await self.read_key_state(entry, object_key)
        present = state.present
        if present is None or present.mod_revision != version.mod_revision:
            return None
        others = keys.noncurrent_versions_prefix(object_key)
        result = await self._metastore.range(Range(others, prefix_end(others), limit=1))
        newest: ObjectEntry | None = None
        reencode: KeyValue | None = None
        extra: tuple[Compare, ...] = ()
        if result.kvs:
            (kv,) = result.kvs
            newest = entry_or_placeholder(kv.key, kv)
            (reencode,) = await self._metastore.get_many([keys.reencode_marker_key(kv.key)])
            extra = (key_unchanged_condition(kv.key, kv.mod_revision),)
        writes = versions.promote(state, newest, reduced_width=reencode is not None, now_ms=now_ms)
        return Txn((entry.unchanged_for(cause), *state.compares, *extra), writes.operations(events))

    def require_deletable(
        self,
        entry: BucketEntry,
        version: ObjectEntry,
        conditions: DeleteConditions | None,
        *,
        bypass: bool,
    ) -> None:
        """Check a delete of one version. Raises PreconditionFailed, NoSuchKey or ObjectLocked."""
        if conditions is not None:
            object_key = keys.current_key_of_version(version.record_key)
            check_delete_conditions(conditions, object_key, version)
        if entry.record.object_lock and isinstance(version.record, UnreadableRecord):
            raise ObjectLocked(version.key.encode())  # its retention is unknown
        self.require_unlocked(version, bypass=bypass)

    def require_unlocked(self, version: ObjectEntry | None, *, bypass: bool = False) -> None:
        """Raise ObjectLocked if retention or a legal hold protects the version.

        Every transaction that deletes a version calls this first, on the record that it requires to
        be unchanged.
        """
        if version is None:
            return
        lock = ObjectLock(version.record.retention, version.record.hold)
        if is_locked(lock, now_ms=self._clock.confirmed_ms(), bypass=bypass):
            raise ObjectLocked(version.key.encode())


def _move_reencode_marker(
    version_key: bytes, object_key: bytes, operations: Sequence[Operation]
) -> tuple[Operation, ...]:
    """Move a re-encoding marker in `operations` from the current version to `version_key`."""
    reencode = keys.reencode_marker_key(object_key)
    return tuple(
        Put(keys.reencode_marker_key(version_key), b"")
        if isinstance(each, Put) and each.key == reencode
        else each
        for each in operations
    )


def _null_version_suffix(pointer: KeyValue) -> bytes:
    """Return the suffix of the version key that a null version's pointer refers to."""
    return keys.order_suffix(int.from_bytes(pointer.value, "big"))


def _is_same_version(version: ObjectEntry, found: ObjectEntry | None) -> bool:
    """Return whether `found` is still the same version. Null versions all share one id."""
    if found is None or version.record.version_id:
        return found is not None
    if version.record.delete_marker or found.record.delete_marker:
        return found.record.commit_id == version.record.commit_id
    return found.record.group == version.record.group


def null_version_compares(state: KeyState) -> tuple[Compare, ...]:
    """Return a transaction condition that the noncurrent null version, if read, is unchanged."""
    if state.null is None:
        return ()
    return (key_unchanged_condition(state.null.record_key, state.null.mod_revision),)


def pick_version(
    version_keys: Sequence[bytes], found: Sequence[KeyValue | None], version_id: bytes
) -> ObjectEntry | None:
    """Return the version with this id among the records that were read at `version_keys`."""
    for key, kv in zip(version_keys, found, strict=True):
        entry = entry_or_placeholder(key, kv)
        if entry is None:
            continue
        # A noncurrent version's key comes from its id, so it matches even if unreadable.
        is_unreadable = isinstance(entry.record, UnreadableRecord) and key.startswith(keys.VERSIONS)
        if entry.record.version_id == version_id or is_unreadable:
            return entry
    return None
