"""A storage node in memory that fails on demand."""

import asyncio
import os
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from placement.buffer import Buffer
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from storage_node.index.arrivals import ArrivalJournal
from storage_node.interface import (
    ALL_BLOB_ID_FIRST_BYTES,
    SHARD_KEY,
    CommitShardRequest,
    DriveArrivals,
    DriveCondition,
    DriveKeys,
    DriveReport,
    FoundShards,
    GetShardRequest,
    LocalNodeReader,
    PutShardRequest,
    ShardHolder,
    ShardId,
    ShardInfo,
    ShardOutcome,
    ShardSearch,
    StagedShard,
    Superseded,
)
from storage_node.scrub_step import ScrubRequest, ScrubResult


@dataclass
class MemoryDrive:
    """The shards of one drive.

    Every call returns `fails` if it is set. `slow_seconds` delays reads. `fails_after` is the
    number of calls that succeed before the drive fails.
    """

    drive_id: DriveId
    shards: dict[ShardId, tuple[bytes, bytes]] = field(default_factory=dict)
    fails: ShardOutcome | None = None
    slow_seconds: float = 0.0
    fails_after: int | None = None
    gets: int = 0
    arrivals: ArrivalJournal = field(default_factory=lambda: ArrivalJournal(b"first"))

    def store(self, shard: ShardId, body: bytes, envelope: bytes) -> None:
        self.shards[shard] = (body, envelope)
        self.arrivals.add(SHARD_KEY.pack(shard.blob, shard.index))

    def refuses(self) -> ShardOutcome | None:
        if self.fails_after is not None:
            if self.fails_after == 0:
                self.fails = ShardOutcome.DRIVE_FAILED
            else:
                self.fails_after -= 1
        return self.fails

    def flip(self, shard: ShardId, position: int) -> None:
        body, envelope = self.shards[shard]
        changed = bytearray(body)
        changed[position] ^= 0x40
        self.shards[shard] = (bytes(changed), envelope)


class MemoryNode:
    """A node backed by dictionaries. Staged shards are real files in `folder`, if it is given."""

    def __init__(self, drives: Sequence[DriveId], folder: Path | None = None) -> None:
        self.drives = {drive: MemoryDrive(drive) for drive in drives}
        self.folder = folder
        self.down = False
        self.terms = [0] * len(ALL_BLOB_ID_FIRST_BYTES)
        self.staged: dict[int, tuple[DriveId, ShardId, bytearray]] = {}
        self.reported: list[tuple[DriveId, ShardId]] = []
        self.forgotten: set[tuple[DriveId, ShardId]] = set()
        self.calls: list[str] = []
        self._tokens = 0

    def as_probe(self) -> MemoryNode:
        return self

    def at_priority(self, priority: int) -> MemoryNode:
        return self

    def _called(self, name: str) -> None:
        self.calls.append(name)
        if self.down:
            raise PeerUnavailable("down")

    def _path(self, token: int) -> str:
        return "" if self.folder is None else str(self.folder / str(token))

    async def put(
        self,
        shards: Sequence[PutShardRequest],
        payload: Sequence[Buffer],
        *,
        background: bool = False,
    ) -> tuple[ShardOutcome, ...]:
        self._called("put")
        joined = b"".join(payload)
        return tuple(self._put(shard, joined) for shard in shards)

    def _put(self, shard: PutShardRequest, payload: bytes) -> ShardOutcome:
        drive = self.drives[shard.drive]
        refused = drive.refuses()
        if refused is not None:
            return refused
        body = payload[shard.offset : shard.offset + shard.length]
        assert len(body) == shard.length
        drive.store(ShardId(shard.blob, shard.index), body, shard.envelope)
        return ShardOutcome.STORED

    async def open(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, background: bool = False
    ) -> tuple[StagedShard | ShardOutcome, ...]:
        self._called("open")
        results: list[StagedShard | ShardOutcome] = []
        for drive, shard in shards:
            refused = self.drives[drive].refuses()
            if refused is not None:
                results.append(refused)
                continue
            self._tokens += 1
            self.staged[self._tokens] = (drive, shard, bytearray())
            path = self._path(self._tokens)
            if path:
                os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY))
            results.append(StagedShard(drive, shard, self._tokens, path))
        return tuple(results)

    async def append(self, staged: StagedShard, payload: Sequence[Buffer]) -> ShardOutcome:
        self._called("append")
        refused = self.drives[staged.drive].refuses()
        if refused is not None:
            return refused
        self.staged[staged.token][2].extend(b"".join(payload))
        return ShardOutcome.DONE

    async def commit(self, shards: Sequence[CommitShardRequest]) -> tuple[ShardOutcome, ...]:
        self._called("commit")
        results = []
        for commit in shards:
            drive = self.drives[commit.drive]
            refused = drive.refuses()
            if refused is not None:
                results.append(refused)
                continue
            _, shard, body = self.staged.pop(commit.token)
            path = self._path(commit.token)
            data = _taken(path) if path else bytes(body)
            assert len(data) == commit.length
            drive.store(shard, data, commit.envelope)
            results.append(ShardOutcome.STORED)
        return tuple(results)

    async def abort(self, shards: Sequence[tuple[DriveId, int]]) -> None:
        self._called("abort")
        for _, token in shards:
            self.staged.pop(token, None)

    async def get(self, reads: Sequence[GetShardRequest]) -> tuple[Buffer | ShardOutcome, ...]:
        self._called("get")
        delay = max(self.drives[read.drive].slow_seconds for read in reads)
        if delay:
            await asyncio.sleep(delay)
        return tuple(self._get(read) for read in reads)

    def _get(self, read: GetShardRequest) -> Buffer | ShardOutcome:
        drive = self.drives[read.drive]
        drive.gets += 1
        refused = drive.refuses()
        if refused is not None:
            return refused
        found = drive.shards.get(read.shard)
        if found is None:
            return ShardOutcome.MISSING
        return found[0][read.offset : read.offset + read.length]

    async def locate(self, blobs: Sequence[BlobId]) -> tuple[tuple[ShardInfo, ...], ...]:
        self._called("locate")
        return tuple(
            tuple(
                ShardInfo(drive.drive_id, shard, len(body), b"", 0.0)
                for drive in self.drives.values()
                if drive.fails is None
                for shard, (body, _) in drive.shards.items()
                if shard.blob == blob
            )
            for blob in blobs
        )

    async def holders(self, blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
        found = await self.locate(blobs)
        return [[(info.drive, info.shard.index) for info in infos] for infos in found]

    async def holders_on(
        self, blobs: Mapping[DriveId, Sequence[BlobId]]
    ) -> Mapping[BlobId, Sequence[ShardHolder]]:
        wanted = sorted({blob for some in blobs.values() for blob in some})
        return {
            blob: [(drive, index) for drive, index in holders if blob in blobs.get(drive, ())]
            for blob, holders in zip(wanted, await self.holders(wanted), strict=True)
        }

    async def shard_keys(self, start: bytes, end: bytes, limit: int) -> Sequence[DriveKeys]:
        self._called("shard_keys")
        listed = []
        for drive in self.drives.values():
            if drive.fails in (None, ShardOutcome.DRIVE_FULL):
                keys = sorted(
                    SHARD_KEY.pack(s.blob, s.index) for s in drive.shards if start <= s.blob < end
                )
                until = keys[limit][:-1] if len(keys) > limit else end
                listed.append(
                    DriveKeys(drive.drive_id, b"".join(key for key in keys if key < until), until)
                )
        return listed

    async def arrivals(self, marks: Mapping[DriveId, bytes], limit: int) -> Sequence[DriveArrivals]:
        self._called("arrivals")
        return [
            DriveArrivals(drive_id, *drive.arrivals.read(marks[drive_id], limit))
            for drive_id, drive in self.drives.items()
            if drive_id in marks and drive.fails in (None, ShardOutcome.DRIVE_FULL)
        ]

    async def stat(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, verify: bool = False
    ) -> tuple[ShardInfo | ShardOutcome, ...]:
        self._called("stat")
        results: list[ShardInfo | ShardOutcome] = []
        for drive, shard in shards:
            found = self.drives[drive].shards.get(shard)
            results.append(
                ShardOutcome.MISSING
                if found is None
                else ShardInfo(drive, shard, len(found[0]), found[1], 0.0)
            )
        return tuple(results)

    async def delete(self, shards: Sequence[tuple[DriveId, ShardId]]) -> tuple[ShardOutcome, ...]:
        self._called("delete")
        return tuple(
            ShardOutcome.DONE
            if self.drives[drive].shards.pop(shard, None)
            else ShardOutcome.MISSING
            for drive, shard in shards
        )

    async def begin_term(self, term: int, first_bytes: range = ALL_BLOB_ID_FIRST_BYTES) -> None:
        self._called("begin_term")
        for byte in first_bytes:
            self.terms[byte] = max(self.terms[byte], term)

    async def delete_surplus(
        self, term: int, shards: Sequence[tuple[DriveId, ShardId]]
    ) -> tuple[ShardOutcome, ...]:
        if any(term < self.terms[shard.blob[0]] for _, shard in shards):
            raise Superseded("another term has begun")
        return await self.delete(shards)

    async def list(
        self, drive: DriveId, after: ShardId | None, limit: int
    ) -> tuple[ShardInfo, ...]:
        self._called("list")
        start = (b"", -1) if after is None else (bytes(after.blob), after.index)
        found = sorted(self.drives[drive].shards.items(), key=lambda i: (i[0].blob, i[0].index))
        return tuple(
            ShardInfo(drive, shard, len(body), envelope, 0.0)
            for shard, (body, envelope) in found
            if (shard.blob, shard.index) > start
        )[:limit]

    async def search(self, search: ShardSearch) -> FoundShards:
        self._called("search")
        stored = self.drives[search.drive].shards
        shards = tuple(
            ShardInfo(search.drive, shard, len(body), envelope, 0.0)
            for shard, (body, envelope) in stored.items()
            if shard.blob.endswith(search.suffix)
        )
        return FoundShards(shards, None, len(stored))

    async def scrub(self, drive: DriveId, request: ScrubRequest) -> ScrubResult:
        self._called("scrub")
        return ScrubResult(request.position, request.until)

    async def report_damage(self, drive: DriveId, shard: ShardId) -> None:
        self._called("report_damage")
        self.reported.append((drive, shard))

    async def damaged(self, limit: int) -> tuple[tuple[DriveId, ShardId], ...]:
        return tuple(self.reported[:limit])

    def watch_health(self) -> AsyncIterator[None]:
        raise PeerUnavailable("this node can only be polled")

    def close_deleted_files(self) -> None: ...

    @property
    def local_reader(self) -> LocalNodeReader | None:
        return None

    def redial(self) -> None: ...

    async def reports(self) -> tuple[DriveReport, ...]:
        self._called("reports")
        conditions = {None: DriveCondition.UP, ShardOutcome.DRIVE_FULL: DriveCondition.FULL}
        return tuple(
            DriveReport(
                drive.drive_id,
                "",
                conditions.get(drive.fails, DriveCondition.FAILED),
                1 << 40,
                1 << 39,
                len(drive.shards),
                0,
                0,
            )
            for drive in self.drives.values()
        )

    async def close(self) -> None: ...


def _taken(path: str) -> bytes:
    data = Path(path).read_bytes()
    os.unlink(path)
    return data


class ReadyMemoryNode(MemoryNode):
    """An in-memory node that also supports reads without waiting, like a local node."""

    @property
    def local_reader(self) -> LocalNodeReader | None:
        return self

    def forget(self, drive: DriveId, shard: ShardId) -> None:
        self.forgotten.add((drive, shard))

    def try_get_sync(self, read: GetShardRequest) -> Buffer | None:
        result = self._get(read)
        return None if isinstance(result, ShardOutcome) else result
