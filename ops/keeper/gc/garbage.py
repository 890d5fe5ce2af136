"""Garbage collection blocks reuse of the blobs in the garbage queue, then deletes their shards.

A queue entry first waits for a grace period, so that a reader with the old record still finds its
shards. Ages are measured on this process's monotonic clock, from when it first saw the entry. A
claimed entry makes a late commit fail, and records which commit ended the group. It is therefore
kept until all write windows that were open at its creation have closed
(`gateway.metadata.transactions.write_windows`). Groups that a client is still reading are kept
(`gateway.metadata.objects.read_leases`), and so are groups with more than m drives offline. If
fewer are offline, the entry is kept for a while, and their shards are deleted when they return.

Each keeper collects a share of the queue. Two keepers may safely collect the same entry, because
each waits its own grace period, and all writes compare the entry's revision.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from itertools import compress
from typing import NamedTuple

import msgspec

from gateway.blobs.content.manifest import decode_parts
from gateway.blobs.errors import ObjectsError
from gateway.blobs.store import ObjectStore
from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.multipart.uploads import delete_part_records, remaining_parts
from gateway.metadata.records import BlobRef, GarbageRecord, RecordError, decode
from gateway.metadata.snapshots import SnapshotState
from gateway.metadata.transactions.blob_groups import claim_queued, confirm_garbage_claims
from ops.keeper.batches import BATCH_TXNS, chunks, commit_all, commit_batch, run_concurrently
from ops.keeper.framework.share import ALL_RANGES, Share
from ops.keeper.gc.garbage_counts import GarbageCounts
from ops.keeper.gc.garbage_shards import (
    ShardPlacementSource,
    WideSearch,
    delete_blobs,
    has_too_many_offline,
    offline_drives_in_use,
    prefers_any_of,
)
from ops.keeper.gc.write_windows import WriteWindowTracker
from ops.keeper.tolerant_reads import try_decode
from placement.errors import MetastoreFull, MetastoreUnavailable
from placement.ids import DriveId
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Range,
    Txn,
    key_unchanged_condition,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import NodeInterface

GRACE_SECONDS = 30.0
"""The wait before deletion, which lets a gateway that has read a record open its shards."""
RETENTION_SECONDS = 90.0
"""How long a queue entry is kept at least, to reject late commits from older gateways."""
DRIVE_WAIT_SECONDS = 900.0
"""How long an offline drive is waited for. If it returns later, the sweep deletes its garbage."""
PAGE_ENTRIES = 500
PASS_ENTRIES_PER_SECOND = 200
UNPACED_ENTRIES_MAX = 600
"""A longer queue is read at `PASS_ENTRIES_PER_SECOND`, but at least twice per grace period. Entries
stay for minutes, and reading them again and again would cost more than collecting them.
"""
STEP_ENTRIES_PER_DRIVE = 64
"""A step collects this many queue entries per drive, so that the requests to nodes stay full and
the rate grows with the cluster.
"""
STEP_ENTRIES_MAX = 8192
STEP_ENTRIES_PER_TXN_IN_FLIGHT = 1024
PART_LISTS_AT_ONCE = 32
"""The number of multipart objects whose parts are listed concurrently. Each has up to 10,000."""

_NO_DRIVES: frozenset[DriveId] = frozenset()

log = logging.getLogger("ostraka.keeper.garbage")


class GarbageEntryState(msgspec.Struct):
    """This process's state for one revision of a garbage queue entry.

    `done` means that its shards are deleted, or that another record uses its group.
    """

    first_seen: float
    revision: int
    last_pass: int = 0
    """The number of the last pass that found the entry in the queue."""
    done: bool = False
    is_moved: bool = False
    awaited_drives: frozenset[DriveId] = _NO_DRIVES
    """The offline drives that may still hold shards of an entry that is `done`."""


class GarbageTotals(NamedTuple):
    """The figures of garbage collection on all keepers."""

    pending: int
    read_bytes: int
    deleted: int


QueueEntry = tuple[KeyValue, GarbageEntryState]
Claim = tuple[GarbageEntryState, GarbageRecord]


class GarbageCollector:
    """The background job that deletes queued garbage."""

    def __init__(
        self,
        metastore: Metastore,
        objects: ObjectStore,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
        topology: ShardPlacementSource | None = None,
        *,
        has_log_on_drives: bool = False,
    ) -> None:
        """Without a `topology`, all drives are searched for every blob."""
        self._has_log_on_drives = has_log_on_drives
        self._metastore = metastore
        self._objects = objects
        self._nodes = nodes
        self._clock = clock
        self._topology = topology
        self._windows = WriteWindowTracker(metastore, clock)
        self._seen: dict[bytes, GarbageEntryState] = {}
        self._done = 0
        self._pass = 0
        self._dropped = 0
        self.share = Share(self._counters)
        self._span = self.share.key_span(keys.GARBAGE)
        self._position = self._span[0]
        self._read_bytes_in_pass = 0
        self._next_pass_at = 0.0
        self._offline_since: dict[DriveId, float] = {}
        self._awaited: frozenset[DriveId] = frozenset()
        """The drives that went offline within the last `DRIVE_WAIT_SECONDS`."""
        self.counts = GarbageCounts(metastore, self.share)
        self.read_bytes = 0
        """The size of deleted objects that are kept because a client is still reading them."""
        self.deleted = 0
        """The number of entries whose shards this process deleted."""

    @property
    def pending(self) -> int:
        """The number of uncollected entries that this keeper has seen."""
        return len(self._seen) - self._done

    def totals(self) -> GarbageTotals:
        """Return the figures of all keepers. Only the keeper that counts the queue knows them."""
        others = self.counts.others
        return GarbageTotals(
            max(self.counts.uncollected, self.pending),
            self.read_bytes + others["read_bytes"],
            self.deleted + others["deleted"],
        )

    def _counters(self) -> dict[str, int]:
        return {
            "collected": self._done,
            "dropped": self._dropped,
            "deleted": self.deleted,
            "read_bytes": self.read_bytes,
        }

    @property
    def _entries_per_step(self) -> int:
        drives = 1 if self._topology is None else len(self._topology.map.drives)
        return min(max(drives, 1) * STEP_ENTRIES_PER_DRIVE, STEP_ENTRIES_MAX)

    async def work(self) -> bool:
        """Process the next entries of the queue. Return whether more may be due at once.

        If a step fails, its entries wait for the next pass, so they cannot block the others.
        """
        self._follow_share()
        if self._position == self._span[0]:
            if self._clock.monotonic() < self._next_pass_at:
                return False
            self._next_pass_at = self._clock.monotonic() + _pass_seconds(len(self._seen))
        self._note_offline_drives()
        await self._windows.read()
        due, expired, has_more = await self._read_queue()
        due = await self._exclude_groups_being_read(await self._exclude_recent_moves(due))
        if not has_more:
            self._end_pass()
        await self._run_in_batches(self._delete_queue_entries, expired)
        deleted = await self._collect(due)
        if self._done:
            await self._windows.advance()
        return deleted or has_more

    def _follow_share(self) -> None:
        """Start a new pass if the share has changed, and forget the entries outside it."""
        start, end = span = self.share.key_span(keys.GARBAGE)
        if span != self._span:
            self._span, self._position, self._read_bytes_in_pass = span, start, 0
            self._seen = {key: entry for key, entry in self._seen.items() if start <= key < end}
            self._done = sum(entry.done for entry in self._seen.values())

    def _note_offline_drives(self) -> None:
        now = self._clock.monotonic()
        offline = () if self._topology is None else offline_drives_in_use(self._topology)
        self._offline_since = {drive: self._offline_since.get(drive, now) for drive in offline}
        self._awaited = frozenset(
            drive
            for drive, since in self._offline_since.items()
            if now - since < DRIVE_WAIT_SECONDS
        )

    async def _read_queue(self) -> tuple[list[QueueEntry], list[QueueEntry], bool]:
        """Read pages of the garbage queue until there are enough entries for one batch of work.

        Return the entries to collect, the entries to drop, and whether more pages follow.
        """
        due: list[QueueEntry] = []
        expired: list[QueueEntry] = []
        start, end, has_more = self._position, self._span[1], True
        while has_more and max(len(due), len(expired)) < self._entries_per_step:
            page = await self._metastore.range(Range(start, end, limit=PAGE_ENTRIES))
            now = self._clock.monotonic()
            for kv in page.kvs:
                entry = self._track_entry(kv, now)
                age = now - entry.first_seen
                if not entry.done:
                    if age >= GRACE_SECONDS:
                        due.append((kv, entry))
                elif entry.awaited_drives:
                    if self._awaited.isdisjoint(entry.awaited_drives):
                        due.append((kv, entry))
                elif age >= RETENTION_SECONDS and self._windows.are_windows_closed_since(
                    kv.mod_revision
                ):
                    expired.append((kv, entry))
            has_more = page.more
            start = page.next_key or self._span[0]
        self._position = start
        return due, expired, has_more

    def _track_entry(self, kv: KeyValue, now: float) -> GarbageEntryState:
        """Return an entry's state. An entry that was queued again starts a new grace period."""
        entry = self._seen.get(kv.key)
        if entry is None or entry.revision != kv.mod_revision:
            self._done -= entry is not None and entry.done
            record = try_decode(GarbageRecord, kv)
            if record is not None and record.skips_grace:
                now -= GRACE_SECONDS
            entry = self._seen[kv.key] = GarbageEntryState(now, kv.mod_revision)
            entry.is_moved = record is not None and record.is_moved and not record.claimed
        entry.last_pass = self._pass
        return entry

    def _end_pass(self) -> None:
        """Forget the entries that another keeper has dropped, and update the totals."""
        self._seen = {key: e for key, e in self._seen.items() if e.last_pass == self._pass}
        self._done = sum(entry.done for entry in self._seen.values())
        self.read_bytes, self._read_bytes_in_pass = self._read_bytes_in_pass, 0
        self._pass += 1

    async def _exclude_recent_moves(self, due: list[QueueEntry]) -> list[QueueEntry]:
        """Keep an object's old data while metadata that is rebuilt from the drives would name it."""
        if self._has_log_on_drives or not any(entry.is_moved for _, entry in due):
            return due
        (found,) = await self._metastore.get_many([keys.SNAPSHOT])
        if (state := try_decode(SnapshotState, found)) is None:
            return due
        copied = state.logged if state.is_restorable else 0
        return [(kv, entry) for kv, entry in due if not entry.is_moved or kv.mod_revision <= copied]

    async def _exclude_groups_being_read(self, due: list[QueueEntry]) -> list[QueueEntry]:
        # Check after the grace period, by which time every long read has registered itself.
        read = await self._groups_being_read() if due else {}
        self._read_bytes_in_pass += sum(read.get(kv.key, 0) for kv, _ in due)
        return [(kv, entry) for kv, entry in due if kv.key not in read]

    async def _groups_being_read(self) -> dict[bytes, int]:
        """Return the sizes of deleted objects that clients still read, by garbage queue key."""
        reads = iter_keys_with_prefix(self._metastore, keys.LONG_READS, page_keys=PAGE_ENTRIES)
        return {
            keys.garbage(keys.group_of_long_read_key(kv.key)): int.from_bytes(kv.value, "big")
            async for kv in reads
        }

    async def _run_in_batches(
        self,
        work: Callable[[Sequence[QueueEntry]], Awaitable[None]],
        entries: Sequence[QueueEntry],
    ) -> None:
        workers = math.ceil(self._entries_per_step / STEP_ENTRIES_PER_TXN_IN_FLIGHT)
        await run_concurrently(work, chunks(entries, BATCH_TXNS), workers)

    async def _collect(self, due: Sequence[QueueEntry]) -> bool:
        """Block reuse of the entries' blobs and delete them. Return whether any were deleted."""
        claimed: list[Claim] = []
        failed: Exception | None = None
        try:
            await self._run_in_batches(lambda batch: self._claim_for_deletion(batch, claimed), due)
        except Exception as error:
            failed = error  # the other claims are still valid
        by_search: dict[WideSearch, list[Claim]] = {}
        for each in claimed:
            by_search.setdefault(_wide_search_for(*each), []).append(each)
        before = self.deleted
        for search, some in by_search.items():
            for entry, awaited in await self._delete(some, search):
                self.deleted += not entry.done
                self._mark_collected(entry)
                entry.awaited_drives = awaited
        for entry, _ in claimed:
            if not entry.done:
                entry.first_seen = self._clock.monotonic()  # try again after another grace period
        if failed is not None:
            raise failed
        return self.deleted > before

    async def _claim_for_deletion(self, batch: Sequence[QueueEntry], claimed: list[Claim]) -> None:
        """Block further use of these garbage entries' blobs, and add the successes to `claimed`."""
        unclaimed: list[tuple[KeyValue, GarbageRecord]] = []
        won: dict[bytes, Claim] = {}
        states = {kv.key: entry for kv, entry in batch}
        for kv, entry in batch:
            try:
                record = decode(GarbageRecord, kv.value)
            except RecordError as error:
                await self._give_up_damaged_entry(kv, entry, error)
                continue
            if record.group and not record.claimed:
                unclaimed.append((kv, record))
            else:
                won[kv.key] = entry, record
        plans = await self._plan_claims(unclaimed)
        revisions = iter(await self._commit_claims([one for one in plans if isinstance(one, Txn)]))
        for (kv, record), plan in zip(unclaimed, plans, strict=True):
            entry = states[kv.key]
            if plan is None:
                # Another record uses the group. The last record to be deleted queues it again.
                self._mark_collected(entry)
            # A claim fails after a concurrent change, and is retried in the next pass.
            elif isinstance(plan, Txn) and (revision := next(revisions)):
                entry.revision, won[kv.key] = revision, (entry, record)
        await confirm_garbage_claims(self._metastore, list(won))
        claimed += won.values()
        for plan in plans:
            # An entry with a damaged owner waits for the scan, which repairs or reports that record.
            if isinstance(plan, BaseException) and not isinstance(plan, RecordError):
                raise plan

    async def _plan_claims(
        self, entries: Sequence[tuple[KeyValue, GarbageRecord]]
    ) -> Sequence[Txn | BaseException | None]:
        """Return each entry's claim, None if its group is in use, or the error of its reads."""
        plan = partial(claim_queued, self._metastore, now_ms=self._clock.now_ms())
        try:
            return await plan(entries)
        except MetastoreUnavailable:
            # One unreadable record must not hold up the entries beside it.
            singly = await asyncio.gather(*(plan([one]) for one in entries), return_exceptions=True)
            return [one if isinstance(one, BaseException) else one[0] for one in singly]

    async def _commit_claims(self, txns: Sequence[Txn]) -> list[int]:
        """Commit the transactions even on a full metadata disk, which the drives may share."""
        # Claims write only their own entries, except those that also queue an append's base.
        may_conflict = any(len(txn.success) > 1 for txn in txns)
        commit = commit_all if may_conflict else commit_batch
        if may_conflict:
            self._next_pass_at = 0.0  # each pass frees one more append of the object
        try:
            return await commit(self._metastore, txns) if txns else []
        except MetastoreFull:
            # A full disk accepts only transactions that delete. These keys never exist.
            deleting = [
                Txn(txn.compares, (*txn.success, DeleteRange(keys.garbage(b"%d" % number))))
                for number, txn in enumerate(txns)
            ]
            return await commit_all(self._metastore, deleting)

    async def _give_up_damaged_entry(
        self, kv: KeyValue, entry: GarbageEntryState, error: RecordError
    ) -> None:
        log.warning(
            "garbage queue entry %s is damaged, so its blobs are left to the sweep: %s",
            kv.key.hex(),
            error,
        )
        # An aborted upload still has part records, which would keep its blobs in use.
        await delete_part_records(self._metastore, kv.key[len(keys.GARBAGE) :])
        self._mark_collected(entry)

    def _mark_collected(self, entry: GarbageEntryState) -> None:
        self._done += not entry.done
        entry.done, entry.awaited_drives = True, _NO_DRIVES

    def _drives_to_await(
        self, entry: GarbageEntryState, blobs: Sequence[BlobRef]
    ) -> frozenset[DriveId]:
        """Return the offline drives for which to keep an entry. It waits only once, and only while
        the retained entries of all keepers stay below the backlog at which writes slow down.
        """
        if entry.done or not self._awaited or self._topology is None:
            return _NO_DRIVES
        share = len(self.share.ranges) / len(ALL_RANGES)
        if self._done >= share * garbage_backlog.ENTRIES_BEFORE_SLOWDOWN:
            return _NO_DRIVES
        topology, awaited = self._topology, self._awaited
        is_affected = any(prefers_any_of(ref, topology, awaited) for ref in blobs)
        return awaited if is_affected else _NO_DRIVES

    async def _delete(
        self, claimed: Sequence[Claim], search: WideSearch
    ) -> list[tuple[GarbageEntryState, frozenset[DriveId]]]:
        """Delete the blobs of the entries that have enough drives online. Return those entries,
        each with the offline drives that it must wait for.

        Part tables and part records go last, so that deletion can restart after a crash.
        """
        topology = self._topology
        offline = frozenset() if topology is None else offline_drives_in_use(topology)
        deleted: list[tuple[GarbageEntryState, frozenset[DriveId]]] = []
        refs: list[BlobRef] = []
        part_tables: list[BlobRef] = []
        uploads_with_parts: list[bytes] = []

        def must_wait(blobs: Sequence[BlobRef]) -> bool:
            return topology is not None and any(
                has_too_many_offline(ref, topology, offline) for ref in blobs
            )

        async def add_blobs(entry: GarbageEntryState, record: GarbageRecord) -> None:
            blobs, parts = list(record.blobs), []
            if record.manifest is not None:
                if must_wait([record.manifest]):
                    return
                blobs += await self._read_part_table(record.manifest)
            if _is_upload(record):
                pages = remaining_parts(self._metastore, record.group)
                parts = [part.data async for page in pages for part in page]
            if not must_wait(blobs + parts):
                tables = [] if record.manifest is None else [record.manifest]
                deleted.append((entry, awaited := self._drives_to_await(entry, blobs + tables)))
                refs.extend(blobs + parts)
                if not awaited:  # else the table must name the parts once more
                    part_tables.extend(tables)
                if parts:
                    uploads_with_parts.append(record.group)

        multipart: list[Claim] = []
        for entry, record in claimed:
            if record.manifest is not None or _is_upload(record):
                multipart.append((entry, record))
            else:
                await add_blobs(entry, record)
        for some in chunks(multipart, PART_LISTS_AT_ONCE):
            await gather_all(add_blobs(*each) for each in some)
            if len(refs) >= STEP_ENTRIES_MAX:
                await self._delete_blobs(refs, search)
                refs.clear()
        await self._delete_blobs(refs, search)
        await self._delete_blobs(part_tables, WideSearch.ALWAYS)
        for uploads in chunks(uploads_with_parts, PART_LISTS_AT_ONCE):
            await gather_all(delete_part_records(self._metastore, each) for each in uploads)
        return deleted

    async def _delete_blobs(self, refs: Sequence[BlobRef], search: WideSearch) -> None:
        for some in chunks(refs, STEP_ENTRIES_MAX):
            await delete_blobs(self._nodes, some, self._topology, search)

    async def _read_part_table(self, manifest: BlobRef) -> list[BlobRef]:
        try:
            return [part.data for part in decode_parts(await self._objects.read_bytes(manifest))]
        except (ObjectsError, RecordError) as error:
            # The sweep finds the parts by their envelopes.
            log.warning(
                "cannot read part table %s, so the sweep will delete its parts later: %s",
                manifest.blob.hex(),
                error,
            )
            return []

    async def _delete_queue_entries(self, batch: Sequence[QueueEntry]) -> None:
        """Delete the entries that are unchanged. Nearly always, that is all of them."""
        unchanged = tuple(key_unchanged_condition(kv.key, kv.mod_revision) for kv, _ in batch)
        deletes = tuple(DeleteRange(kv.key) for kv, _ in batch)
        if not (await self._metastore.txn(Txn(unchanged, deletes))).succeeded:
            txns = [Txn((one,), (delete,)) for one, delete in zip(unchanged, deletes, strict=True)]
            batch = list(compress(batch, await commit_batch(self._metastore, txns)))
        for kv, _ in batch:
            del self._seen[kv.key]
        self._done -= len(batch)
        self._dropped += len(batch)


def _wide_search_for(entry: GarbageEntryState, record: GarbageRecord) -> WideSearch:
    """`record` is the entry as it was read, before any claim of this step."""
    if entry.done:
        return WideSearch.NEVER
    return WideSearch.IF_ANY_SHARD_IS_LEFT if record.claimed else WideSearch.ALWAYS


def _pass_seconds(entries: int) -> float:
    """Return the shortest time between the starts of two passes over a queue of this length."""
    if entries <= UNPACED_ENTRIES_MAX:
        return 0.0
    return min(entries / PASS_ENTRIES_PER_SECOND, GRACE_SECONDS / 2)


def _is_upload(record: GarbageRecord) -> bool:
    """Return whether a garbage entry is for a multipart upload, which may have part records."""
    return bool(record.group) and record.owner_key.startswith(keys.UPLOADS)
