"""A drive: its segments, shard files, index and state."""

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import TypeVar

from placement.errors import NO_SPACE_ERRNOS
from placement.ids import DriveId
from placement.runtime.clock import Clock
from storage_node import interface
from storage_node.drive.committer import PendingRecord
from storage_node.drive.counters import DriveCounters
from storage_node.drive.segment_replay import ReplayResult
from storage_node.drive.segments import SegmentLog, segment_name
from storage_node.formats.bad_sectors import may_be_bad_sector, probe_drive
from storage_node.formats.identity import IDENTITY_NAME, DriveIdentity
from storage_node.formats.layout import (
    SEGMENTS,
    ShardDirectories,
    file_path,
    flush_shard_directory,
    quarantine_path,
)
from storage_node.formats.log_keys import decode_log_key
from storage_node.formats.segment_record import (
    FILE_LENGTHS,
    SEGMENT_HEADER_SIZE_BYTES,
    RecordKind,
    parse_shard_key,
    record_size_bytes,
    shard_key,
)
from storage_node.index.blob_lookup import BlobLookup
from storage_node.index.index import (
    CONDEMNED,
    IndexDamaged,
    IndexEntry,
    IndexFull,
    SegmentStats,
    ShardIndex,
    decode_entry,
    encode_entry,
)
from storage_node.index.shard_location import Pread, locate_span, read_envelope
from storage_node.index.trust import IndexFlusher
from storage_node.interface import Buffer, DriveCondition, Outcome, ShardId
from storage_node.io.blocking_calls import BlockingCalls
from storage_node.io.fd_cache import FdCache
from storage_node.io.files import FileLayer, FileStatus
from storage_node.io.flush import FlushTimeout
from storage_node.io.offload import Offload

log = logging.getLogger("ostraka.drive")

T = TypeVar("T")

WRITE_BACK_COUNT = 4096
WRITE_BACK_SECONDS = 0.5
UNWRITTEN_COUNT_MAX = 200_000
"""Changes an index may hold in memory (while it is being rebuilt); then the drive counts as full."""
OPEN_FILES_MAX = 64
INLINE_READ_SIZE_BYTES_MAX = 256 << 10
"""Reads up to this size are done in the loop's thread if the page cache has them: that is shorter
than a hop."""


_NO_FACTS = SegmentStats(0, 0)


@dataclass(frozen=True, slots=True)
class NodeRun:
    """One life of the node process, by which ages of shards are told."""

    token: int
    began: float


class LogFloor:
    """Up to which revision the metadata's log on the drives is not needed any more. None: there is no log, as
    on a node of a cluster."""

    __slots__ = ("covered",)

    def __init__(self, covered: int | None = None) -> None:
        self.covered = covered


class Drive:
    """A drive in use. All methods belong to the loop's thread unless they say otherwise."""

    def __init__(
        self,
        *,
        files: FileLayer,
        root: str,
        identity: DriveIdentity,
        identity_status: FileStatus,
        index: ShardIndex,
        segment_log: SegmentLog,
        facts: dict[int, SegmentStats],
        recovering: bool,
        offload: Offload,
        clock: Clock,
        run: NodeRun,
        call_seconds: float,
        log_floor: LogFloor,
        file_folders: ShardDirectories,
    ) -> None:
        self.file_folders = file_folders
        self.log_floor = log_floor
        self._logged: dict[int, tuple[int, int]] = {}
        """What the metadata's log takes in segments, and up to which revision it leads there: of what this
        process appended."""
        self._deletes: dict[int, tuple[int, int]] = {}
        """What deletes that compaction copied take in segments, and the newest segment that they are aimed at."""
        self.id: DriveId = identity.drive
        self.identity = identity
        self.root = root
        self.files = files
        self.index = index
        self.log = segment_log
        self.facts = facts
        self.counters = DriveCounters()
        self.recovering = recovering
        self.is_counting = False
        """Whether the entries of the index are being counted, to see if it is whole after a power cut."""
        self.failed = False
        self.full = False
        self.index_damaged = False
        self.has_lost = False
        """Whether the page cache may show what the disk does not have."""
        self.reason = ""
        self.on_failed: Callable[[Drive], None] = lambda drive: None
        self._identity_path = f"{root}/{IDENTITY_NAME}"
        self._identity_place = (identity_status.st_dev, identity_status.st_ino)
        self._offload = offload
        self._clock = clock
        self._run = run
        self.apart = BlockingCalls(offload, self.fail, call_seconds)
        self._reads = BlockingCalls(offload, self.fail, call_seconds)
        """Apart from the rest: many may queue, and writes are not to wait behind them."""
        self.lookup = BlobLookup(index, offload)
        self._fds = FdCache(files, OPEN_FILES_MAX, close=self.close_apart)
        self._facts_changed: set[int] = set()
        self._segments_dropped: list[int] = []
        self._removals: dict[str, str | None] = {}
        self._removing: dict[str, str | None] = {}
        self._claimed: dict[str, bytes] = {}
        """Keys of shards by paths that their files have yet to get, or that a power cut could take from them."""
        self._unnamed: bytes | None = None
        """What the index says of them."""
        self._writing_back: asyncio.Future[None] | None = None
        self._last_write_back = clock.monotonic()
        self._flushes = IndexFlusher(files, root, index, self.id, clock)
        self._boot: str | None = None
        """With the next write-back the index is to be trusted for this boot."""
        segment_log.on_sealed = self._sealed

    # -- is it usable ---------------------------------------------------------------------------

    @property
    def device(self) -> int:
        return self._identity_place[0]

    @property
    def condition(self) -> DriveCondition:
        if self.failed:
            return DriveCondition.FAILED
        if self.recovering or self.is_counting:
            return DriveCondition.RECOVERING
        return DriveCondition.FULL if self.full else DriveCondition.UP

    def fail(self, reason: str) -> None:
        """Drop the drive: nothing is written to or read from it any more."""
        self.counters.errors += 1
        if not self.failed:
            self.failed = True
            self.reason = reason
            log.error("drive %s has failed: %s", self.root, reason)
            self.on_failed(self)

    def vanished(self, reason: str) -> None:
        """Drop a drive that went, or did not take what it was given. Unless it comes back as another device, its
        index is made anew: some of that may be missing."""
        self.has_lost = True
        self.fail(reason)

    def unflushed(self, error: OSError) -> None:
        """Drop a drive whose flush failed. One that is only late has lost nothing."""
        drop = self.fail if isinstance(error, FlushTimeout) else self.vanished
        drop(f"a flush failed: {error}")

    def failed_by(self, error: OSError) -> Outcome:
        """Take notice of an error of the disk, and say what it means for what was asked."""
        if error.errno in NO_SPACE_ERRNOS:
            self.filled(str(error))
            return Outcome.DRIVE_FULL
        self.fail(str(error))
        return Outcome.DRIVE_FAILED

    async def unreadable(self, error: OSError) -> Outcome:
        """Take notice of an error of reading a shard. Where the drive works otherwise only the shard is
        damaged, else the drive has failed."""
        if not may_be_bad_sector(error):
            return self.failed_by(error)
        try:
            await self.apart("a trial write", lambda: probe_drive(self.files, self.root))
        except OSError as trouble:
            self.failed_by(trouble)
        return Outcome.DRIVE_FAILED if self.failed else Outcome.DAMAGED

    def filled(self, reason: str) -> None:
        """No space: takes no shards until the monitor sees space again."""
        if not self.full:
            self.full = True
            self.reason = reason
            log.warning("drive %s is full: %s", self.root, reason)

    def prove(self) -> bool:
        """Whether the drive is still itself: its identity file is the same one, its segment still
        has a name. Otherwise it has failed. It asks the disk: only for a drive that has just
        answered a flush."""
        try:
            return self._proven_by(self.files.stat(self._identity_path))
        except OSError as error:
            self.vanished(f"{interface.DIRECTORY_MISSING}: {error}")
        return False

    def is_in_place(self) -> bool:
        """Return whether the drive's path still leads to it. Safe in any thread. Raises OSError."""
        status = self.files.stat(self._identity_path)
        return (status.st_dev, status.st_ino) == self._identity_place

    async def prove_apart(self) -> bool:
        """The same of a drive that may be stuck."""
        try:
            path = self._identity_path
            return self._proven_by(
                await self.apart("a look at its identity", lambda: self.files.stat(path))
            )
        except TimeoutError as error:
            self.fail(str(error))
        except OSError as error:
            self.vanished(f"{interface.DIRECTORY_MISSING}: {error}")
        return False

    def _proven_by(self, status: FileStatus) -> bool:
        active = self.log.active
        try:
            if (status.st_dev, status.st_ino) != self._identity_place:
                self.vanished(interface.DIRECTORY_REPLACED)
            elif active is not None and self.files.fstat(active.fd).st_nlink == 0:
                self.vanished("its open segment was removed")
        except OSError as error:
            self.vanished(f"its open segment is gone: {error}")
        return not self.failed

    def close_apart(self, fd: int) -> None:
        """Close a descriptor, which may wait for the disk when it was the last of a removed file."""
        self.apart.run_detached(lambda: self.files.close(fd))

    def age_seconds(self, entry: IndexEntry) -> float:
        """Since the shard was stored; infinite when an earlier process stored it."""
        if entry.run != self._run.token:
            return float("inf")
        return self._clock.monotonic() - self._run.began - entry.stored_seconds

    # -- looking up and reading -----------------------------------------------------------------

    def find(self, key: bytes) -> IndexEntry | None:
        """Where a shard lies. A damaged index fails the drive, which is then reopened anew."""
        try:
            entry = self.index.find(key)
        except IndexDamaged as error:
            self.index_failed(error)
            return None
        return None if entry is None else decode_entry(entry)

    def index_failed(self, error: IndexDamaged) -> None:
        """The index cannot be read: drop the drive; reopening it rebuilds the index."""
        self.index_damaged = True
        self.fail(f"its index is damaged: {error}")

    def path_of(self, shard: ShardId, entry: IndexEntry) -> str:
        if entry.segment:
            return f"{self.root}/{SEGMENTS}/{segment_name(entry.segment)}"
        return file_path(self.root, shard)

    async def read(self, shard: ShardId, entry: IndexEntry, offset: int, length: int) -> Buffer:
        """Bytes of a shard: at once when they are in memory, else by a worker thread.

        Raises OSError, FileNotFoundError when its file is gone, and NotTheShard.
        """
        span = locate_span(self.path_of(shard, entry), shard, entry, offset, length)
        self.counters.gets += 1
        self.counters.read_bytes += span.length
        return await self._read_file(span.path, span.read)

    def read_now(
        self, shard: ShardId, entry: IndexEntry, offset: int, length: int
    ) -> Buffer | None:
        """The same if they are in memory, else None. Raises OSError and NotTheShard."""
        span = locate_span(self.path_of(shard, entry), shard, entry, offset, length)
        data = self._read_cached(span.path, span.read)
        if data is not None:
            self.counters.gets += 1
            self.counters.read_bytes += span.length
        return data

    async def read_envelope(self, shard: ShardId, entry: IndexEntry) -> bytes:
        """Its envelope, verified. Raises OSError and NotTheShard."""
        return await self._read_file(
            self.path_of(shard, entry), lambda pread: read_envelope(shard, entry, pread)
        )

    async def _read_file(self, path: str, read: Callable[[Pread], T | None]) -> T:
        """What `read` makes of a file: at once if all it needs is in memory, else in a thread."""
        cached = self._read_cached(path, read)
        if cached is not None:
            return cached
        fds = self._fds
        files, drops = self.files, fds.drop_count

        def work() -> tuple[int, T]:
            fd = files.open(path, os.O_RDONLY)
            try:
                found = read(lambda length, at: files.pread(fd, length, at))
                assert found is not None, "pread waits"
                return fd, found
            except BaseException:
                files.close(fd)
                raise

        fd, data = await self._reads("a read", work, lambda late: self.close_apart(late[0]))
        # It may be the file that was there before, or of a disk that is taken out.
        if self.failed or self.lookup.is_closed or fds.drop_count != drops:
            self.close_apart(fd)
        else:
            fds.add(path, fd)
        return data

    def _read_cached(self, path: str, read: Callable[[Pread], T]) -> T | None:
        fd = self._fds.get(path)
        if fd < 0:
            return None

        def pread(length: int, at: int) -> Buffer | None:
            if length > INLINE_READ_SIZE_BYTES_MAX:
                return None
            return self.files.pread_cached(fd, length, at)

        return read(pread)

    # -- what the committer calls ---------------------------------------------------------------

    def apply(self, records: list[PendingRecord], seconds: float) -> None:
        """Records are durable (or need not be): enter them into the index and settle. `seconds`:
        what the group took."""
        now = int(self._clock.monotonic() - self._run.began)
        put, stored, token = RecordKind.PUT, Outcome.STORED, self._run.token
        enter = self.index.put
        puts = 0
        for part in records:
            if part.kind is not put:
                self._apply_other(part, now, seconds)
            elif part.expected is not None:
                self._apply_move(part)
            else:
                entry = encode_entry(
                    part.segment, part.offset, len(part.envelope), len(part.payload), token, now
                )
                enter(part.key, entry)
                puts += 1
                part.ticket.settle(part.position, stored)
        self.counters.puts += puts
        self.counters.put_seconds += puts * seconds
        last = records[-1]
        self._note(last.segment, scanned=last.offset + last.size_bytes)

    def _apply_other(self, part: PendingRecord, now: int, seconds: float) -> None:
        self._note(part.segment, dead=part.size_bytes)
        if part.kind == RecordKind.LOG:
            size, after = self._logged.get(part.segment, (0, 0))
            after = max(after, decode_log_key(part.key).after)
            self._logged[part.segment] = size + part.size_bytes, after
            part.ticket.settle(part.position, Outcome.STORED)
            return
        if part.expected is not None:  # the copy of a delete or mark that was applied long ago
            size, newest = self._deletes.get(part.segment, (0, 0))
            self._deletes[part.segment] = size + part.size_bytes, max(newest, part.target[0])
            part.ticket.settle(part.position, Outcome.DONE)
            return
        if part.kind == RecordKind.FILE:
            length, envelope_length = FILE_LENGTHS.unpack(part.payload)
            entry = encode_entry(0, 0, envelope_length, length, self._run.token, now)
            self.index.put(part.key, entry)
            self._claim(file_path(self.root, parse_shard_key(part.key)), part.key)
            part.ticket.settle(part.position, Outcome.STORED)
            return
        old = self.find(part.key)
        damaged = part.kind in (RecordKind.DAMAGED, RecordKind.MARK)
        if damaged and old is not None and self._is_newer(part, old):
            part.ticket.settle(part.position, Outcome.DONE)
            return
        if old is not None:
            self._retire(part.key, old, quarantine=damaged)
        elif self.recovering:  # it may be found there yet, in a segment or as a file
            self._retire_file(parse_shard_key(part.key), quarantine=damaged)
        if old is not None or self.recovering:
            self.index.remove(part.key)
        if damaged:
            self.index.mark(part.key)
        else:
            self.counters.deletes += 1
            self.counters.delete_seconds += seconds
            self.index.unmark(part.key)
        part.ticket.settle(part.position, Outcome.DONE)

    def _is_newer(self, report: PendingRecord, entry: IndexEntry) -> bool:
        """Whether a shard was stored since it was found damaged or missing."""
        if report.kind == RecordKind.MARK or (entry.segment, entry.offset) > report.target:
            return True
        return not entry.segment and self.is_claimed(parse_shard_key(report.key))

    def _apply_move(self, part: PendingRecord) -> None:
        assert part.expected is not None
        old = decode_entry(part.expected)
        try:
            now = self.index.find(part.key)
        except IndexDamaged as error:
            self.index_failed(error)
            now = None
        if now != part.expected:
            self._note(part.segment, dead=part.size_bytes)
            part.ticket.settle(part.position, Outcome.MISSING if now is None else Outcome.DONE)
            return
        moved = old._replace(segment=part.segment, offset=part.offset)
        self.index.move(part.key, encode_entry(*moved))
        part.ticket.settle(part.position, Outcome.STORED)

    def _retire(self, key: bytes, entry: IndexEntry, *, quarantine: bool) -> None:
        """The place of a shard that is no longer wanted."""
        if entry.segment:
            # Compaction passes over what has decayed: the segment may be gone.
            if entry.is_plausible and (entry.segment in self.facts or self.recovering):
                size = record_size_bytes(entry.envelope_length, entry.length)
                self._note(entry.segment, dead=size)
        else:
            self._retire_file(parse_shard_key(key), quarantine=quarantine)

    def _retire_file(self, shard: ShardId, *, quarantine: bool) -> None:
        path = file_path(self.root, shard)
        self._fds.drop(path)
        self._removals[path] = quarantine_path(self.root, shard) if quarantine else None

    def _note(self, segment: int, *, scanned: int = 0, dead: int = 0) -> None:
        known, dead_before = self.facts.get(segment, _NO_FACTS)
        self.facts[segment] = SegmentStats(max(known, scanned), dead_before + dead)
        self._facts_changed.add(segment)

    def _acknowledged_end(self, segment: int) -> int:
        return max(self.facts.get(segment, _NO_FACTS).scanned, SEGMENT_HEADER_SIZE_BYTES)

    def _sealed(self, segment: int, end: int) -> None:
        self._note(segment, scanned=end)

    # -- files ----------------------------------------------------------------------------------

    def _claim(self, path: str, key: bytes) -> None:
        """A file is about to be renamed to `path`: no removal of an older one may follow, and none
        of this one comes before `release_path`."""
        self._removals.pop(path, None)
        self._claimed[path] = key

    def is_claimed(self, shard: ShardId) -> bool:
        """Whether its file is known already, and has yet to get its name."""
        return file_path(self.root, shard) in self._claimed

    async def free_path(self, path: str) -> None:
        """Return when no older file is being removed there."""
        while path in self._removing and self._writing_back is not None:
            await asyncio.wait([self._writing_back])
        self._fds.drop(path)

    def replaced(self, path: str) -> None:
        """A file was renamed to it. What a read opened under that name was the older one."""
        self._fds.drop(path)

    def release_path(self, path: str) -> None:
        """Its file has that name for good, or will not get it."""
        self._claimed.pop(path, None)

    # -- writing the index back -----------------------------------------------------------------

    @property
    def write_back_due(self) -> bool:
        """Whether enough has gathered, or for long enough."""
        unwritten = self.index.unwritten_count
        if self.recovering:
            if self.holds_too_much:
                self.filled("its index is being rebuilt and holds no more changes")
            return False
        if unwritten >= WRITE_BACK_COUNT and not self.full:  # else there may be no room, for long
            return True
        waited = self._clock.monotonic() - self._last_write_back
        waiting = unwritten or self._facts_changed or self._removals or self._boot is not None
        return waited >= WRITE_BACK_SECONDS and bool(waiting)

    @property
    def is_writing_back(self) -> bool:
        return self._writing_back is not None

    async def write_back(self, *, durably: bool = False) -> bool:
        """Bring the index file up to date, and carry out removals of files; whether that was possible. `durably`:
        no power cut undoes it then. Who gives up waiting does not stop it."""
        while self._writing_back is not None:
            await asyncio.wait([self._writing_back])
        if self.recovering or self.failed:
            return False
        changes, marks = self.index.begin_write_back()
        facts = {s: self.facts[s] for s in self._facts_changed if s in self.facts}
        dropped = self._segments_dropped
        boot, self._boot = self._boot, None
        removals, self._removals = self._removals, {}
        unnamed = b"".join(sorted(self._claimed.values()))
        for path in self._claimed.keys() & removals.keys():
            self._removals[path] = removals.pop(path)
        # Rebuilt, or deleted: what was put aside of them is of no use any more.
        ended = [parse_shard_key(key) for key, marked in marks.items() if not marked]
        removals.update({quarantine_path(self.root, shard): None for shard in ended})
        self._removing = removals
        self._facts_changed, self._segments_dropped = set(), []

        def work() -> None:
            # Removals come first: once the index has forgotten a file nobody would remove it.
            _remove_files(self.files, removals)
            news = None if unnamed == self._unnamed else unnamed
            self.index.write_back(changes, marks, facts, dropped, news)
            self._unnamed = unnamed
            self._flushes.after_write_back(boot, force=durably)

        def ended_writing(writing: asyncio.Future[None]) -> None:
            error = writing.exception()
            if isinstance(error, IndexFull):
                self.index.abort_write_back(marks)
                self._facts_changed.update(facts)
                self._segments_dropped = dropped + self._segments_dropped
                self._boot = boot
                self.filled(str(error))
            elif isinstance(error, IndexDamaged):
                self.index_failed(error)
            elif error is not None:
                self.fail(f"a file could not be removed: {error}")
            self._writing_back, self._removing = None, {}
            self._last_write_back = self._clock.monotonic()
            self.counters.write_backs += 1
            if not self.failed:
                self.index.end_write_back()

        self._writing_back = writing = self._offload(work)
        writing.add_done_callback(ended_writing)
        await asyncio.wait([writing])
        return writing.exception() is None and not self.failed

    def catch_up(self, replay: ReplayResult) -> None:
        """Enter what the segments held beyond the index."""
        index = self.index
        for key, entry in replay.changes.items():
            if entry:
                index.put(key, entry)
            else:
                index.remove(key)
        for key, marked in replay.marks.items():
            if marked:
                index.mark(key)
            else:
                index.unmark(key)
        for shard, quarantine in replay.removals.items():
            self._retire_file(shard, quarantine=quarantine)
        for shard in replay.unquarantined:
            self._removals[quarantine_path(self.root, shard)] = None
        self._facts_changed |= replay.segments

    async def counted(self, difference: int, boot: str) -> None:
        """There are so many shards more than the index knew of."""
        while self._writing_back is not None:
            await asyncio.wait([self._writing_back])
        if not self.is_counting:
            self.index.adjust_count(difference)
        elif difference:
            self.index_failed(IndexDamaged(f"it has {difference:+} entries more than it should"))
        else:
            self.is_counting, self._boot = False, boot

    def recovered(
        self, facts: dict[int, SegmentStats], strays: Iterable[ShardId], boot: str
    ) -> None:
        """The index was rebuilt from these segments. `strays`: whose files were passed over, and are
        removed unless they were stored anew meanwhile. Only then the index is one of this boot, which
        the next process trusts: it would remove none."""
        for segment, (scanned, dead_bytes) in facts.items():
            # Beside what was deleted of it meanwhile.
            self._note(segment, scanned=scanned, dead=dead_bytes)
        self.recovering = False
        self._boot = boot
        self.index.reload()
        for shard in strays:
            key = shard_key(shard.blob, shard.index)
            entry = self.find(key)
            if entry is None or entry.segment:
                self._retire_file(shard, quarantine=key in self.index.damaged)

    @property
    def holds_too_much(self) -> bool:
        """Whether more changes wait in memory than should."""
        return self.index.unwritten_count > UNWRITTEN_COUNT_MAX

    def dead_bytes(self, segment: int) -> int:
        """What compaction would free of it. The metadata's log counts once it is not needed any more, and so do
        deletes that were copied: they would be copied again, for ever."""
        dead = self.facts[segment].dead_bytes
        deletes, newest = self._deletes.get(segment, (0, 0))
        if deletes and min(self.facts) <= newest:
            dead -= deletes
        size, after = self._logged.get(segment, (0, 0))
        covered = self.log_floor.covered
        return dead if covered is None or after < covered else dead - size

    def condemn_segment(self, segment: int) -> None:
        """All of a segment was copied: should we die before its file is gone, the next start
        removes it."""
        self.facts[segment] = SegmentStats(self.facts[segment].scanned, CONDEMNED)
        self._facts_changed.add(segment)

    def drop_segment(self, segment: int) -> None:
        """A compacted segment was removed."""
        self._logged.pop(segment, None)
        self._deletes.pop(segment, None)
        self.facts.pop(segment, None)
        self._facts_changed.discard(segment)
        self._segments_dropped.append(segment)
        self._fds.drop(f"{self.root}/{SEGMENTS}/{segment_name(segment)}")

    def sealed_segments(self) -> Iterator[tuple[int, SegmentStats]]:
        """Segments that may be removed: all but the last, so that no number is given twice. After a power cut
        the index may still condemn the earlier one."""
        active = self.log.active
        last = active.id if active is not None else max(self.facts, default=0)
        return ((s, facts) for s, facts in list(self.facts.items()) if s != last)

    async def close(self, boot: str) -> bool:
        """Write back and close; whether the index is known to be whole, on stable storage. `boot`: see
        `name_boot`."""
        while self._writing_back is not None:
            await asyncio.wait([self._writing_back])
        clean = not (self.recovering or self.failed) and await self.prove_apart()
        if clean:
            await self.write_back()
            clean = not self.failed
        # Where a flush failed the page cache goes on showing what the disk has not.
        await self.log.close(self._acknowledged_end if self.failed else None)
        await self.lookup.close()
        self._fds.close()
        if not clean:
            # In a thread: closing the database may wait for a disk that is stuck.
            await self._offload(lambda: self._abandon_index(boot))
            return False
        try:
            await self._offload(self.index.close)
        except IndexFull as error:
            self.filled(str(error))
            return False
        except IndexDamaged as error:
            self.index_failed(error)
            return False
        return not self.is_counting

    def _abandon_index(self, boot: str) -> None:
        """It is believed when the drive comes back, so what it was to store must be there."""
        if self.failed and not self.recovering:
            is_doubtful = self.index_damaged or self.has_lost
            self.has_lost = not self._flushes.flush_after_failure(boot, is_suspect=is_doubtful)
        self.index.abandon()


def _remove_files(files: FileLayer, removals: dict[str, str | None]) -> None:
    """Durably: the index forgets them next, and nobody would know of what a power cut brought back."""
    for path, aside in removals.items():
        with contextlib.suppress(FileNotFoundError):  # gone already, or it never was a file
            if aside is None:
                files.unlink(path)
            else:
                files.rename(path, aside)
    for folder in sorted({os.path.dirname(path) for path in removals}):
        flush_shard_directory(files, folder)
