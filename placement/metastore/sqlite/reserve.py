"""Disk space reserved for the embedded metastore, so that a full disk does not stop starts and
deletes.

A file beside the database holds some space. It is given up when nothing else is free: what is freed
then serves transactions that delete, and nothing else, until there is plenty of space again.
"""

import asyncio
import contextlib
import logging
import os
import tempfile
from collections.abc import Callable

from placement.errors import NO_SPACE_ERRNOS
from placement.metastore.interface import DeleteRange, Txn

_log = logging.getLogger("ostraka.metadata")

RESERVE_SIZE_BYTES = 4 << 20
SCARCE_SIZE_BYTES = 1 << 20
"""With less free than this the reserve is given up."""
PLENTY_SIZE_BYTES = 32 << 20
"""With so much free it is made, and all transactions are taken again."""
MEASURE_SECONDS = 1.0
"""How often a full disk is measured, when somebody writes."""
PROBE_INTERVAL_SECONDS = 5.0
"""So much later when only a trial tells: the disk has room, and does not take what is written."""


class SpaceReserve:
    """The reserve of one database file. On filesystems that compress zeros it holds little."""

    def __init__(self, database: str) -> None:
        self._path = database + ".reserve"
        self._directory = os.path.dirname(os.path.abspath(database))

    @property
    def is_held(self) -> bool:
        """Whether it is there, whole."""
        try:
            return os.stat(self._path).st_size >= RESERVE_SIZE_BYTES
        except OSError:
            return False

    def free_bytes(self) -> int:
        """What is free beside it. Raises OSError."""
        facts = os.statvfs(self._directory)
        return facts.f_bavail * facts.f_frsize

    def has_plenty(self) -> bool:
        """Whether a file may take `PLENTY_SIZE_BYTES`; found out by making one."""
        return self._try_allocate(PLENTY_SIZE_BYTES) is None

    def is_used_up(self) -> bool:
        """Whether there is no room for a small file either, as where a quota is used up: of that the free space
        says nothing."""
        refusal = self._try_allocate(SCARCE_SIZE_BYTES)
        return refusal is not None and refusal.errno in NO_SPACE_ERRNOS

    def _try_allocate(self, size_bytes: int) -> OSError | None:
        try:
            with tempfile.TemporaryFile(dir=self._directory) as trial:
                os.posix_fallocate(trial.fileno(), 0, size_bytes)
        except OSError as error:
            return error
        return None

    def release(self) -> None:
        """Give its space up."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._path)
            _log.warning("the reserve of the metadata's disk was given up: only deletes are taken")

    def make(self, room_bytes: int = PLENTY_SIZE_BYTES) -> None:
        """Hold it again, if so much is free. A disk that refuses leaves us without, which is no
        error."""
        try:
            if self.is_held or self.free_bytes() < room_bytes:
                return
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                os.posix_fallocate(descriptor, 0, RESERVE_SIZE_BYTES)
            finally:
                os.close(descriptor)
        except OSError as error:
            _log.info("no reserve can be made: %s", error)
            with contextlib.suppress(OSError):
                os.unlink(self._path)


def may_free_space(txn: Txn) -> bool:
    """Whether it may delete: then it leads to more space, whatever it writes on the way."""
    return any(
        isinstance(operation, DeleteRange)
        or (isinstance(operation, Txn) and may_free_space(operation))
        for operation in txn.success
    )


class SpaceMonitor:
    """Whether the metadata's disk takes more than deletes. Belongs to the owner's loop."""

    def __init__(self, reserve: SpaceReserve, make_reserve: Callable[[], None]) -> None:
        """`make_reserve` is called when there is room for it again. Raises OSError."""
        self.reserve = reserve
        self._make_reserve = make_reserve
        self._now = asyncio.get_running_loop().time
        self._measured_at = self._now()
        self.is_full = False
        """SQLite was refused space, and has written nothing since."""
        self.is_scarce = reserve.free_bytes() < SCARCE_SIZE_BYTES or reserve.is_used_up()
        if self.is_scarce:
            reserve.release()

    def accepts(self, txn: Txn) -> bool:
        """Whether a transaction may be tried."""
        return not self.is_scarce or not self._is_still_scarce() or may_free_space(txn)

    def mark_full(self, error: BaseException | None) -> None:
        """SQLite was refused space."""
        if not self.is_full:
            _log.error("no metadata can be written: %s", error)
        self.is_scarce = self.is_full = True
        self._measured_at = -MEASURE_SECONDS  # a quota may be full, and the disk not: look now
        self.reserve.release()

    def _is_still_scarce(self) -> bool:
        """Look, now and then, whether there is plenty of space again."""
        now = self._now()
        if now - self._measured_at < MEASURE_SECONDS:
            return True
        self._measured_at = now
        try:
            if self.reserve.free_bytes() < PLENTY_SIZE_BYTES:
                return True
        except OSError:
            return True
        # Of a quota that is used up the free space says nothing.
        self.is_scarce = not self.reserve.has_plenty()
        if self.is_scarce:
            self._measured_at = now + PROBE_INTERVAL_SECONDS
        else:
            self.is_full = False
            _log.warning("the metadata's disk has room again")
            self._make_reserve()
        return self.is_scarce
