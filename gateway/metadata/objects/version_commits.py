"""Commits in versioned buckets, where each write keeps the previous version.

As in `commits`, every transaction compares what it depends on, and is rebuilt from a fresh read
after a lost race. The key's state (`versions.KeyState`) is read before every attempt, so a write
costs one more read than in an unversioned bucket.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from gateway.domain.conditions import DeleteConditions, WriteConditions
from gateway.domain.notifications import Cause
from gateway.domain.object_lock import Lock, is_locked
from gateway.domain.replication import REPLICA_HEADER
from gateway.domain.versions import (
    ENABLED,
    RANDOM_SIZE_BYTES,
    Stamp,
    fits,
    id_at,
    new_stamp,
    order_of,
)
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.buckets.replication import queued
from gateway.metadata.entries import BucketEntry, Deleted, ObjectEntry
from gateway.metadata.errors import (
    BucketBusy,
    GroupReclaimed,
    ObjectLocked,
    PreconditionFailed,
    RelianceBroken,
    races_lost,
)
from gateway.metadata.objects import versions
from gateway.metadata.objects.event_queue import DELETED, MARKED, announced
from gateway.metadata.objects.preconditions import demand_delete, demand_write
from gateway.metadata.objects.versions import Slot
from gateway.metadata.records import (
    GarbageRecord,
    ObjectRecord,
    UnreadableRecord,
    decode,
    encode,
)
from gateway.metadata.settings.quotas import Quotas, growth_of
from gateway.metadata.transactions import blob_groups
from gateway.metadata.transactions.key_locks import KeyLock
from gateway.metadata.transactions.retry import Doubt, Transactions
from gateway.metadata.transactions.stored_blob import Carrier
from gateway.metadata.transactions.write_windows import window_of
from gateway.metadata.unreadable import entry_in_place, record_in_place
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
    prefix_end,
    unchanged,
)
from placement.metastore.pages import all_under
from placement.metastore.transactions import matches
from placement.runtime.clock import Clock, Randomness

RACES_MAX = 40
"""Number of races that one commit may lose before the client gets a SlowDown error."""
_REREADS_MAX = 8
_VERSIONS_A_PAGE = 1000


class Write(NamedTuple):
    """The arguments of one `Commits.commit` call, prepared for its attempts.

    `value` is the encoded record. `is_copy` means that the source record, at another key, already
    uses the blob group.
    """

    object_key: bytes
    record: ObjectRecord
    value: bytes
    is_new: bool
    conditions: WriteConditions | None = None
    relied: Sequence[Compare] = ()
    operations: Sequence[Operation] = ()
    telling: Callable[[ObjectRecord], Operation] | None = None
    counted_bytes: int = 0
    carrier: Carrier | None = None
    is_copy: bool = False
    cause: Cause | None = None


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

    def stamp(self, entry: BucketEntry, *, above: int) -> Stamp:
        """Return the id and order for a new version in this bucket, with an order above `above`."""
        return new_stamp(
            entry.record.versioning,
            above=above,
            now_ns=self._clock.now_ns(),
            random=self._randomness.token(RANDOM_SIZE_BYTES),
        )

    def stamped(self, entry: BucketEntry, record: ObjectRecord, *, above: int) -> ObjectRecord:
        """Return the record with a new version id and an order above `above`."""
        stamp = self.stamp(entry, above=above)
        return msgspec.structs.replace(record, version_id=stamp.version_id, order=stamp.order)

    def new_marker(self, entry: BucketEntry) -> ObjectRecord:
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
        places = [object_key, keys.marker(object_key)]
        if len(version_id) == RANDOM_SIZE_BYTES:
            version_id = await self._whole_id(object_key, version_id)
        if version_id:
            places.append(keys.version(object_key, order_of(version_id)))
            bucket, *found = await self._metastore.get_many([entry.key, *places])
            return self._buckets.same(entry, bucket), _with_id(places, found, version_id)
        pointer, told = keys.null_version(object_key), b""
        for _ in range(_REREADS_MAX):
            wanted = [entry.key, pointer, *places]
            if told:
                wanted.append(keys.versions_of(object_key) + told)
            bucket, pointed, *found = await self._metastore.get_many(wanted)
            entry = self._buckets.same(entry, bucket)
            version = _with_id(wanted[2:], found, b"")
            order = b"" if pointed is None else _suffix(pointed)
            if version is not None or order == told or not order:
                return entry, version
            told = order
        raise BucketBusy(entry.name)

    async def _whole_id(self, object_key: bytes, random: bytes) -> bytes:
        """Return the full version id that ends in these random bytes, or an unused id if none
        does.
        """
        async for kv in self._all_versions(object_key):
            version_id = record_in_place(kv.key, kv.value).version_id
            if version_id.endswith(random):
                return version_id
        return id_at(0, random)

    async def _all_versions(self, object_key: bytes) -> AsyncIterator[KeyValue]:
        """Yield every version of a key, some possibly twice.

        The current version is read again at the end, because a noncurrent one may have been
        promoted during the scan.
        """
        places = object_key, keys.marker(object_key)
        for kv in await self._metastore.get_many(places):
            if kv is not None:
                yield kv
        others = keys.versions_of(object_key)
        async for each in all_under(self._metastore, others, page_keys=_VERSIONS_A_PAGE):
            yield each
        for kv in await self._metastore.get_many(places):
            if kv is not None:
                yield kv

    async def current_marker(self, entry: BucketEntry, object_key: bytes) -> ObjectEntry | None:
        """Return the key's current delete marker, for responses that explain a missing object."""
        key = keys.marker(object_key)
        (found,) = await self._metastore.get_many([key])
        return entry_in_place(key, found)

    async def slot(
        self,
        entry: BucketEntry,
        object_key: bytes,
        *,
        new_group: bytes | None = None,
        relied: Sequence[Compare] = (),
    ) -> tuple[BucketEntry, Slot]:
        """Read a key's current version, and check that a write's preconditions still hold.

        Raises NoSuchBucket, GroupReclaimed or CommitPreconditionFailed.
        """
        marker_key = keys.marker(object_key)
        wanted = [
            entry.key,
            object_key,
            marker_key,
            keys.narrow(object_key),
            keys.null_version(object_key),
        ]
        own = len(wanted)
        wanted.extend(compare.key for compare in relied)
        if new_group is not None:
            wanted.append(keys.garbage(new_group))
        found = await self._metastore.get_many(wanted)
        entry = self._buckets.same(entry, found[0])
        if new_group is not None and found[-1] is not None:
            raise GroupReclaimed(new_group)
        for compare, kv in zip(relied, found[own:], strict=False):
            if not matches(compare, kv):
                raise RelianceBroken(compare.key)
        _, on_object, on_marker, narrow, pointed = found[:own]
        null: ObjectEntry | None = None
        if pointed is not None and entry.record.versioning != ENABLED:
            key = keys.versions_of(object_key) + _suffix(pointed)
            (kv,) = await self._metastore.get_many([key])
            null = entry_in_place(key, kv)
        slot = Slot(
            object_key,
            0 if on_object is None else on_object.mod_revision,
            0 if on_marker is None else on_marker.mod_revision,
            entry_in_place(object_key, on_object) or entry_in_place(marker_key, on_marker),
            null,
            narrow is not None,
        )
        return entry, slot

    # Writing

    async def commit(
        self, entry: BucketEntry, write: Write, doubt: Doubt, turn: KeyLock
    ) -> ObjectRecord:
        """Commit a record as the current version of its key, for `Commits.commit`."""
        record, conditions = write.record, write.conditions
        new_group = record.group if write.is_new else None
        for race in range(RACES_MAX):
            try:
                entry, slot = await self.slot(
                    entry, write.object_key, new_group=new_group, relied=write.relied
                )
            except (GroupReclaimed, RelianceBroken):
                if doubt.raised and await self._was_committed(write, record):
                    return record  # an earlier attempt arrived late
                raise
            if conditions is not None:
                demand_write(conditions, write.object_key, slot.object)
            if await self._known(entry, write.object_key, write.cause) is not None:
                raise PreconditionFailed(REPLICA_HEADER)  # the new blob is not needed
            record = self._in_place(entry, slot, record, write.cause)
            record, tasks = queued(entry, write.object_key, record, write.cause)
            ended = versions.replaced_null(slot, record)
            self.demand_unlocked(ended)
            now_ms = self._clock.now_ms()
            told = announced(entry, write.cause, write.object_key, record, now_ms)
            telling = () if write.telling is None else (write.telling(record),)
            compares = [entry.unchanged, *slot.compares, *null_unchanged(slot), *write.relied]
            operations = (*write.operations, *telling, *told, *tasks)
            if record.order > slot.order:
                value = write.value if record is write.record else encode(record)
                writes = versions.succeed(slot, record, value, now_ms)
            else:
                place, writes = versions.insert(slot, record)
                compares.append(absent(place))
                operations = _narrow_at(place, write.object_key, operations)
            if write.is_new:
                compares.append(blob_groups.first_commit_of(record.group))
            elif write.is_copy and slot.present is None:
                compares.extend(
                    await blob_groups.for_once(self._metastore, keys.garbage(record.group))
                )
            txn = Txn(tuple(compares), writes.operations(operations))
            gone = None if ended is None else ended.record
            growth = partial(growth_of, record, gone, write.counted_bytes)
            applied = await self._quotas.run(entry, growth, txn, write.carrier)
            if applied.succeeded:
                return record
            if not applied.certain:
                doubt.raised = True
                if await self._was_committed(write, record):
                    return record
            await self._transactions.pause(race, first_seconds=0.001)
            await turn.wait()
        raise races_lost("write", conditional=conditions is not None)

    async def _was_committed(self, write: Write, record: ObjectRecord) -> bool:
        """Return whether an attempt with an unknown outcome committed `record`, as last sent."""
        return await self.was_committed(
            write.object_key, record, is_new=write.is_new, window=window_of(write.relied)
        )

    async def _known(
        self, entry: BucketEntry, object_key: bytes, cause: Cause | None
    ) -> ObjectEntry | None:
        """Return the version that a replica write carries, if this store already has it."""
        if cause is None or cause.replica is None or not cause.replica.version_id:
            return None
        return (await self.find(entry, object_key, cause.replica.version_id))[1]

    def _in_place(
        self, entry: BucketEntry, slot: Slot, record: ObjectRecord, cause: Cause | None
    ) -> ObjectRecord:
        """Return the record stamped as newer than the key's current version.

        A replica keeps its own version id instead, and therefore its position among the versions.
        """
        replica = None if cause is None else cause.replica
        if replica is not None:
            record = msgspec.structs.replace(record, modified_ms=replica.modified_ms)
            version_id = replica.version_id if entry.record.versioning == ENABLED else b""
            if version_id and order_of(version_id) != slot.order:
                order = order_of(version_id)
                return msgspec.structs.replace(record, version_id=version_id, order=order)
        if fits(Stamp(record.version_id, record.order), entry.record.versioning, above=slot.order):
            return record
        return self.stamped(entry, record, above=slot.order)

    async def was_committed(
        self,
        object_key: bytes,
        record: ObjectRecord,
        *,
        is_new: bool,
        window: Compare | None = None,
    ) -> bool:
        """After an unknown outcome, return whether the record was committed.

        A committed record is current, noncurrent or deleted. If deleted, its group's garbage entry
        has a commit id (a claim by the sweep has none), and stays while the commit's write window
        is open. A new blob can be in use or garbage only if its first commit was applied. That does
        not hold for a copy's shared group, or for an upload's group, which another completion may
        have committed. Raises OutcomeUnknown if the evidence is inconclusive.
        """
        places = [
            keys.marker(object_key) if record.delete_marker else object_key,
            keys.version(object_key, record.order),
        ]
        wanted = [*places, keys.garbage(record.group)] if record.group else places
        if window is not None:
            wanted = [*wanted, window.key]
        found = await self._metastore.get_many(wanted)
        for key, kv in zip(places, found, strict=False):
            if kv is None:
                continue
            there = record_in_place(key, kv.value)
            same = bool(record.version_id) and there.version_id == record.version_id
            if there.commit_id == record.commit_id or same:
                return True
            if is_new and blob_groups.share_new_blob(there, record):
                return True
        queued = found[2] if record.group else None
        if queued is not None:
            ended = decode(GarbageRecord, queued.value)
            if blob_groups.tells_of(ended, record, is_new=is_new):
                return True
        if (is_new and blob_groups.stays_told(window, found[-1])) or (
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
        cause: Cause | None = None,
    ) -> Deleted:
        """Add a delete marker. If versioning is suspended, it replaces the null version.

        Conditions apply to the current version, and a marker does not count as an object. A
        conditional delete of a key without versions does nothing.
        """
        marker = self.new_marker(entry)
        with self._transactions.turns.at(object_key) as turn:
            for race in range(RACES_MAX):
                entry, slot = await self.slot(entry, object_key)
                if conditions is not None:
                    demand_delete(conditions, object_key, slot.present)
                    if slot.present is None:
                        return Deleted(None)
                known = await self._known(entry, object_key, cause)
                if known is not None:
                    return Deleted(None, known.record)
                marker = self.stamped(entry, marker, above=slot.order)
                marker = self._in_place(entry, slot, marker, cause)
                marker, tasks = queued(entry, object_key, marker, cause)
                now_ms = self._clock.now_ms()
                told = announced(entry, cause, object_key, marker, now_ms, kind=MARKED)
                compares = (entry.unchanged, *slot.compares, *null_unchanged(slot))
                if marker.order > slot.order:
                    writes = versions.succeed(slot, marker, encode(marker), now_ms)
                else:
                    place, writes = versions.insert(slot, marker)
                    compares = (*compares, absent(place))
                txn = Txn(compares, writes.operations((*told, *tasks)))
                applied = await self._transactions.run(txn)
                if applied.succeeded:
                    return Deleted(slot.object, marker)
                if not applied.certain and await self.was_committed(
                    object_key, marker, is_new=False
                ):
                    return Deleted(slot.object, marker)
                await self._transactions.pause(race, first_seconds=0.001)
                await turn.wait()
        raise races_lost("delete", conditional=conditions is not None)

    async def delete_version(
        self,
        entry: BucketEntry,
        object_key: bytes,
        version_id: bytes,
        *,
        conditions: DeleteConditions | None = None,
        bypass_governance: bool = False,
        cause: Cause | None = None,
    ) -> ObjectEntry | None:
        """Delete one version and return it, or return None if it does not exist.

        If it was current, the newest remaining version becomes current. Conditions apply to the
        version. Raises ObjectLocked if it is protected.
        """
        unsure: ObjectEntry | None = None
        for race in range(RACES_MAX):
            entry, found = await self.find(entry, object_key, version_id)
            if unsure is not None and not _is_still_there(unsure, found):
                return unsure  # it was deleted, at the latest just before its replacement
            if found is None:
                return None
            if conditions is not None:
                demand_delete(conditions, object_key, found)
            if entry.record.object_lock and isinstance(found.record, UnreadableRecord):
                raise ObjectLocked(found.key.encode())  # its retention is unknown
            self.demand_unlocked(found, bypass=bypass_governance)
            txn = await self._removal(entry, object_key, found, cause)
            if txn is not None:
                applied = await self._transactions.run(txn)
                if applied.succeeded:
                    return found
                if not applied.certain:
                    unsure = found
            await self._transactions.pause(race, first_seconds=0.001)
        raise races_lost("delete", conditional=conditions is not None)

    async def _removal(
        self,
        entry: BucketEntry,
        object_key: bytes,
        version: ObjectEntry,
        cause: Cause | None,
    ) -> Txn | None:
        """Build the transaction that deletes a version, or return None if the version has moved."""
        now_ms = self._clock.now_ms()
        told = announced(entry, cause, object_key, version.record, now_ms, kind=DELETED)
        if version.record_key.startswith(keys.VERSIONS):
            writes = versions.remove(version, now_ms)
            compares = (entry.unchanged, unchanged(version.record_key, version.mod_revision))
            return Txn(compares, writes.operations(told))
        entry, slot = await self.slot(entry, object_key)
        present = slot.present
        if present is None or present.mod_revision != version.mod_revision:
            return None
        others = keys.versions_of(object_key)
        result = await self._metastore.range(Range(others, prefix_end(others), limit=1))
        newest: ObjectEntry | None = None
        narrow: KeyValue | None = None
        extra: tuple[Compare, ...] = ()
        if result.kvs:
            (kv,) = result.kvs
            newest = entry_in_place(kv.key, kv)
            (narrow,) = await self._metastore.get_many([keys.narrow(kv.key)])
            extra = (unchanged(kv.key, kv.mod_revision),)
        writes = versions.promote(slot, newest, narrow=narrow is not None, now_ms=now_ms)
        return Txn((entry.unchanged, *slot.compares, *extra), writes.operations(told))

    def demand_unlocked(self, version: ObjectEntry | None, *, bypass: bool = False) -> None:
        """Raise ObjectLocked if retention or a legal hold protects the version.

        Every transaction that deletes a version calls this first, on the record that it compares.
        """
        if version is None:
            return
        lock = Lock(version.record.retention, version.record.hold)
        if is_locked(lock, now_ms=self._clock.now_ms(), bypass=bypass):
            raise ObjectLocked(version.key.encode())


def _narrow_at(
    place: bytes, object_key: bytes, operations: Sequence[Operation]
) -> tuple[Operation, ...]:
    """Redirect a re-encoding request among `operations` from the current version to `place`."""
    narrow = keys.narrow(object_key)
    return tuple(
        Put(keys.narrow(place), b"") if isinstance(each, Put) and each.key == narrow else each
        for each in operations
    )


def _suffix(pointer: KeyValue) -> bytes:
    """Return the suffix of the version key that a null version's pointer refers to."""
    return keys.order_suffix(int.from_bytes(pointer.value, "big"))


def _is_still_there(version: ObjectEntry, found: ObjectEntry | None) -> bool:
    """Return whether `found` is still the same version. Null versions all share one id."""
    if found is None or version.record.version_id:
        return found is not None
    if version.record.delete_marker or found.record.delete_marker:
        return found.record.commit_id == version.record.commit_id
    return found.record.group == version.record.group


def null_unchanged(slot: Slot) -> tuple[Compare, ...]:
    """Return a compare that the noncurrent null version is unchanged, if it was read."""
    if slot.null is None:
        return ()
    return (unchanged(slot.null.record_key, slot.null.mod_revision),)


def _with_id(
    places: Sequence[bytes], found: Sequence[KeyValue | None], version_id: bytes
) -> ObjectEntry | None:
    for key, kv in zip(places, found, strict=True):
        entry = entry_in_place(key, kv)
        if entry is None:
            continue
        # A noncurrent version's key comes from its id, so it matches even if unreadable.
        is_unreadable = isinstance(entry.record, UnreadableRecord) and key.startswith(keys.VERSIONS)
        if entry.record.version_id == version_id or is_unreadable:
            return entry
    return None
