"""Writes a drive's in-memory index changes to the index file (decision 0006).

One write-back runs at a time. It takes a snapshot of the changes on the event loop, and then does
the following in a thread:

1. Remove the files of deleted shards, durably. This comes first, because nothing would remove a
   file that the index has forgotten.
2. Store the entries, damage marks, segment statistics and pending renames in one transaction.
3. Flush the index if a flush is due.

If the disk is full, the changes return to memory for the next attempt. Any other error fails the
drive. No acknowledgement waits for a write-back, because the segments can replay what it stores.
"""

import asyncio

from placement.runtime.clock import Clock
from storage_node.drive.counters import DriveCounters
from storage_node.drive.file_changes import PendingFileChanges, Removals, remove_files
from storage_node.drive.health import DriveHealth
from storage_node.drive.segment_usage import SegmentUsage
from storage_node.formats.segment_record import parse_shard_key
from storage_node.index.index import IndexDamaged, IndexFull, ShardIndex
from storage_node.index.trust import IndexFlusher
from storage_node.io.files import FileLayer
from storage_node.io.offload import BlockingExecutor

WRITE_BACK_COUNT = 4096
WRITE_BACK_SECONDS = 0.5
UNWRITTEN_CHANGES_MAX = 200_000
"""The most index changes held in memory during a rebuild. Beyond this, the drive counts as full."""


class IndexWriter:
    """Saves one drive's in-memory index changes to its index file, and decides when to do so."""

    def __init__(
        self,
        files: FileLayer,
        index: ShardIndex,
        flusher: IndexFlusher,
        usage: SegmentUsage,
        file_changes: PendingFileChanges,
        health: DriveHealth,
        counters: DriveCounters,
        offload: BlockingExecutor,
        clock: Clock,
    ) -> None:
        self._files = files
        self._index = index
        self.flusher = flusher
        self._usage = usage
        self._file_changes = file_changes
        self._health = health
        self._counters = counters
        self._offload = offload
        self._clock = clock
        self._running: asyncio.Future[None] | None = None
        self._removing: Removals = {}
        self._finished_at = clock.monotonic()
        self._stored_renames: bytes | None = None
        self.boot_to_mark_valid: str | None = None
        """If set, the next write-back marks the index as valid for this boot of the machine."""

    @property
    def is_running(self) -> bool:
        return self._running is not None

    @property
    def is_over_limit(self) -> bool:
        return self._index.unwritten_count > UNWRITTEN_CHANGES_MAX

    @property
    def has_changes(self) -> bool:
        """Whether any index changes are waiting to be saved, or any files to be removed."""
        return bool(
            self._index.unwritten_count
            or self._usage.changed
            or self._file_changes.removals
            or self.boot_to_mark_valid is not None
        )

    def is_write_back_due(self) -> bool:
        """Return whether the unsaved index changes are many or old enough to be saved.

        During an index rebuild, returns False, and marks the drive as full if too many changes are
        waiting.
        """
        health, unwritten = self._health, self._index.unwritten_count
        if health.is_rebuilding:
            if self.is_over_limit:
                health.mark_full("too many changes are waiting for its index to be rebuilt")
            return False
        # On a full drive the attempt may keep failing, so retry only at the regular interval.
        if unwritten >= WRITE_BACK_COUNT and not health.is_full:
            return True
        return (
            self._clock.monotonic() - self._finished_at >= WRITE_BACK_SECONDS and self.has_changes
        )

    async def wait_idle(self) -> None:
        while self._running is not None:
            await asyncio.wait([self._running])

    async def wait_for_removal(self, path: str) -> None:
        """Wait until the running index save, if any, has finished removing the file at `path`."""
        while path in self._removing and self._running is not None:
            await asyncio.wait([self._running])

    async def write_back(self, *, durably: bool = False) -> bool:
        """Update the index file and remove obsolete files, and return whether that succeeded.

        With `durably`, the update survives a power cut. Cancelling the call does not stop it.
        """
        await self.wait_idle()
        index, health, file_changes = self._index, self._health, self._file_changes
        if health.is_rebuilding or health.has_failed:
            return False
        changes, marks = index.begin_write_back()
        stats, dropped = self._usage.take_changes()
        boot, self.boot_to_mark_valid = self.boot_to_mark_valid, None
        renames = b"".join(sorted(file_changes.claims.values()))
        for key, is_damaged in marks.items():
            if not is_damaged:
                file_changes.remove_quarantined(parse_shard_key(key))
        self._removing = removals = file_changes.take_removals()

        def work() -> None:
            remove_files(self._files, removals)
            new_renames = None if renames == self._stored_renames else renames
            index.write_back(changes, marks, stats, dropped, new_renames)
            self._stored_renames = renames
            self.flusher.after_write_back(boot, force=durably)

        def finish(running: asyncio.Future[None]) -> None:
            error = running.exception()
            if isinstance(error, IndexFull):
                index.abort_write_back(marks)
                self._usage.restore_changes(stats, dropped)
                self.boot_to_mark_valid = boot
                health.mark_full(str(error))
            elif isinstance(error, IndexDamaged):
                health.handle_index_damage(error)
            elif error is not None:
                health.fail(f"a file could not be removed: {error}")
            self._running, self._removing = None, {}
            self._finished_at = self._clock.monotonic()
            self._counters.write_backs += 1
            if not health.has_failed:
                index.end_write_back()

        self._running = running = self._offload(work)
        running.add_done_callback(finish)
        await asyncio.wait([running])
        return running.exception() is None and not health.has_failed
