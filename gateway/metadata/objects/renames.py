"""Renames an object in one transaction, without moving its data.

In an unversioned bucket the record itself moves. In a versioned bucket the object becomes a new
version of the destination key and the source key gets a delete marker, like an atomic copy and
delete.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import msgspec

from gateway.domain.notifications import Cause
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.buckets.replication import queued
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import Contended
from gateway.metadata.objects import versions
from gateway.metadata.objects.event_queue import DELETED, MARKED, announced
from gateway.metadata.objects.version_commits import RACES_MAX, VersionCommits, null_unchanged
from gateway.metadata.objects.versions import Slot
from gateway.metadata.records import ObjectRecord, encode
from gateway.metadata.settings.quotas import Quotas, growth_of
from gateway.metadata.transactions.retry import Doubt, Transactions
from gateway.metadata.unreadable import demand_readable, entry_in_place
from placement.errors import OutcomeUnknown
from placement.metastore.interface import DeleteRange, Metastore, Operation, Put, Txn, unchanged
from placement.runtime.clock import Clock

Judge = Callable[[BucketEntry, ObjectEntry | None, ObjectEntry | None], None]
"""Raises to reject a rename. Each attempt calls it with the bucket, source and destination."""


class Rename(NamedTuple):
    """A request to move an object from one record key to another.

    `commit_id` marks the renamed record and is the same when a request is repeated. `authorize`
    checks permissions. `validate` checks the preconditions and that the source exists.
    Notifications report a copy and a removal with `cause`.
    """

    source: bytes
    destination: bytes
    commit_id: bytes
    admit: Judge
    judge: Judge
    cause: Cause | None = None


class Renames:
    """Renames objects. Available as `Metadata.renames`."""

    def __init__(
        self,
        metastore: Metastore,
        transactions: Transactions,
        buckets: Buckets,
        commits: VersionCommits,
        quotas: Quotas,
        *,
        clock: Clock,
    ) -> None:
        self._metastore = metastore
        self._transactions = transactions
        self._buckets = buckets
        self._commits = commits
        self._quotas = quotas
        self._clock = clock

    async def run(self, entry: BucketEntry, rename: Rename) -> ObjectRecord:
        """Rename an object and return its new record.

        If the destination already has this commit id, the rename is not repeated. Raises
        NoSuchBucket, ObjectLocked, Contended, OutcomeUnknown, or whatever `authorize` and
        `validate` raise.
        """
        assert rename.source != rename.destination
        unsure: int | None = None
        with Doubt() as doubt:
            for race in range(RACES_MAX):
                entry, source, destination = await self._slots(entry, rename)
                found, there = source.object, destination.object
                rename.admit(entry, found, there)
                if there is not None and there.record.commit_id == rename.commit_id:
                    return there.record
                if unsure is not None and (found is None or found.mod_revision != unsure):
                    raise OutcomeUnknown("it is unknown whether the rename was committed")
                rename.judge(entry, found, there)
                assert found is not None
                demand_readable(found)
                record = self._record(entry, rename, found.record, destination)
                if entry.record.versioning:
                    txn = self._version_txn(entry, source, destination, record, rename.cause)
                    # The source's version is kept, so the object counts twice.
                    ended = versions.replaced_null(destination, record)
                    growth = partial(growth_of, record, None if ended is None else ended.record)
                    applied = await self._quotas.run(entry, growth, txn)
                else:
                    txn = self._plain_txn(entry, source, destination, record, rename.cause)
                    applied = await self._transactions.run(txn)
                if applied.succeeded:
                    return record
                unsure = None if applied.certain else found.mod_revision
                doubt.raised = doubt.raised or not applied.certain
                await self._transactions.pause(race, first_seconds=0.001)
            raise Contended("a rename conflicted with too many concurrent writes")

    async def _slots(self, entry: BucketEntry, rename: Rename) -> tuple[BucketEntry, Slot, Slot]:
        if entry.record.versioning:
            entry, source = await self._commits.slot(entry, rename.source)
            entry, destination = await self._commits.slot(entry, rename.destination)
            return entry, source, destination
        pair = (rename.source, rename.destination)
        bucket, *found = await self._metastore.get_many(
            [entry.key, *pair, *(keys.narrow(key) for key in pair)]
        )
        entry = self._buckets.same(entry, bucket)
        if entry.record.versioning:  # versioning was just enabled
            return await self._slots(entry, rename)
        source, destination = (
            Slot(
                key,
                0 if kv is None else kv.mod_revision,
                0,
                entry_in_place(key, kv),
                narrow=narrow is not None,
            )
            for key, kv, narrow in zip(pair, found[:2], found[2:], strict=True)
        )
        return entry, source, destination

    def _record(
        self, entry: BucketEntry, rename: Rename, found: ObjectRecord, destination: Slot
    ) -> ObjectRecord:
        """Build the destination's record. It keeps all metadata, including the modification
        time.
        """
        owner = found.group_owner or rename.source
        record = msgspec.structs.replace(
            found,
            commit_id=rename.commit_id,
            group_owner=b"" if owner == rename.destination else owner,
        )
        if not entry.record.versioning:
            return record
        return self._commits.stamped(entry, record, above=destination.order)

    def _plain_txn(
        self,
        entry: BucketEntry,
        source: Slot,
        destination: Slot,
        record: ObjectRecord,
        cause: Cause | None,
    ) -> Txn:
        now_ms = self._clock.now_ms()
        writes = versions.rename(source, destination, record, now_ms)
        assert source.object is not None
        left = source.object.record
        told = (
            *announced(entry, _removal(cause), source.object_key, left, now_ms, kind=DELETED),
            *announced(entry, cause, destination.object_key, record, now_ms),
        )
        compares = (
            entry.unchanged,
            unchanged(source.object_key, source.object_revision),
            unchanged(destination.object_key, destination.object_revision),
        )
        return Txn(compares, writes.operations((*_narrow_too(source, destination), *told)))

    def _version_txn(
        self,
        entry: BucketEntry,
        source: Slot,
        destination: Slot,
        record: ObjectRecord,
        cause: Cause | None,
    ) -> Txn:
        now_ms = self._clock.now_ms()
        marker = self._commits.new_marker(entry)
        marker = self._commits.stamped(entry, marker, above=source.order)
        self._commits.demand_unlocked(versions.replaced_null(source, marker))
        self._commits.demand_unlocked(versions.replaced_null(destination, record))
        marker, marked = queued(entry, source.object_key, marker, _removal(cause))
        record, moved = queued(entry, destination.object_key, record, cause)
        left = versions.succeed(source, marker, encode(marker), now_ms)
        made = versions.succeed(destination, record, encode(record), now_ms)
        compares = (
            entry.unchanged,
            *source.compares,
            *destination.compares,
            *null_unchanged(source),
            *null_unchanged(destination),
        )
        narrow = (Put(keys.narrow(destination.object_key), b""),) if source.narrow else ()
        told = (
            *announced(entry, _removal(cause), source.object_key, marker, now_ms, kind=MARKED),
            *announced(entry, cause, destination.object_key, record, now_ms),
            *(*marked, *moved),
        )
        return Txn(compares, (*left.operations(), *made.operations((*narrow, *told))))


def _removal(cause: Cause | None) -> Cause | None:
    """Return the notification cause for the removal of a rename's source key."""
    return None if cause is None else cause._replace(event="ObjectRemoved")


def _narrow_too(source: Slot, destination: Slot) -> tuple[Operation, ...]:
    """Return the writes that move a pending re-encoding to the destination key."""
    if not source.narrow:
        return ()
    return (
        DeleteRange(keys.narrow(source.object_key)),
        Put(keys.narrow(destination.object_key), b""),
    )
