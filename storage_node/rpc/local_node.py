"""A storage node on the same host: reads files directly and asks the node for the rest.

A shard of a segment is found by a read-only connection to its drive's index and read by a kept
descriptor; a large one by its file. What is not found so, or looks odd in any way, is left to the
wire: the owner knows of shards that are not written back to the index yet, and of drives that went.
What is in memory is read at once, the rest in threads: a slow disk holds up who waits for it only.
Nothing read here is trusted: the reader verifies it as it does everything.
"""

import asyncio
import os
import sqlite3
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from time import monotonic
from typing import Any, NamedTuple

import msgspec

from placement.ids import DriveId
from placement.rpc.client import RpcClient
from storage_node.drive.segments import segment_name
from storage_node.formats.identity import DriveRejected, read_identity
from storage_node.formats.layout import INDEX_NAME, SEGMENTS, TMP, file_path
from storage_node.formats.segment_record import HEADER_SIZE_BYTES, shard_key
from storage_node.index.index import (
    CORRUPTION_ERRORS,
    IndexDamaged,
    IndexEntry,
    decode_entry,
    open_reader,
)
from storage_node.index.shard_location import ShardMismatch, ShardSpan, locate_span
from storage_node.interface import (
    READABLE,
    Buffer,
    DriveReport,
    GetShard,
    Outcome,
    ShardId,
    StagedShard,
)
from storage_node.io.blocking_calls import BlockingCalls
from storage_node.io.fd_cache import FdCache
from storage_node.io.files import RealFiles
from storage_node.io.offload import ThreadOffload
from storage_node.io.open_cached import open_if_cached
from storage_node.io.uninitialized_memory import allocate_buffer
from storage_node.rpc.client import NodeClient

DRIVE_FILES_MAX = 32
"""Descriptors kept open a drive."""
DIRECT_READ_SIZE_BYTES_MAX = 2 << 20
CACHED_LOCATIONS_MAX = 4096
"""Shards in segments whose place is remembered, a drive: some 2 MiB."""
_ENVELOPE_SIZE_BYTES_MAX = 4096
"""A longer envelope is not read along with the shard, so its place is not remembered."""
READ_THREADS = 256
"""Of a process, made as needed; each drive holds at most `blocking_calls.CALLS_MAX` of them."""
READ_BATCH_SIZE = 64
"""Reads of one drive that a thread makes in turn."""
READ_TIMEOUT_SECONDS = 20.0
"""Reads that take longer: the drive is left to its owner, who judges it."""
_FIND = "SELECT entry FROM shards WHERE key = ?"
_LOCAL_READ_ERRORS = (OSError, *CORRUPTION_ERRORS, IndexDamaged)


@dataclass(slots=True)
class DirectReadStats:
    """Reads of one drive by this process."""

    reads: int = 0
    read_bytes: int = 0
    seconds: float = 0.0

    def add(self, reads: int, read_bytes: int, seconds: float) -> None:
        """Count some that went together."""
        self.reads += reads
        self.read_bytes += read_bytes
        self.seconds += seconds


class _CachedLocation(NamedTuple):
    """Where a shard lies in a segment: its record, which begins with `begins_with`, at `offset`, its
    bytes `start` after that."""

    path: str
    offset: int
    start: int
    length: int
    begins_with: bytes


class _LocalDrive:
    """Read-only eyes on one drive's folder."""

    def __init__(
        self, root: str, files: RealFiles, counts: DirectReadStats, apart: BlockingCalls
    ) -> None:
        self.root = root
        self.counts = counts
        self.calls = apart
        self._files = files
        self._fds = FdCache(files, DRIVE_FILES_MAX)
        self._locations: dict[bytes, _CachedLocation] = {}
        self._paths: dict[int, str] = {}
        self._index: sqlite3.Connection | None = open_reader(
            f"{root}/{INDEX_NAME}", timeout_seconds=0.05
        )

    def read(self, shard: ShardId, offset: int, length: int) -> Buffer | None:
        """The bytes if they are in memory. None: ask elsewhere. Raises OSError, sqlite3.Error."""
        span = self.find(shard, offset, length)
        if span is None:
            return None
        fd, files = self._descriptor(span.path), self._files
        return None if fd < 0 else span.read(lambda length, at: files.pread_cached(fd, length, at))

    def find(self, shard: ShardId, offset: int, length: int) -> ShardSpan | None:
        """Where the bytes lie, or None when the owner should be asked. Raises sqlite3.Error and
        NotTheShard."""
        if self._index is None:
            return None
        key = shard_key(shard.blob, shard.index)
        row = self._index.execute(_FIND, (key,)).fetchone()
        if row is None:
            return None
        entry = decode_entry(row[0])
        if not entry.segment:
            return locate_span(file_path(self.root, shard), shard, entry, offset, length)
        span = locate_span(self._segment_path(entry.segment), shard, entry, offset, length)
        self._remember(key, span, entry)
        return span

    def find_plausible(self, read: GetShard) -> ShardSpan | None:
        """The same, None also for an entry that can be no shard's."""
        try:
            return self.find(read.shard, read.offset, read.length)
        except ShardMismatch:
            return None

    def read_span(self, span: ShardSpan, buffer: bytearray | memoryview) -> Buffer | None:
        """The bytes, from the disk if need be, into that buffer: in a thread. None: the owner should
        be asked. Raises OSError."""
        try:
            fd = self._files.open(span.path, os.O_RDONLY)
        except FileNotFoundError:  # deleted, compacted, or the folder is gone
            return None
        files = self._files

        def pread(length: int, at: int) -> Buffer:
            if at != span.offset or length != len(buffer):
                return files.pread(fd, length, at)
            got = files.pread_into(fd, buffer, at)
            return memoryview(buffer)[:got]

        try:
            return span.read(pread)
        except ShardMismatch:
            return None
        finally:
            files.close(fd)

    def read_at_cached_location(self, shard: ShardId, length: int) -> Buffer | None:
        """The first bytes of a shard from where `find` found it before, if it is still there and in
        memory. Raises OSError.

        Segments are compacted, and their numbers may come again: so the record is read from its
        beginning, which names the shard. One that was damaged there and lies elsewhere since is found
        after `forget`.
        """
        key = shard_key(shard.blob, shard.index)
        place = self._locations.get(key)
        if place is None:
            return None
        path, offset, start, shard_length, begins_with = place
        size = start + min(length, shard_length)
        try:
            fd = self._descriptor(path)
            data = None if fd < 0 else self._files.pread_cached(fd, size, offset)
        except FileNotFoundError:
            data = b""
        if data is None:
            return None
        view = memoryview(data)
        if bytes(view[: len(begins_with)]) == begins_with:
            return view[start:]
        del self._locations[key]
        self._fds.drop(path)
        return None

    def _descriptor(self, path: str) -> int:
        """Valid until the next call; -1 when the disk would have to be asked for it. Raises OSError."""
        fd = self._fds.get(path)
        if fd < 0 and (fd := open_if_cached(path)) >= 0:
            self._fds.add(path, fd)
        return fd

    def forget(self, shard: ShardId) -> None:
        """Look for it in the index the next time."""
        self._locations.pop(shard_key(shard.blob, shard.index), None)

    def _remember(self, key: bytes, span: ShardSpan, entry: IndexEntry) -> None:
        if entry.envelope_length > _ENVELOPE_SIZE_BYTES_MAX:
            return
        places = self._locations
        if len(places) >= CACHED_LOCATIONS_MAX:
            del places[next(iter(places))]
        start = HEADER_SIZE_BYTES + entry.envelope_length
        places[key] = _CachedLocation(span.path, entry.offset, start, entry.length, span.proof)

    def _segment_path(self, segment: int) -> str:
        path = self._paths.get(segment)
        if path is None:
            if len(self._paths) >= CACHED_LOCATIONS_MAX:
                self._paths.clear()
            path = f"{self.root}/{SEGMENTS}/{segment_name(segment)}"
            self._paths[segment] = path
        return path

    def release_deleted(self) -> None:
        """Let go of files that were deleted since they were read, apart: the last who closes a file
        waits until its space is free. Raises OSError."""
        for fd in self._fds.take_deleted():
            self.calls.run_detached(partial(self._files.close, fd))

    def close(self) -> None:
        """Give connection and descriptors back."""
        self._fds.close()
        index, self._index = self._index, None
        if index is not None:
            index.close()


class LocalNodeClient(NodeClient):
    """NodePort for gateways on the node's own host."""

    def __init__(self, rpc: RpcClient) -> None:
        super().__init__(rpc)
        self._files = RealFiles()
        self._threads = ThreadOffload(READ_THREADS, waits=False)
        self._drives: dict[DriveId, _LocalDrive] = {}
        self._needs_refresh = True
        self.direct_reads: dict[DriveId, DirectReadStats] = {}
        """What was read without the owner, by drive."""

    def get_now(self, reads: Sequence[GetShard]) -> tuple[Buffer | None, ...]:
        """What can be read without waiting; None: ask with `get`. Never raises."""
        return tuple([self._read_now(read) for read in reads])

    def forget(self, drive: DriveId, shard: ShardId) -> None:
        """What was read of the shard fails its checksum: look for it anew."""
        if (known := self._drives.get(drive)) is not None:
            known.forget(shard)

    async def get(self, reads: Sequence[GetShard]) -> tuple[Buffer | Outcome, ...]:
        """See NodePort."""
        if self._needs_refresh:
            await self.reports()
        by_drive: dict[DriveId, list[int]] = {}
        for position, read in enumerate(reads):
            if read.length <= DIRECT_READ_SIZE_BYTES_MAX and read.drive in self._drives:
                by_drive.setdefault(read.drive, []).append(position)
        parts = [
            (drive_id, positions[start : start + READ_BATCH_SIZE])
            for drive_id, positions in by_drive.items()
            for start in range(0, len(positions), READ_BATCH_SIZE)
        ]
        found = await asyncio.gather(
            *[self._read_in_thread(drive_id, [reads[p] for p in part]) for drive_id, part in parts]
        )
        results: list[Any] = [None] * len(reads)
        for (_, part), one in zip(parts, found, strict=True):
            for position, data in zip(part, one, strict=True):
                results[position] = data
        left = [position for position, result in enumerate(results) if result is None]
        if left:
            answers = await super().get([reads[position] for position in left])
            for position, answer in zip(left, answers, strict=True):
                results[position] = answer
        return tuple(results)

    def _read_now(self, read: GetShard) -> Buffer | None:
        drive = self._drives.get(read.drive)
        if drive is None:
            self._needs_refresh = True
            return None
        began = monotonic()
        data: Buffer | None = None
        try:
            if not read.offset:
                data = drive.read_at_cached_location(read.shard, read.length)
            if data is None:
                data = drive.read(read.shard, read.offset, read.length)
        except (FileNotFoundError, ShardMismatch):
            return None  # deleted, compacted, damaged, or the folder is gone: the owner knows
        except _LOCAL_READ_ERRORS:
            self._disable_direct_reads(read.drive, drive)
            return None
        if data is not None:
            drive.counts.add(1, len(data), monotonic() - began)
        return data

    async def _read_in_thread(
        self, drive_id: DriveId, reads: Sequence[GetShard]
    ) -> Sequence[Buffer | None]:
        """One thread reads them in turn."""
        drive = self._drives.get(drive_id)
        if drive is None:  # given up meanwhile
            return [None] * len(reads)
        began = monotonic()
        try:
            spans = [drive.find_plausible(read) for read in reads]

            # Made here: what threads allocate lies in an arena of theirs, which keeps what others free.
            places = [
                None if span is None else (span, allocate_buffer(span.skip + span.length))
                for span in spans
            ]

            def work() -> list[Buffer | None]:
                return [None if place is None else drive.read_span(*place) for place in places]

            found = await drive.calls("a read", work)
        except _LOCAL_READ_ERRORS:
            self._disable_direct_reads(drive_id, drive)
            return [None] * len(reads)
        sizes = [len(data) for data in found if data is not None]
        drive.counts.add(len(sizes), sum(sizes), monotonic() - began)
        return found

    def _disable_direct_reads(self, drive_id: DriveId, drive: _LocalDrive) -> None:
        """Leave this drive to its owner until its next report."""
        if self._drives.get(drive_id) is drive:
            self._drop(drive_id)
        self._needs_refresh = True

    async def reports(self) -> tuple[DriveReport, ...]:
        """See NodePort. Also where this client learns where drives lie."""
        reports = await super().reports()
        self._needs_refresh = False
        readable = {r.drive: r.path for r in reports if r.condition in READABLE}
        for drive_id, drive in list(self._drives.items()):
            if readable.get(drive_id) != drive.root:
                self._drop(drive_id)
        for drive_id, path in readable.items():
            if drive_id not in self._drives and self._is_local(drive_id, path):
                try:
                    counts = self.direct_reads.setdefault(drive_id, DirectReadStats())
                    # A read that is late raises, and is dealt with where it does.
                    apart = BlockingCalls(self._threads, lambda _: None, READ_TIMEOUT_SECONDS)
                    self._drives[drive_id] = _LocalDrive(path, self._files, counts, apart)
                except sqlite3.Error:  # not on this host, or just going
                    continue
        self._release_deleted()
        return reports

    def _release_deleted(self) -> None:
        """One drive at each report: all have their turn."""
        if not self._drives:
            return
        drive_id = next(iter(self._drives))
        drive = self._drives[drive_id] = self._drives.pop(drive_id)
        try:
            drive.release_deleted()
        except OSError:
            self._disable_direct_reads(drive_id, drive)

    def _is_local(self, drive_id: DriveId, path: str) -> bool:
        """Whether that folder is this drive. On one machine there is no other."""
        return True

    def _drop(self, drive_id: DriveId) -> None:
        self._drives.pop(drive_id).close()

    async def close(self) -> None:
        """See NodePort."""
        for drive_id in list(self._drives):
            self._drop(drive_id)
        self._threads.close()
        await super().close()


class SameHostNodeClient(LocalNodeClient):
    """NodePort over TCP for a process that runs under the node's own kernel, though maybe in another
    container or as another user: only drives whose folder is there, bears the drive's identity and
    can be written are reached by their files, the others over the wire."""

    async def open(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, background: bool = False
    ) -> tuple[StagedShard | Outcome, ...]:
        """See NodePort."""
        return tuple(
            [
                msgspec.structs.replace(opened, path="")
                if isinstance(opened, StagedShard) and opened.drive not in self._drives
                else opened
                for opened in await super().open(shards, background=background)
            ]
        )

    def _is_local(self, drive_id: DriveId, path: str) -> bool:
        try:
            identity = read_identity(self._files, path)
        except (OSError, DriveRejected):
            return False
        return (
            identity is not None
            and identity.drive == drive_id
            and os.access(f"{path}/{TMP}", os.W_OK | os.X_OK)
        )
