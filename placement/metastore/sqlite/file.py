"""The lock, connection and disk thread through which the writing process uses the metadata file."""

import asyncio
import fcntl
import logging
import os
import queue
import sqlite3
import threading
from collections.abc import Callable
from typing import Any, NamedTuple

from placement.errors import MetastoreUnavailable
from placement.metastore.sqlite.rows import load_schema

_logger = logging.getLogger("ostraka.metadata")


class SpaceUsage(NamedTuple):
    """The disk usage of the metadata file.

    `size_bytes` includes the WAL, and `in_use_bytes` excludes free pages. `quota_bytes` is the size
    at which the disk would be full.
    """

    size_bytes: int
    in_use_bytes: int
    quota_bytes: int
    full: bool


def measure_space(path: str, in_use_bytes: int, *, full: bool) -> SpaceUsage:
    """Measure the disk usage of the metadata file at `path`. Raises MetastoreUnavailable."""
    try:
        size = sum([os.stat(file).st_size for file in (path, path + "-wal")])
        free = os.statvfs(path)
    except OSError as error:
        raise MetastoreUnavailable(f"cannot measure the disk usage of {path}: {error}") from error
    return SpaceUsage(size, in_use_bytes, size + free.f_bavail * free.f_frsize, full)


class DiskThread:
    """A thread that runs blocking disk calls in order and reports to the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._jobs: queue.SimpleQueue[
            tuple[Callable[[], object], Callable[[BaseException | None], None]] | None
        ] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="metastore-commit", daemon=True)
        self._thread.start()
        self.closed = False

    def run(self, job: Callable[[], object], done: Callable[[BaseException | None], None]) -> None:
        """Queue a job. `done` is called on the event loop with the job's exception, or None."""
        self._jobs.put((job, done))

    def close(self) -> None:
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
    try:
        job()
    except BaseException as error:
        return error
    return None


def log_reserve_error(error: BaseException | None) -> None:
    """Log a failure to create the reserve file, which has no caller to report to."""
    if error is not None:
        _logger.error("cannot reserve disk space for the metadata", exc_info=error)


def commit(connection: sqlite3.Connection) -> None:
    """Commit the open transaction, which must exist.

    `Connection.commit` releases the GIL once, whereas a COMMIT statement does so several times and
    contends with the event loop each time.
    """
    assert connection.in_transaction, "SQLite ended the transaction unexpectedly"
    connection.commit()


def connect(path: str) -> sqlite3.Connection:
    """Open a connection that any thread may use, one thread at a time."""
    return sqlite3.connect(
        path, isolation_level=None, check_same_thread=False, cached_statements=512, timeout=2
    )


def configure_writer_connection(connection: sqlite3.Connection, path: str) -> None:
    """Configure the writer's connection. Raises MetastoreUnavailable and sqlite3.Error."""
    os.chmod(path, 0o600)
    load_schema(connection)
    mode = connection.execute("PRAGMA journal_mode=WAL").fetchone()[0]
    if mode != "wal":
        raise MetastoreUnavailable(
            f"{path}: SQLite cannot use a write-ahead log on this file system"
        )
    connection.execute("PRAGMA synchronous=FULL")
    connection.execute("PRAGMA wal_autocheckpoint=0")
    connection.execute("PRAGMA cache_size=-32768")
    connection.execute("PRAGMA checkpoint_fullfsync=ON")
    connection.execute("PRAGMA secure_delete=OFF")


def repair_wal_after_crash(path: str) -> bool:
    """Repair the WAL that an unclean shutdown left, and return whether durable commits were lost.

    Raises MetastoreUnavailable.
    """
    try:
        if not os.path.exists(path + "-wal") or not os.path.getsize(path + "-wal"):
            return False
        from placement.metastore.sqlite.wal_repair import (
            repair_wal,  # imports numpy, so load it only after a crash
        )

        return repair_wal(path).has_lost_commits
    except OSError as error:
        raise MetastoreUnavailable(f"cannot use {path}: {error}") from error


def take_lock(path: str) -> int:
    """Lock `path` and return its descriptor. Raises MetastoreUnavailable if already locked."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        raise MetastoreUnavailable(f"another process has locked {path}") from None
    return descriptor


def sync_directory(path: str) -> None:
    """Flush the directory that contains `path`, so that the file's name is durable."""
    flush_path(os.path.dirname(os.path.abspath(path)), os.O_RDONLY | os.O_DIRECTORY)


def flush_path(path: str, flags: int) -> None:
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def fail_promise(promise: Any, error: Exception) -> None:
    """Reject a promise with `error`, unless its caller has stopped waiting."""
    if not promise.done():
        promise.set_exception(error)
