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
    CommitShard,
    DriveCondition,
    GetShard,
    Outcome,
    PutShard,
    ShardId,
    StagedShard,
)
from storage_node.io.flush import InlineFlusher
from storage_node.io.offload import InlineOffload
from storage_node.node import Node
from tests.sim.disk import SimFiles
from tests.support.node_calls import put_shards

T = TypeVar("T")

CLUSTER = b"c" * 16


class SimClock:
    def __init__(self) -> None:
        self.now = 0.0

    def now_ns(self) -> int:
        return int(self.now * 1e9)

    def now_ms(self) -> int:
        return self.now_ns() // 1_000_000

    def monotonic(self) -> float:
        return self.now

    async def sleep(self, seconds: float) -> None:
        self.now += seconds
        await asyncio.sleep(0)


class SimRandomness:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)

    def token(self, size_bytes: int) -> bytes:
        return self._random.randbytes(size_bytes)

    def uniform(self) -> float:
        return self._random.random()


class Loss(AssertionError):
    """The drive lost an acknowledged shard or its identity."""


def body_of(data: bytes) -> bytes:
    return xxhash.xxh3_64_intdigest(data).to_bytes(8, "little") + data if data else b""


def envelope_of(shard: ShardId, body: bytes) -> bytes:
    size = max(0, len(body) - 8)
    blob = shard.blob
    return encode_envelope(
        ShardEnvelope(blob, blob, shard.index, 1, 2, 1 << 20, size, b"key", b"record")
    )


class HoldingOffload(InlineOffload):
    """Runs work inline, except that work whose qualified name contains `held` waits for
    `release`.
    """

    def __init__(self) -> None:
        self.held = ""
        self.reached = asyncio.Event()
        self._waiting: list[Callable[[], None]] = []

    def __call__(self, work: Callable[[], T]) -> "asyncio.Future[T]":
        if not self.held or self.held not in work.__qualname__:
            return super().__call__(work)
        ended: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def go_on() -> None:
            try:
                ended.set_result(work())
            except OSError as error:
                ended.set_exception(error)

        self._waiting.append(go_on)
        self.reached.set()
        return ended

    def let_go(self) -> None:
        self.held = ""
        self.reached.clear()
        waiting, self._waiting = self._waiting, []
        for go_on in waiting:
            go_on()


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


class World:
    """A node with one simulated drive, and a record of the operations that it acknowledged."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.random = random.Random(seed)
        self.files = SimFiles(folder, seed)
        self.clock = SimClock()
        self.offload = HoldingOffload()
        self.randomness = SimRandomness(seed)
        self.boot = 1
        self.expected: DriveId | None = None
        self.kept: dict[ShardId, bytes] = {}
        self.tried: dict[ShardId, bytes] = {}
        self.gone: set[ShardId] = set()
        self.node: Node

    async def open(self, *, lives_on: bool = True) -> None:
        """Start the node. With `writes_back`, also write back the index, which records a
        rebuild.
        """
        self.node = await Node.open(
            one_drive(self.expected, segment_size_bytes=48 << 10),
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
        if lives_on:
            await self.write_back()
        (report,) = self.node.reports()
        if self.expected is not None and report.drive != self.expected:
            raise Loss("the drive has lost its identity")
        self.expected = report.drive

    async def die(self) -> None:
        """Kill the node without a clean shutdown."""
        self.node._committer._task.cancel()
        await asyncio.sleep(0)
        for drive in list(self.node._supervisor.drives.values()):
            drive.index.abandon()
        for place in self.node._supervisor._drive_slots:
            if place.drive is not None:
                place.drive.index.abandon()

    def make(self, size: int) -> tuple[ShardId, bytes, bytes]:
        blob = BlobId(self.random.randbytes(16))
        index = self.random.randrange(3)
        data = self.random.randbytes(size)
        shard, body = ShardId(blob, index), body_of(data)
        return shard, body, envelope_of(shard, body)

    async def put(self) -> None:
        count = self.random.randint(1, 5)
        made = [self.make(self.random.choice([0, 10, 900, 5000])) for _ in range(count)]
        if self.kept and self.random.random() < 0.2:  # a repair rewrites an existing shard
            shard = self.random.choice(sorted(self.kept, key=lambda s: (s.blob, s.index)))
            made.append((shard, self.kept[shard], envelope_of(shard, self.kept[shard])))
        await self.put_all(made)

    async def put_all(self, made: list[tuple[ShardId, bytes, bytes]]) -> None:
        """Store the given (shard, body, envelope) tuples in one call."""
        assert self.expected is not None
        puts, payload, at = [], [], 0
        for shard, body, envelope_bytes in made:
            put = PutShard(self.expected, shard.blob, shard.index, envelope_bytes, at, len(body))
            puts.append(put)
            payload.append(body)
            at += len(body)
        self.tried.update({shard: body for shard, body, _ in made})
        outcomes = await put_shards(self.node, puts, payload)
        for (shard, body, _), outcome in zip(made, outcomes, strict=True):
            if outcome is Outcome.STORED:
                self.kept[shard] = body

    async def put_file(self) -> None:
        shard, body, envelope = self.make(self.random.choice([3000, 20_000]))
        await self.store_file(shard, body, envelope)

    async def store_file(self, shard: ShardId, body: bytes, envelope: bytes) -> None:
        assert self.expected is not None
        self.tried[shard] = body
        (staged,) = await self.node.open_shards([(self.expected, shard)])
        if not isinstance(staged, StagedShard):
            return
        try:
            fd = self.files.open(staged.path, os.O_WRONLY)
            self.files.pwritev(fd, [body], 0)
            self.files.close(fd)
        except OSError:
            return
        commit = CommitShard(self.expected, staged.token, envelope, len(body))
        if await self.node.commit([commit]) == (Outcome.STORED,):
            self.kept[shard] = body

    async def delete(self) -> None:
        if self.kept:
            shard = self.random.choice(sorted(self.kept, key=lambda s: (s.blob, s.index)))
            del self.kept[shard]
            assert self.expected is not None
            if await self.node.delete([(self.expected, shard)]) == (Outcome.DONE,):
                self.gone.add(shard)

    async def decay(self) -> None:
        """Flip a bit in a random record. Only that record's shard may be lost."""
        assert self.expected is not None
        drive = self.node._supervisor.drives.get(self.expected)
        shard = self.random.choice(sorted(self.kept or [None], key=repr))
        if drive is None or shard is None:
            return
        entry = drive.find(shard_key(shard.blob, shard.index))
        if entry is None or not entry.segment:
            return
        self.files.flip_stored_bit(drive.reader.path_of(shard, entry), entry.offset + 9)
        del self.kept[shard]
        self.tried.pop(shard, None)

    async def fail_a_flush(self) -> None:
        """Make one flush fail. Its data is lost, even if the file is flushed again."""
        self.files.failing_flushes = 1
        tried = dict(self.tried)
        await self.put()
        self.files.failing_flushes = 0
        # The cache keeps serving data that the disk lacks, and no process can detect that.
        self.tried = {s: body for s, body in self.tried.items() if s in tried or s in self.kept}
        for _ in range(3):
            await self.tend()

    async def vanish(self) -> None:
        """Replace the drive's directory with an empty one, and check that no write is accepted."""
        self.files.remove_tree("/drive1")
        self.files.mkdir("/drive1")
        self.kept.clear()
        self.gone.clear()
        await self.put()
        if self.kept:
            raise Loss("a missing drive acknowledged shards")
        await self.die()
        await self.open()
        if self.node.reports()[0].condition is not DriveCondition.MISSING:
            raise Loss("an empty directory was mistaken for the drive")

    async def write_back(self) -> None:
        for drive in list(self.node._supervisor.drives.values()):
            await drive.index_writer.write_back()

    async def tend(self) -> None:
        await self.write_back()
        self.clock.now += 1
        await self.node.run_maintenance()

    async def check(self, *, deletes_hold: bool) -> None:
        """Check that all acknowledged shards are intact, and with `deletes_hold` that deletes
        persist.
        """
        assert self.expected is not None
        (report,) = self.node.reports()
        if self.expected not in self.node._supervisor.drives:
            raise Loss(f"the drive did not come back: {report.reason}")
        for shard, body in self.kept.items():
            (info,) = await self.node.stat([(self.expected, shard)], verify=True)
            read = GetShard(self.expected, shard, 0, 1 << 20)
            (got,) = await self.node.get([read])
            if isinstance(info, Outcome) or isinstance(got, Outcome) or bytes(got) != body:
                raise Loss(f"shard {shard.blob.hex()}.{shard.index}: {info}")
        if deletes_hold:
            for shard in self.gone:
                assert await self.node.stat([(self.expected, shard)]) == (Outcome.MISSING,)
        else:
            self.gone.clear()  # deletes are not flushed; the sweep removes shards that reappear

    async def keep_what_is_seen(self) -> None:
        """Require unacknowledged shards to be durable once a restarted node has served them."""
        assert self.expected is not None
        for shard, body in self.tried.items():
            (got,) = await self.node.get([GetShard(self.expected, shard, 0, 1 << 20)])
            if not isinstance(got, Outcome) and bytes(got) == body:
                self.kept[shard] = body

    async def restart(self) -> None:
        kind = self.random.choice(["clean", "kill", "power", "power"])
        if kind == "clean":
            await self.node.close()
        else:
            await self.die()
        if kind == "power":
            self.files.crash()
            self.boot += 1
        await self.open()
        await self.check(deletes_hold=kind != "power")

    async def be_born(self) -> None:
        """Start the node for the first time, with random power cuts during initialization."""
        while self.random.random() < 0.7:
            self.files.operations_left = self.random.randint(0, 24)
            await self.open()
            await self.die()
            self.files.crash()
            self.boot += 1
            self.expected = None
        await self.open()

    async def live(self, steps: int, *, troubled: bool = False, vanishes: bool = False) -> None:
        """Run random operations with occasional crashes.

        A `harsh` run crashes more often, writes more file shards, and adds failed flushes and bit
        flips. With `vanishes`, the drive's directory is removed at the end.
        """
        await self.be_born()
        work = [
            self.put,
            self.put,
            self.put,
            self.put_file,
            self.delete,
            self.write_back,
            self.tend,
        ]
        if troubled:
            work += [self.put_file] * 4
        if troubled and not self.files.skipped:
            work += [self.fail_a_flush, self.decay]
        for _ in range(steps):
            if self.random.random() < (0.4 if troubled else 0.1):
                self.files.operations_left = self.random.randint(0, 40)
            await self.random.choice(work)()
            broken = self.files.operations_left is not None
            if broken and self.random.random() < (0.3 if troubled else 0.6):
                await self.die()
                self.files.crash()
                self.boot += 1
                await self.open()
                await self.check(deletes_hold=False)
            elif broken:
                self.files.operations_left = None
                await self.die()
                await self.open()
                await self.check(deletes_hold=False)
                await self.keep_what_is_seen()
            elif self.random.random() < 0.15:
                await self.restart()
        await self.restart()
        if vanishes:
            await self.vanish()
        await self.node.close()


def lose_indexes(folder: Path) -> None:
    for path in folder.iterdir():
        path.unlink()


def live(folder: Path, seed: int, *, skipped: str = "", troubled: bool | None = None) -> World:
    """Run one seed. Every third seed is harsh, and every second ends by removing the drive."""
    folder.mkdir()
    world = World(folder, seed)
    world.files.skipped = skipped
    troubled = seed % 3 == 2 if troubled is None else troubled
    asyncio.run(world.live(40, troubled=troubled, vanishes=not skipped and seed % 2 == 1))
    return world
