"""Disk space reserved for the embedded metastore, so that it can start and delete on a full disk.

A file next to the database holds the space and is deleted when nothing else is free. From then on,
only transactions that delete are accepted, until there is plenty of space again.
"""

import asyncio
import contextlib
import logging
import os
import tempfile
from collections.abc import Callable

from placement.errors import NO_SPACE_ERRNOS
from placement.metastore.interface import DeleteRange, Txn
from placement.runtime.system_calls import allocate_space

_log = logging.getLogger("ostraka.metadata")

RESERVE_SIZE_BYTES = 4 << 20
LOW_FREE_SPACE_BYTES = 1 << 20
"""The file that reserves disk space is deleted when fewer bytes than this are free."""
RECOVERED_FREE_BYTES = 32 << 20
"""With this much free space, the reserve is recreated and all transactions are accepted again."""
SPACE_CHECK_INTERVAL_SECONDS = 1.0
"""The minimum interval between free space checks on a full disk. Writes trigger the checks."""
PROBE_INTERVAL_SECONDS = 5.0
"""The extra delay before the next check if a disk with free space fails a test allocation."""


class SpaceReserve:
    """Reserves disk space for a database. It reserves little if zeros are compressed."""

    def __init__(self, database: str) -> None:
        self._path = database + ".reserve"
        self._directory = os.path.dirname(os.path.abspath(database))

    @property
    def is_held(self) -> bool:
        try:
            return os.stat(self._path).st_size >= RESERVE_SIZE_BYTES
        except OSError:
            return False

    def free_bytes(self) -> int:
        """Return the free space on the database's file system. Raises OSError."""
        usage = os.statvfs(self._directory)
        return usage.f_bavail * usage.f_frsize

    def can_allocate_test_file(self) -> bool:
        """Return whether a test file of `RECOVERED_FREE_BYTES` can be allocated."""
        return self._try_allocate(RECOVERED_FREE_BYTES) is None

    def is_disk_full(self) -> bool:
        """Return whether allocating a small file fails, which also detects an exhausted quota."""
        error = self._try_allocate(LOW_FREE_SPACE_BYTES)
        return error is not None and error.errno in NO_SPACE_ERRNOS

    def _try_allocate(self, size_bytes: int) -> OSError | None:
        try:
            with tempfile.TemporaryFile(dir=self._directory) as trial:
                allocate_space(trial.fileno(), size_bytes)
        except OSError as error:
            return error
        return None

    def release(self) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._path)
            _log.warning(
                "the metadata disk is full: its reserve was released, and only deletes are accepted"
            )

    def make(self, room_bytes: int = RECOVERED_FREE_BYTES) -> None:
        """Create the reserve file if `room_bytes` are free. A failure is only logged."""
        try:
            if self.is_held or self.free_bytes() < room_bytes:
                return
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                allocate_space(descriptor, RESERVE_SIZE_BYTES)
            finally:
                os.close(descriptor)
        except OSError as error:
            _log.info("cannot reserve disk space for the metadata: %s", error)
            with contextlib.suppress(OSError):
                os.unlink(self._path)


def may_free_space(txn: Txn) -> bool:
    """Return whether a transaction may delete keys, which is assumed to free space overall."""
    return any(
        isinstance(operation, DeleteRange)
        or (isinstance(operation, Txn) and may_free_space(operation))
        for operation in txn.success
    )


class SpaceMonitor:
    """Tracks whether the metadata disk is full and takes only deletes. Not thread-safe."""

    def __init__(self, reserve: SpaceReserve, make_reserve: Callable[[], None]) -> None:
        """Measure the disk. `make_reserve` is called when space is free again. Raises OSError."""
        self.reserve = reserve
        self._make_reserve = make_reserve
        self._now = asyncio.get_running_loop().time
        self._measured_at = self._now()
        self.is_full = False
        """Whether SQLite ran out of space and has not committed anything since."""
        self.is_scarce = reserve.free_bytes() < LOW_FREE_SPACE_BYTES or reserve.is_disk_full()
        if self.is_scarce:
            reserve.release()

    def accepts(self, txn: Txn) -> bool:
        """Return whether the disk has enough space to attempt the transaction."""
        return not self.is_scarce or not self._is_space_still_low() or may_free_space(txn)

    def mark_full(self, error: BaseException | None) -> None:
        """Record that SQLite ran out of space, and free the reserved disk space."""
        if not self.is_full:
            _log.error("cannot write metadata: %s", error)
        self.is_scarce = self.is_full = True
        self._measured_at = -SPACE_CHECK_INTERVAL_SECONDS  # check at once: the cause may be a quota
        self.reserve.release()

    def _is_space_still_low(self) -> bool:
        """Return whether space is still low, as measured once per `SPACE_CHECK_INTERVAL_SECONDS`."""
        now = self._now()
        if now - self._measured_at < SPACE_CHECK_INTERVAL_SECONDS:
            return True
        self._measured_at = now
        try:
            if self.reserve.free_bytes() < RECOVERED_FREE_BYTES:
                return True
        except OSError:
            return True
        # Free space does not show an exhausted quota.
        self.is_scarce = not self.reserve.can_allocate_test_file()
        if self.is_scarce:
            self._measured_at = now + PROBE_INTERVAL_SECONDS
        else:
            self.is_full = False
            _log.warning("the metadata disk has free space again")
            self._make_reserve()
        return self.is_scarce
