"""Garbage collection claims unused blob groups and then deletes their shards.

A queue entry first waits for a grace period, so that a reader with the old record still finds its
shards. Ages are measured on this process's monotonic clock, from when it first saw the entry. A
claimed entry makes a late commit fail, and records which commit ended the group. It is therefore
kept until all write windows that were open at its creation have closed
(`gateway.metadata.transactions.write_windows`). Groups that a client is still reading are kept
(`gateway.metadata.objects.long_reads`).
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from gateway.metadata import keys
from gateway.metadata.multipart.uploads import delete_part_records, remaining_parts
from gateway.metadata.records import BlobRef, GarbageRecord, RecordError, decode
from gateway.metadata.transactions.blob_groups import claim, confirm_garbage_claims
from gateway.objects.errors import ObjectsError
from gateway.objects.interface import Objects
from gateway.objects.manifest import decode_parts
from ops.keeper.gc.garbage_counts import GarbageCounts
from ops.keeper.gc.write_windows import WriteWindowTracker
from placement.ids import BlobId
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import iter_pages_with_prefix
from placement.runtime.clock import Clock
from storage_node.interface import NodeInterface, ShardId

GRACE_SECONDS = 30.0
"""The wait before deletion, which lets a gateway that has read a record open its shards."""
RETENTION_SECONDS = 90.0
"""The minimum lifetime of a queue entry, for older gateways that do not use write windows."""
PAGE_ENTRIES = 500
BLOBS_PER_CALL = 256
ENTRIES_AT_ONCE = 64
"""The number of entries that are claimed concurrently, so that they share round trips."""

log = logging.getLogger("ostraka.keeper.garbage")


@dataclass(slots=True)
class GarbageEntryState:
    """This process's state for one revision of a garbage queue entry.

    `done` means that its shards are deleted, or that another record uses its group.
    """

    first_seen: float
    revision: int
    done: bool = False


class GarbageCollector:
    """The background job that deletes queued garbage. `pending` counts uncollected entries."""

    def __init__(
        self,
        metastore: Metastore,
        objects: Objects,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
    ) -> None:
        self._metastore = metastore
        self._objects = objects
        self._nodes = nodes
        self._clock = clock
        self._windows = WriteWindowTracker(metastore, clock)
        self._seen: dict[bytes, GarbageEntryState] = {}
        self._done = 0
        self.waiting = GarbageCounts(metastore, clock)
        self.pending = 0
        self.read_bytes = 0
        """The size of deleted objects that are kept because a client is still reading them."""
        self.deleted = 0
        """The number of entries whose shards this process deleted."""

    async def work(self) -> bool:
        """Process the whole queue once, page by page. Return True if any shards were deleted."""
        start, end = keys.GARBAGE, prefix_end(keys.GARBAGE)
        seen: dict[bytes, GarbageEntryState] = {}
        pending, busy, waiting = 0, False, False
        kept: dict[bytes, int] = {}
        await self._windows.read()
        while True:
            page = await self._metastore.range(Range(start, end, limit=PAGE_ENTRIES))
            for kv in page.kvs:
                entry = self._seen.get(kv.key)
                if entry is None or entry.revision != kv.mod_revision:
                    entry = GarbageEntryState(self._clock.monotonic(), kv.mod_revision)
                seen[kv.key] = entry
            entries = [(kv, seen[kv.key]) for kv in page.kvs]
            busy = await self._process_queue_entries(entries, kept) or busy
            pending += sum(not entry.done for _, entry in entries)
            waiting = waiting or any(entry.done for _, entry in entries)
            await self.waiting.update(self._done)
            if not page.more:
                break
            start = page.kvs[-1].key + b"\x00"
        self._seen = seen  # drops entries that left the queue
        self._done = sum(entry.done for entry in seen.values())
        self.pending, self.read_bytes = pending, sum(kept.values())
        if waiting:
            await self._windows.advance()
        return busy

    async def _process_queue_entries(
        self, entries: Sequence[tuple[KeyValue, GarbageEntryState]], kept: dict[bytes, int]
    ) -> bool:
        """Delete the shards of due entries and drop expired entries. Return True if any were
        deleted.

        Entries that must stay for readers are added to `kept` with their sizes.
        """
        now = self._clock.monotonic()
        due: list[tuple[KeyValue, GarbageEntryState]] = []
        over: list[KeyValue] = []
        for kv, entry in entries:
            age = now - entry.first_seen
            if not entry.done:
                if age >= GRACE_SECONDS:
                    due.append((kv, entry))
            elif age >= RETENTION_SECONDS and self._windows.closed_since(kv.mod_revision):
                over.append(kv)
        for start in range(0, len(over), ENTRIES_AT_ONCE):
            await asyncio.gather(
                *map(self._drop_queue_entry, over[start : start + ENTRIES_AT_ONCE])
            )
        if due:
            # Check after the grace period, by which time every long read has registered itself.
            read = await self._groups_being_read()
            kept.update((kv.key, read[kv.key]) for kv, _ in due if kv.key in read)
            due = [(kv, entry) for kv, entry in due if kv.key not in read]
        deleted = False
        for start in range(0, len(due), ENTRIES_AT_ONCE):
            deleted = await self._collect(due[start : start + ENTRIES_AT_ONCE]) or deleted
        return deleted

    async def _groups_being_read(self) -> dict[bytes, int]:
        """Return the sizes of the groups that long reads are using, by garbage queue key."""
        sizes: dict[bytes, int] = {}
        async for page in iter_pages_with_prefix(
            self._metastore, keys.LONG_READS, page_keys=PAGE_ENTRIES
        ):
            for kv in page.kvs:
                sizes[keys.garbage(keys.group_of_long_read(kv.key))] = int.from_bytes(
                    kv.value, "big"
                )
        return sizes

    async def _collect(self, due: Sequence[tuple[KeyValue, GarbageEntryState]]) -> bool:
        """Claim the entries and delete their shards, batching the deletions of simple objects."""
        claims = await asyncio.gather(
            *(self._claim(kv, entry) for kv, entry in due), return_exceptions=True
        )
        blobs: list[BlobRef] = []
        claimed: list[GarbageEntryState] = []
        failed: BaseException | None = None
        await confirm_garbage_claims(
            self._metastore,
            [
                kv.key
                for (kv, _), record in zip(due, claims, strict=True)
                if isinstance(record, GarbageRecord)
            ],
        )
        for (_, entry), record in zip(due, claims, strict=True):
            if isinstance(record, BaseException):
                failed = record
                continue
            if record is None:
                continue
            if record.manifest is None and not record.owner_key.startswith(keys.UPLOADS):
                blobs += record.blobs
            else:
                await self._delete(record)
            claimed.append(entry)
        for start in range(0, len(blobs), BLOBS_PER_CALL):
            await delete_blobs(self._nodes, blobs[start : start + BLOBS_PER_CALL])
        for entry in claimed:
            self._finish(entry)
        self.deleted += len(claimed)
        if failed is not None:
            raise failed
        return bool(claimed)

    async def _claim(self, kv: KeyValue, entry: GarbageEntryState) -> GarbageRecord | None:
        """Claim an entry so that no record can use its group again, and return its record.

        Return None if the entry must not be collected, or not yet.
        """
        try:
            record = decode(GarbageRecord, kv.value)
        except RecordError as error:
            log.warning(
                "garbage queue entry %s is damaged, so its blobs are left to the sweep: %s",
                kv.key.hex(),
                error,
            )
            # An aborted upload still has part records, which would keep its blobs in use.
            await delete_part_records(self._metastore, kv.key[len(keys.GARBAGE) :])
            self._finish(entry)
            return None
        if not record.group or record.claimed:
            return record
        txn = await claim(
            self._metastore,
            record.group,
            record.owner_key,
            now_ms=self._clock.now_ms(),
        )
        if txn is None:
            # Another record uses the group. The last record to be deleted queues it again.
            self._finish(entry)
            return None
        claimed = await self._metastore.txn(txn)
        if not claimed.succeeded:
            return None  # a concurrent change: retry in the next round
        entry.revision = claimed.revision
        return record

    def _finish(self, entry: GarbageEntryState) -> None:
        entry.done = True
        self._done += 1

    async def _delete(self, record: GarbageRecord) -> None:
        refs = list(record.blobs)
        if record.manifest is not None:
            try:
                table = decode_parts(await self._objects.read_bytes(record.manifest))
                refs += [part.data for part in table]
            except (ObjectsError, RecordError) as error:
                # The sweep finds the parts by their envelopes.
                log.warning(
                    "cannot read part table %s, so the sweep will delete its parts later: %s",
                    record.manifest.blob.hex(),
                    error,
                )
            refs.append(record.manifest)  # last, so that deletion can restart after a crash
        for start in range(0, len(refs), BLOBS_PER_CALL):
            await delete_blobs(self._nodes, refs[start : start + BLOBS_PER_CALL])
        if record.group and record.owner_key.startswith(keys.UPLOADS):
            await self._delete_parts(record.group)

    async def _delete_parts(self, upload_id: bytes) -> None:
        """Delete the blobs and then the records of an aborted upload's parts."""
        found = False
        async for page in remaining_parts(self._metastore, upload_id):
            found = True
            for start in range(0, len(page), BLOBS_PER_CALL):
                some = [part.data for part in page[start : start + BLOBS_PER_CALL]]
                await delete_blobs(self._nodes, some)
        if found:
            await delete_part_records(self._metastore, upload_id)

    async def _drop_queue_entry(self, kv: KeyValue) -> None:
        dropped = await self._metastore.txn(
            Txn((key_unchanged_condition(kv.key, kv.mod_revision),), (DeleteRange(kv.key),))
        )
        if dropped.succeeded:
            self._done -= 1
            self.waiting.record_drop()


async def delete_blobs(nodes: Mapping[str, NodeInterface], refs: list[BlobRef]) -> int:
    """Delete all shards of the blobs on all nodes, and return the number of shards deleted."""
    deleted = 0
    blobs = [BlobId(ref.blob) for ref in refs]
    for node in nodes.values():
        shards = [
            (drive, ShardId(blob, index))
            for blob, holders in zip(blobs, await node.holders(blobs), strict=True)
            for drive, index in holders
        ]
        if shards:
            await node.delete(shards)
            deleted += len(shards)
    return deleted
