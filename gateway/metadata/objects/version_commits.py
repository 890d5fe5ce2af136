"""Commits in buckets with versioning: each write keeps the version before it.

As in `commits`, every transaction compares what it relied on and is built anew from a fresh read
after a lost race. The slot (see `versions`) is read before every try: one read more a write than in
plain buckets.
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
"""Races that one commit may lose before the client is told to slow down."""
_REREADS_MAX = 8
_VERSIONS_A_PAGE = 1000


class Write(NamedTuple):
    """What a write brings: see `Commits.commit`. `value` is the record encoded; `is_copy`:
    another key's record, on which it relies, uses the group already."""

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
    """Builds and runs the transactions of versioned buckets, and finds versions."""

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
        """The stamp of a new version in this bucket, newer than the order given."""
        return new_stamp(
            entry.record.versioning,
            above=above,
            now_ns=self._clock.now_ns(),
            random=self._randomness.token(RANDOM_SIZE_BYTES),
        )

    def stamped(self, entry: BucketEntry, record: ObjectRecord, *, above: int) -> ObjectRecord:
        """The record with such a stamp."""
        stamp = self.stamp(entry, above=above)
        return msgspec.structs.replace(record, version_id=stamp.version_id, order=stamp.order)

    def new_marker(self, entry: BucketEntry) -> ObjectRecord:
        """A delete marker, not stamped yet."""
        return ObjectRecord(
            owner=entry.record.owner,
            group=b"",
            size_bytes=0,
            etag=b"",
            modified_ms=self._clock.now_ms(),
            commit_id=self._randomness.token(8),
            delete_marker=True,
        )

    # Finding

    async def find(
        self, entry: BucketEntry, object_key: bytes, version_id: bytes
    ) -> tuple[BucketEntry, ObjectEntry | None]:
        """A version (perhaps a marker) by its id, b"" for the null one, as it is at one instant.
        Raises NoSuchBucket, BucketBusy."""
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
        """The id of which these are the random bytes; one that no version has, if there is none."""
        async for kv in self._all_versions(object_key):
            version_id = record_in_place(kv.key, kv.value).version_id
            if version_id.endswith(random):
                return version_id
        return id_at(0, random)

    async def _all_versions(self, object_key: bytes) -> AsyncIterator[KeyValue]:
        """Every version of a key, some perhaps twice: the current one is read again at the end, since
        one of the others may have become it meanwhile."""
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
        """The delete marker that is current; for answers that say why there is no object."""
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
        """The slot, and whether what a write relies on still holds.

        Raises NoSuchBucket, GroupReclaimed, RelianceBroken.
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
        """Make a record the current version of its key. See `Commits.commit`."""
        record, conditions = write.record, write.conditions
        new_group = record.group if write.is_new else None
        for race in range(RACES_MAX):
            try:
                entry, slot = await self.slot(
                    entry, write.object_key, new_group=new_group, relied=write.relied
                )
            except (GroupReclaimed, RelianceBroken):
                if doubt.raised and await self._was_committed(write, record):
                    return record  # as in `Commits`: a sending may have come late
                raise
            if conditions is not None:
                demand_write(conditions, write.object_key, slot.object)
            if await self._known(entry, write.object_key, write.cause) is not None:
                raise PreconditionFailed(REPLICA_HEADER)  # what was stored for it is not needed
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
        """`record` as it was sent last."""
        return await self.was_committed(
            write.object_key, record, is_new=write.is_new, window=window_of(write.relied)
        )

    async def _known(
        self, entry: BucketEntry, object_key: bytes, cause: Cause | None
    ) -> ObjectEntry | None:
        """The version that a write brings from another store, if it was brought before."""
        if cause is None or cause.replica is None or not cause.replica.version_id:
            return None
        return (await self.find(entry, object_key, cause.replica.version_id))[1]

    def _in_place(
        self, entry: BucketEntry, slot: Slot, record: ObjectRecord, cause: Cause | None
    ) -> ObjectRecord:
        """As a version of this slot: newer than the current one, unless it is a replica, which keeps
        its id and so its place."""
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
        """After an unknown outcome: whether the record was committed. Raises OutcomeUnknown.

        If so it is at its place, or has been moved among the other versions, or was ended: then the
        group's garbage entry names a commit (a claim by the sweep names none), and stays while the
        commit's window is open. A new blob can only be in use, or ended, if its first commit was
        applied; a group that a copy shares tells less, and so does an upload's, which may have become
        another completion's object.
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
            return False  # one more marker does no harm, should the first have come and gone
        raise OutcomeUnknown("the record may or may not have been committed")

    async def delete(
        self,
        entry: BucketEntry,
        object_key: bytes,
        *,
        conditions: DeleteConditions | None = None,
        cause: Cause | None = None,
    ) -> Deleted:
        """Put a delete marker in front. In a suspended bucket it replaces the null version.
        Conditions are on what is current (a marker is no object); when nothing is, nothing is done.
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
        """End one version, or nothing when it is not there; what was ended. If it was the current
        one, the newest of the others becomes current. Conditions are on the version. Raises
        ObjectLocked for one that must stay."""
        unsure: ObjectEntry | None = None
        for race in range(RACES_MAX):
            entry, found = await self.find(entry, object_key, version_id)
            if unsure is not None and not _is_still_there(unsure, found):
                return unsure  # ended, at the latest just before whatever is there now
            if found is None:
                return None
            if conditions is not None:
                demand_delete(conditions, object_key, found)
            if entry.record.object_lock and isinstance(found.record, UnreadableRecord):
                raise ObjectLocked(found.key.encode())  # nobody can tell until when it must stay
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
        """The transaction that ends a version; None when it has moved since it was found."""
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
        """Nothing that is locked ends: every transaction that ends a version asks this first, of
        the record that it compares."""
        if version is None:
            return
        lock = Lock(version.record.retention, version.record.hold)
        if is_locked(lock, now_ms=self._clock.now_ms(), bypass=bypass):
            raise ObjectLocked(version.key.encode())


def _narrow_at(
    place: bytes, object_key: bytes, operations: Sequence[Operation]
) -> tuple[Operation, ...]:
    """What asks for the re-encoding of the current version asks for that of the one at `place`."""
    narrow = keys.narrow(object_key)
    return tuple(
        Put(keys.narrow(place), b"") if isinstance(each, Put) and each.key == narrow else each
        for each in operations
    )


def _suffix(pointer: KeyValue) -> bytes:
    """The end of the key that a null version's pointer names."""
    return keys.order_suffix(int.from_bytes(pointer.value, "big"))


def _is_still_there(version: ObjectEntry, found: ObjectEntry | None) -> bool:
    """Whether what an id finds now is the same version; null versions replace one another."""
    if found is None or version.record.version_id:
        return found is not None
    if version.record.delete_marker or found.record.delete_marker:
        return found.record.commit_id == version.record.commit_id
    return found.record.group == version.record.group


def null_unchanged(slot: Slot) -> tuple[Compare, ...]:
    """The null version that is not current, if it was read, is as it was."""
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
        # What is among the versions was looked for by the order that the id tells.
        is_unreadable = isinstance(entry.record, UnreadableRecord) and key.startswith(keys.VERSIONS)
        if entry.record.version_id == version_id or is_unreadable:
            return entry
    return None
