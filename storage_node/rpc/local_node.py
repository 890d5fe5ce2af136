"""A client for a node on the same host, which reads shards directly from the drives.

The client looks shards up through a read-only connection to each drive's index, and reads segments
and shard files through cached descriptors. If a shard is not found or anything looks wrong, it
falls back to RPC, because only the node knows about recent index changes and failed drives. Cached
data is read inline and the rest in threads, so a slow disk delays only its own readers. The caller
must verify all data, as with any read.
"""

import asyncio
import os
import sqlite3
import threading
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from time import monotonic

import msgspec

from placement.buffer import Buffer
from placement.ids import DriveId
from placement.rpc.client import RpcClient
from placement.runtime.system_calls import open_if_cached
from placement.runtime.uninitialized_memory import allocate_buffer
from storage_node.drive.segments import segment_path
from storage_node.formats.identity import DriveRejected, read_identity
from storage_node.formats.layout import INDEX_NAME, TMP, shard_file_path
from storage_node.formats.segment_record import HEADER_SIZE_BYTES, encode_record_prefix, shard_key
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
    DriveReport,
    GetShardRequest,
    LocalNodeReader,
    ShardId,
    ShardOutcome,
    StagedShard,
)
from storage_node.io.blocking_calls import BlockingCallRunner
from storage_node.io.fd_cache import FdCache
from storage_node.io.files import OsFileLayer
from storage_node.io.offload import ThreadBlockingExecutor
from storage_node.rpc import wire
from storage_node.rpc.client import NodeClient
from storage_node.rpc.direct_read_notices import DirectReadNotices

OPEN_FILES_PER_DRIVE_MAX = 32
"""The most descriptors cached per drive."""
DIRECT_READ_SIZE_BYTES_MAX = 2 << 20
CACHED_LOCATIONS_MAX = 4096
"""The most shard locations cached per drive, which take about 2 MiB."""
READ_THREADS = 256
"""The most read threads per process. One drive occupies at most `CALLS_MAX` of them."""
READ_TIMEOUT_SECONDS = 20.0
"""The timeout of a direct read, after which the client falls back to RPC."""
_SELECT_SHARD_ENTRY = "SELECT entry FROM shards WHERE key = ?"
_LOCAL_READ_ERRORS = (OSError, *CORRUPTION_ERRORS, IndexDamaged)


@dataclass(slots=True)
class DirectReadStats:
    """Counts the reads that this process made directly from one drive."""

    reads: int = 0
    read_bytes: int = 0
    seconds: float = 0.0

    def add(self, read_bytes: int, seconds: float) -> None:
        self.reads += 1
        self.read_bytes += read_bytes
        self.seconds += seconds


class _RecordLocation(msgspec.Struct, frozen=True, gc=False):
    """The location of a shard in a segment.

    The record is at `offset` and starts with `begins_with`. The shard's bytes begin `start` bytes
    into the record.
    """

    path: str
    offset: int
    start: int
    length: int
    begins_with: bytes


class _LocalDrive:
    """Read-only access to the index and files of one drive on this host."""

    def __init__(
        self, root: str, files: OsFileLayer, counts: DirectReadStats, calls: BlockingCallRunner
    ) -> None:
        self.root = root
        self.counts = counts
        self._calls = calls
        self._files = files
        self._fds = FdCache(files, OPEN_FILES_PER_DRIVE_MAX, self._close_descriptor)
        self._locations: OrderedDict[bytes, _RecordLocation] = OrderedDict()
        self._paths: dict[int, str] = {}
        self._index: sqlite3.Connection | None = open_reader(
            f"{root}/{INDEX_NAME}", timeout_seconds=0.05
        )

    def read(self, shard: ShardId, offset: int, length: int) -> Buffer | None:
        """Read part of a shard if it is in the page cache.

        If the shard was damaged and rewritten elsewhere, call `forget` first. Raises OSError,
        sqlite3.Error and ShardMismatch.
        """
        key = shard_key(shard.blob, shard.index)
        location = self._locations.get(key)
        if location is not None:
            data = self._read_record(location, offset, length)
            if data is not None:
                return data
            del self._locations[key]
        entry = self._find_entry(key)
        if entry is None:
            return None
        if entry.segment and entry.is_plausible:
            return self._read_record(self._cache_location(key, entry), offset, length)
        span = self._locate(shard, entry, offset, length)
        fd, files = self._descriptor(span.path), self._files
        return None if fd < 0 else span.read(lambda length, at: files.pread_cached(fd, length, at))

    def _find_entry(self, key: bytes) -> IndexEntry | None:
        if self._index is None:
            return None
        # For bytes, sqlite3 would first search for an adapter.
        row = self._index.execute(_SELECT_SHARD_ENTRY, (bytearray(key),)).fetchone()
        return None if row is None else decode_entry(row[0])

    def _locate(self, shard: ShardId, entry: IndexEntry, offset: int, length: int) -> ShardSpan:
        segment = entry.segment
        path = self._segment_path(segment) if segment else shard_file_path(self.root, shard)
        return locate_span(path, shard, entry, offset, length)

    async def read_from_disk(self, read: GetShardRequest) -> Buffer | None:
        """Perform a read in a thread, or return None if it must go through the node.

        Raises OSError and sqlite3.Error.
        """
        entry = self._find_entry(shard_key(read.shard.blob, read.shard.index))
        if entry is None or not entry.is_plausible:
            return None
        span = self._locate(read.shard, entry, read.offset, read.length)
        # Allocate on the loop's thread: each worker thread has its own malloc arena, which would
        # retain the freed memory.
        buffer = allocate_buffer(span.read_bytes)

        def read_span(fd: int) -> Buffer | None:
            def pread(length: int, at: int) -> Buffer:
                if at != span.offset or length != len(buffer):
                    return self._files.pread(fd, length, at)
                return memoryview(buffer)[: self._files.pread_into(fd, buffer, at)]

            return span.read(pread)

        try:
            return await self._fds.read_in_thread(
                self._calls, span.path, read_span, is_sequential=not entry.segment
            )
        except FileNotFoundError, ShardMismatch:
            return None  # deleted, compacted, damaged or offline: the node knows which

    def _read_record(self, location: _RecordLocation, offset: int, length: int) -> Buffer | None:
        """Read part of a shard in a segment, or return None if it is not there or not cached.

        Segments are compacted and their ids can be reused, so this checks the record header, which
        names the shard. Raises OSError.
        """
        size = location.start + min(offset + length, location.length)
        try:
            fd = self._descriptor(location.path)
        except FileNotFoundError:
            return None
        data = None if fd < 0 else self._files.pread_cached(fd, size, location.offset)
        if data is None:
            return None
        view, begins_with = memoryview(data), location.begins_with
        if view[: len(begins_with)].tobytes() == begins_with:
            return view[location.start + offset :]
        self._fds.drop(location.path)
        return None

    def _descriptor(self, path: str) -> int:
        """Return a borrowed descriptor, or -1 if opening would need disk I/O. Raises OSError."""
        fd = self._fds.get(path)
        if fd < 0 and (fd := open_if_cached(path)) >= 0:
            self._fds.add(path, fd)
        return fd

    def forget(self, shard: ShardId) -> None:
        self._locations.pop(shard_key(shard.blob, shard.index), None)
        self._fds.drop(shard_file_path(self.root, shard))

    def _cache_location(self, key: bytes, entry: IndexEntry) -> _RecordLocation:
        segment, offset, envelope_length, length, _, _ = entry
        if len(self._locations) >= CACHED_LOCATIONS_MAX:
            self._locations.popitem(last=False)
        location = self._locations[key] = _RecordLocation(
            self._segment_path(segment),
            offset,
            HEADER_SIZE_BYTES + envelope_length,
            length,
            encode_record_prefix(segment, offset, key, envelope_length),
        )
        return location

    def _segment_path(self, segment: int) -> str:
        path = self._paths.get(segment)
        if path is None:
            if len(self._paths) >= CACHED_LOCATIONS_MAX:
                self._paths.clear()
            path = segment_path(self.root, segment)
            self._paths[segment] = path
        return path

    def close_deleted_files(self) -> None:
        self._fds.drop_deleted()

    def _close_descriptor(self, fd: int) -> None:
        """Close a file, in a thread if it is deleted: the last close waits until its space is free."""
        is_linked = False
        with suppress(OSError):  # the disk has failed, so closing may block too
            is_linked = self._files.fstat(fd).st_nlink > 0
        if is_linked:
            self._files.close(fd)
        else:
            threading.Thread(target=self._files.close, args=(fd,), daemon=True).start()

    def close(self) -> None:
        self._fds.close()
        index, self._index = self._index, None
        if index is not None:
            index.close()


class LocalNodeClient(NodeClient):
    """A client for a node on the same host, which reads directly from the drives when it can."""

    def __init__(self, rpc: RpcClient) -> None:
        super().__init__(rpc)
        self._files = OsFileLayer()
        self._threads = ThreadBlockingExecutor(READ_THREADS, waits=False)
        self._drives: dict[DriveId, _LocalDrive] = {}
        self._needs_refresh = True
        self._notices = DirectReadNotices(
            lambda drives: self._call(wire.NodeVerb.CLIENT_READS, wire.encode(drives))
        )
        self.direct_reads: dict[DriveId, DirectReadStats] = {}
        """Statistics of the reads that bypassed the node, by drive."""

    @property
    def local_reader(self) -> LocalNodeReader | None:
        return self

    def try_get_sync(self, read: GetShardRequest) -> Buffer | None:
        """Read a shard from the page cache. Never blocks or raises. On None, call `get`."""
        if not (self.background or self.is_probe):
            self._notices.record_cached_read()
        drive = self._drives.get(read.drive)
        if drive is None:
            self._needs_refresh = True
            return None
        began = monotonic()
        try:
            data = drive.read(read.shard, read.offset, read.length)
        except FileNotFoundError, ShardMismatch:
            return None  # deleted, compacted, damaged or offline: the node knows which
        except _LOCAL_READ_ERRORS:
            self._disable_direct_reads(read.drive, drive)
            return None
        if data is not None:
            drive.counts.add(len(data), monotonic() - began)
        return data

    def forget(self, drive: DriveId, shard: ShardId) -> None:
        """Drop the cached location and descriptor of a shard whose data failed its checksum."""
        if (local_drive := self._drives.get(drive)) is not None:
            local_drive.forget(shard)

    async def get(self, reads: Sequence[GetShardRequest]) -> tuple[Buffer | ShardOutcome, ...]:
        if self.background:  # the node schedules background reads
            return await super().get(reads)
        if self._needs_refresh:
            await self.reports()
        if len(reads) == 1:  # saves creating a task
            found = [await self._read_in_thread(reads[0])]
        else:
            found = await asyncio.gather(*map(self._read_in_thread, reads))
        missed = [read for read, data in zip(reads, found, strict=True) if data is None]
        from_node = iter(await super().get(missed))
        return tuple([next(from_node) if data is None else data for data in found])

    async def _read_in_thread(self, read: GetShardRequest) -> Buffer | None:
        drive = self._drives.get(read.drive)
        if drive is None or read.length > DIRECT_READ_SIZE_BYTES_MAX:
            return None
        if not self.is_probe:
            self._notices.record_disk_read(read.drive)
        began = monotonic()
        try:
            data = await drive.read_from_disk(read)
        except _LOCAL_READ_ERRORS:
            self._disable_direct_reads(read.drive, drive)
            return None
        if data is not None:
            drive.counts.add(len(data), monotonic() - began)
        return data

    def _disable_direct_reads(self, drive_id: DriveId, drive: _LocalDrive) -> None:
        """Send this drive's reads through the node until the next drive report."""
        if self._drives.get(drive_id) is drive:
            self._drop_local_drive(drive_id)
        self._needs_refresh = True

    async def reports(self) -> tuple[DriveReport, ...]:
        """Return the node's drive reports, and update the set of directly readable drives."""
        reports = await super().reports()
        self._needs_refresh = False
        readable = {r.drive: r.path for r in reports if r.condition in READABLE}
        for drive_id, drive in list(self._drives.items()):
            if readable.get(drive_id) != drive.root:
                self._drop_local_drive(drive_id)
        for drive_id, path in readable.items():
            if drive_id not in self._drives and self._is_local(drive_id, path):
                try:
                    counts = self.direct_reads.setdefault(drive_id, DirectReadStats())
                    # A timeout raises in the reader, which handles it.
                    calls = BlockingCallRunner(self._threads, lambda _: None, READ_TIMEOUT_SECONDS)
                    self._drives[drive_id] = _LocalDrive(path, self._files, counts, calls)
                except sqlite3.Error:  # the drive is not on this host, or is going offline
                    continue
        self.close_deleted_files()
        return reports

    def close_deleted_files(self) -> None:
        """Close the deleted files of one drive. Successive calls rotate through the drives."""
        if not self._drives:
            return
        drive_id = next(iter(self._drives))
        drive = self._drives[drive_id] = self._drives.pop(drive_id)
        try:
            drive.close_deleted_files()
        except OSError:
            self._disable_direct_reads(drive_id, drive)

    def _is_local(self, drive_id: DriveId, path: str) -> bool:
        """Return whether this process can access the drive directly at `path`."""
        return True

    def _drop_local_drive(self, drive_id: DriveId) -> None:
        self._drives.pop(drive_id).close()

    async def close(self) -> None:
        for drive_id in list(self._drives):
            self._drop_local_drive(drive_id)
        self._notices.close()
        self._threads.close()
        await super().close()


class SameHostNodeClient(LocalNodeClient):
    """A client for the node that runs on the same machine of `ostraka up`.

    A drive is accessed directly only if its directory is visible, has the right identity and is
    writable. Other drives are accessed over RPC.
    """

    async def open(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, background: bool = False
    ) -> tuple[StagedShard | ShardOutcome, ...]:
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
        except OSError, DriveRejected:
            return False
        return (
            identity is not None
            and identity.drive == drive_id
            and os.access(f"{path}/{TMP}", os.W_OK | os.X_OK)
        )
