"""A simulated drive loses no acknowledged shard in a crash.

To show that the simulation is sensitive enough, skipping any required flush must lose a shard.
"""

import asyncio
import errno
from collections.abc import Sequence
from pathlib import Path

import pytest

from storage_node.drive.committer import PendingRecord
from storage_node.formats.identity import DriveRejected
from storage_node.formats.layout import shard_file_directory, shard_file_path
from storage_node.formats.segment_record import RecordKind, shard_key
from storage_node.index.trust import FLUSH_INTERVAL_SECONDS
from storage_node.index.write_history import decode_write_history
from storage_node.interface import (
    DriveCondition,
    GetShardRequest,
    PutShardRequest,
    ShardInfo,
    ShardOutcome,
)
from tests.sim.concurrent_drive import run_concurrent_seeds
from tests.sim.drive_simulation import (
    FLUSH_SEEDS,
    DataLoss,
    DriveSimulation,
    envelope_of,
    lose_indexes,
    run_drive_simulation,
    run_flush_seed,
)
from tests.sim.worker import TIMEOUT_SECONDS, Worker
from tests.support.node_calls import put_shards


@pytest.mark.parametrize("seed", range(25))
def test_nothing_acknowledged_is_lost(tmp_path: Path, seed: int) -> None:
    run_drive_simulation(tmp_path / "sqlite", seed)


@pytest.mark.parametrize(
    ("first", "count"),
    [pytest.param(1, 6, marks=pytest.mark.faults), pytest.param(7, 60, marks=pytest.mark.soak)],
)
@pytest.mark.timeout(TIMEOUT_SECONDS)
def test_concurrent_operations_lose_no_shard_and_leak_no_file(
    worker: Worker, first: int, count: int
) -> None:
    """Disk threads are slow, and the process can die between their system calls."""
    assert worker.run(run_concurrent_seeds, first, count) == []


REQUIRED_FLUSHES = {
    "_create_or_adopt fsync /",
    "_create_or_adopt fsync drive",
    "write_atomically fdatasync drive/ostraka.drive.new",
    "make_directories fsync drive",
    "make fsync drive/files",
    "_start_next_segment fsync drive/segments",
    "_flush_all fdatasync drive/segments/*.seg",
    "_run_commit_steps fdatasync drive/tmp/*",
    "_flush_directories fsync drive/files/xx",
    "replay_segments fdatasync drive/segments/*.seg",
    "_reconcile_file fsync drive/files/xx",
}
"""Flushes that durability depends on."""
OPTIONAL_FLUSHES = {
    "_prewrite fdatasync drive/segments/*.seg",  # later flushes need not update the file size
    "_start_next_segment fdatasync drive/segments/*.seg",  # a power cut costs no shard scan
    "mark_clean fsync drive",  # without it the next start recounts the index
    "after_write_back fdatasync drive/index.sqlite-wal",  # the next start reads less
    "remove_segment fsync drive/segments",  # without it the next start may rebuild the index
    "_remove_index fsync drive",  # without it the next start rejects the index again
}
"""Flushes that only save time."""
NEW_INDEX_FLUSHES = (
    "_enable_ordered_writes fdatasync drive/index.sqlite",
    "_enable_ordered_writes fdatasync drive/index.sqlite-wal",
)
SEPARATELY_TESTED_FLUSHES = {
    "__init__ fsync drive/files",  # see the test for a half-created directory below
    "remove_files fsync drive/files/xx",  # see the tests for power cuts after a stop below
    "remove_files fsync drive/quarantine",
    "open_index fsync drive",  # see test_index_after_power_cuts
    "begin_opening fdatasync drive/index.sqlite",  # see the test for a drive's history below
    "begin_opening fdatasync drive/index.sqlite-wal",
    *NEW_INDEX_FLUSHES,  # see the test for a new index below
}
"""Required flushes that dedicated tests cover, because the random runs do not."""


FIRST_DETECTING_SEED = {
    "_reconcile_file fsync drive/files/xx": 33,
}
"""The first seed that detects the omission of a rarely needed flush. Code changes can shift it."""


SLOW_TO_DETECT = {*FIRST_DETECTING_SEED, "_create_or_adopt fsync drive"}


def is_needed(directory: Path, label: str) -> bool:
    """Return whether one of the seeds that `make faults` runs loses data without a flush."""
    first = FIRST_DETECTING_SEED.get(label, 0)
    for seed in [*FLUSH_SEEDS[first:], *FLUSH_SEEDS[:first]]:
        try:
            run_flush_seed(directory / f"sqlite{seed}", seed, label)
        except DataLoss, DriveRejected:
            return True
    return False


@pytest.mark.parametrize("label", sorted(REQUIRED_FLUSHES - SLOW_TO_DETECT))
def test_skipping_any_required_flush_loses_data(tmp_path: Path, label: str) -> None:
    assert is_needed(tmp_path, label), "the flush is not needed, or the simulation is too mild"


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
@pytest.mark.parametrize("label", sorted(SLOW_TO_DETECT))
def test_skipping_a_rarely_needed_flush_loses_data(
    worker: Worker, tmp_path: Path, label: str
) -> None:
    assert worker.run(is_needed, tmp_path, label)


def test_every_flush_in_the_code_is_classified(tmp_path: Path) -> None:
    labels: set[str] = set()
    for seed in range(8):
        labels |= run_drive_simulation(tmp_path / f"sqlite{seed}", seed, harsh=False).files.labels
    assert labels <= REQUIRED_FLUSHES | OPTIONAL_FLUSHES | SEPARATELY_TESTED_FLUSHES
    assert labels >= REQUIRED_FLUSHES | OPTIONAL_FLUSHES


async def test_corruption_is_detected_and_other_shards_survive_an_index_rebuild(
    tmp_path: Path,
) -> None:
    world = DriveSimulation(tmp_path, 7)
    await world.open()
    for _ in range(10):
        await world.put()
    shards = sorted(world.acknowledged, key=lambda s: (s.blob, s.index))
    bad = next(shard for shard in shards if len(world.acknowledged[shard]) > 900)
    segments = world.files.listdir("/drive1/segments")
    for name in segments:
        path = f"/drive1/segments/{name}"
        at = bytes(world.files._find(path).data).find(world.acknowledged[bad])
        if at >= 0:
            world.files.flip_bit(path, at + 100)
    assert world.drive_id is not None
    await world.node.report_damage(world.drive_id, bad)
    assert await world.node.damaged(9) == ((world.drive_id, bad),)
    del world.acknowledged[bad]
    await world.check(deletes_hold=True)
    await world.kill()
    lose_indexes(tmp_path)
    await world.open()
    await world.check(deletes_hold=True)
    assert await world.node.damaged(9) == ((world.drive_id, bad),)
    await world.node.close()


@pytest.mark.parametrize("operation", ["pwritev", "fdatasync"])
async def test_drive_fails_on_io_errors_and_recovers_when_they_stop(
    tmp_path: Path, operation: str
) -> None:
    world = DriveSimulation(tmp_path, 3)
    await world.open()
    await world.put()

    def fault(call: str, path: str) -> None:
        if call == operation and path.endswith(".seg"):
            raise OSError(errno.EIO, "broken")

    world.files.fault = fault
    before = dict(world.acknowledged)
    await world.put()
    assert world.acknowledged == before
    await world.node.run_maintenance()
    assert world.node.reports()[0].condition is DriveCondition.FAILED
    world.files.fault = lambda call, path: None
    for _ in range(8):
        world.clock.seconds += 1
        await world.node.run_maintenance()
    assert world.node.reports()[0].condition is DriveCondition.UP
    await world.put()
    assert len(world.acknowledged) > len(before)
    await world.check(deletes_hold=True)
    await world.node.close()


async def test_full_drive_rejects_puts_until_space_is_free(tmp_path: Path) -> None:
    world = DriveSimulation(tmp_path, 4)
    await world.open()
    await world.put()

    def fault(call: str, path: str) -> None:
        if call == "pwritev":
            raise OSError(errno.ENOSPC, "full")

    assert world.drive_id is not None
    shard, body, envelope = world.make_shard(900)
    put = PutShardRequest(world.drive_id, shard.blob, shard.index, envelope, 0, len(body))
    world.files.fault = fault
    assert await put_shards(world.node, [put], [body]) == (ShardOutcome.DRIVE_FULL,)
    world.files.free_bytes = 0
    await world.node.run_maintenance()
    assert world.node.reports()[0].condition is DriveCondition.FULL
    world.files.fault = lambda call, path: None
    assert await put_shards(world.node, [put], [body]) == (ShardOutcome.DRIVE_FULL,)
    victim = sorted(world.acknowledged, key=lambda s: (s.blob, s.index))[0]
    del world.acknowledged[victim]
    assert await world.node.delete([(world.drive_id, victim)]) == (ShardOutcome.DONE,)
    world.files.free_bytes = 1 << 40
    await world.node.run_maintenance()
    assert await put_shards(world.node, [put], [body]) == (ShardOutcome.STORED,)
    await world.check(deletes_hold=True)
    await world.node.close()


async def test_mostly_dead_segments_are_compacted_and_deletes_outlive_it(tmp_path: Path) -> None:
    world = DriveSimulation(tmp_path, 5)
    await world.open()
    for _ in range(60):
        await world.put()
    before = world.files.listdir("/drive1/segments")
    assert world.drive_id is not None
    for number, shard in enumerate(sorted(world.acknowledged, key=lambda s: (s.blob, s.index))):
        if number % 5:
            del world.acknowledged[shard]
            await world.node.delete([(world.drive_id, shard)])
            world.deleted.add(shard)
    for _ in range(2 * len(before)):
        await world.run_maintenance()
        await world.check(deletes_hold=True)
    after = world.files.listdir("/drive1/segments")
    assert len(after) < len(before) / 2
    await world.kill()
    lose_indexes(tmp_path)
    await world.open()
    await world.check(deletes_hold=True)
    await world.node.close()


@pytest.mark.parametrize("repaired", [True, False])
def test_corrupt_file_that_reappears_after_a_power_cut_is_not_served(
    tmp_path: Path, repaired: bool
) -> None:
    """Quarantining a file is not flushed, and a repair may have stored the shard in a segment."""

    async def run_seed(seed: int) -> None:
        directory = tmp_path / str(seed)
        directory.mkdir()
        world = DriveSimulation(directory, seed)
        await world.open()
        assert world.drive_id is not None
        await world.put_file()
        ((shard, body),) = world.acknowledged.items()
        world.files.flip_stored_bit(shard_file_path("/drive1", shard), 100)
        await world.node.report_damage(world.drive_id, shard)
        await world.run_maintenance()
        if repaired:
            await world.put_all([(shard, body, envelope_of(shard, body))])
        else:
            world.acknowledged.clear()
            await world.put_all([world.make_shard(10)])  # this flushes the log
        await world.kill()
        world.files.crash()
        world.boot += 1
        await world.open()
        await world.check(deletes_hold=False)
        damaged = () if repaired else ((world.drive_id, shard),)
        assert await world.node.damaged(9) == damaged
        await world.run_maintenance()
        assert not world.files.listdir(shard_file_directory("/drive1", shard))
        assert repaired <= (not world.files.listdir("/drive1/quarantine"))
        await world.node.close()

    for seed in range(8):
        asyncio.run(run_seed(seed))


@pytest.mark.parametrize("deleted", [True, False])
async def test_compacting_a_corrupt_record_header_does_not_fail_the_drive(
    tmp_path: Path, deleted: bool
) -> None:
    world = DriveSimulation(tmp_path, 5)
    await world.open()
    for _ in range(60):
        await world.put()
    assert world.drive_id is not None
    drive = world.node._supervisor.drives[world.drive_id]
    entries = {
        shard: drive.find(shard_key(shard.blob, shard.index)) for shard in world.acknowledged
    }
    corrupt, entry = next((s, e) for s, e in entries.items() if e is not None and e.segment == 1)
    world.files.flip_stored_bit(drive.reader.path_of(corrupt, entry), entry.offset)
    for shard, other in entries.items():
        if other is not None and other.segment == 1:
            del world.acknowledged[shard]
            if shard != corrupt:
                await world.node.delete([(world.drive_id, shard)])
    for _ in range(3):
        await world.run_maintenance()
    assert "00000001.seg" not in world.files.listdir("/drive1/segments")
    if deleted:
        await world.node.delete([(world.drive_id, corrupt)])
    else:
        await world.node.report_damage(world.drive_id, corrupt)
    await world.run_maintenance()
    assert world.node._supervisor.drives[world.drive_id] is drive
    assert not drive.health.has_failed
    await world.check(deletes_hold=True)
    await world.node.close()


@pytest.mark.parametrize("decayed", [True, False])
async def test_file_superseded_by_a_segment_record_is_removed_after_a_crash(
    tmp_path: Path, decayed: bool
) -> None:
    """The file was quarantined, or skipped by an index rebuild. The next process must remove it."""
    world = DriveSimulation(tmp_path, 5)
    await world.open()
    assert world.drive_id is not None
    await world.put_file()
    ((shard, body),) = world.acknowledged.items()
    if decayed:
        world.files.flip_stored_bit(shard_file_path("/drive1", shard), 100)
        await world.node.report_damage(world.drive_id, shard)
        await world.run_maintenance()
        assert world.files.listdir("/drive1/quarantine")
    await world.put_all([(shard, body, envelope_of(shard, body))])
    if not decayed:
        await world.write_back()
        await world.kill()
        lose_indexes(tmp_path)
        await world.open(writes_back=False)
    await world.kill()
    await world.open()
    await world.check(deletes_hold=True)
    await world.run_maintenance()
    assert not world.files.listdir(shard_file_directory("/drive1", shard))
    assert not world.files.listdir("/drive1/quarantine")
    await world.node.close()


def test_compacted_segment_does_not_reappear_after_a_stop_and_power_cut(tmp_path: Path) -> None:
    """The segment's tombstone would delete the shard file that was stored again later."""

    async def run_seed(seed: int) -> None:
        directory = tmp_path / str(seed)
        directory.mkdir()
        world = DriveSimulation(directory, seed)
        await world.open()
        assert world.drive_id is not None
        await world.put_file()
        ((shard, body),) = world.acknowledged.items()
        await world.delete()
        for _ in range(30):
            await world.put()
        await world.store_file(shard, body, envelope_of(shard, body))
        for other in [other for other in world.acknowledged if other != shard]:
            del world.acknowledged[other]
            await world.node.delete([(world.drive_id, other)])
        for _ in range(9):
            await world.run_maintenance()
        assert "00000001.seg" not in world.files.listdir("/drive1/segments")
        await world.node.close()
        world.files.crash()
        world.boot += 1
        await world.open()
        await world.check(deletes_hold=False)
        await world.node.close()

    for seed in range(8):
        asyncio.run(run_seed(seed))


async def test_shard_reported_missing_while_being_stored_is_kept(tmp_path: Path) -> None:
    """A reader reports the shard as missing while a repair is storing it."""
    world = DriveSimulation(tmp_path, 5)
    await world.open()
    assert world.drive_id is not None
    small, large = world.make_shard(900), world.make_shard(20_000)
    await asyncio.gather(world.put_all([small]), world.node.report_damage(world.drive_id, small[0]))
    world.offload.held = "_rename.<locals>"
    storing = asyncio.create_task(world.store_file(*large))
    await world.offload.reached.wait()
    await world.node.report_damage(world.drive_id, large[0])
    world.offload.release()
    await storing
    assert set(world.acknowledged) == {small[0], large[0]}
    await world.run_maintenance()
    await world.check(deletes_hold=True)
    await world.kill()
    await world.open()
    await world.check(deletes_hold=True)
    assert not await world.node.damaged(9)
    await world.node.close()


async def test_delete_during_a_shard_file_rename_leaves_no_file(tmp_path: Path) -> None:
    world = DriveSimulation(tmp_path, 5)
    await world.open()
    assert world.drive_id is not None
    large = shard, _, _ = world.make_shard(20_000)
    await world.store_file(*large)
    submit, deleting = world.node._committer.submit, []

    def with_a_delete(records: Sequence[PendingRecord]) -> None:
        submit(records)
        if records[0].kind == RecordKind.FILE:
            deleting.append(asyncio.ensure_future(delete))
            world.node._committer.submit = submit  # type: ignore[method-assign]

    delete = world.node.delete([(world.drive_id, shard)])
    world.node._committer.submit = with_a_delete  # type: ignore[method-assign]
    await world.store_file(*large)
    assert await deleting[0] == (ShardOutcome.DONE,)
    await world.run_maintenance()
    await world.run_maintenance()
    assert await world.node.stat([(world.drive_id, shard)]) == (ShardOutcome.MISSING,)
    assert not world.files.listdir(shard_file_directory("/drive1", shard))
    await world.node.close()


async def fill_and_empty(world: DriveSimulation, puts: int) -> None:
    """Store and delete `puts` shards, which leaves segments for compaction."""
    assert world.drive_id is not None
    before = set(world.acknowledged)
    for _ in range(puts):
        await world.put_all([world.make_shard(5000)])
    for shard in [shard for shard in world.acknowledged if shard not in before]:
        del world.acknowledged[shard]
        await world.node.delete([(world.drive_id, shard)])


@pytest.mark.parametrize("overtaken", [True, False])
async def test_a_shard_that_is_deleted_while_it_is_compacted_does_not_come_back(
    tmp_path: Path, overtaken: bool
) -> None:
    """The tombstone may be written before the copy, or after it with only the old location."""
    world = DriveSimulation(tmp_path, 5)
    await world.open()
    assert world.drive_id is not None
    await world.put_all([world.make_shard(5000)])
    ((shard, _),) = world.acknowledged.items()
    await fill_and_empty(world, 10)
    submit, held = world.node._committer.submit, list[PendingRecord]()

    def after_the_copy(records: Sequence[PendingRecord]) -> None:
        if records[0].kind == RecordKind.TOMBSTONE and records[0].expected is None:
            held.extend(records)
        else:
            submit([*records, *held])
            held.clear()

    world.offload.held = "_copy_live_records.<locals>"
    maintenance = asyncio.create_task(world.run_maintenance())
    await world.offload.reached.wait()
    if overtaken:
        world.node._committer.submit = after_the_copy  # type: ignore[method-assign]
    deleting = asyncio.create_task(world.node.delete([(world.drive_id, shard)]))
    await asyncio.sleep(0.01)
    world.offload.release()
    assert await deleting == (ShardOutcome.DONE,)
    await maintenance
    assert "00000001.seg" not in world.files.listdir("/drive1/segments")
    world.acknowledged.clear()
    world.deleted.add(shard)
    await world.check(deletes_hold=True)
    await world.kill()
    lose_indexes(tmp_path)
    await world.open()
    await world.check(deletes_hold=True)
    await world.node.close()


async def test_shard_stored_again_while_its_tombstone_is_compacted_is_kept(tmp_path: Path) -> None:
    """The tombstone was written during an index rebuild, so it applies to every location."""
    world = DriveSimulation(tmp_path, 5)
    await world.open()
    assert world.drive_id is not None
    again = shard, _, _ = world.make_shard(900)
    await world.put_all([world.make_shard(5000), world.make_shard(5000), again])
    await world.kill()
    lose_indexes(tmp_path)
    world.offload.held = "_rebuild.<locals>"
    await world.open()
    del world.acknowledged[shard]
    assert await world.node.delete([(world.drive_id, shard)]) == (ShardOutcome.DONE,)
    world.offload.release()
    await asyncio.sleep(0.01)
    await fill_and_empty(world, 10)
    world.offload.held = "_copy_live_records.<locals>"
    maintenance = asyncio.create_task(world.run_maintenance())
    await world.offload.reached.wait()
    await world.put_all([again])
    world.offload.release()
    await maintenance
    assert "00000002.seg" not in world.files.listdir("/drive1/segments")
    await world.check(deletes_hold=True)
    await world.kill()
    lose_indexes(tmp_path)
    await world.open()
    await world.check(deletes_hold=True)
    await world.node.close()


@pytest.mark.parametrize("verify", [True, False])
async def test_a_shard_that_is_moved_by_compaction_while_it_is_read_is_found(
    tmp_path: Path, verify: bool
) -> None:
    world = DriveSimulation(tmp_path, 5)
    await world.open()
    assert world.drive_id is not None
    await world.put_all([world.make_shard(5000)])
    ((shard, body),) = world.acknowledged.items()
    await fill_and_empty(world, 10)
    world.offload.held = "_stat.<locals>" if verify else "read_in_thread.<locals>"
    place = (world.drive_id, shard)
    stat_task = asyncio.create_task(world.node.stat([place], verify=verify))
    reading = asyncio.create_task(world.node.get([GetShardRequest(*place, 0, 1 << 20)]))
    await world.offload.reached.wait()
    await asyncio.sleep(0.01)
    await world.run_maintenance()
    assert "00000001.seg" not in world.files.listdir("/drive1/segments")
    world.offload.release()
    (info,) = await stat_task
    assert isinstance(info, ShardInfo)
    assert await reading == (body,)
    await world.node.close()


async def test_damage_report_follows_a_shard_that_compaction_moves(tmp_path: Path) -> None:
    world = DriveSimulation(tmp_path, 5)
    await world.open()
    assert world.drive_id is not None
    drive = world.node._supervisor.drives[world.drive_id]
    await world.put_all([world.make_shard(5000)])
    (shard,) = world.acknowledged
    entry = drive.find(shard_key(shard.blob, shard.index))
    assert entry is not None
    world.files.flip_stored_bit(drive.reader.path_of(shard, entry), entry.offset + 2000)
    await fill_and_empty(world, 10)
    world.offload.held = "report_damage"
    reporting = asyncio.create_task(world.node.report_damage(world.drive_id, shard))
    await world.offload.reached.wait()
    await world.run_maintenance()
    world.offload.release()
    await reporting
    assert await world.node.damaged(9) == ((world.drive_id, shard),)
    await world.node.close()


async def test_deleted_file_is_removed_after_a_crash_if_a_segment_has_its_shard(
    tmp_path: Path,
) -> None:
    world = DriveSimulation(tmp_path, 5)
    await world.open()
    await world.put_file()
    ((shard, body),) = world.acknowledged.items()
    await world.write_back()
    await world.delete()
    await world.put_all([(shard, body, envelope_of(shard, body))])
    await world.kill()
    await world.open()
    await world.check(deletes_hold=False)
    assert not world.files.listdir(shard_file_directory("/drive1", shard))
    await world.node.close()


@pytest.mark.parametrize("decayed", [True, False])
def test_deleted_file_does_not_reappear_after_a_stop_and_power_cut(
    tmp_path: Path, decayed: bool
) -> None:
    """The next process trusts the index, so it would never find the file."""

    async def run_seed(seed: int) -> None:
        directory = tmp_path / str(seed)
        directory.mkdir()
        world = DriveSimulation(directory, seed)
        await world.open()
        assert world.drive_id is not None
        await world.put_file()
        (shard,) = world.acknowledged
        if decayed:
            world.files.flip_stored_bit(shard_file_path("/drive1", shard), 100)
            await world.node.report_damage(world.drive_id, shard)
            await world.run_maintenance()
        await world.delete()
        await world.node.close()
        world.files.crash()
        world.boot += 1
        await world.open()
        assert not world.files.listdir(shard_file_directory("/drive1", shard))
        assert not world.files.listdir("/drive1/quarantine")
        await world.node.close()

    for seed in range(8):
        asyncio.run(run_seed(seed))


@pytest.mark.parametrize("seed", range(8))
async def test_a_drives_history_survives_a_power_cut(tmp_path: Path, seed: int) -> None:
    """A lost opening would credit its records to the opening before it."""
    world = DriveSimulation(tmp_path, seed)
    await world.open()
    await world.put()
    await world.write_back()
    await world.node.close()
    await world.open()
    await world.put()
    before = decode_write_history(world.node.reports()[0].history)
    await world.kill()
    world.files.crash()
    world.boot += 1
    await world.open()
    assert before.items() < decode_write_history(world.node.reports()[0].history).items()
    await world.node.close()


@pytest.mark.parametrize("skipped", ["", *NEW_INDEX_FLUSHES])
async def test_a_new_index_survives_a_power_cut_only_if_it_was_flushed(
    tmp_path: Path, skipped: str
) -> None:
    """An index that had to be rebuilt no longer has the drive's history."""
    survived = []
    for seed in range(12):
        (tmp_path / str(seed)).mkdir()
        world = DriveSimulation(tmp_path / str(seed), seed)
        world.files.skipped = skipped
        await world.open()
        await world.put()
        world.clock.seconds += FLUSH_INTERVAL_SECONDS
        await world.write_back()
        before = decode_write_history(world.node.reports()[0].history)
        await world.kill()
        world.files.crash()
        world.boot += 1
        await world.open()
        after = decode_write_history(world.node.reports()[0].history)
        survived.append(before.items() < after.items())
        await world.node.close()
    assert all(survived) == (not skipped)


def test_file_in_a_half_created_directory_survives_a_power_cut(
    tmp_path: Path,
) -> None:
    async def run_seed(seed: int) -> None:
        directory = tmp_path / str(seed)
        directory.mkdir()
        world = DriveSimulation(directory, seed)
        await world.open()
        file = world.make_shard(20_000)

        def fault(call: str, path: str) -> None:
            if call == "fsync" and path == "/drive1/files":
                raise OSError(errno.EIO, "the process dies here")

        world.files.fault = fault
        await world.store_file(*file)
        assert not world.acknowledged
        assert len(world.files.listdir("/drive1/files")) == 1
        await world.kill()
        world.files.fault = lambda call, path: None
        await world.open()
        await world.store_file(*file)
        assert world.acknowledged
        await world.kill()
        world.files.crash()
        world.boot += 1
        await world.open()
        await world.check(deletes_hold=True)
        await world.node.close()

    for seed in range(8):
        asyncio.run(run_seed(seed))
