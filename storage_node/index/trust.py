"""Decides whether a drive's index is complete, outdated or unusable when it is opened.

A new index is written without flushes, so a power cut may leave it in any state. Once the whole
file has been flushed, SQLite orders its writes. A power cut then leaves the index as it was after
some earlier write-back, and the rest is replayed from the segments. The write-ahead log is flushed
every few seconds, which bounds that replay.

The `boot` row names the machine boot whose page cache holds all writes to the index. Once writes
are ordered it also names the drive; earlier releases read such a row as another boot's. If the disk
may have lost writes, the row starts with `SUSPECT_PREFIX`, because during that boot the page cache
may show data that is not on the disk.
"""

import logging
from contextlib import suppress
from enum import Enum

from placement.ids import DriveId
from placement.runtime.clock import Clock
from storage_node.formats.layout import INDEX_NAME
from storage_node.index.index import IndexDamaged, IndexFull, ShardIndex
from storage_node.index.run_times import RunTimes
from storage_node.io.files import FileLayer, FileStatus

FLUSH_INTERVAL_SECONDS = 4.0
"""The interval between index flushes, which bounds the writes to replay after a power cut."""
_BOOT_ROW_NAME = "boot"
SUSPECT_PREFIX = "!"

log = logging.getLogger("ostraka.drive")


class IndexValidity(Enum):
    """How much of the data written to an index can be assumed to be present."""

    NONE = 0
    EARLIER = 1
    """The index is complete up to some earlier save. Its entries must be counted, in case the disk
    ignored flushes.
    """
    WHOLE = 2


def make_boot_name(boot_id: str, root: FileStatus) -> str:
    """Combine the machine's boot id and the drive's device number into a name.

    The name stays the same as long as the drive's page cache does: a disk that disconnects and
    returns usually gets a new device number.
    """
    return f"{boot_id} {root.st_dev}" if boot_id else ""


def assess_validity(index: ShardIndex, boot: str, drive: DriveId, *, clean: bool) -> IndexValidity:
    """Return whether an existing index is complete, outdated or unusable. Raises IndexDamaged.

    `clean` means that the index was closed cleanly. The result is NONE if the machine crashed
    before `enable_ordered_writes` was called.
    """
    written = index.meta(_BOOT_ROW_NAME)
    if written is None:
        raise IndexDamaged("the index was emptied or never completed")
    stored_boot, _, stored_drive = written.decode("ascii", "replace").partition("/")
    if stored_drive not in ("", drive.hex()):
        raise IndexDamaged("the index belongs to another drive")
    if boot and stored_boot == SUSPECT_PREFIX + boot:
        raise IndexDamaged("some writes to the index may not have reached the disk")
    if stored_drive:
        index.enable_ordered_writes()
    if clean or _is_same_boot(stored_boot, boot):
        return IndexValidity.WHOLE
    return IndexValidity.EARLIER if stored_drive else IndexValidity.NONE


def _is_same_boot(written: str, boot: str) -> bool:
    """Return whether a stored boot id and device number are current. 0.1.0 stored no device."""
    return bool(written) and written in (boot, boot.partition(" ")[0])


def mark_index_valid_until_reboot(index: ShardIndex, boot: str, drive: DriveId) -> None:
    """Record in the index that it is valid until the next reboot.

    After `enable_ordered_writes`, it also remains valid across reboots. Raises IndexDamaged and
    IndexFull.
    """
    index.set_meta(
        _BOOT_ROW_NAME,
        f"{boot}/{drive.hex()}".encode() if index.has_ordered_writes else boot.encode(),
    )


class IndexFlusher:
    """Flushes one drive's index. Use it only from the thread that saves the index's changes."""

    def __init__(
        self,
        files: FileLayer,
        root: str,
        index: ShardIndex,
        drive: DriveId,
        clock: Clock,
        run_times: RunTimes,
    ) -> None:
        self._run_times = run_times
        self._files = files
        self._path = f"{root}/{INDEX_NAME}"
        self._index = index
        self._drive = drive
        self._clock = clock
        self._flushed_at = clock.monotonic()
        self._index_fd: int | None = None

    def after_write_back(self, boot: str | None, *, force: bool) -> None:
        """Flush the index after changes were saved, if a flush is due or `force` is set.

        If `boot` is given, first record the index as valid for that boot. Raises IndexDamaged and
        IndexFull.
        """
        index = self._index
        self._run_times.save()
        if boot is not None:
            mark_index_valid_until_reboot(index, boot, self._drive)
        if not index.has_ordered_writes:
            if index.is_counted:
                self._enable_ordered_writes()
        elif force or self._clock.monotonic() - self._flushed_at >= FLUSH_INTERVAL_SECONDS:
            self._flush(f"{self._path}-wal")
            self._flushed_at = self._clock.monotonic()

    def _enable_ordered_writes(self) -> None:
        index = self._index
        boot = index.meta(_BOOT_ROW_NAME)
        if boot is None:
            return
        index.enable_ordered_writes()
        self.flush()
        mark_index_valid_until_reboot(index, boot.decode("ascii", "replace"), self._drive)

    def flush(self) -> None:
        """Flush the index and its write-ahead log to stable storage. Raises IndexDamaged."""
        self._flush(f"{self._path}-wal")
        self._flush(self._path)

    def flush_after_failure(self, boot: str, *, is_suspect: bool) -> bool:
        """Flush the index of a failed drive, and return whether it is all on stable storage.

        If `is_suspect` is set or the flush fails, the index is marked so that no process trusts it
        before the next reboot.
        """
        try:
            if not is_suspect:
                self.flush()
                return True
        except IndexDamaged as error:
            log.warning("%s: %s", self._path, error)
        with suppress(IndexDamaged, IndexFull):
            mark_index_valid_until_reboot(self._index, SUSPECT_PREFIX + boot, self._drive)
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
            # The data may be lost, and a later flush would not report that.
            raise IndexDamaged(f"the index could not be flushed: {error}") from error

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
