"""Marking offline drives out, closing epochs, and compacting metadata history."""

import asyncio
import time
from types import SimpleNamespace
from typing import cast
from unittest.mock import AsyncMock, MagicMock

import pytest

from gateway.metadata import keys
from ops.admin.drives.out import map_with_drives_out
from ops.errors import OperationFailed
from ops.keeper.gc.revision_compaction import RevisionCompaction
from ops.keeper.job_status import ShardMovesStatus
from ops.keeper.repair.absent_drives import DriveStateTimer, OfflineDriveMonitor
from ops.keeper.repair.epoch_closing import (
    EpochClosingJob,
    cluster_drive_conditions_reader,
    local_drive_conditions_reader,
)
from ops.keeper.repair.scan_state import ScanProgress
from ops.processes.keeper_command import ClusterJobs
from ops.store.map_store import MapStore
from placement.cluster_map import DriveState
from placement.errors import MetastoreUnavailable, RevisionCompacted
from placement.ids import DriveId
from placement.map_changes import MapChangeError, add_drives, drain, first_map, mark_out
from placement.membership.records import DriveRecord, drive_key, encode
from placement.membership.view import MembershipView
from placement.metastore.interface import (
    DeleteRange,
    Put,
    Range,
    RangeResult,
    Txn,
    key_absent_condition,
)
from placement.runtime.clock import SystemClock
from placement.schemes import Scheme
from storage_node.interface import DriveCondition, DriveReport, NodeInterface
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore


def record(number: int, condition: str = "up") -> DriveRecord:
    return DriveRecord(
        drive=bytes([number]) * 16,
        node=f"n{number}",
        address=f"n{number}",
        host=f"h{number}",
        zone="z",
        path="/d",
        condition=condition,
        capacity_bytes=1 << 40,
    )


def drives(*numbers: int) -> frozenset[DriveId]:
    """Return the IDs of the drives with these numbers."""
    return frozenset(DriveId(record(number).drive) for number in numbers)


class FailingMetastore(MemoryMetastore):
    """A metastore that can be made to stop responding."""

    down = False

    async def range(self, request: Range) -> RangeResult:
        if self.down:
            raise MetastoreUnavailable("down")
        return await super().range(request)


class Rig:
    """Seven drives on seven hosts, with scheme 4+2 and a grace period of ten seconds."""

    def __init__(self) -> None:
        self.clock = FakeClock(100.0, on_sleep="wait", wall_ns=time.time_ns)
        self.metastore = FailingMetastore(SystemClock())
        self.maps = MapStore(self.metastore)
        view = MembershipView(self.metastore, self.clock)
        self.departures = OfflineDriveMonitor(self.metastore, self.maps, view, self.clock, 10.0)

    async def open(self, count: int = 7) -> Rig:
        first = first_map([record(i) for i in range(count)], Scheme(4, 2), 16)
        assert await self.maps.replace(first, 0)
        for i in range(count):
            await self.set_online(i)
        return self

    async def set_online(self, number: int, condition: str = "up") -> None:
        put = Put(drive_key(bytes([number]) * 16), encode(record(number, condition)))
        await self.metastore.txn(Txn((), (put,)))

    async def set_offline(self, number: int) -> None:
        await self.metastore.txn(Txn((), (DeleteRange(drive_key(bytes([number]) * 16)),)))

    async def advance(self, seconds: float, *, decides: bool = True) -> None:
        for _ in range(round(seconds)):
            self.clock.seconds += 1.0
            await self.departures.work(decides=decides)

    async def out(self) -> set[int]:
        now, _ = await self.maps.current()
        assert now is not None
        return {d.drive_id[0] for d in now.drives if d.state is DriveState.OUT}


def test_offline_time_counts_only_while_it_is_observed() -> None:
    absences = DriveStateTimer()
    drive = DriveId(b"d" * 16)
    absences.observe(0.0, [drive])
    absences.observe(3.0, [drive])
    assert absences.seconds == {drive: 3.0}
    absences.record_gap()
    absences.observe(50.0, [drive])
    assert absences.seconds == {drive: 3.0}
    absences.observe(90.0, [drive])  # this process was stalled
    assert absences.seconds == {drive: 8.0}
    absences.observe(91.0, [])
    assert absences.seconds == {}
    assert absences.drives_in_state_for(0) == frozenset()


async def test_drive_is_marked_out_only_after_the_grace_period() -> None:
    rig = await Rig().open()
    await rig.advance(3)
    await rig.set_offline(3)
    await rig.advance(10)
    assert await rig.out() == set()
    assert rig.departures.waiting() == {DriveId(b"\x03" * 16)}
    await rig.advance(2)
    assert await rig.out() == {3}
    now, _ = await rig.maps.current()
    assert now is not None
    assert (now.epoch, now.open_epochs) == (2, (1,))
    await rig.advance(5)
    assert rig.departures.waiting() == frozenset()
    assert (await rig.maps.current())[0] == now


async def test_drive_that_returns_within_the_grace_period_stays_in() -> None:
    rig = await Rig().open()
    await rig.advance(1)
    for _ in range(4):
        await rig.set_offline(3)
        await rig.advance(8)
        await rig.set_online(3)
        await rig.advance(1)
    assert await rig.out() == set()


def test_no_drive_is_marked_out_while_several_failure_domains_are_missing(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario() -> None:
        rig = await Rig().open(9)
        await rig.set_offline(3)
        await rig.advance(8)
        await rig.set_offline(4)  # the second goes offline within the first one's grace period
        await rig.advance(30)
        assert await rig.out() == set()
        assert rig.departures.status().held_back == "more than one failure domain is missing"
        await rig.set_online(4)
        rig.clock.seconds += 0.5
        await rig.departures.work(decides=True)
        assert await rig.out() == set()  # it may only be slower to start
        await rig.advance(2)
        assert await rig.out() == {3}

    asyncio.run(scenario())
    assert caplog.text.count("more than one failure domain") == 1


async def test_losing_all_leases_at_once_marks_no_drive_out() -> None:
    rig = await Rig().open()
    for number in range(7):
        await rig.set_offline(number)
    await rig.advance(60)
    assert await rig.out() == set()


async def test_grace_period_pauses_while_the_metastore_is_unhealthy() -> None:
    rig = await Rig().open()
    await rig.set_offline(3)
    await rig.advance(5)
    rig.metastore.down = True
    for _ in range(60):
        with pytest.raises(MetastoreUnavailable):
            await rig.advance(1)
    rig.metastore.down = False
    await rig.advance(4)
    assert await rig.out() == set()
    await rig.advance(4)
    assert await rig.out() == {3}


async def test_standby_keeper_tracks_offline_drives_and_can_take_over() -> None:
    rig = await Rig().open()
    await rig.set_offline(3)
    await rig.advance(20, decides=False)
    assert await rig.out() == set()
    await rig.advance(1)
    assert await rig.out() == {3}


async def test_failed_drive_is_marked_out_without_a_grace_period() -> None:
    rig = await Rig().open()
    await rig.set_online(3, "failed")
    await rig.advance(2)
    assert rig.departures.waiting() == frozenset()
    await rig.advance(12)
    assert await rig.out() == {3}


async def test_drive_marked_out_is_used_again_after_it_stays_online() -> None:
    rig = await Rig().open()
    await rig.set_offline(3)
    await rig.advance(12)
    assert await rig.out() == {3}
    await rig.set_online(3)
    await rig.advance(1)
    await rig.set_offline(3)  # it goes offline again
    await rig.advance(1)
    await rig.set_online(3)
    await rig.advance(1)
    assert await rig.out() == {3}
    await rig.advance(1)
    assert await rig.out() == set()
    now, _ = await rig.maps.current()
    assert now is not None
    assert now.open_epochs == (2, 1)  # the running rebuild does not delay its return
    assert rig.departures.status().taken_back == 1


async def test_drive_that_was_draining_or_marked_out_by_an_operator_stays_out() -> None:
    rig = await Rig().open(9)
    emptied, declared = DriveId(record(3).drive), DriveId(record(4).drive)
    await rig.maps.change(lambda now: drain(now, [emptied]))
    await rig.set_offline(3)
    await rig.advance(12)
    await rig.set_online(3)
    await rig.set_offline(4)
    await rig.advance(12)
    assert await rig.out() == {3, 4}
    await rig.maps.change(lambda now: map_with_drives_out(now, [declared]))  # it will not come back
    await rig.set_online(4)
    await rig.advance(30)
    assert await rig.out() == {3, 4}


async def test_epoch_closes_when_its_scan_finds_no_misplaced_shards() -> None:
    rig = await Rig().open()
    await rig.maps.change(lambda now: add_drives(now, [record(9)]))
    progress = ScanProgress(covered=drives(*range(7), 9))
    moves = EpochClosingJob(
        cluster_drive_conditions_reader(rig.metastore), rig.maps, lambda: progress, tuple
    )

    async def epochs() -> tuple[int, ...]:
        await moves.work()
        now, _ = await rig.maps.current()
        assert now is not None
        return (now.epoch, *now.open_epochs)

    assert await epochs() == (2, 1)  # no shard scan yet
    progress.due, progress.epoch, progress.misplaced = False, 2, 3
    assert await epochs() == (2, 1)
    progress.misplaced, progress.unlisted = 0, 1
    assert await epochs() == (2, 1)  # not all parts could be located
    progress.unlisted, progress.epoch = 0, 1
    assert await epochs() == (2, 1)  # it ran under another map
    progress.epoch = 2
    assert await epochs() == (3,)
    assert progress.epoch == 3
    assert await epochs() == (3,)


async def test_epoch_stays_open_while_an_unscanned_drive_may_return() -> None:
    """With a draining drive and its target both offline, the scan sees no misplaced shard."""
    rig = await Rig().open(8)
    await rig.maps.change(lambda now: drain(now, [DriveId(record(7).drive)]))
    progress = ScanProgress(due=False, epoch=2, covered=drives(*range(7)), unseen=drives(7))
    moves = EpochClosingJob(
        cluster_drive_conditions_reader(rig.metastore), rig.maps, lambda: progress, tuple
    )
    await moves.work()
    assert moves.status() == ShardMovesStatus(closed=0, waits_for=[record(7).drive.hex()])
    now, _ = await rig.maps.current()
    assert now is not None
    assert now.open_epochs == (1,)
    progress.unseen, progress.covered = frozenset(), drives(*range(8))
    await moves.work()
    assert moves.status() == ShardMovesStatus(closed=1, waits_for=[])
    now, _ = await rig.maps.current()
    assert now is not None
    assert not now.open_epochs


async def test_epoch_stays_open_until_a_draining_drive_was_scanned() -> None:
    """The node goes offline or rebuilds an index during the scan, before any keeper waits for
    it.
    """
    rig = await Rig().open(8)
    await rig.maps.change(lambda now: drain(now, [DriveId(record(7).drive)]))
    progress = ScanProgress(due=False, epoch=2, covered=drives(*range(7)))
    moves = EpochClosingJob(
        cluster_drive_conditions_reader(rig.metastore), rig.maps, lambda: progress, tuple
    )
    await rig.set_offline(7)
    await moves.work()
    assert moves.status() == ShardMovesStatus(closed=0, waits_for=[record(7).drive.hex()])
    await rig.set_online(7, "recovering")
    progress.covered = drives(*range(8))
    await moves.work()
    assert moves.status() == ShardMovesStatus(closed=0, waits_for=[record(7).drive.hex()])
    await rig.set_online(7, "full")
    progress.covered = drives(*range(7))
    await moves.work()
    assert moves.status() == ShardMovesStatus(closed=1, waits_for=[])


async def test_scan_that_ends_during_the_check_does_not_close_the_epoch() -> None:
    rig = await Rig().open(8)
    await rig.maps.change(lambda now: drain(now, drives(7)))
    progress = ScanProgress(due=False, epoch=1, covered=drives(*range(8)))

    async def conditions() -> dict[DriveId, str]:
        progress.epoch, progress.misplaced = 2, 1
        return dict.fromkeys(progress.covered, "up")

    moves = EpochClosingJob(conditions, rig.maps, lambda: progress, tuple)
    await moves.work()
    assert moves.closed == 0


async def test_unusable_drive_keeps_the_epoch_open_on_a_single_machine() -> None:
    """`serve` never marks a drive out: it must return, be replaced or be marked out by an
    operator.
    """
    rig = await Rig().open(8)
    await rig.maps.change(lambda now: drain(now, [DriveId(record(7).drive)]))
    conditions = dict.fromkeys(drives(*range(8)), DriveCondition.UP)
    (away,) = drives(3)
    conditions[away] = DriveCondition.MISSING

    async def reports() -> tuple[DriveReport, ...]:
        return tuple(DriveReport(d, "", c, 0, 0, 0, 0, 0, "") for d, c in conditions.items())

    node = cast("NodeInterface", SimpleNamespace(reports=reports))
    progress = ScanProgress(due=False, epoch=2, covered=drives(*range(8)) - {away})
    moves = EpochClosingJob(local_drive_conditions_reader(node), rig.maps, lambda: progress, tuple)
    await moves.work()
    assert moves.status() == ShardMovesStatus(closed=0, waits_for=[away.hex()])
    progress.covered |= {away}  # the scan ended before the keeper learned of the failure
    await moves.work()
    assert moves.status() == ShardMovesStatus(closed=0, waits_for=[away.hex()])
    await rig.maps.change(lambda now: mark_out(now, [away]))
    progress.epoch = 3
    await moves.work()
    assert moves.status() == ShardMovesStatus(closed=1, waits_for=[])


async def test_epoch_stays_open_until_a_scan_covers_a_new_drive() -> None:
    """A keeper that is not yet connected to the drive's node finds nothing to move there."""
    rig = await Rig().open()
    await rig.maps.change(lambda now: add_drives(now, [record(8), record(9)]))
    await rig.set_online(9)
    progress = ScanProgress(due=False, epoch=2, covered=drives(*range(7), 8))
    moves = EpochClosingJob(
        cluster_drive_conditions_reader(rig.metastore), rig.maps, lambda: progress, tuple
    )
    await moves.work()
    assert moves.status() == ShardMovesStatus(closed=0, waits_for=[record(9).drive.hex()])
    await rig.set_offline(9)  # an offline drive is still waited for
    await moves.work()
    assert moves.status().closed == 0
    await rig.set_online(9, "failed")
    await moves.work()
    assert moves.status() == ShardMovesStatus(closed=1, waits_for=[])


async def test_epoch_stays_open_if_the_leader_changed_during_the_scan() -> None:
    rig = await Rig().open()
    await rig.maps.change(lambda now: add_drives(now, [record(9)]))
    progress = ScanProgress(due=False, epoch=2, covered=drives(*range(7), 9))
    led = [key_absent_condition(keys.MAP_CURRENT)]
    moves = EpochClosingJob(
        cluster_drive_conditions_reader(rig.metastore), rig.maps, lambda: progress, lambda: led
    )
    await moves.work()
    assert moves.status().closed == 0
    led.clear()
    await moves.work()
    assert moves.status().closed == 1


async def test_map_change_is_applied_once_to_the_newest_map() -> None:
    empty = MapStore(MemoryMetastore(SystemClock()))
    with pytest.raises(OperationFailed, match="admin init"):
        await empty.change(lambda now: now)
    rig = await Rig().open()
    results = await asyncio.gather(
        rig.maps.change(lambda now: add_drives(now, [record(20)])),
        rig.maps.change(lambda now: add_drives(now, [record(21)])),
        return_exceptions=True,
    )
    refused = [result for result in results if isinstance(result, MapChangeError)]
    assert len(refused) == 1  # the second saw that shards are still moving
    now, _ = await rig.maps.current()
    assert now is not None
    assert now.epoch == 2


async def test_old_history_is_compacted_and_recent_history_is_kept() -> None:
    clock = FakeClock(100.0, on_sleep="wait", wall_ns=time.time_ns)
    metastore = MemoryMetastore(SystemClock())
    history = RevisionCompaction(metastore, clock, kept_seconds=100)
    revisions = []
    for number in range(6):
        done = await metastore.txn(Txn((), (Put(keys.MAP_CURRENT, bytes([number])),)))
        revisions.append(done.revision)
        await history.work()
        clock.seconds += 40
    old = Range(keys.MAP_CURRENT, revision=revisions[0])
    with pytest.raises(RevisionCompacted):
        await metastore.range(old)
    found = await metastore.range(Range(keys.MAP_CURRENT, revision=revisions[3]))
    assert found.kvs[0].value == b"\x03"


async def test_history_is_compacted_after_an_older_etcd_was_restored() -> None:
    clock = FakeClock(100.0, on_sleep="wait", wall_ns=time.time_ns)
    newer, older = MemoryMetastore(SystemClock()), MemoryMetastore(SystemClock())
    history = RevisionCompaction(newer, clock, kept_seconds=100)
    for metastore, count in ((newer, 50), (older, 1)):
        history._metastore = metastore
        for _ in range(8):
            for _ in range(count):
                await metastore.txn(Txn((), (Put(keys.MAP_CURRENT, b""),)))
            await history.work()
            clock.seconds += 40
    with pytest.raises(RevisionCompacted):
        await older.range(Range(keys.MAP_CURRENT, revision=2))


@pytest.mark.parametrize("keepers", [1, 10])
@pytest.mark.parametrize(
    ("writes", "compactions_max", "kept_seconds"), [(1, 7, 510), (10, 30, 390)]
)
async def test_compactions_follow_the_writes_and_not_the_number_of_keepers(
    keepers, writes, compactions_max, kept_seconds, monkeypatch
):
    monkeypatch.setattr("ops.keeper.gc.revision_compaction.EXPIRED_REVISIONS_MAX", 100)
    clock = FakeClock(100.0, on_sleep="wait", wall_ns=time.time_ns)
    metastore = MemoryMetastore(SystemClock())
    monkeypatch.setattr(metastore, "compact", compact := AsyncMock(wraps=metastore.compact))
    jobs = [RevisionCompaction(metastore, clock) for _ in range(keepers)]
    revisions = {}
    for second in range(0, 1200, 3):
        for _ in range(writes):
            done = await metastore.txn(Txn((), (Put(keys.MAP_CURRENT, b""),)))
        revisions[second] = done.revision
        if (turn := second // 3 % 10) < keepers:
            await jobs[turn].work()
        clock.seconds += 3
        if second >= kept_seconds:
            await metastore.range(Range(keys.MAP_CURRENT, revision=revisions[second - 300]))
            old = revisions[second - kept_seconds]
            with pytest.raises(RevisionCompacted):
                await metastore.range(Range(keys.MAP_CURRENT, revision=old))
    assert compact.await_count <= compactions_max


def test_keeper_compacts_without_being_leader() -> None:
    """A full etcd grants no lease for leadership, and only compaction frees space."""
    jobs = ClusterJobs.jobs(cast("ClusterJobs", MagicMock()))
    assert [job.on_every_keeper for job in jobs if job.name == "history"] == [True]
