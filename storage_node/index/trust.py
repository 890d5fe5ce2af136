"""What a drive's index can be believed of when it is opened.

At first SQLite never waits for the disk, and a power cut may leave anything. Once all of the file was
flushed, SQLite orders what it writes by flushes: then a power cut leaves the index as it was after some
earlier write-back, and the segments tell the rest. Its log is flushed every few seconds, which bounds
how much that is.

The row `boot` of the index names the boot of the machine whose page cache has all that was written
and, once the file is ordered, the drive. Earlier programs take such a row for another boot's. Where the
disk may not have taken all of it, `SUSPECT_PREFIX` stands before: in that boot the page cache may show what is not
there.
"""

import logging
from contextlib import suppress
from enum import Enum

from placement.ids import DriveId
from placement.runtime.clock import Clock
from storage_node.formats.layout import INDEX_NAME
from storage_node.index.index import IndexDamaged, IndexFull, ShardIndex
from storage_node.io.files import FileLayer, FileStatus

FLUSH_SECONDS = 4.0
"""After a power cut about as much is read again as was written in this time."""
_ROW = "boot"
SUSPECT_PREFIX = "!"

log = logging.getLogger("ostraka.drive")


class IndexTrust(Enum):
    """How much of what was written to an index is there."""

    NONE = 0
    EARLIER = 1
    """What was written up to some moment; its entries are to be counted, should the disk have lied."""
    WHOLE = 2


def make_boot_name(boot_id: str, root: FileStatus) -> str:
    """What names the time for which the page cache of a drive lives: the machine's boot, and the device
    that the folder is on. A disk that dropped out and came back is another device, mostly."""
    return f"{boot_id} {root.st_dev}" if boot_id else ""


def assess_trust(index: ShardIndex, boot: str, drive: DriveId, *, clean: bool) -> IndexTrust:
    """How far to believe an index that is there; NONE: not after a crash of the machine. `clean`: it was closed
    whole. Raises IndexDamaged."""
    written = index.meta(_ROW)
    if written is None:
        raise IndexDamaged("it was emptied, or never finished")
    its_boot, _, its_drive = written.decode("ascii", "replace").partition("/")
    if its_drive not in ("", drive.hex()):
        raise IndexDamaged("it is another drive's")
    if boot and its_boot == SUSPECT_PREFIX + boot:
        raise IndexDamaged("some of it may never have been stored")
    if its_drive:
        index.enable_ordered_writes()
    if clean or _is_same_boot(its_boot, boot):
        return IndexTrust.WHOLE
    return IndexTrust.EARLIER if its_drive else IndexTrust.NONE


def _is_same_boot(written: str, boot: str) -> bool:
    """Version 0.1.0 wrote the machine's boot alone."""
    return bool(written) and written in (boot, boot.partition(" ")[0])


def record_trust(index: ShardIndex, boot: str, drive: DriveId) -> None:
    """Have the index believed: wholly for the rest of this boot, and later if its file is ordered. Raises
    IndexDamaged and IndexFull."""
    index.set_meta(
        _ROW, f"{boot}/{drive.hex()}".encode() if index.has_ordered_writes else boot.encode()
    )


class IndexFlusher:
    """Those of one drive's index. For the thread that writes it back."""

    def __init__(
        self, files: FileLayer, root: str, index: ShardIndex, drive: DriveId, clock: Clock
    ) -> None:
        self._files = files
        self._path = f"{root}/{INDEX_NAME}"
        self._index = index
        self._drive = drive
        self._clock = clock
        self._flushed_at = clock.monotonic()
        self._index_fd: int | None = None

    def after_write_back(self, boot: str | None, *, at_once: bool) -> None:
        """`boot`: from now on the index is to be believed, in this boot at least. `at_once`: what was
        written back must be on stable storage. Raises IndexDamaged and IndexFull."""
        index = self._index
        if boot is not None:
            record_trust(index, boot, self._drive)
        if not index.has_ordered_writes:
            if index.is_counted:
                self._enable_ordered_writes()
        elif at_once or self._clock.monotonic() - self._flushed_at >= FLUSH_SECONDS:
            self._flush(f"{self._path}-wal")
            self._flushed_at = self._clock.monotonic()

    def _enable_ordered_writes(self) -> None:
        index = self._index
        boot = index.meta(_ROW)
        if boot is None:
            return
        index.enable_ordered_writes()
        self.flush()
        record_trust(index, boot.decode("ascii", "replace"), self._drive)

    def flush(self) -> None:
        """Put all that was written to the index on stable storage. Raises IndexDamaged."""
        self._flush(f"{self._path}-wal")
        self._flush(self._path)

    def flush_after_failure(self, boot: str, *, is_suspect: bool) -> bool:
        """The drive has failed: whether all of the index is on stable storage. Otherwise it tells the next process
        of this boot. `is_suspect`: that is known already."""
        try:
            if not is_suspect:
                self.flush()
                return True
        except IndexDamaged as error:
            log.warning("%s: %s", self._path, error)
        with suppress(IndexDamaged, IndexFull):
            record_trust(self._index, SUSPECT_PREFIX + boot, self._drive)
        return False

    def _flush(self, path: str) -> None:
        files = self._files
        try:
            if path == self._path:
                files.fdatasync(self._open_index())
                return
            fd = files.open(path, 0)  # SQLite holds no lock on the write-ahead log
            try:
                files.fdatasync(fd)
            finally:
                files.close(fd)
        except OSError as error:
            # What it was to store may be lost, and no later flush would tell.
            raise IndexDamaged(f"it could not be flushed: {error}") from error

    def _open_index(self) -> int:
        """Return a descriptor of the index file that stays open as long as the index."""
        if self._index_fd is None:
            self._index_fd = self._files.open(self._path, 0)
            self._index.call_after_close(self._close_index)
        return self._index_fd

    def _close_index(self) -> None:
        fd, self._index_fd = self._index_fd, None
        assert fd is not None
        self._files.close(fd)
