"""A simulation of concurrent operations on one drive, with slow disk threads and crashes.

`drive_simulation` runs one operation at a time. Here shards are stored, deleted, read, reported
damaged and compacted concurrently, while the index is written back or rebuilt. Run it with `python
-m tests.sim.concurrent_drive FIRST_SEED COUNT`.

One rare failure is known (seed 282): a shard that is deleted during compaction reappears if the
process dies before it has deleted the compacted copy. The sweep removes that shard.
"""

import asyncio
import errno
import gc
import logging
import os
import random
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from placement.ids import BlobId, DriveId
from placement.runtime.cpu_pressure import no_cpu_pressure
from storage_node.drive.committer import NodeBusy
from storage_node.drive.drive import Drive
from storage_node.formats.layout import file_path, parse_file_name
from storage_node.formats.segment_record import parse_shard_key, shard_key
from storage_node.index.index import decode_entry
from storage_node.interface import (
    CommitShard,
    DriveCondition,
    GetShard,
    Outcome,
    PutShard,
    ShardId,
    StagedShard,
)
from storage_node.node import Node
from tests.sim.drive_life import body_of, envelope_of, lose_indexes, one_drive
from tests.sim.late_disk import LateFiles, LateFlusher, StrandOffload
from tests.sim.loop import Process, VirtualLoop
from tests.support.node_calls import put_shards

ROOT = "/drive1"
READY_SECONDS = 300.0
REST_SECONDS = 5.0
STEPS = 150


@dataclass(slots=True, eq=False)
class Known:
    """A shard and its expected state.

    `is_file` means that the shard is too large for a segment. `was_file` means that it is first
    stored as a file, but that a repair stores it in a segment.
    """

    shard: ShardId
    body: bytes
    is_file: bool
    was_file: bool
    kept: bool = False
    gone: bool = False
    changes: int = 0
    """Number of deletes started and bits flipped."""
    stores: int = 0
    storing: int = 0
    deleting: int = 0

    @property
    def key(self) -> bytes:
        return shard_key(self.shard.blob, self.shard.index)


class LateLife:
    """One run of the concurrent simulation. Violations are collected in `problems`."""

    def __init__(self, loop: VirtualLoop, folder: Path, seed: int) -> None:
        self.loop = loop
        self.folder = folder
        self.seed = seed
        self.random = random.Random(seed)
        self.files = LateFiles(folder, seed)
        self.boot = 1
        self.expected: DriveId | None = None
        self.known: list[Known] = []
        self.problems: list[str] = []
        self.faulty = False
        self.counts: Counter[str] = Counter()
        self.process: Process
        self.node: Node

    def wrong(self, what: str) -> None:
        self.problems.append(f"{self.loop.time():.3f} {what}")

    # -- starts and crashes ----------------------------------------------------------------------

    async def open(self) -> None:
        self.process = Process(self.seed, "node", self.loop)
        await self._do(self._open())
        self.files.settle_names(f"{ROOT}/files", f"{ROOT}/quarantine")
        (report,) = self.node.reports()
        if self.expected is None:
            self.expected = report.drive

    async def _open(self) -> None:
        self.node = await Node.open(
            one_drive(self.expected, segment_size_bytes=24 << 10),
            self.files,
            self.process,
            self.process,
            flusher=LateFlusher(self.files, self.process),
            offload=StrandOffload(self.process),
            boot_id=f"boot{self.boot}",
            cpu_pressure=no_cpu_pressure,
        )

    async def _do(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` in the node's process and wait for it."""
        task = self.process.start(work)
        await asyncio.wait([task])
        task.result()

    def die(self, *, power: bool) -> None:
        self.process.kill()
        drive = self.drive
        if drive is None or drive.health.is_rebuilding:
            self._forget_deleted_files()
        for place in self.node._supervisor._drive_slots:
            if place.drive is not None:
                place.drive.index.abandon()
        self._forget_running()
        if power:
            self.files.crash()
            self.boot += 1
            for known in self.known:
                known.gone = False

    def _forget_deleted_files(self) -> None:
        """Allow deleted file shards to reappear.

        An index rebuild trusts the files, which may not be removed until the first write-back. The
        sweep removes shards that reappear.
        """
        for known in self.known:
            known.gone = known.gone and not (known.is_file or known.was_file)

    def _forget_running(self) -> None:
        for known in self.known:
            known.storing = known.deleting = 0

    async def restart(self) -> None:
        kind = self.random.choice(
            ["stop", "kill", "kill", "kill", "power", "power", "off", "index"]
        )
        self.counts[kind] += 1
        self.note(f"restart: {kind}")
        if kind in ("stop", "off"):
            await self._do(self.node.close())
            self.process.kill()
            self._forget_running()
        else:
            self.die(power=kind == "power")
        if kind == "off":  # a clean shutdown followed by a power cut
            self.files.crash()
            self.boot += 1
            for known in self.known:
                known.gone = False
        if kind == "index":
            lose_indexes(self.folder)
            self._forget_deleted_files()
        await self.open()

    def note(self, what: str) -> None:
        """Do nothing. Print `what` here to trace a failing seed."""

    @property
    def drive(self) -> Drive | None:
        assert self.expected is not None
        return self.node._supervisor.drives.get(self.expected)

    # -- operations of clients and keepers -------------------------------------------------------

    def pick(self, wanted: Callable[[Known], bool]) -> Known | None:
        fitting = [known for known in self.known if wanted(known)]
        return self.random.choice(fitting) if fitting else None

    def make(self) -> Known:
        size, is_file, was_file = self.random.choice(
            [
                (0, False, False),
                (10, False, False),
                (900, False, False),
                (900, False, False),
                (4000, False, False),
                (3000, False, True),
                (9000, True, False),
            ]
        )
        shard = ShardId(BlobId(self.random.randbytes(16)), self.random.randrange(3))
        known = Known(shard, body_of(self.random.randbytes(size)), is_file, was_file)
        self.known.append(known)
        return known

    async def put_new(self) -> None:
        made = [self.make() for _ in range(self.random.randint(1, 4))]
        await asyncio.gather(*[self.store(known) for known in made])

    async def put_again(self) -> None:
        """Store a known shard again, as a repair or a move back to this drive does."""
        drive = self.drive
        if drive is None or drive.health.is_rebuilding:
            return
        known = self.pick(lambda one: not one.storing and (not one.was_file or not self.has(one)))
        if known is not None:
            await self.store(known)

    def has(self, known: Known) -> bool:
        """Return whether the drive's index has the shard, in which case no repair would store
        it.
        """
        drive = self.drive
        return drive is not None and drive.find(known.key) is not None

    async def store(self, known: Known) -> None:
        as_file = known.is_file or (known.was_file and not known.stores)
        known.stores += 1
        known.storing += 1
        known.gone = False
        changes = known.changes
        self.note(f"store {name(known)} {'as a file' if as_file else ''}")
        outcome = await (self._put_file(known) if as_file else self._put(known))
        known.storing -= 1
        self.note(f"stored {name(known)}: {outcome}")
        if outcome is Outcome.STORED and known.changes == changes and not known.deleting:
            known.kept = True
            self.counts["stored"] += 1

    async def _put(self, known: Known) -> Outcome:
        assert self.expected is not None
        shard, body = known.shard, known.body
        envelope = envelope_of(shard, body)
        put = PutShard(self.expected, shard.blob, shard.index, envelope, 0, len(body))
        try:
            (outcome,) = await put_shards(self.node, [put], [body])
        except NodeBusy:
            return Outcome.DRIVE_FAILED
        return outcome

    async def _put_file(self, known: Known) -> Outcome:
        assert self.expected is not None
        shard, body = known.shard, known.body
        (staged,) = await self.node.open_shards([(self.expected, shard)])
        if not isinstance(staged, StagedShard):
            return staged
        try:
            fd = self.files.open(staged.path, os.O_WRONLY)
            self.files.pwritev(fd, [body], 0)
            self.files.close(fd)
        except OSError:
            self.node.abort([staged.token])
            return Outcome.DRIVE_FAILED
        commit = CommitShard(self.expected, staged.token, envelope_of(shard, body), len(body))
        (outcome,) = await self.node.commit([commit])
        return outcome

    async def delete(self) -> None:
        known = self.pick(lambda one: one.kept)
        if known is not None:
            await self._delete(known)

    async def delete_many(self) -> None:
        """Delete enough shards to trigger compaction."""
        for _ in range(self.random.randint(5, 15)):
            await self.delete()

    async def _delete(self, known: Known) -> None:
        assert self.expected is not None
        known.kept = False
        known.changes += 1
        known.deleting += 1
        stores, alone = known.stores, not known.storing
        if known.is_file or known.was_file:  # an index rebuild trusts the files
            drive = self.drive
            alone = (
                alone
                and drive is not None
                and not drive.health.is_rebuilding
                and not drive.index_writer.boot_to_trust
            )
        self.note(f"delete {name(known)}")
        (outcome,) = await self.node.delete([(self.expected, known.shard)])
        known.deleting -= 1
        self.note(f"deleted {name(known)}: {outcome}")
        if outcome in (Outcome.DONE, Outcome.MISSING) and alone and known.stores == stores:
            known.gone = True
            self.counts["deleted"] += 1

    async def read(self) -> None:
        known = self.pick(lambda one: one.kept)
        if known is None:
            return
        assert self.expected is not None
        changes = known.changes
        (got,) = await self.node.get([GetShard(self.expected, known.shard, 0, 1 << 20)])
        drive = self.drive
        if known.changes != changes or got is Outcome.DRIVE_FAILED:
            return
        if drive is None or drive.health.is_rebuilding:
            return
        if isinstance(got, Outcome):
            self.wrong(f"a read of {name(known)} returned {got}")
        elif bytes(got) != known.body:
            self.wrong(f"a read of {name(known)} returned the wrong bytes")

    async def complain(self) -> None:
        """Report a random shard as damaged, even if it is intact or absent."""
        known = self.pick(lambda one: True)
        if known is not None:
            self.note(f"report damage of {name(known)}")
            assert self.expected is not None
            await self.node.report_damage(self.expected, known.shard)

    async def decay(self) -> None:
        """Flip a bit in a shard's record or file."""
        known = self.pick(lambda one: one.kept and not one.storing)
        drive = self.drive
        if known is None or drive is None:
            return
        entry = drive.find(known.key)
        if entry is None:
            return
        size = entry.envelope_length + entry.length
        at = entry.offset + self.random.choice([0, 9, 90, 80 + size // 2])
        if not entry.segment:
            at = self.random.randrange(size)
        known.kept = False
        known.changes += 1
        self.note(f"corrupt {name(known)} at {entry.segment} {entry.offset}")
        self.files.flip_stored_bit(drive.reader.path_of(known.shard, entry), at)
        if self.random.random() < 0.7:
            assert self.expected is not None
            await self.node.report_damage(self.expected, known.shard)

    async def err(self) -> None:
        """Make one kind of system call fail for a moment."""
        self.faulty = True
        self.note("errs")
        which = self.random.choice(["pwritev", "fdatasync", "open", "unlink", "rename", "fsync"])

        def fault(operation: str, path: str) -> None:
            if operation == which:
                raise OSError(errno.EIO, "broken")

        self.files.fault = fault
        await asyncio.sleep(self.random.choice([0.01, 0.1, 1.0]))
        self.files.fault = lambda operation, path: None
        self._forget_deleted_files()  # a drive that failed may rebuild its index

    # -- a whole run -----------------------------------------------------------------------------

    async def live(self, steps: int, *, errs: bool) -> None:
        await self.open()
        work = [self.put_new] * 5 + [self.put_again] * 2 + [self.delete] * 2 + [self.read] * 4
        work += [self.delete_many, self.complain, self.decay]
        if errs:
            work.append(self.err)
        for _ in range(steps):
            act = self.random.choice(work)
            if act == self.err:
                await self.err()
            else:
                self.process.start(self._watched(act()))
            await asyncio.sleep(self.random.choice([0.0, 0.0, 0.001, 0.01, 0.1, 0.5]))
            if self.random.random() < 0.03:
                await self.restart()
        for _ in range(2):
            await self.check()
            await self.restart()
        await self.check()
        await self._do(self.node.close())
        self.process.kill()

    async def _watched(self, act: Coroutine[Any, Any, None]) -> None:
        try:
            await act
        except NodeBusy:  # the node is closing
            return
        except Exception as error:  # a bug in the node or in the simulation
            self.wrong(f"{type(error).__name__}: {error}")
            raise

    async def check(self) -> None:
        """Wait for the drive to settle, then check that it matches what was acknowledged."""
        end = self.loop.time() + READY_SECONDS
        await asyncio.sleep(REST_SECONDS)
        while self.node.reports()[0].condition is not DriveCondition.UP:
            await asyncio.sleep(1.0)
            if self.loop.time() > end:
                self.wrong(f"the drive does not come back: {self.node.reports()[0].reason}")
                return
        await asyncio.sleep(REST_SECONDS)
        self.files.settle_names(f"{ROOT}/files", f"{ROOT}/quarantine")
        await self._do(self._watched(self._check()))

    async def _check(self) -> None:
        assert self.expected is not None
        drive = self.drive
        assert drive is not None
        errors = self.node.reports()[0].errors
        if errors and not self.faulty:
            self.wrong(
                f"the drive failed: {self.node._supervisor._drive_slots[0].reason} {drive.health.reason}"
            )
        for known in self.known:
            (info,) = await self.node.stat([(self.expected, known.shard)], verify=True)
            (got,) = await self.node.get([GetShard(self.expected, known.shard, 0, 1 << 20)])
            if known.kept and (isinstance(info, Outcome) or isinstance(got, Outcome)):
                self.wrong(
                    f"lost: {name(known)} is {info}, {got if isinstance(got, Outcome) else ''}"
                )
            elif known.kept and not isinstance(got, Outcome) and bytes(got) != known.body:
                self.wrong(f"lost: {name(known)} has the wrong bytes")
            if known.gone and not isinstance(got, Outcome):
                self.wrong(f"reappeared: {name(known)} was deleted")
        # The process may die between indexing a file and renaming it. Report these as the sweep
        # does.
        for path in sorted(await self._named(drive) - self._there()):
            shard = parse_file_name(path.rpartition("/")[2])
            assert shard is not None
            await self.node.report_damage(self.expected, shard)
        self._check_files(await self._named(drive), drive)

    async def _named(self, drive: Drive) -> set[str]:
        """Return the paths of the shard files in the index."""
        await drive.index_writer.write_back()
        rows = drive.index.list_after(b"", 1 << 20)
        return {
            file_path(ROOT, parse_shard_key(k))
            for k, data in rows
            if not decode_entry(data).segment
        }

    def _there(self) -> set[str]:
        folders = self.files.listdir(f"{ROOT}/files")
        return {
            f"{ROOT}/files/{folder}/{one}"
            for folder in folders
            for one in self.files.listdir(f"{ROOT}/files/{folder}")
        }

    def _check_files(self, named: set[str], drive: Drive) -> None:
        files, there = self.files, self._there()
        for path in sorted(there - named):
            self.wrong(f"unnamed: {path}")
        for path in sorted(named - there):
            self.wrong(f"ghost: {path}")
        for one in files.listdir(f"{ROOT}/quarantine"):
            shard = parse_file_name(one)
            assert shard is not None
            if shard_key(shard.blob, shard.index) not in drive.index.damaged:
                self.wrong(f"quarantined but not marked damaged: {one}")
        if left := files.listdir(f"{ROOT}/tmp"):
            self.wrong(f"temporary: {left}")


def name(known: Known) -> str:
    return f"{known.shard.blob.hex()[:8]}.{known.shard.index}"


def live_late(seed: int) -> list[str]:
    """Run one seed and return its violations. Every third seed injects I/O errors."""
    with tempfile.TemporaryDirectory(prefix="ostraka-late-") as folder:
        loop = VirtualLoop()
        asyncio.set_event_loop(loop)
        life = LateLife(loop, Path(folder), seed)
        loop.run_until_complete(life.live(STEPS, errs=seed % 3 == 2))
        return life.problems


def main(first: int, count: int) -> None:
    """Print the violations of `count` seeds. This disables the GC, so use a separate process."""
    logging.disable(logging.CRITICAL)
    gc.disable()
    for seed in range(first, first + count):
        for problem in live_late(seed):
            print(f"seed {seed}: {problem}")


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
