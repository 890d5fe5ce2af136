"""A simulation of random sequential operations on one drive, with I/O errors and crashes."""

import asyncio
import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import xxhash

from placement.ids import BlobId, DriveId, Slot
from placement.runtime.cpu_pressure import no_cpu_pressure
from storage_node.drive.supervisor import DriveConfig, NodeConfig
from storage_node.formats.segment_record import shard_key
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.interface import (
    CommitShardRequest,
    DriveCondition,
    GetShardRequest,
    PutShardRequest,
    ShardId,
    ShardOutcome,
    StagedShard,
)
from storage_node.node import Node
from tests.sim.disk import SimFiles
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.inline_io import InlineBlockingExecutor, InlineFlusher
from tests.support.node_calls import put_shards

T = TypeVar("T")

CLUSTER = b"c" * 16


class SimRandomness:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)

    def token(self, size_bytes: int) -> bytes:
        return self._random.randbytes(size_bytes)

    def uniform(self) -> float:
        return self._random.random()


class DataLoss(AssertionError):
    """The drive lost an acknowledged shard or its identity."""


def body_of(data: bytes) -> bytes:
    return xxhash.xxh3_64_intdigest(data).to_bytes(8, "little") + data if data else b""


def envelope_of(shard: ShardId, body: bytes) -> bytes:
    size = max(0, len(body) - 8)
    blob = shard.blob
    return encode_envelope(
        ShardEnvelope(blob, blob, shard.index, 1, 2, 1 << 20, size, b"key", b"record")
    )


class HoldingOffload(InlineBlockingExecutor):
    """Runs work inline, except that work whose qualified name contains `held` waits for
    `release`.
    """

    def __init__(self) -> None:
        self.held = ""
        self.reached = asyncio.Event()
        self._waiting: list[Callable[[], None]] = []

    def __call__(self, work: Callable[[], T]) -> asyncio.Future[T]:
        if not self.held or self.held not in work.__qualname__:
            return super().__call__(work)
        ended: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def resume() -> None:
            try:
                ended.set_result(work())
            except OSError as error:
                ended.set_exception(error)

        self._waiting.append(resume)
        self.reached.set()
        return ended

    def release(self) -> None:
        self.held = ""
        self.reached.clear()
        waiting, self._waiting = self._waiting, []
        for resume in waiting:
            resume()


def one_drive(expected: DriveId | None, *, segment_size_bytes: int) -> NodeConfig:
    """Return the configuration of a one-drive node with small files, so that they fill quickly."""
    return NodeConfig(
        CLUSTER,
        1,
        (DriveConfig(Slot(0), "/drive1", False, expected),),
        segment_size_bytes=segment_size_bytes,
        prewrite_size_bytes=8 << 10,
        reserve_file_size_bytes=8 << 10,
    )


class DriveSimulation:
    """A node with one simulated drive, and a record of the operations that it acknowledged."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.random = random.Random(seed)
        self.files = SimFiles(directory, seed)
        self.clock = FakeClock(0.0, on_sleep="skip")
        self.offload = HoldingOffload()
        self.randomness = SimRandomness(seed)
        self.boot = 1
        self.drive_id: DriveId | None = None
        self.acknowledged: dict[ShardId, bytes] = {}
        self.attempted: dict[ShardId, bytes] = {}
        self.deleted: set[ShardId] = set()
        self.node: Node

    async def open(self, *, writes_back: bool = True) -> None:
        """Start the node. With `writes_back`, also write back the index, which records a
        rebuild.
        """
        self.node = await Node.open(
            one_drive(self.drive_id, segment_size_bytes=48 << 10),
            self.files,
            self.clock,
            self.randomness,
            flusher=InlineFlusher(self.files),
            offload=self.offload,
            boot_id=f"boot{self.boot}",
            runs_maintenance=False,
            cpu_pressure=no_cpu_pressure,
        )
        for _ in range(3):
            await asyncio.sleep(0)  # lets a pending index rebuild finish
        if writes_back:
            await self.write_back()
        (report,) = self.node.reports()
        if self.drive_id is not None and report.drive != self.drive_id:
            raise DataLoss("the drive has lost its identity")
        self.drive_id = report.drive

    async def kill(self) -> None:
        """Kill the node without a clean shutdown."""
        self.node._committer._task.cancel()
        await asyncio.sleep(0)
        self.abandon_indexes()

    def abandon_indexes(self) -> None:
        for drive in list(self.node._supervisor.drives.values()):
            drive.index.abandon()
        for slot in self.node._supervisor._drive_slots:
            if slot.drive is not None:
                slot.drive.index.abandon()

    def make_shard(self, size: int) -> tuple[ShardId, bytes, bytes]:
        blob = BlobId(self.random.randbytes(16))
        index = self.random.randrange(3)
        data = self.random.randbytes(size)
        shard, body = ShardId(blob, index), body_of(data)
        return shard, body, envelope_of(shard, body)

    async def put(self) -> None:
        count = self.random.randint(1, 5)
        made = [self.make_shard(self.random.choice([0, 10, 900, 5000])) for _ in range(count)]
        if self.acknowledged and self.random.random() < 0.2:  # a repair rewrites an existing shard
            shard = self.random.choice(sorted(self.acknowledged, key=lambda s: (s.blob, s.index)))
            made.append(
                (shard, self.acknowledged[shard], envelope_of(shard, self.acknowledged[shard]))
            )
        await self.put_all(made)

    async def put_all(self, made: list[tuple[ShardId, bytes, bytes]]) -> None:
        """Store the given (shard, body, envelope) tuples in one call."""
        assert self.drive_id is not None
        puts, payload, at = [], [], 0
        for shard, body, envelope_bytes in made:
            put = PutShardRequest(
                self.drive_id, shard.blob, shard.index, envelope_bytes, at, len(body)
            )
            puts.append(put)
            payload.append(body)
            at += len(body)
        self.attempted.update({shard: body for shard, body, _ in made})
        outcomes = await put_shards(self.node, puts, payload)
        for (shard, body, _), outcome in zip(made, outcomes, strict=True):
            if outcome is ShardOutcome.STORED:
                self.acknowledged[shard] = body

    async def put_file(self) -> None:
        shard, body, envelope = self.make_shard(self.random.choice([3000, 20_000]))
        await self.store_file(shard, body, envelope)

    async def store_file(self, shard: ShardId, body: bytes, envelope: bytes) -> None:
        assert self.drive_id is not None
        self.attempted[shard] = body
        (staged,) = await self.node.open_shards([(self.drive_id, shard)])
        if not isinstance(staged, StagedShard):
            return
        try:
            fd = self.files.open(staged.path, os.O_WRONLY)
            self.files.pwritev(fd, [body], 0)
            self.files.close(fd)
        except OSError:
            return
        commit = CommitShardRequest(self.drive_id, staged.token, envelope, len(body))
        if await self.node.commit([commit]) == (ShardOutcome.STORED,):
            self.acknowledged[shard] = body

    async def delete(self) -> None:
        if self.acknowledged:
            shard = self.random.choice(sorted(self.acknowledged, key=lambda s: (s.blob, s.index)))
            del self.acknowledged[shard]
            assert self.drive_id is not None
            if await self.node.delete([(self.drive_id, shard)]) == (ShardOutcome.DONE,):
                self.deleted.add(shard)

    async def corrupt(self) -> None:
        """Flip a bit in a random record. Only that record's shard may be lost."""
        assert self.drive_id is not None
        drive = self.node._supervisor.drives.get(self.drive_id)
        shard = self.random.choice(sorted(self.acknowledged or [None], key=repr))
        if drive is None or shard is None:
            return
        entry = drive.find(shard_key(shard.blob, shard.index))
        if entry is None or not entry.segment:
            return
        self.files.flip_stored_bit(drive.reader.path_of(shard, entry), entry.offset + 9)
        del self.acknowledged[shard]
        self.attempted.pop(shard, None)

    async def fail_a_flush(self) -> None:
        """Make one flush fail. Its data is lost, even if the file is flushed again."""
        self.files.failing_flushes = 1
        tried = dict(self.attempted)
        await self.put()
        self.files.failing_flushes = 0
        # The cache keeps serving data that the disk lacks, and no process can detect that.
        self.attempted = {
            s: body for s, body in self.attempted.items() if s in tried or s in self.acknowledged
        }
        for _ in range(3):
            await self.run_maintenance()

    async def remove_drive_directory(self) -> None:
        """Replace the drive's directory with an empty one, and check that no write is accepted."""
        self.files.remove_tree("/drive1")
        self.files.mkdir("/drive1")
        self.acknowledged.clear()
        self.deleted.clear()
        await self.put()
        if self.acknowledged:
            raise DataLoss("a missing drive acknowledged shards")
        await self.kill()
        await self.open()
        if self.node.reports()[0].condition is not DriveCondition.MISSING:
            raise DataLoss("an empty directory was mistaken for the drive")

    async def write_back(self) -> None:
        for drive in list(self.node._supervisor.drives.values()):
            await drive.index_writer.write_back()

    async def run_maintenance(self) -> None:
        await self.write_back()
        self.clock.seconds += 1
        await self.node.run_maintenance()

    async def check(self, *, deletes_hold: bool) -> None:
        """Check that all acknowledged shards are intact, and with `deletes_hold` that deletes
        persist.
        """
        assert self.drive_id is not None
        (report,) = self.node.reports()
        if self.drive_id not in self.node._supervisor.drives:
            raise DataLoss(f"the drive did not come back: {report.reason}")
        for shard, body in self.acknowledged.items():
            (info,) = await self.node.stat([(self.drive_id, shard)], verify=True)
            read = GetShardRequest(self.drive_id, shard, 0, 1 << 20)
            (got,) = await self.node.get([read])
            if (
                isinstance(info, ShardOutcome)
                or isinstance(got, ShardOutcome)
                or bytes(got) != body
            ):
                raise DataLoss(f"shard {shard.blob.hex()}.{shard.index}: {info}")
        if deletes_hold:
            for shard in self.deleted:
                assert await self.node.stat([(self.drive_id, shard)]) == (ShardOutcome.MISSING,)
        else:
            self.deleted.clear()  # deletes are not flushed; the sweep removes shards that reappear

    async def acknowledge_visible_shards(self) -> None:
        """Require unacknowledged shards to be durable once a restarted node has served them."""
        assert self.drive_id is not None
        for shard, body in self.attempted.items():
            (got,) = await self.node.get([GetShardRequest(self.drive_id, shard, 0, 1 << 20)])
            if not isinstance(got, ShardOutcome) and bytes(got) == body:
                self.acknowledged[shard] = body

    async def restart(self) -> None:
        kind = self.random.choice(["clean", "kill", "power", "power"])
        if kind == "clean":
            await self.node.close()
        else:
            await self.kill()
        if kind == "power":
            self.files.crash()
            self.boot += 1
        await self.open()
        await self.check(deletes_hold=kind != "power")

    async def first_start(self) -> None:
        """Start the node for the first time, with random power cuts during initialization."""
        while self.random.random() < 0.7:
            self.files.operations_left = self.random.randint(0, 24)
            await self.open()
            await self.kill()
            self.files.crash()
            self.boot += 1
            self.drive_id = None
        await self.open()

    async def run(self, steps: int, *, harsh: bool = False, vanishes: bool = False) -> None:
        """Run random operations with occasional crashes.

        A `harsh` run crashes more often, writes more file shards, and adds failed flushes and bit
        flips. With `vanishes`, the drive's directory is removed at the end.
        """
        await self.first_start()
        work = [
            self.put,
            self.put,
            self.put,
            self.put_file,
            self.delete,
            self.write_back,
            self.run_maintenance,
        ]
        if harsh:
            work += [self.put_file] * 4
        if harsh and not self.files.skipped:
            work += [self.fail_a_flush, self.corrupt]
        for _ in range(steps):
            if self.random.random() < (0.4 if harsh else 0.1):
                self.files.operations_left = self.random.randint(0, 40)
            await self.random.choice(work)()
            broken = self.files.operations_left is not None
            if broken and self.random.random() < (0.3 if harsh else 0.6):
                await self.kill()
                self.files.crash()
                self.boot += 1
                await self.open()
                await self.check(deletes_hold=False)
            elif broken:
                self.files.operations_left = None
                await self.kill()
                await self.open()
                await self.check(deletes_hold=False)
                await self.acknowledge_visible_shards()
            elif self.random.random() < 0.15:
                await self.restart()
        await self.restart()
        if vanishes:
            await self.remove_drive_directory()
        await self.node.close()


def lose_indexes(directory: Path) -> None:
    for path in directory.iterdir():
        path.unlink()


def run_drive_simulation(
    directory: Path, seed: int, *, skipped: str = "", harsh: bool | None = None
) -> DriveSimulation:
    """Run one seed. Every third seed is harsh, and every second ends by removing the drive."""
    directory.mkdir()
    world = DriveSimulation(directory, seed)
    world.files.skipped = skipped
    harsh = seed % 3 == 2 if harsh is None else harsh
    try:
        asyncio.run(world.run(40, harsh=harsh, vanishes=not skipped and seed % 2 == 1))
    except DataLoss:
        world.abandon_indexes()
        raise
    return world


FLUSH_SEEDS = range(40)
"""The seeds of `run_flush_seed` that together depend on every required flush."""


def run_flush_seed(directory: Path, seed: int, skipped: str = "") -> None:
    """Run one seed without the flush labeled `skipped`. Every second seed is harsh."""
    run_drive_simulation(directory, seed, skipped=skipped, harsh=seed % 2 == 1)
