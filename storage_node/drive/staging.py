"""Stages large shards in temporary files and commits them by renaming.

`open` creates `tmp/<token>`, and the gateway writes the shard's bytes to it. `commit` appends the
envelope and footer, flushes the file, appends a FILE record to the segment log, renames the file
and flushes its directory. The record is durable before the rename, so a crash never leaves an
unknown file.

Each run of the process uses different tokens. Otherwise a gateway that missed a restart could
write, commit or abort another blob's shard.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import msgspec
import xxhash

from placement.buffer import Buffer
from storage_node.drive.committer import Committer, PendingRecord, make_awaitable_outcomes
from storage_node.drive.drive import Drive, NodeProcessRun
from storage_node.drive.segment_replay import read_file_entry
from storage_node.formats.layout import TMP, shard_file_directory, shard_file_path
from storage_node.formats.segment_record import (
    FILE_LENGTHS,
    RecordKind,
    record_size_bytes,
    shard_key,
)
from storage_node.formats.shard import encode_footer
from storage_node.interface import ShardId, ShardOutcome
from storage_node.io.direct_writes import DirectWriter
from storage_node.io.files import FileLayer
from storage_node.io.flush import Flusher
from storage_node.io.flush_deadlines import FlushWatchdog

STAGED_COUNT_MAX = 4096
_PROBE_BLOCK = b"\xa5" * 4096
_TOKEN_COUNTER_BITS = 32
"""The low bits of a temporary shard file's id count up. The upper 32 identify the node's start."""
REMOVAL_TIMEOUT_SECONDS = 20.0
"""A drive fails if removing an older file of the same name takes longer than this."""


class StagedFile(msgspec.Struct):
    """The temporary file of a staged shard.

    `length` is the number of bytes that `append` has written. `remainder` follows them and is not
    written yet.
    """

    drive: Drive
    shard: ShardId
    path: str
    opened_at: float
    """The event loop's time when the file was created."""
    length: int = 0
    remainder: bytes = b""
    appending: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)


class _PendingCommit(msgspec.Struct):
    staged: StagedFile
    position: int
    envelope: bytes
    length: int
    fd: int = -1
    directory_fd: int = -1
    claimed_path: str = ""
    was_damaged: bool = False


class ShardStager:
    """Manages the large shards that are being written to temporary files, each known by a token."""

    def __init__(
        self,
        files: FileLayer,
        flusher: Flusher,
        watchdog: FlushWatchdog,
        committer: Committer,
        run: NodeProcessRun,
    ) -> None:
        self._files = files
        self._flusher = flusher
        self._watchdog = watchdog
        self._committer = committer
        self._writer = DirectWriter(files)
        self._staged: dict[int, StagedFile] = {}
        self._last_token = run.token << _TOKEN_COUNTER_BITS
        self._opening = 0
        self._removals: set[asyncio.Task[None]] = set()
        self._probes: dict[str, asyncio.Task[float | None]] = {}
        """The running test flush of each drive, by the drive's directory."""

    async def close(self) -> None:
        if self._probes:
            await asyncio.wait(list(self._probes.values()))
        while self._removals:
            await asyncio.wait(list(self._removals))

    @property
    def count(self) -> int:
        return len(self._staged)

    @property
    def oldest_seconds(self) -> float:
        """The age of the oldest staged shard, or 0 if there is none."""
        oldest = next(iter(self._staged.values()), None)
        return 0.0 if oldest is None else asyncio.get_running_loop().time() - oldest.opened_at

    async def open(self, drive: Drive, shard: ShardId) -> tuple[int, str] | ShardOutcome:
        """Create a shard's temporary file. Return its token and path, or a failure outcome."""
        if drive.health.has_failed:
            return ShardOutcome.DRIVE_FAILED
        if drive.health.is_full or len(self._staged) + self._opening >= STAGED_COUNT_MAX:
            return ShardOutcome.DRIVE_FULL
        self._last_token = token = self._last_token + 1
        path = f"{drive.root}/{TMP}/{token:x}"
        files = self._files

        def work() -> None:
            files.close(files.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC))

        self._opening += 1
        try:
            await drive.calls("creating a file", work, lambda _: self._remove(drive, path))
        except OSError as error:
            return drive.health.handle_error(error)
        finally:
            self._opening -= 1
        if _has_failed(drive):  # its temporary files are deleted when it is reopened
            return ShardOutcome.DRIVE_FAILED
        self._staged[token] = StagedFile(drive, shard, path, asyncio.get_running_loop().time())
        return token, path

    async def append(self, token: int, payload: Buffer) -> ShardOutcome:
        """Append bytes to a staged shard, for gateways that cannot write to the file directly."""
        staged = self._staged.get(token)
        if staged is None:
            return ShardOutcome.MISSING
        path, drive = staged.path, staged.drive
        async with staged.appending:
            remainder, at = staged.remainder, staged.length

            def work() -> bytes:
                return self._writer.append(path, remainder, payload, at)

            try:
                staged.remainder = await drive.calls("writing to a file", work)
            except OSError as error:
                # The file's contents are unknown after the error, so discard it.
                if self._staged.pop(token, None) is not None:
                    self._remove(drive, path)
                return drive.health.handle_error(error)
            staged.length = at + len(remainder) + len(payload) - len(staged.remainder)
        return ShardOutcome.DONE

    def abort(self, tokens: Sequence[int]) -> None:
        """Discard staged shards. Unknown tokens are ignored."""
        dropped = [self._staged.pop(t) for t in tokens if t in self._staged]
        for staged in dropped:
            self._remove(staged.drive, staged.path)

    async def time_flush(self, drive: Drive) -> float | None:
        """Flush one block of a temporary file, and return the seconds, or None on failure.

        The flush is not part of a commit group, so it does not delay the writes to other drives.
        """
        if not drive.health.is_writable:
            return None
        if (probe := self._probes.get(drive.root)) is None:
            probe = self._probes[drive.root] = asyncio.create_task(self._flush_probe_file(drive))
            probe.add_done_callback(lambda _: self._probes.pop(drive.root))
        return await asyncio.shield(probe)

    async def _flush_probe_file(self, drive: Drive) -> float | None:
        self._last_token += 1
        path, files = f"{drive.root}/{TMP}/{self._last_token:x}", self._files

        def work() -> int:
            fd = files.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
            try:
                files.pwritev(fd, [_PROBE_BLOCK], 0)
            except BaseException:
                files.close(fd)
                raise
            return fd

        try:
            fd = await drive.calls("writing a test file", work, drive.close_fd_in_thread)
        except OSError as error:
            drive.health.handle_error(error)
            self._remove(drive, path)
            return None
        flush = self._flusher.flush([fd])
        await self._watchdog.wait(flush)
        drive.close_fd_in_thread(fd)
        if (failure := flush.errors[0]) is not None:
            drive.health.handle_flush_error(failure)
        self._remove(drive, path)
        return flush.seconds[0] if failure is None else None

    def drop_drive(self, drive: Drive) -> None:
        for token in [t for t, s in self._staged.items() if s.drive is drive]:
            del self._staged[token]

    async def commit(self, requests: Sequence[tuple[int, bytes, int]]) -> tuple[ShardOutcome, ...]:
        """Commit staged shards durably, given as (token, envelope, length). Raises NodeBusy."""
        outcomes = [ShardOutcome.MISSING] * len(requests)
        items = []
        for position, (token, envelope, length) in enumerate(requests):
            staged = self._staged.pop(token, None)
            if staged is not None:
                items.append(_PendingCommit(staged, position, envelope, length))
        try:
            await self._run_commit_steps(items, outcomes)
        finally:
            for item in items:
                drive = item.staged.drive
                for fd in (item.fd, item.directory_fd):
                    if fd >= 0:
                        drive.close_fd_in_thread(fd)
                if item.claimed_path:
                    drive.file_changes.release(item.claimed_path)
            failed = [i.staged for i in items if outcomes[i.position] is not ShardOutcome.STORED]
            await asyncio.gather(*[self._unlink(staged.drive, staged.path) for staged in failed])
        return tuple(outcomes)

    async def _run_commit_steps(
        self, items: list[_PendingCommit], outcomes: list[ShardOutcome]
    ) -> None:
        """Run the commit steps in order, each for the shards that passed the previous step."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        items = await self._run_step(self._append_envelope_and_footer, items, outcomes)
        flush = self._flusher.flush([item.fd for item in items])
        await self._watchdog.wait(flush, max([item.length for item in items], default=0))
        items = _without_failed(items, flush.errors, outcomes)
        items = await self._append_file_records(items, outcomes)
        items = await self._run_step(self._rename, items, outcomes)
        for item in await self._flush_directories(items, outcomes):
            drive = item.staged.drive
            # The drive has just completed a flush, so this blocking check is safe.
            if drive.health.has_failed or not drive.probe.verify():
                outcomes[item.position] = ShardOutcome.DRIVE_FAILED
            else:
                drive.counters.commits += 1
                drive.counters.commit_seconds += loop.time() - began
                drive.counters.commit_bytes += item.length
                self._close_flushed_descriptors(item)

    def _close_flushed_descriptors(self, item: _PendingCommit) -> None:
        """Close a committed file and its directory on the event loop.

        This does not block, because both were just flushed and the file cannot be deleted while
        its path is claimed.
        """
        for fd in (item.fd, item.directory_fd):
            with suppress(OSError):  # the data is durable, and the descriptor is released anyway
                self._files.close(fd)
        item.fd = item.directory_fd = -1

    async def _flush_directories(
        self, items: list[_PendingCommit], outcomes: list[ShardOutcome]
    ) -> list[_PendingCommit]:
        flush = self._flusher.flush([], [item.directory_fd for item in items])
        await self._watchdog.wait(flush)
        return _without_failed(items, flush.errors, outcomes)

    @staticmethod
    async def _run_step(
        step: Callable[[_PendingCommit], Awaitable[ShardOutcome | None]],
        items: list[_PendingCommit],
        outcomes: list[ShardOutcome],
    ) -> list[_PendingCommit]:
        """Run one commit step for all shards concurrently, and return the shards that passed."""
        passed = []
        results = await asyncio.gather(*[step(item) for item in items])
        for item, failure in zip(items, results, strict=True):
            if failure is None:
                passed.append(item)
            else:
                outcomes[item.position] = failure
        return passed

    async def _append_envelope_and_footer(self, item: _PendingCommit) -> ShardOutcome | None:
        """Append the envelope and footer to a staged file. Return None or a failure outcome."""
        staged, files = item.staged, self._files
        if staged.drive.health.has_failed:
            return ShardOutcome.DRIVE_FAILED
        footer = encode_footer(staged.shard, item.envelope, item.length)
        remainder = staged.remainder

        def work() -> tuple[int, bool]:
            fd = files.open(staged.path, os.O_RDWR)
            try:
                if remainder:
                    files.pwritev(fd, [remainder], staged.length)
                is_complete = files.fstat(fd).st_size == item.length
                if is_complete:
                    files.pwritev(fd, [footer], item.length)
            except BaseException:
                files.close(fd)
                raise
            return fd, is_complete

        close = staged.drive.close_fd_in_thread
        try:
            item.fd, is_complete = await staged.drive.calls(
                "finishing a file", work, lambda late: close(late[0])
            )
        except OSError as error:
            return staged.drive.health.handle_error(error)
        # A file whose size differs from the declared length cannot be trusted.
        return None if is_complete else ShardOutcome.DAMAGED

    async def _append_file_records(
        self, items: list[_PendingCommit], outcomes: list[ShardOutcome]
    ) -> list[_PendingCommit]:
        if not items:
            return []
        ticket, done = make_awaitable_outcomes(len(items))
        records = []
        for number, item in enumerate(items):
            shard = item.staged.shard
            lengths = FILE_LENGTHS.pack(item.length, len(item.envelope))
            key = shard_key(shard.blob, shard.index)
            item.was_damaged = key in item.staged.drive.index.damaged
            record = PendingRecord(
                item.staged.drive,
                RecordKind.FILE,
                key,
                ticket,
                number,
                record_size_bytes(0, len(lengths)),
                payload=lengths,
                checksum=xxhash.xxh3_64_intdigest(lengths),
            )
            records.append(record)
        self._committer.submit(records)
        results = await done
        for item, outcome in zip(items, results, strict=True):
            outcomes[item.position] = outcome
        return [item for item in items if outcomes[item.position] is ShardOutcome.STORED]

    async def _rename(self, item: _PendingCommit) -> ShardOutcome | None:
        """Rename a staged file into place and open its directory. Return None on success."""
        staged, files = item.staged, self._files
        drive = staged.drive
        path, directory = (
            shard_file_path(drive.root, staged.shard),
            shard_file_directory(drive.root, staged.shard),
        )
        item.claimed_path = path

        def work() -> int:
            drive.directories.make(directory)
            files.rename(staged.path, path)
            return files.open(directory, os.O_RDONLY | os.O_DIRECTORY)

        try:
            async with asyncio.timeout(REMOVAL_TIMEOUT_SECONDS):
                await drive.index_writer.wait_for_removal(path)
        except TimeoutError:
            drive.health.fail("removing an older file stalled")
            return ShardOutcome.DRIVE_FAILED
        drive.reader.fds.drop(path)
        try:
            item.directory_fd = await drive.calls("renaming a file", work, drive.close_fd_in_thread)
        except OSError as error:
            failure = drive.health.handle_error(error)
            if not drive.health.has_failed:
                await self._restore_previous_entry(item, path)
            return failure
        drive.reader.fds.drop(path)  # a concurrent read may have opened the older file
        return None

    async def _restore_previous_entry(self, item: _PendingCommit, path: str) -> None:
        """Restore a shard's index entry after the rename of its new file has failed.

        If an older file exists at `path`, the entry is pointed at that file. Otherwise the entry is
        removed, and the shard is marked as damaged again if it was before.
        """
        drive, shard = item.staged.drive, item.staged.shard
        key = shard_key(shard.blob, shard.index)
        try:
            older = await drive.calls(
                "reading a file's footer", lambda: read_file_entry(self._files, path, shard)
            )
        except OSError as error:
            drive.health.handle_error(error)
            return
        if older is None:
            drive.index.remove(key)
            if item.was_damaged:
                drive.index.mark_damaged(key)
        elif drive.find(key) is not None:  # else it was deleted in the meantime
            drive.index.put(key, older)

    def _remove(self, drive: Drive, path: str) -> None:
        task = asyncio.get_running_loop().create_task(self._unlink(drive, path))
        self._removals.add(task)
        task.add_done_callback(self._removals.discard)

    async def _unlink(self, drive: Drive, path: str) -> None:
        if drive.health.has_failed:  # it may hang; temporary files are deleted when it is reopened
            return
        try:
            await drive.calls("removing a file", lambda: self._files.unlink(path))
        except FileNotFoundError:
            pass
        except OSError as error:
            if not drive.health.has_failed:
                drive.health.handle_error(error)


def _has_failed(drive: Drive) -> bool:
    """Return whether the drive has failed. Unlike the property, mypy does not narrow this call."""
    return drive.health.has_failed


def _without_failed(
    items: list[_PendingCommit], errors: Sequence[OSError | None], outcomes: list[ShardOutcome]
) -> list[_PendingCommit]:
    passed = []
    for item, error in zip(items, errors, strict=True):
        if error is None:
            passed.append(item)
        else:
            item.staged.drive.health.handle_flush_error(error)
            outcomes[item.position] = ShardOutcome.DRIVE_FAILED
    return passed
