"""Commits of object records: the single point at which an object is created, changed or deleted."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from gateway.domain.conditions import DeleteConditions, WriteConditions
from gateway.domain.notifications import Cause
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.entries import BucketEntry, Deleted, ObjectEntry
from gateway.metadata.errors import (
    GroupReclaimed,
    MetadataError,
    PresumptionBroken,
    RelianceBroken,
    races_lost,
)
from gateway.metadata.objects.event_queue import DELETED, announced
from gateway.metadata.objects.preconditions import demand_delete, demand_write
from gateway.metadata.objects.version_commits import RACES_MAX, VersionCommits, Write
from gateway.metadata.records import ObjectRecord, encode
from gateway.metadata.settings.quotas import Quotas, growth_of
from gateway.metadata.transactions import blob_groups
from gateway.metadata.transactions.blob_groups import Ending
from gateway.metadata.transactions.retry import Doubt, Transactions
from gateway.metadata.transactions.stored_blob import Stored
from gateway.metadata.transactions.write_windows import window_of
from gateway.metadata.unreadable import entry_in_place
from placement.metastore.interface import (
    Compare,
    Metastore,
    Operation,
    Put,
    Txn,
    unchanged,
)
from placement.metastore.transactions import matches
from placement.runtime.clock import Clock, Randomness

_KEYS_A_READ = 100


@dataclass(frozen=True, slots=True)
class Deletion:
    """One key of a DeleteObjects request."""

    record_key: bytes
    conditions: DeleteConditions | None = None


class Commits:
    """Builds and runs transactions on objects. After a lost race it reads again and retries."""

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
        self.versions = VersionCommits(
            metastore, transactions, buckets, quotas, clock=clock, randomness=randomness
        )

    async def commit(
        self,
        entry: BucketEntry,
        record_key: bytes,
        record: ObjectRecord,
        *,
        value: bytes | None = None,
        stored: Stored | None = None,
        previous: ObjectEntry | None = None,
        source: ObjectEntry | None = None,
        conditions: WriteConditions | None = None,
        new_group: bool = False,
        compares: Sequence[Compare] = (),
        operations: Sequence[Operation] = (),
        telling: Callable[[ObjectRecord], Operation] | None = None,
        counted_bytes: int = 0,
        presumed: bool = False,
        cause: Cause | None = None,
    ) -> ObjectRecord:
        """Commit `record` as the object's record in one transaction, and return it as committed.

        `entry` and `previous` come from `lookup`; a stale `previous` only costs a retry. `value` is
        the encoded record, if the caller has it. `stored` holds the new blob's requirements.
        `new_group` marks the first use of a group when nothing was `stored` (a completed upload).
        `source` is a copy's source, and `group_owner` must then come from
        `blob_groups.group_owner_of_copy`.

        `compares` (on single keys) and `operations` join the transaction. No operation may touch
        the record's own, garbage or reference keys. `extra_write` builds one more operation from
        the final record. `counted_bytes` are bytes that quotas already count, as upload parts.
        `cause` describes the event for notifications; without it none is sent.

        In a versioned bucket the record becomes the current version, with a new stamp if needed.
        The previous version is kept unless both are null versions. `record_key` is still the
        object's key.

        With `presumed`, `entry` comes from `bucket_for_new_key`. If that entry is stale or the key
        exists, nothing is committed and NewKeyPredictionFailed is raised. Otherwise a lost race is
        retried, and `conditions` are evaluated again.

        Raises PreconditionFailed, NoSuchKey (If-Match on a missing object), NoSuchBucket,
        ConditionalConflict, Contended, GroupReclaimed, CommitPreconditionFailed (for `stored`,
        `source` or `compares`), QuotaExceeded or OutcomeUnknown.
        """
        assert (
            not record.group_owner
            or source is not None
            or (previous is not None and previous.record.group == record.group)
        )
        relied, extra = list(compares), list(operations)
        is_narrow, is_copy = False, False
        if stored is not None:
            relied += stored.compares
            extra += stored.puts
            is_narrow = stored.narrow
        if source is not None:
            relied.append(unchanged(source.record_key, source.mod_revision))
            is_copy = source.record_key != record_key
            is_narrow = is_narrow or (is_copy and await self._is_narrow(source.record_key))
        if is_narrow:
            extra.append(Put(keys.narrow(record_key), b""))
        write = Write(
            record_key,
            record,
            encode(record) if value is None else value,
            is_new=stored is not None or new_group,
            conditions=conditions,
            relied=relied,
            operations=extra,
            telling=telling,
            counted_bytes=counted_bytes,
            carrier=None if stored is None else stored.carrier,
            is_copy=is_copy,
            cause=cause,
        )
        return await self._commit_optimistically(entry, write, previous, presumed=presumed)

    async def _commit_optimistically(
        self, entry: BucketEntry, write: Write, previous: ObjectEntry | None, *, presumed: bool
    ) -> ObjectRecord:
        """Commit against the state that was read. After a lost race, read again and retry."""
        new_group = write.record.group if write.is_new else None
        with Doubt() as doubt, self._transactions.turns.at(write.object_key) as turn:
            for race in range(RACES_MAX):
                if entry.record.versioning:
                    return await self.versions.commit(entry, write, doubt, turn)
                committed = await self._replace(entry, write, previous, doubt)
                if committed is not None:
                    return committed
                if presumed:
                    raise PresumptionBroken(entry.name)
                await self._transactions.pause(race, first_seconds=0.001)
                await turn.wait()
                try:
                    entry, previous = await self._after_a_lost_race(
                        entry, write.object_key, new_group, write.relied
                    )
                except (GroupReclaimed, RelianceBroken):
                    # No earlier attempt can succeed from here on, but one may have since the last
                    # check.
                    if doubt.raised and await self._was_committed(write):
                        return write.record
                    raise
        raise races_lost("write", conditional=write.conditions is not None)

    async def _replace(
        self, entry: BucketEntry, write: Write, previous: ObjectEntry | None, doubt: Doubt
    ) -> ObjectRecord | None:
        """Make one commit attempt in an unversioned bucket. Return None if it lost a race."""
        record, record_key = write.record, write.object_key
        if write.conditions is not None:
            demand_write(write.conditions, record_key, previous)
        revision, ended = (
            (0, None) if previous is None else (previous.mod_revision, previous.record)
        )
        compares = [entry.unchanged, unchanged(record_key, revision)]
        if write.is_new:
            compares.append(blob_groups.first_commit_of(record.group))
        elif write.is_copy and previous is None:
            compares += await blob_groups.for_once(self._metastore, keys.garbage(record.group))
        now_ms = self._clock.now_ms()
        writes = blob_groups.replace(record_key, record, write.value, ended, now_ms)
        if write.telling is not None:
            writes = (*writes, write.telling(record))
        if entry.notifications:
            writes = (*writes, *announced(entry, write.cause, record_key, record, now_ms))
        txn = Txn((*compares, *write.relied), (*writes, *write.operations))
        growth = partial(growth_of, record, ended, write.counted_bytes)
        applied = await self._quotas.run(entry, growth, txn, write.carrier)
        if applied.succeeded:
            return record
        if applied.certain:
            return None
        doubt.raised = True
        return record if await self._was_committed(write) else None

    async def _was_committed(self, write: Write) -> bool:
        return await self.versions.was_committed(
            write.object_key, write.record, is_new=write.is_new, window=window_of(write.relied)
        )

    async def _is_narrow(self, source_key: bytes) -> bool:
        """Return whether a copy's source is stored at reduced width.

        The marker stays at the source's key for as long as the source record is unchanged.
        """
        (narrow,) = await self._metastore.get_many([keys.narrow(source_key)])
        return narrow is not None

    async def delete(
        self,
        entry: BucketEntry,
        record_key: bytes,
        *,
        previous: ObjectEntry | None,
        conditions: DeleteConditions | None = None,
        cause: Cause | None = None,
    ) -> Deleted:
        """Delete an object, or add a delete marker in a versioned bucket.

        Deleting a missing object succeeds unless a condition requires one. `previous` comes from
        `lookup`. Raises PreconditionFailed, NoSuchKey, NoSuchBucket, ConditionalConflict, Contended
        or OutcomeUnknown.
        """
        for race in range(RACES_MAX):
            if entry.record.versioning:
                return await self.versions.delete(
                    entry, record_key, conditions=conditions, cause=cause
                )
            if conditions is not None:
                demand_delete(conditions, record_key, previous)
            if previous is None:
                return Deleted(None)
            ending = Ending(record_key, previous.record, previous.mod_revision)
            txn = self._deletion(entry, (ending,), cause)
            applied = await self._transactions.run(txn)
            if applied.succeeded:
                return Deleted(previous)
            if not applied.certain and await self._settle_delete(ending):
                return Deleted(previous)
            await self._transactions.pause(race, first_seconds=0.001)
            entry, previous = await self._after_a_lost_race(entry, record_key, None, ())
        raise races_lost("delete", conditional=conditions is not None)

    def _deletion(self, entry: BucketEntry, endings: Sequence[Ending], cause: Cause | None) -> Txn:
        now_ms = self._clock.now_ms()
        events = [
            event
            for ending in endings
            for event in announced(
                entry, cause, ending.record_key, ending.record, now_ms, kind=DELETED
            )
        ]
        return blob_groups.delete_txn(entry.unchanged, endings, now_ms, events)

    async def delete_many(
        self, entry: BucketEntry, deletions: Sequence[Deletion], cause: Cause | None = None
    ) -> tuple[MetadataError | None, ...]:
        """Delete objects, up to 100 per transaction. Return None or the error for each deletion."""
        verdicts: dict[bytes, MetadataError | None] = {}
        asked = {deletion.record_key: deletion for deletion in deletions}
        record_keys = list(asked)
        for start in range(0, len(record_keys), _KEYS_A_READ):
            step = record_keys[start : start + _KEYS_A_READ]
            bucket, *found = await self._metastore.get_many([entry.key, *step])
            entry = self._buckets.same(entry, bucket)
            if entry.record.versioning:  # versioning was just enabled: add markers one by one
                for record_key in step:
                    verdicts[record_key] = await self._delete_one(entry, asked[record_key], cause)
                continue
            present: list[ObjectEntry] = []
            for record_key, kv in zip(step, found, strict=True):
                verdicts[record_key] = None
                current = entry_in_place(record_key, kv)
                conditions = asked[record_key].conditions
                try:
                    if conditions is not None:
                        demand_delete(conditions, record_key, current)
                except MetadataError as error:
                    verdicts[record_key] = error
                else:
                    if current is not None:
                        present.append(current)
            for batch in _of_distinct_groups(present):
                await self._delete_batch(entry, batch, asked, verdicts, cause)
        return tuple(verdicts[deletion.record_key] for deletion in deletions)

    async def _delete_batch(
        self,
        entry: BucketEntry,
        batch: Sequence[ObjectEntry],
        asked: dict[bytes, Deletion],
        verdicts: dict[bytes, MetadataError | None],
        cause: Cause | None,
    ) -> None:
        """Delete a batch in one transaction. If that fails, delete each key separately."""
        endings = [Ending(each.record_key, each.record, each.mod_revision) for each in batch]
        applied = await self._transactions.run(self._deletion(entry, endings, cause))
        if applied.succeeded:
            return
        for current, ending in zip(batch, endings, strict=True):
            if not applied.certain and await self._settle_delete(ending):
                continue
            verdicts[current.record_key] = await self._delete_one(
                entry, asked[current.record_key], cause, previous=current
            )

    async def _delete_one(
        self,
        entry: BucketEntry,
        deletion: Deletion,
        cause: Cause | None,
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

    async def _after_a_lost_race(
        self,
        entry: BucketEntry,
        record_key: bytes,
        new_group: bytes | None,
        relied: Sequence[Compare],
    ) -> tuple[BucketEntry, ObjectEntry | None]:
        """Read the keys that a failed transaction compared, and raise if a retry cannot succeed."""
        wanted = [entry.key, record_key]
        if new_group is not None:
            wanted.append(keys.garbage(new_group))
        own = len(wanted)
        wanted.extend(compare.key for compare in relied)
        found = await self._metastore.get_many(wanted)
        entry = self._buckets.same(entry, found[0])
        if new_group is not None and found[2] is not None:
            raise GroupReclaimed(new_group)
        for compare, kv in zip(relied, found[own:], strict=True):
            if not matches(compare, kv):
                raise RelianceBroken(compare.key)
        return entry, entry_in_place(record_key, found[1])

    async def _settle_delete(self, ending: Ending) -> bool:
        """After an unknown outcome, return whether the key has been absent since it was read.

        If so, the delete counts as having happened at that moment, whoever made it. A key that was
        only overwritten keeps its create revision, and then the delete was not applied. The delete
        cannot be ordered just before the overwrite, because that write may have required the object
        to exist.
        """
        (found,) = await self._metastore.get_many([ending.record_key])
        return found is None or found.create_revision > ending.mod_revision


def _of_distinct_groups(entries: Sequence[ObjectEntry]) -> list[list[ObjectEntry]]:
    """Split objects into batches that use each blob group once, as each delete puts its group's
    key.
    """
    batches: list[list[ObjectEntry]] = []
    seen: list[set[bytes]] = []
    for entry in entries:
        for batch, groups_seen in zip(batches, seen, strict=True):
            if entry.record.group not in groups_seen and len(batch) < blob_groups.ENDINGS_MAX:
                break
        else:
            batch, groups_seen = [], set()
            batches.append(batch)
            seen.append(groups_seen)
        batch.append(entry)
        groups_seen.add(entry.record.group)
    return batches
