"""The owner's access to its SQLite file: lock, connection, and what waits for the disk."""

import asyncio
import fcntl
import logging
import os
import queue
import sqlite3
import threading
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from placement.errors import MetastoreUnavailable
from placement.metastore.interface import TxnResult
from placement.metastore.sqlite.rows import load_schema

_logger = logging.getLogger("ostraka.metadata")


class TxnPromise(Protocol):
    """Where a transaction's outcome goes, once. A future is one."""

    def done(self) -> bool:
        """Whether nobody waits any more: then it is not applied, if it was not yet."""
        ...

    def set_result(self, result: TxnResult, /) -> None:
        """It is applied and durable."""
        ...

    def set_exception(self, error: Exception, /) -> None:
        """It was refused, or nobody knows."""
        ...


class SpaceUsage(NamedTuple):
    """What the file and its WAL take, what of the file holds something, what they may take before
    the disk is full, and whether it is full now."""

    size_bytes: int
    in_use_bytes: int
    quota_bytes: int
    full: bool


def measure_space(path: str, in_use_bytes: int, *, full: bool) -> SpaceUsage:
    """Raises MetastoreUnavailable."""
    try:
        size = sum([os.stat(file).st_size for file in (path, path + "-wal")])
        free = os.statvfs(path)
    except OSError as error:
        raise MetastoreUnavailable(f"cannot measure {path}: {error}") from error
    return SpaceUsage(size, in_use_bytes, size + free.f_bavail * free.f_frsize, full)


class DiskThread:
    """One thread for what waits for the disk; results come back to the loop in order."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._jobs: queue.SimpleQueue[
            tuple[Callable[[], object], Callable[[BaseException | None], None]] | None
        ] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="metastore-commit", daemon=True)
        self._thread.start()
        self.closed = False

    def run(self, job: Callable[[], object], done: Callable[[BaseException | None], None]) -> None:
        """Run a job; `done` is called on the loop with its error, if any."""
        self._jobs.put((job, done))

    def close(self) -> None:
        """End the thread after its last job."""
        self.closed = True
        self._jobs.put(None)
        self._thread.join()

    def _run(self) -> None:
        while (item := self._jobs.get()) is not None:
            job, done = item
            error = capture_error(job)
            if not self._loop.is_closed():
                self._loop.call_soon_threadsafe(done, error)


def capture_error(job: Callable[[], object]) -> BaseException | None:
    """Run a job; its error, if any."""
    try:
        job()
    except BaseException as error:
        return error
    return None


def log_reserve_error(error: BaseException | None) -> None:
    """Nobody waits for the reserve."""
    if error is not None:
        _logger.error("the metadata's reserve", exc_info=error)


def commit(connection: sqlite3.Connection) -> None:
    """`commit` gives the interpreter away, and takes it back, once; a statement does so several
    times, and each time contends with the loop's thread. But it is silent where there is nothing to
    commit."""
    assert connection.in_transaction, "SQLite ended the transaction by itself"
    connection.commit()


def connect(path: str) -> sqlite3.Connection:
    """For any thread, one at a time."""
    return sqlite3.connect(
        path, isolation_level=None, check_same_thread=False, cached_statements=512, timeout=2
    )


def prepare(connection: sqlite3.Connection, path: str) -> None:
    """Set it up as the owner's. Raises MetastoreUnavailable, sqlite3.Error."""
    os.chmod(path, 0o600)
    load_schema(connection)
    mode = connection.execute("PRAGMA journal_mode=WAL").fetchone()[0]
    if mode != "wal":
        raise MetastoreUnavailable(f"{path}: SQLite cannot use a WAL here")
    connection.execute("PRAGMA synchronous=FULL")
    connection.execute("PRAGMA wal_autocheckpoint=0")
    connection.execute("PRAGMA cache_size=-32768")
    connection.execute("PRAGMA checkpoint_fullfsync=ON")
    connection.execute("PRAGMA secure_delete=OFF")


def repair_wal_after_crash(path: str) -> bool:
    """Mend the log that a process left behind which did not close it. Raises MetastoreUnavailable."""
    try:
        if not os.path.exists(path + "-wal") or not os.path.getsize(path + "-wal"):
            return False
        from placement.metastore.sqlite.wal_repair import (
            repair_wal,  # and numpy: after a crash alone
        )

        return repair_wal(path).has_lost_commits
    except OSError as error:
        raise MetastoreUnavailable(f"cannot use {path}: {error}") from error


def take_lock(path: str) -> int:
    """The lock's descriptor. Raises MetastoreUnavailable when another process holds it."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        raise MetastoreUnavailable(f"another process holds {path}") from None
    return descriptor


def sync_directory(path: str) -> None:
    """Make the new file's name durable."""
    descriptor = os.open(os.path.dirname(os.path.abspath(path)), os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def fail_promise(promise: Any, error: Exception) -> None:
    """Tell who still waits."""
    if not promise.done():
        promise.set_exception(error)
