"""A drive's segment files. Records are appended to the active segment, into space prewritten with
zeros.

Prewriting makes flushes cheap: the file's size and extents are settled before the data arrives, so
fdatasync needs no journal commit. It runs in a thread, in steps that keep disk usage close to the
amount of data. A range is never appended to while it is being prewritten.
"""

import asyncio
import errno
import logging
import os
from collections.abc import Callable, Sequence

from placement.buffer import Buffer
from placement.errors import NO_SPACE_ERRNOS
from placement.ids import DriveId
from storage_node.formats.layout import SEGMENTS
from storage_node.formats.segment_record import SEGMENT_HEADER_SIZE_BYTES, encode_segment_header
from storage_node.io.files import FileLayer, fsync_directory
from storage_node.io.offload import BlockingExecutor

log = logging.getLogger("ostraka.drive")

SEGMENT_SIZE_BYTES = 64 << 20
PREWRITE_SIZE_BYTES = 4 << 20
PREWRITE_SIZE_BYTES_MIN = 256 << 10
"""The least segment space zeroed in advance. It grows with use, so idle drives write little."""

_ZEROS = bytes(1 << 20)
_SUFFIX = ".seg"


def segment_name(segment: int) -> str:
    return f"{segment:08x}{_SUFFIX}"


def segment_path(root: str, segment: int) -> str:
    return f"{root}/{SEGMENTS}/{segment_name(segment)}"


def list_segments(files: FileLayer, directory: str) -> list[int]:
    """Return the ids of the segments in a directory, in ascending order."""
    ids = []
    for name in files.listdir(directory):
        stem = name.removesuffix(_SUFFIX)
        if name.endswith(_SUFFIX) and len(stem) == 8:
            try:
                ids.append(int(stem, 16))
            except ValueError:
                log.warning("%s/%s is not a segment file; ignoring it", directory, name)
    return sorted(ids)


def remove_segment(files: FileLayer, root: str, segment: int) -> None:
    """Delete a segment file durably. Raises OSError.

    The index forgets the segment next, and would be invalid if a power cut brought the file back.
    """
    directory = f"{root}/{SEGMENTS}"
    files.unlink(f"{directory}/{segment_name(segment)}")
    fsync_directory(files, directory)


class ActiveSegment:
    """The segment being appended to. The range from `position` to `prewritten` is zero-filled."""

    __slots__ = ("fd", "id", "position", "prewritten")

    def __init__(self, segment: int, fd: int, position: int, prewritten: int) -> None:
        self.id = segment
        self.fd = fd
        self.position = position
        self.prewritten = prewritten


class SegmentLog:
    """Appends records to a drive's active segment, and starts a new one when it is full."""

    def __init__(
        self,
        files: FileLayer,
        directory: str,
        drive: DriveId,
        offload: BlockingExecutor,
        on_error: Callable[[OSError], None],
        *,
        next_segment: int,
        active: ActiveSegment | None = None,
        segment_size_bytes: int = SEGMENT_SIZE_BYTES,
        prewrite_size_bytes: int = PREWRITE_SIZE_BYTES,
    ) -> None:
        """Continue appending to `active` if given. Otherwise the first append creates
        `next_segment`.
        """
        self.active = active
        self._files = files
        self._directory = directory
        self._drive = drive
        self._offload = offload
        self._on_error = on_error
        self._next_segment = next_segment
        self._segment_size_bytes = segment_size_bytes
        self._prewrite_size_bytes_max = prewrite_size_bytes
        self._appended_bytes = 0
        self._prewriting = False
        self._waiters: list[asyncio.Future[None]] = []
        self._closed = False
        self.on_sealed: Callable[[int, int], None] = lambda segment, end: None

    def has_room(self, size_bytes: int) -> bool:
        active = self.active
        if active is None:
            return False
        end = active.position + size_bytes
        if end > self._segment_size_bytes and active.position > SEGMENT_HEADER_SIZE_BYTES:
            return False
        return not self._prewriting or end <= active.prewritten

    async def make_room(self, size_bytes: int) -> None:
        """Wait until `size_bytes` can be appended, in a new segment if needed. Raises OSError."""
        while not self.has_room(size_bytes):
            active = self.active
            if self._prewriting:
                # Also wait before sealing, which truncates the file that is being prewritten.
                await self._wait_for_prewrite()
            elif active is None or active.position + size_bytes > self._segment_size_bytes:
                await self._start_next_segment()

    def append(self, buffers: Sequence[Buffer], size_bytes: int) -> None:
        """Append buffers to the active segment. On OSError, the position is unchanged."""
        active = self.active
        assert active is not None
        self._files.pwritev(active.fd, buffers, active.position)
        active.position += size_bytes
        self._appended_bytes += size_bytes
        if active.prewritten - active.position < self._prewrite_size_bytes:
            self._prewrite(active)

    @property
    def _prewrite_size_bytes(self) -> int:
        return min(
            max(self._appended_bytes, PREWRITE_SIZE_BYTES_MIN), self._prewrite_size_bytes_max
        )

    def _prewrite(self, active: ActiveSegment) -> None:
        start = max(active.prewritten, active.position)
        end = min(start + self._prewrite_size_bytes, self._segment_size_bytes)
        if self._prewriting or start >= end:
            return
        self._prewriting = True
        active.prewritten = start

        def work() -> None:
            # Use a separate descriptor. Linux reports a writeback error once per descriptor, so an
            # error consumed here would be hidden from the commit group whose records were lost.
            fd = self._files.open(f"{self._directory}/{segment_name(active.id)}", os.O_RDWR)
            try:
                for at in range(start, end, len(_ZEROS)):
                    self._files.pwritev(fd, [_ZEROS[: end - at]], at)
                self._files.fdatasync(fd)
            finally:
                self._files.close(fd)

        self._offload(work).add_done_callback(
            lambda future: self._on_prewritten(active, end, future)
        )

    def _on_prewritten(self, active: ActiveSegment, end: int, future: asyncio.Future[None]) -> None:
        self._prewriting = False
        error = future.exception()
        if error is None:
            active.prewritten = end
        elif isinstance(error, OSError):
            if error.errno not in NO_SPACE_ERRNOS:
                self._on_error(error)
            # On a full disk, appending continues without prewriting for as long as it can.
        else:
            raise error
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def _wait_for_prewrite(self) -> None:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        await waiter

    async def _start_next_segment(self) -> None:
        sealed, segment = self.active, self._next_segment
        self._next_segment += 1

        def work() -> int:
            if sealed is not None:
                self._files.ftruncate(sealed.fd, sealed.position)
                # Zeros at the end of a sealed segment would look like lost records.
                self._files.fdatasync(sealed.fd)
                self._files.close(sealed.fd)
            path = f"{self._directory}/{segment_name(segment)}"
            fd = self._files.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
            try:
                self._files.pwritev(fd, [encode_segment_header(self._drive, segment)], 0)
            except OSError:  # on a full disk, each attempt would leave a file behind
                self._files.close(fd)
                self._files.unlink(path)
                raise
            fsync_directory(self._files, self._directory)
            return fd

        if sealed is not None:
            self.active = None
            self.on_sealed(sealed.id, sealed.position)
        fd = await self._offload(work)
        if self._closed:  # the drive failed in the meantime
            self._files.close(fd)
            raise OSError(errno.EBADF, "the segment log is closed")
        self.active = ActiveSegment(
            segment, fd, SEGMENT_HEADER_SIZE_BYTES, SEGMENT_HEADER_SIZE_BYTES
        )

    async def close(self, cut: Callable[[int], int] | None = None) -> None:
        """Wait until space preallocation has finished, and close the active segment.

        If `cut` is given, truncate the segment to the length that `cut` returns for its id.
        """
        self._closed = True
        while self._prewriting:
            await self._wait_for_prewrite()
        if self.active is None:
            return
        fd, segment, self.active = self.active.fd, self.active.id, None

        def work() -> None:
            try:
                if cut is not None:
                    self._files.ftruncate(fd, cut(segment))
            except OSError as error:
                log.warning(
                    "cannot truncate %s/%s: %s", self._directory, segment_name(segment), error
                )
            finally:
                self._files.close(fd)

        await self._offload(work)
