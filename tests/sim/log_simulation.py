"""A simulation of the single-machine storage process: drives, SQLite metadata and its log.

The faults are power cuts, kills, offline drives, and a data directory that is lost or restored from
a backup. Every transaction writes or deletes its own two keys, and may store a blob. After each
start, acknowledged transactions must be present and failed ones absent. Any other transaction must
be applied completely or not at all, and must not change once it has been observed.
"""

import asyncio
import contextlib
import errno
import itertools
import random
import shutil
import sqlite3
from collections.abc import Callable
from pathlib import Path

import xxhash

from placement.errors import OutcomeUnknown, PlacementError
from placement.ids import BlobId, DriveId, Slot
from placement.metastore.interface import DeleteRange, Operation, Put, Txn, TxnResult
from placement.metastore.sqlite.commit_log import AttachedShardsLost, TermId
from placement.metastore.sqlite.draft import MetadataDraft
from placement.metastore.sqlite.log_state import LogPosition
from placement.metastore.sqlite.log_writer import CommitDurabilityMode
from placement.metastore.sqlite.store import SqliteMetastore
from placement.runtime.clock import SystemClock
from placement.runtime.cpu_pressure import no_cpu_pressure
from storage_node.drive.supervisor import DriveConfig, NodeConfig
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.interface import GetShardRequest, PutShardRequest, ShardId, ShardOutcome
from storage_node.metadata_log import recovery as log_recovery
from storage_node.metadata_log.log import LogAttachedShards, MetadataLog
from storage_node.node import Node
from tests.sim.disk import SimFiles
from tests.sim.drive_simulation import SimRandomness
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.inline_io import InlineBlockingExecutor, InlineFlusher

CLUSTER, SECRET = b"c" * 16, b"s" * 32
DRIVES, COPIES = 4, 3
ROOTS = [f"/drive{number}" for number in range(1, DRIVES + 1)]


class MetadataViolation(AssertionError):
    """The metadata does not match what was acknowledged."""


class _TooFewDrives(Exception):
    """Recovery cannot proceed because too many drives are offline."""


class PoweredFiles(SimFiles):
    """A file layer that reports power cuts and can take individual drives offline."""

    def __init__(self, root: Path, seed: int) -> None:
        super().__init__(root, seed)
        self.offline: set[str] = set()
        self.is_powered_off = False
        self.on_power_off: Callable[[], None] = lambda: None

    def _step(self, operation: str, path: str) -> None:
        if self.operations_left == 0 and not self.is_powered_off:
            self.is_powered_off = True
            self.on_power_off()
        if any(path.startswith(root) for root in self.offline):
            raise OSError(5, "the drive is offline")
        super()._step(operation, path)


class LogSimulation:
    """A store with four drives that keeps three copies of everything."""

    def __init__(
        self, directory: Path, seed: int, *, changes_at_starts: bool = False, fills: bool = False
    ) -> None:
        """With `fills`, drives are temporarily full and the number of copies changes."""
        self.changes_at_starts = changes_at_starts
        self.fills = fills
        self.random = random.Random(seed)
        self.files = PoweredFiles(directory / "indexes", seed)
        self.files.on_power_off = self._save_files_at_power_cut
        self.clock, self.randomness = FakeClock(0.0, on_sleep="skip"), SimRandomness(seed)
        self.path = directory / "dir" / "metadata.sqlite"
        self.backups: list[dict[str, bytes]] = []
        self.files_at_power_cut: dict[str, bytes] | None = None
        self.ids: dict[int, DriveId] = {}
        self.numbers = itertools.count()
        self.now_ms = 1_000
        self.boot = 0
        self.key_exists: dict[int, bool | None] = {}
        """Whether each transaction's keys exist, by transaction number. None means unknown."""
        self.blobs: dict[int, BlobId] = {}
        self.revision = 0
        self.stale_drives: set[str] = set()
        """Drives that were offline or full, and may lack recent records."""
        (directory / "indexes").mkdir(parents=True)
        (directory / "dir").mkdir()

    # -- the data directory ---------------------------------------------------------------------

    def read_database_files(self) -> dict[str, bytes]:
        return {
            end: Path(f"{self.path}{end}").read_bytes()
            for end in ("", "-wal")
            if Path(f"{self.path}{end}").exists()
        }

    def _save_files_at_power_cut(self) -> None:
        self.files_at_power_cut = self.read_database_files()

    def restore_database_files(self, files: dict[str, bytes], *, cut: bool) -> None:
        for end in ("", "-wal", "-shm"):
            Path(f"{self.path}{end}").unlink(missing_ok=True)
        for end, data in files.items():
            if cut and end == "-wal":  # the write-ahead log was not flushed
                data = data[: self.random.randrange(len(data) + 1)]
            Path(f"{self.path}{end}").write_bytes(data)

    # -- starting and stopping ------------------------------------------------------------------

    def _read(self, since: LogPosition) -> log_recovery.LogTail:
        here = [root for root in ROOTS if root not in self.files.offline]
        return log_recovery.read_log(self.files, ROOTS, here, SECRET, since)

    def _recover(self) -> None:
        """Recover the metadata from the log, as `serve` does before it opens the database."""

        def require_drives(found: log_recovery.LogTail) -> None:
            if found.missing_drives_needed:
                raise _TooFewDrives

        def is_begun() -> bool:
            here = [root for root in ROOTS if root not in self.files.offline]
            return log_recovery.read_log_incarnation(self.files, here, SECRET) > 0

        if self.boot == 0:
            return
        with contextlib.suppress(sqlite3.Error):
            if self.path.exists() and (
                log_recovery.apply_log_to_metadata_file(
                    str(self.path), self._read, require_drives, is_begun
                )
                is None
            ):
                return
        since = LogPosition(0, TermId(1, 0))
        with MetadataDraft(str(self.path), CLUSTER) as draft:
            found = self._read(since)
            require_drives(found)
            if log_recovery.apply_log_to_draft(draft, found, since, lambda kv: True) is None:
                raise MetadataViolation("the log is incomplete")
            draft.finish(f"{self.path}.older")

    async def open(self, operations: int | None = None, first: Txn | None = None) -> None:
        """Recover and start the store.

        The power fails `operations` drive operations after the log is started. `first` is a
        transaction that startup applies before it starts the log, as it does when a drive was
        replaced.
        """
        try:
            self._recover()
        except _TooFewDrives:  # an operator brings the drives back
            self.files.offline = set()
            self._recover()
        self.boot += 1
        self.now_ms += 1_000
        self.files.is_powered_off = False
        started_ns = self.now_ms * 1_000_000  # the terms of the log get their IDs from it
        clock = FakeClock(0.0, on_sleep="wait", wall_ns=lambda: started_ns, base=SystemClock())
        self.owner = SqliteMetastore(str(self.path), clock, cluster_id=CLUSTER)
        drives = tuple(
            DriveConfig(Slot(n), root, False, self.ids.get(n)) for n, root in enumerate(ROOTS)
        )
        self.node = await Node.open(
            NodeConfig(
                CLUSTER,
                1,
                drives,
                segment_size_bytes=48 << 10,
                prewrite_size_bytes=8 << 10,
                reserve_file_size_bytes=8 << 10,
            ),
            self.files,
            self.clock,
            self.randomness,
            flusher=InlineFlusher(self.files),
            offload=InlineBlockingExecutor(),
            boot_id=f"boot{self.boot}",
            runs_maintenance=False,
            cpu_pressure=no_cpu_pressure,
            keeps_log=True,
        )
        for _ in range(3):
            await asyncio.sleep(0)
        for number, report in enumerate(self.node.reports()):
            if any(report.drive):
                self.ids[number] = report.drive
        self.possibly_torn_blobs = self.owner.possibly_torn_blobs()
        log = MetadataLog(self.node, SECRET, COPIES, DRIVES)
        if first is not None:
            await self.owner.txn(first)
        if self.changes_at_starts and self.boot > 1:
            for number in itertools.islice(self.numbers, self.random.choice((0, 1, 1, 2))):
                writes = (Put(b"k/%d/a" % number, b"early"), Put(b"k/%d/b" % number, b"early"))
                self.key_exists[number] = await self._run(Txn((), writes), None)
        self.files.operations_left = operations
        await self.owner.use_log(log, TermId(1, self.now_ms))

    async def kill(self) -> None:
        """Kill the store, and discard whatever it writes to the data directory while closing."""
        left = self.files_at_power_cut or self.read_database_files()
        self.files_at_power_cut = None
        await self.owner._leases.close()
        self.owner._stop("dead")
        self.owner._checkpointer.close()
        self.owner._database.disk_thread.close()
        self.owner._database.reader.close()
        self.owner._database.connection.close()
        import os

        os.close(self.owner._database.lock)
        self.node._committer._task.cancel()
        await asyncio.sleep(0)
        for slot in self.node._supervisor._drive_slots:
            if slot.drive is not None:
                slot.drive.index.abandon()
        self.restore_database_files(left, cut=False)

    async def upgrade(self, operations: int) -> None:
        """Upgrade a store without a log, as 0.1.0 wrote it, with a power cut during or soon
        after.
        """
        self.owner = SqliteMetastore(str(self.path), SystemClock(), cluster_id=CLUSTER)
        for number in itertools.islice(self.numbers, 20):
            writes = (Put(b"k/%d/a" % number, b"old"), Put(b"k/%d/b" % number, b"old"))
            self.key_exists[number] = await self._run(Txn((), writes), None)
        await self.owner.close()
        self.boot = 1
        await self.open(operations)
        await self.work()
        was_flushed = self.owner._log_writer.mode is CommitDurabilityMode.BEHIND
        await self.kill()
        self.files.crash()
        if not was_flushed:
            self.restore_database_files(self.read_database_files(), cut=True)
        await self.open()
        await self.check()

    # -- work -----------------------------------------------------------------------------------

    async def work(self) -> None:
        """Run a few transactions concurrently."""
        if self.fills and self.random.random() < 0.3:
            self._fill()
        count = self.random.choice((1, 1, 3, 8))
        await asyncio.gather(*[self._random_transaction() for _ in range(count)])

    def _fill(self) -> None:
        """Make random drives full. At most two of the four may be offline, full or behind."""
        log = self.owner._log_writer.log
        assert isinstance(log, MetadataLog)
        log.copies = self.random.choice((COPIES, DRIVES))
        others = sorted(set(ROOTS) - self.stale_drives - self.files.offline)
        full = self.random.sample(others, self.random.randint(0, max(0, len(others) - 2)))
        self.stale_drives |= set(full)

        def fault(operation: str, path: str) -> None:
            if operation == "pwritev" and any(path.startswith(root) for root in full):
                raise OSError(errno.ENOSPC, "full")

        self.files.fault = fault
        for drive in self.node._drives.values():
            if drive.root in full:
                drive.health.mark_full("simulated")
            else:
                drive.health.mark_writable()

    async def _random_transaction(self) -> None:
        known = [n for n, there in self.key_exists.items() if there]
        if known and self.random.random() < 0.25:
            number = self.random.choice(known)
            self.key_exists[number] = None
            keys = (b"k/%d/a" % number, b"k/%d/b" % number)
            outcome = await self._run(Txn((), tuple(map(DeleteRange, keys))), None)
            self.key_exists[number] = {True: False, False: True, None: None}[outcome]
            return
        number = next(self.numbers)
        self.key_exists[number] = None
        value = self.random.randbytes(self.random.choice((3, 50, 3_000)))
        writes: tuple[Operation, ...] = (
            Put(b"k/%d/a" % number, value),
            Put(b"k/%d/b" % number, value),
        )
        attached_shards = self._cargo(number) if self.random.random() < 0.6 else None
        self.key_exists[number] = await self._run(Txn((), writes), attached_shards)

    def _cargo(self, number: int) -> LogAttachedShards:
        blob = BlobId(self.random.randbytes(16))
        data = self.random.randbytes(self.random.choice((10, 900)))
        body = xxhash.xxh3_64_intdigest(data).to_bytes(8, "little") + data
        drives = self.random.sample([r.drive for r in self.node.reports() if any(r.drive)], 3)
        shards = []
        for index, drive in enumerate(drives):
            envelope = ShardEnvelope(blob, blob, index, 1, 2, 1 << 20, len(data), b"k", b"r")
            shards.append(
                PutShardRequest(drive, blob, index, encode_envelope(envelope), 0, len(body))
            )
        self.blobs[number] = blob
        return LogAttachedShards(shards, memoryview(body))

    async def _run(self, txn: Txn, attached_shards: LogAttachedShards | None) -> bool | None:
        """Run a transaction. Return True if it was applied, False if it failed, and None if
        unknown.
        """
        future: asyncio.Future[TxnResult] = asyncio.get_running_loop().create_future()
        self.owner.submit_to(txn, future, attached_shards)
        try:
            result = await future
        except AttachedShardsLost:
            return None if self.files.is_powered_off else False
        except OutcomeUnknown:
            return None
        except PlacementError:
            return None if self.files.is_powered_off else False
        if self.files.is_powered_off:
            return None
        if result.revision <= self.revision - 64:
            raise MetadataViolation("the revision went backward")
        self.revision = max(self.revision, result.revision)
        return True

    # -- checks ---------------------------------------------------------------------------------

    async def check(self) -> None:
        if self.owner.revision < self.revision:
            raise MetadataViolation(f"revision {self.owner.revision} after {self.revision}")
        for number, expected in list(self.key_exists.items()):
            found = await self.owner.get_many([b"k/%d/a" % number, b"k/%d/b" % number])
            is_there = found[0] is not None
            if is_there != (found[1] is not None):
                raise MetadataViolation(f"only half of transaction {number} was applied")
            if expected is not None and expected != is_there:
                raise MetadataViolation(f"transaction {number}: {is_there}, not {expected}")
            self.key_exists[number] = is_there  # an observed outcome must not change
            if is_there and number in self.blobs:
                await self._check_blob(self.blobs[number])
                if (
                    self.blobs[number] in self.possibly_torn_blobs
                ):  # it may lack copies before it is repaired
                    del self.blobs[number]

    async def _check_blob(self, blob: BlobId) -> None:
        (infos,) = await self.node.locate([blob])
        for info in infos:
            read = GetShardRequest(info.drive, ShardId(blob, info.shard.index), 0, 1 << 20)
            (got,) = await self.node.get([read])
            if not isinstance(got, ShardOutcome):
                return
        raise MetadataViolation("the blob of a transaction cannot be read")

    # -- a whole run ----------------------------------------------------------------------------

    async def end_and_start(self) -> None:
        """Stop, kill or power off the store, then start it and check it.

        Before the start, the data directory may be lost or restored, and drives may go offline.
        """
        kind = self.random.choice(("stop", "kill", "power", "power"))
        if kind == "stop" and not self.files.is_powered_off:
            await self.owner.close()
            await self.node.close()
        else:
            if kind == "power" and not self.files.is_powered_off:
                self._save_files_at_power_cut()
            is_behind = self.owner._log_writer.mode is CommitDurabilityMode.BEHIND
            await self.kill()
            if kind == "power" or self.files.is_powered_off:
                self.files.crash()
                if not is_behind:
                    self.restore_database_files(self.read_database_files(), cut=True)
        self.files_at_power_cut = None  # set by a power cut during the stop
        self.files.operations_left = None
        self.files.fault = lambda operation, path: None
        draw = self.random.random()
        offline_count = self.random.choice((0, 0, 1, 2))
        if draw < 0.25:
            self.restore_database_files({}, cut=False)
        elif draw < 0.4 and self.backups:
            self.restore_database_files(self.random.choice(self.backups), cut=False)
        elif draw < 0.6:
            self.backups.append(self.read_database_files())
        # Two drives and the data directory may be lost, but two others only once those have caught
        # up.
        lacking = self.stale_drives if draw < 0.4 else set()
        self.files.offline = set(sorted(lacking)[: self.random.randint(0, len(lacking))])
        if len(self.ids) == DRIVES and len(lacking) + offline_count <= DRIVES - 2:
            self.files.offline |= set(self.random.sample(ROOTS, offline_count))
        await self.open()
        await self.check()
        self.stale_drives = set(self.files.offline)

    async def run(self, steps: int) -> None:
        await self.open()
        for _ in range(steps):
            if self.random.random() < 0.15:
                self.files.operations_left = self.random.randint(0, 30)
            await self.work()
            if self.files.is_powered_off or self.random.random() < 0.2:
                await self.end_and_start()
            elif self.files.offline and self.random.random() < 0.3:
                self.files.offline = set()
                self.clock.seconds += 100
                for _ in range(3):
                    await self.node.run_maintenance()
                await self.work()
                if self.owner._log_writer.mode is not CommitDurabilityMode.BEHIND:
                    self.stale_drives = set()
        self.files.operations_left = None
        await self.end_and_start()
        await self.owner.close()
        await self.node.close()


def run_upgrade_seed(directory: Path, seed: int, operations: int) -> None:
    """Run one seed that starts from a store written by 0.1.0."""

    async def run() -> None:
        world = LogSimulation(directory, seed)
        await world.upgrade(operations)
        await world.end_and_start()
        await world.owner.close()
        await world.node.close()

    asyncio.run(run())


FIXED_SEEDS = range(1000, 1010)
"""The seeds of `run_log_seed` that together detect every mutation of the log."""


def run_log_seed(directory: Path, seed: int, steps: int = 25, **faults: bool) -> None:
    """Run one seed. `faults` enables the optional faults of `LogSimulation`."""
    shutil.rmtree(directory, ignore_errors=True)
    asyncio.run(LogSimulation(directory, seed, **faults).run(steps))
