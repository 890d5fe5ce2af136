"""An open drive: ties its parts together and applies committed records to its index.

The segments and shard files are the source of truth, and the index only caches their contents
(decision 0006). Every change passes through these stages:

1. Append. The committer writes a record to the active segment (`log`). A large shard's file is
   flushed before its record and renamed into place after it (see `staging`).
2. Flush. One flush covers the records of all drives in the commit group.
3. Verify. `probe` checks that the drive's path still leads to the files that were written.
4. Apply. `Drive.apply` updates the in-memory `index`, `usage` and `file_changes`, and acknowledges
   the record. From here on, `reader` can serve the shard.
5. Write back. Later, `index_writer` removes obsolete files and stores the changes in the index
   file. After a crash, `recovery` replays the records that had not reached this stage.

Invariants:

- A shard or damage mark is acknowledged only after stages 1 to 4. A group of only tombstones skips
  the flush, because a lost delete is harmless and is repeated.
- Records are applied in the order in which they were appended, so a replay builds the same index.
- A failed flush is never retried. `health` fails the drive, and closing it truncates the active
  segment after the last acknowledged record.
- A file is removed durably before the index file forgets it.
- An index is marked clean only after a complete write-back on a drive that is still in place.

All methods run on the event loop unless they say otherwise. Disk calls that may hang go through
`calls`, which fails the drive on a timeout (decision 0012).
"""

import struct
from collections import deque
from collections.abc import Callable

import msgspec

from placement.ids import DriveId
from placement.runtime.clock import Clock
from storage_node.drive.committer import PendingRecord
from storage_node.drive.counters import DriveCounters
from storage_node.drive.file_changes import PendingFileChanges
from storage_node.drive.health import DriveHealth, IndexCompleteness, IndexDamageRisk
from storage_node.drive.probe import DriveProbe
from storage_node.drive.reader import ShardReader
from storage_node.drive.segment_usage import SegmentUsage
from storage_node.drive.segments import SegmentLog
from storage_node.drive.write_back import IndexWriter
from storage_node.formats.identity import DriveIdentity
from storage_node.formats.layout import ShardDirectories
from storage_node.formats.log_keys import decode_log_key
from storage_node.formats.segment_record import (
    FILE_LENGTHS,
    RecordKind,
    parse_shard_key,
    record_size_bytes,
)
from storage_node.index.arrivals import ArrivalJournal
from storage_node.index.blob_lookup import BlobLookup
from storage_node.index.index import (
    IndexDamaged,
    IndexEntry,
    IndexFull,
    ShardIndex,
    decode_entry,
    encode_entry,
)
from storage_node.index.run_times import RunTimes
from storage_node.index.trust import IndexFlusher
from storage_node.index.write_history import WriteHistory, log_position
from storage_node.interface import ShardOutcome
from storage_node.io.blocking_calls import BlockingCallRunner
from storage_node.io.files import FileLayer, FileStatus
from storage_node.io.offload import BlockingExecutor

SUSPECT_SHARDS_MAX = 1024


class NodeProcessRun(msgspec.Struct, frozen=True):
    """Identifies one start of the node process. Shard ages are measured from that time."""

    token: int
    began: float


class Drive:
    """An open drive. Callers use its parts directly; the module docstring describes them."""

    def __init__(
        self,
        *,
        files: FileLayer,
        root: str,
        identity: DriveIdentity,
        identity_status: FileStatus,
        index: ShardIndex,
        index_state: IndexCompleteness,
        segment_log: SegmentLog,
        usage: SegmentUsage,
        offload: BlockingExecutor,
        clock: Clock,
        run: NodeProcessRun,
        call_seconds: float,
    ) -> None:
        """Assemble a drive from its opened index and segments. Blocks. Raises OSError."""
        self.id: DriveId = identity.drive
        self.identity = identity
        self.root = root
        self.files = files
        self._offload = offload
        self._clock = clock
        self._run = run

        self.index = index
        self.arrivals = ArrivalJournal(struct.pack("<Id", run.token, clock.monotonic()))
        self.history = WriteHistory()
        self.log = segment_log
        self.usage = usage
        self.directories = ShardDirectories(files, root)
        self.counters = counters = DriveCounters()
        self.health = health = DriveHealth(root, counters, index_state)
        self.calls = BlockingCallRunner(offload, health.fail, call_seconds)
        self.probe = DriveProbe(files, root, identity_status, segment_log, health, self.calls)
        self.lookup = BlobLookup(index, offload)
        read_calls = BlockingCallRunner(offload, health.fail, call_seconds)
        self.reader = ShardReader(
            files, root, health, counters, read_calls, self.close_fd_in_thread
        )
        self.file_changes = PendingFileChanges(root, self.reader.fds)
        self.run_times = RunTimes(index, run.token, run.began, clock)
        flusher = IndexFlusher(files, root, index, self.id, clock, self.run_times)
        self.index_writer = IndexWriter(
            files, index, flusher, usage, self.file_changes, health, counters, offload, clock
        )
        segment_log.on_sealed = usage.update
        self.on_damage: Callable[[], None] = lambda: None
        """Is called after a shard has been marked for repair."""
        self.suspects: deque[bytes] = deque(maxlen=SUSPECT_SHARDS_MAX)
        """The keys of shards that failed their checksum in compaction, for the scrub's next step."""
        self.is_stopping = False

    def find(self, key: bytes) -> IndexEntry | None:
        """Return a shard's location, or None. A damaged index fails the drive."""
        try:
            entry = self.index.find(key)
        except IndexDamaged as error:
            self.health.handle_index_damage(error)
            return None
        return None if entry is None else decode_entry(entry)

    def age_seconds(self, entry: IndexEntry) -> float:
        """Return the time since a shard was stored, or infinity if an earlier process stored it."""
        if entry.run != self._run.token:
            return float("inf")
        return self._clock.monotonic() - self._run.began - entry.stored_seconds

    def close_fd_in_thread(self, fd: int) -> None:
        """Close a descriptor in a thread, because the last close of a deleted file blocks."""
        self.calls.run_detached(lambda: self.files.close(fd))

    def apply(self, records: list[PendingRecord], seconds: float) -> None:
        """Enter flushed segment records into the drive's index, and report their outcomes.

        `seconds` is the duration of the group, for metrics.
        """
        now = int(self._clock.monotonic() - self._run.began)
        put, stored, token = RecordKind.PUT, ShardOutcome.STORED, self._run.token
        enter, add_arrival = self.index.put, self.arrivals.add
        puts = 0
        for record in records:
            if record.kind is not put:
                record.ticket.record_outcome(
                    record.position, self._apply_non_put(record, now, seconds)
                )
            elif record.expected is not None:
                record.ticket.record_outcome(
                    record.position, self._apply_compaction_move(record, record.expected)
                )
            else:
                envelope_length, length = len(record.envelope), len(record.payload)
                entry = encode_entry(
                    record.segment, record.offset, envelope_length, length, token, now
                )
                enter(record.key, entry)
                add_arrival(record.key)
                puts += 1
                record.ticket.record_outcome(record.position, stored)
        self.arrivals.trim()
        self.counters.puts += puts
        self.counters.put_seconds += puts * seconds
        last = records[-1]
        end = last.offset + last.size_bytes
        self.usage.update(last.segment, scanned=end)
        if puts or any(record.kind != RecordKind.TOMBSTONE for record in records):
            self.history.flushed_position = log_position(last.segment, end)

    def _apply_non_put(self, record: PendingRecord, now: int, seconds: float) -> ShardOutcome:
        usage, segment = self.usage, record.segment
        usage.update(segment, dead=record.size_bytes)
        if record.kind == RecordKind.LOG:
            usage.add_log_record(segment, record.size_bytes, decode_log_key(record.key).after)
            return ShardOutcome.STORED
        if record.expected is not None:  # compaction's copy of a record that was applied long ago
            usage.add_copied_tombstone(segment, record.size_bytes, record.target[0])
            return ShardOutcome.DONE
        if record.kind == RecordKind.FILE:
            length, envelope_length = FILE_LENGTHS.unpack(record.payload)
            entry = encode_entry(0, 0, envelope_length, length, self._run.token, now)
            self.index.put(record.key, entry)
            self.arrivals.add(record.key)
            self.file_changes.claim(parse_shard_key(record.key), record.key)
            return ShardOutcome.STORED
        self._apply_removal(record, seconds)
        return ShardOutcome.DONE

    def _apply_removal(self, record: PendingRecord, seconds: float) -> None:
        """Apply a record that deletes a shard or marks it as damaged."""
        key, is_rebuilding = record.key, self.health.is_rebuilding
        old = self.find(key)
        is_damage = record.kind in (RecordKind.DAMAGED, RecordKind.MARK)
        if is_damage and old is not None and self._was_stored_after_damage(record, old):
            return
        # A running rebuild may still find a shard that the index does not have yet.
        if old is not None or is_rebuilding:
            if old is None or not old.segment:
                self.file_changes.remove(parse_shard_key(key), quarantine=is_damage)
            # Compaction skips corrupt records, so the entry's segment may no longer exist.
            elif old.is_plausible and (old.segment in self.usage.stats or is_rebuilding):
                size = record_size_bytes(old.envelope_length, old.length)
                self.usage.update(old.segment, dead=size)
            self.index.remove(key)
        if is_damage:
            self.index.mark_damaged(key, was_held=record.kind == RecordKind.DAMAGED)
            self.on_damage()
        else:
            self.counters.deletes += 1
            self.counters.delete_seconds += seconds
            self.index.clear_damage_mark(key)

    def _was_stored_after_damage(self, mark: PendingRecord, entry: IndexEntry) -> bool:
        """Return whether a shard was stored again after it was found damaged or missing."""
        if mark.kind == RecordKind.MARK or (entry.segment, entry.offset) > mark.target:
            return True
        return not entry.segment and self.file_changes.is_awaiting_rename(parse_shard_key(mark.key))

    def _apply_compaction_move(self, copy: PendingRecord, expected: bytes) -> ShardOutcome:
        """Point the index at compaction's copy of a shard, unless the entry has changed."""
        current, old = self.find(copy.key), decode_entry(expected)
        if current != old:
            self.usage.update(copy.segment, dead=copy.size_bytes)
            return ShardOutcome.MISSING if current is None else ShardOutcome.DONE
        moved = old._replace(segment=copy.segment, offset=copy.offset)
        self.index.move(copy.key, encode_entry(*moved))
        return ShardOutcome.STORED

    async def close(self, boot: str) -> bool:
        """Close the drive, and return whether its index is complete and on stable storage.

        `boot` comes from `make_boot_name`.
        """
        health = self.health
        await self.index_writer.wait_idle()
        is_clean = (
            not (health.is_rebuilding or health.has_failed) and await self.probe.verify_in_thread()
        )
        if is_clean:
            await self.index_writer.write_back()
            is_clean = not health.has_failed
        # After a failed flush, the page cache still shows records that are not on disk.
        await self.log.close(self.usage.acknowledged_end if health.has_failed else None)
        await self.lookup.close()
        self.reader.close()
        if not is_clean:
            await self._offload(lambda: self._abandon_index(boot))
            return False
        try:
            await self._offload(self.index.close)
        except IndexFull as error:
            health.mark_full(str(error))
            return False
        except IndexDamaged as error:
            health.handle_index_damage(error)
            return False
        return health.index_state is IndexCompleteness.READY

    def _abandon_index(self, boot: str) -> None:
        """Close the index without a checkpoint. Runs in a thread, because the disk may hang.

        A failed drive's index is reused when the drive returns, so it is flushed or marked suspect.
        """
        health = self.health
        if health.has_failed and not health.is_rebuilding:
            is_suspect = health.index_damage_risk is not IndexDamageRisk.NONE
            if not self.index_writer.flusher.flush_after_failure(boot, is_suspect=is_suspect):
                health.record_index_risk(IndexDamageRisk.WRITES_LOST)
        self.index.abandon()
