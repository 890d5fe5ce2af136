"""Runs a node's background requests in short steps, each of which waits for its turn on a drive."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TypeVar

from placement.buffer import Buffer
from placement.ids import DriveId
from storage_node.drive.budget.turn_queue import NO_POSITION, DiskPosition
from storage_node.drive.budget.turns import STEP_SECONDS_MAX
from storage_node.drive.key_queries import preload_entries
from storage_node.drive.shard_outcomes import make_shard_info
from storage_node.formats.segment_record import record_size_bytes, shard_key
from storage_node.interface import (
    CommitShardRequest,
    GetShardRequest,
    PutShardRequest,
    ShardId,
    ShardInfo,
    ShardOutcome,
)
from storage_node.node import Node

T = TypeVar("T")
R = TypeVar("R")

DISK_ACCESSES_PER_COMMIT = 3
"""The disk accesses of one commit, which flushes the shard file, the segment and the directory."""
BYTES_PER_DISK_ACCESS = 1 << 20
"""Verifying a shard counts as one extra disk access per this many bytes."""
SMALL_READ_BYTES_MAX = 32 << 10
"""Reads up to this size share a turn on their drive."""


class BackgroundRequests:
    """Runs a node's shard operations as background work of one priority.

    The drives of a request work independently of each other. Offline drives are not waited for.
    """

    def __init__(self, node: Node, priority: int) -> None:
        self._node = node
        self._budget = node.budget
        self._priority = priority

    async def get(self, reads: Sequence[GetShardRequest]) -> Sequence[Buffer | ShardOutcome]:
        if len(reads) == 1 or any(read.length > SMALL_READ_BYTES_MAX for read in reads):
            return await _gather_or_cancel([self._read(read) for read in reads])

        async def read_on(
            drive: DriveId, wanted: list[GetShardRequest]
        ) -> Sequence[Buffer | ShardOutcome]:
            read = partial(self._node.read_shard, is_background=True)
            return await self._run_in_disk_order(drive, wanted, lambda one: one.shard, read)

        with preload_entries(self._node.drives, [(read.drive, read.shard) for read in reads]):
            return await self._run_per_drive(
                reads, lambda r: r.drive, read_on, ShardOutcome.DRIVE_FAILED
            )

    async def _read(self, read: GetShardRequest) -> Buffer | ShardOutcome:
        position, shard_length = self._locate(read.drive, read.shard)
        at, end = read.offset, min(read.offset + read.length, shard_length)
        if at >= end:
            return await self._node.read_shard(read, is_background=True)
        pieces: list[Buffer] = []
        while at < end:
            async with self._budget.acquire_turn(read.drive, self._priority, position):
                length = self._next_step_bytes(read.drive, end - at)
                piece = await self._node.read_shard(
                    GetShardRequest(read.drive, read.shard, at, length),
                    is_background=True,
                    is_partial=at + length < end,
                )
            if isinstance(piece, ShardOutcome):
                return piece
            pieces.append(piece)
            at += length
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    async def stat(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, verify: bool = False
    ) -> Sequence[ShardInfo | ShardOutcome]:
        async def stat_one(shard: tuple[DriveId, ShardId]) -> ShardInfo | ShardOutcome:
            return (await self._node.stat([shard], verify=verify))[0]

        async def stat_on(
            drive: DriveId, wanted: list[tuple[DriveId, ShardId]]
        ) -> Sequence[ShardInfo | ShardOutcome]:
            found = {} if verify else await self._stat_in_segments(drive, [s for _, s in wanted])
            left = [one for one in wanted if one[1] not in found]
            others = iter(
                await self._run_in_disk_order(
                    drive, left, lambda one: one[1], stat_one, reads_whole=verify
                )
            )
            return [found[shard] if shard in found else next(others) for _, shard in wanted]

        with preload_entries(self._node.drives, shards):
            return await self._run_per_drive(
                shards, lambda s: s[0], stat_on, ShardOutcome.DRIVE_FAILED
            )

    async def _stat_in_segments(
        self, drive_id: DriveId, shards: Sequence[ShardId]
    ) -> dict[ShardId, ShardInfo]:
        """Describe the shards that are in segments, many per turn, up to the first unreadable one."""
        found: dict[ShardId, ShardInfo] = {}
        if len(shards) == 1 or (drive := self._node.drives.get(drive_id)) is None:
            return found
        entries = [(shard, drive.find(shard_key(shard.blob, shard.index))) for shard in shards]
        pending = [(shard, entry) for shard, entry in entries if entry and entry.segment]
        pending.sort(key=lambda one: (one[1].segment, one[1].offset))
        while pending:
            position = pending[0][1].segment, pending[0][1].offset
            async with self._budget.acquire_turn(drive_id, self._priority, position):
                if drive.health.has_failed:
                    break
                envelopes = await drive.reader.read_envelopes(pending, self._start_time_slice())
            if not envelopes:
                break
            for (shard, entry), envelope in zip(pending, envelopes, strict=False):
                key = shard_key(shard.blob, shard.index)
                found[shard] = make_shard_info(drive, key, entry, envelope)
            pending = pending[len(envelopes) :]
        return found

    def _start_time_slice(self) -> Callable[[], bool]:
        """Return a check for the end of a step. Unlike the event loop's time, it works in a thread."""
        now = self._node.clock.monotonic
        until = now() + STEP_SECONDS_MAX
        return lambda: now() >= until

    async def put(
        self, shards: Sequence[PutShardRequest], payload: memoryview
    ) -> Sequence[ShardOutcome]:
        async def put_on(drive: DriveId, batch: list[PutShardRequest]) -> Sequence[ShardOutcome]:
            size = sum([record_size_bytes(len(shard.envelope), shard.length) for shard in batch])
            stored: asyncio.Future[list[ShardOutcome]] = asyncio.get_running_loop().create_future()
            async with self._budget.acquire_turn(drive, self._priority, flush_bytes=size):
                self._node.put(batch, payload, stored.set_result)
                return await asyncio.shield(stored)

        return await self._run_per_drive(
            shards, lambda s: s.drive, put_on, ShardOutcome.DRIVE_FAILED
        )

    async def append(self, drive: DriveId, token: int, payload: memoryview) -> ShardOutcome:
        if drive not in self._node.drives:
            return await self._node.append(token, payload)
        while True:
            async with self._budget.acquire_turn(drive, self._priority):
                length = self._next_step_bytes(drive, len(payload))
                outcome = await self._node.append(token, payload[:length])
            payload = payload[length:]
            if not payload or outcome is not ShardOutcome.DONE:
                return outcome

    async def commit(self, shards: Sequence[CommitShardRequest]) -> Sequence[ShardOutcome]:
        async def commit_on(
            drive: DriveId, batch: list[CommitShardRequest]
        ) -> Sequence[ShardOutcome]:
            async with self._budget.acquire_turn(
                drive, self._priority, accesses=DISK_ACCESSES_PER_COMMIT
            ):
                return await self._node.commit(batch)

        try:
            return await self._run_per_drive(
                shards, lambda s: s.drive, commit_on, ShardOutcome.MISSING
            )
        finally:
            # Discard the files that never got their turn. Committed tokens are no longer known.
            self._node.abort([shard.token for shard in shards])

    async def _run_in_disk_order(
        self,
        drive: DriveId,
        items: Sequence[T],
        shard_of: Callable[[T], ShardId],
        work: Callable[[T], Awaitable[R]],
        *,
        reads_whole: bool = False,
    ) -> list[R]:
        """Run `work` for one drive's shards, as many per turn as fit. Results are in item order."""
        located = [(*self._locate(drive, shard_of(item)), n) for n, item in enumerate(items)]
        results: dict[int, R] = {}
        pending = deque(sorted(located))
        while pending:
            position, length, _ = pending[0]
            accesses = 1 + length // BYTES_PER_DISK_ACCESS if reads_whole else 1
            turn = self._budget.acquire_turn(drive, self._priority, position, accesses=accesses)
            async with turn as step:
                while pending:
                    number = pending.popleft()[2]
                    results[number] = await work(items[number])
                    if step.is_time_slice_used_up:
                        break
        return [results[number] for number in range(len(items))]

    async def _run_per_drive(
        self,
        items: Sequence[T],
        drive_of: Callable[[T], DriveId],
        work: Callable[[DriveId, list[T]], Awaitable[Sequence[R]]],
        offline: R,
    ) -> list[R]:
        """Run `work` for each drive's items at once, and return the results in request order."""
        numbers: dict[DriveId, list[int]] = {}
        for number, item in enumerate(items):
            if (drive := drive_of(item)) in self._node.drives:
                numbers.setdefault(drive, []).append(number)
        done = await _gather_or_cancel(
            [work(d, [items[n] for n in some]) for d, some in numbers.items()]
        )
        results = [offline] * len(items)
        for some, drive_results in zip(numbers.values(), done, strict=True):
            for number, result in zip(some, drive_results, strict=True):
                results[number] = result
        return results

    def _locate(self, drive_id: DriveId, shard: ShardId) -> tuple[DiskPosition, int]:
        """Return a shard's disk position and length. The length of a missing shard is 0."""
        drive = self._node.drives.get(drive_id)
        entry = None if drive is None else drive.find(shard_key(shard.blob, shard.index))
        if entry is None:
            return NO_POSITION, 0
        return (entry.segment, entry.offset) if entry.segment else NO_POSITION, entry.length

    def _next_step_bytes(self, drive: DriveId, left_bytes: int) -> int:
        return min(left_bytes, self._budget.step_bytes(drive))


async def _gather_or_cancel[R](work: Sequence[Awaitable[R]]) -> Sequence[R]:
    """Await all of `work` concurrently. If one part raises, cancel the others."""
    if len(work) == 1:
        return [await work[0]]
    tasks = [asyncio.ensure_future(part) for part in work]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
