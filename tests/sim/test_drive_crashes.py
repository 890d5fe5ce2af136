"""A simulated drive loses no acknowledged shard in a crash.

To show that the simulation is sensitive enough, skipping any required flush must lose a shard.
"""

import asyncio
import errno
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from storage_node.drive.committer import PendingRecord
from storage_node.formats.identity import DriveRejected
from storage_node.formats.layout import file_directory, file_path
from storage_node.formats.segment_record import RecordKind, shard_key
from storage_node.interface import DriveCondition, GetShard, Outcome, PutShard, ShardInfo
from tests.sim.drive_life import Loss, World, envelope_of, live, lose_indexes
from tests.support.node_calls import put_shards


@pytest.mark.parametrize("seed", range(25))
def test_nothing_acknowledged_is_lost(tmp_path: Path, seed: int) -> None:
    live(tmp_path / "sqlite", seed)


@pytest.mark.parametrize(
    ("first", "count"),
    [(1, 6), pytest.param(7, 60, marks=[pytest.mark.soak, pytest.mark.timeout(600)])],
)
def test_nothing_is_lost_or_left_when_all_happens_at_once(first: int, count: int) -> None:
    """Disk threads are slow, and the process can die between their system calls."""
    command = [sys.executable, "-m", "tests.sim.late_life", str(first), str(count)]
    root, names = Path(__file__).parents[2], {**os.environ, "PYTHONHASHSEED": "0"}
    done = subprocess.run(
        command, cwd=root, env=names, capture_output=True, text=True, timeout=500, check=False
    )
    assert (done.returncode, done.stdout) == (0, ""), done.stdout + done.stderr


LOSING = {
    "_create_or_adopt fsync /",
    "_create_or_adopt fsync drive",
    "write_atomically fdatasync drive/ostraka.drive.new",
    "make_directories fsync drive",
    "make fsync drive/files",
    "_begin_next fsync drive/segments",
    "_flush_all fdatasync drive/segments/*.seg",
    "_run_commit_steps fdatasync drive/tmp/*",
    "_flush_directories fsync drive/files/xx",
    "replay_segments fdatasync drive/segments/*.seg",
    "_reconcile_file fsync drive/files/xx",
    "_enable_ordered_writes fdatasync drive/index.sqlite",
    "_enable_ordered_writes fdatasync drive/index.sqlite-wal",
}
"""Flushes that durability depends on."""
HASTENING = {
    "_prewrite fdatasync drive/segments/*.seg",  # later flushes need not update the file size
    "mark_clean fsync drive",  # without it the next start recounts the index
    "after_write_back fdatasync drive/index.sqlite-wal",  # the next start reads less
    "remove_segment fsync drive/segments",  # without it the next start may rebuild the index
    "_remove_index fsync drive",  # without it the next start rejects the index again
}
"""Flushes that only save time."""
APART = {
    "__init__ fsync drive/files",  # see the test for a half-created directory below
    "remove_files fsync drive/files/xx",  # see the tests for power cuts after a stop below
    "remove_files fsync drive/quarantine",
    "open_index fsync drive",  # see test_index_after_power_cuts
}
"""Required flushes that dedicated tests cover, because the random runs do not."""


SOONEST = {
    "_enable_ordered_writes fdatasync drive/index.sqlite": 19,
    "_enable_ordered_writes fdatasync drive/index.sqlite-wal": 19,
    "_reconcile_file fsync drive/files/xx": 33,
}
"""The first seed that detects the omission of a rarely needed flush. Code changes can shift it."""


@pytest.mark.parametrize("label", sorted(LOSING))
def test_taking_out_any_one_flush_loses_something(tmp_path: Path, label: str) -> None:
    first = SOONEST.get(label, 0)
    for seed in [*range(first, 80), *range(first)]:
        try:
            live(tmp_path / f"sqlite{seed}", seed, skipped=label, troubled=seed % 2 == 1)
        except (Loss, DriveRejected):
            return
    pytest.fail(f"the flush {label!r} is not needed, or the simulation is too mild")


def test_no_flush_in_the_code_is_left_out_of_the_list(tmp_path: Path) -> None:
    labels: set[str] = set()
    for seed in range(8):
        labels |= live(tmp_path / f"sqlite{seed}", seed, troubled=False).files.labels
    assert labels <= LOSING | HASTENING | APART
    assert labels >= LOSING | HASTENING


def test_decay_is_found_by_verifying_and_the_rest_survives_a_rebuild(tmp_path: Path) -> None:
    async def scene() -> None:
        world = World(tmp_path, 7)
        await world.open()
        for _ in range(10):
            await world.put()
        shards = sorted(world.kept, key=lambda s: (s.blob, s.index))
        bad = next(shard for shard in shards if len(world.kept[shard]) > 900)
        segments = world.files.listdir("/drive1/segments")
        for name in segments:
            path = f"/drive1/segments/{name}"
            at = bytes(world.files._find(path).data).find(world.kept[bad])
            if at >= 0:
                world.files.flip_bit(path, at + 100)
        assert world.expected is not None
        await world.node.report_damage(world.expected, bad)
        assert await world.node.damaged(9) == ((world.expected, bad),)
        del world.kept[bad]
        await world.check(deletes_hold=True)
        await world.die()
        lose_indexes(tmp_path)
        await world.open()
        await world.check(deletes_hold=True)
        assert await world.node.damaged(9) == ((world.expected, bad),)
        await world.node.close()

    asyncio.run(scene())


@pytest.mark.parametrize("operation", ["pwritev", "fdatasync"])
def test_a_drive_that_errs_fails_its_part_and_is_taken_back_later(
    tmp_path: Path, operation: str
) -> None:
    async def scene() -> None:
        world = World(tmp_path, 3)
        await world.open()
        await world.put()

        def fault(happening: str, path: str) -> None:
            if happening == operation and path.endswith(".seg"):
                raise OSError(errno.EIO, "broken")

        world.files.fault = fault
        before = dict(world.kept)
        await world.put()
        assert world.kept == before
        await world.node.run_maintenance()
        assert world.node.reports()[0].condition is DriveCondition.FAILED
        world.files.fault = lambda happening, path: None
        for _ in range(8):
            world.clock.now += 1
            await world.node.run_maintenance()
        assert world.node.reports()[0].condition is DriveCondition.UP
        await world.put()
        assert len(world.kept) > len(before)
        await world.check(deletes_hold=True)
        await world.node.close()

    asyncio.run(scene())


def test_a_full_drive_refuses_puts_and_takes_them_again_when_there_is_space(tmp_path: Path) -> None:
    async def scene() -> None:
        world = World(tmp_path, 4)
        await world.open()
        await world.put()

        def fault(happening: str, path: str) -> None:
            if happening == "pwritev":
                raise OSError(errno.ENOSPC, "full")

        assert world.expected is not None
        shard, body, envelope = world.make(900)
        put = PutShard(world.expected, shard.blob, shard.index, envelope, 0, len(body))
        world.files.fault = fault
        assert await put_shards(world.node, [put], [body]) == (Outcome.DRIVE_FULL,)
        world.files.free_bytes = 0
        await world.node.run_maintenance()
        assert world.node.reports()[0].condition is DriveCondition.FULL
        world.files.fault = lambda happening, path: None
        assert await put_shards(world.node, [put], [body]) == (Outcome.DRIVE_FULL,)
        victim = sorted(world.kept, key=lambda s: (s.blob, s.index))[0]
        del world.kept[victim]
        assert await world.node.delete([(world.expected, victim)]) == (Outcome.DONE,)
        world.files.free_bytes = 1 << 40
        await world.node.run_maintenance()
        assert await put_shards(world.node, [put], [body]) == (Outcome.STORED,)
        await world.check(deletes_hold=True)
        await world.node.close()

    asyncio.run(scene())


def test_mostly_dead_segments_are_compacted_and_deletes_outlive_it(tmp_path: Path) -> None:
    async def scene() -> None:
        world = World(tmp_path, 5)
        await world.open()
        for _ in range(60):
            await world.put()
        before = world.files.listdir("/drive1/segments")
        assert world.expected is not None
        for number, shard in enumerate(sorted(world.kept, key=lambda s: (s.blob, s.index))):
            if number % 5:
                del world.kept[shard]
                await world.node.delete([(world.expected, shard)])
                world.gone.add(shard)
        for _ in range(2 * len(before)):
            await world.tend()
            await world.check(deletes_hold=True)
        after = world.files.listdir("/drive1/segments")
        assert len(after) < len(before) / 2
        await world.die()
        lose_indexes(tmp_path)
        await world.open()
        await world.check(deletes_hold=True)
        await world.node.close()

    asyncio.run(scene())


@pytest.mark.parametrize("repaired", [True, False])
def test_a_decayed_file_that_a_power_cut_brings_back_is_not_taken_for_the_shard(
    tmp_path: Path, repaired: bool
) -> None:
    """Quarantining a file is not flushed, and a repair may have stored the shard in a segment."""

    async def life(seed: int) -> None:
        folder = tmp_path / str(seed)
        folder.mkdir()
        world = World(folder, seed)
        await world.open()
        assert world.expected is not None
        await world.put_file()
        ((shard, body),) = world.kept.items()
        world.files.flip_stored_bit(file_path("/drive1", shard), 100)
        await world.node.report_damage(world.expected, shard)
        await world.tend()
        if repaired:
            await world.put_all([(shard, body, envelope_of(shard, body))])
        else:
            world.kept.clear()
            await world.put_all([world.make(10)])  # this flushes the log
        await world.die()
        world.files.crash()
        world.boot += 1
        await world.open()
        await world.check(deletes_hold=False)
        damaged = () if repaired else ((world.expected, shard),)
        assert await world.node.damaged(9) == damaged
        await world.tend()
        assert not world.files.listdir(file_directory("/drive1", shard))
        assert repaired <= (not world.files.listdir("/drive1/quarantine"))
        await world.node.close()

    for seed in range(8):
        asyncio.run(life(seed))


@pytest.mark.parametrize("deleted", [True, False])
def test_a_shard_whose_header_had_decayed_when_its_segment_was_compacted_fails_no_drive(
    tmp_path: Path, deleted: bool
) -> None:
    async def scene() -> None:
        world = World(tmp_path, 5)
        await world.open()
        for _ in range(60):
            await world.put()
        assert world.expected is not None
        drive = world.node._supervisor.drives[world.expected]
        entries = {shard: drive.find(shard_key(shard.blob, shard.index)) for shard in world.kept}
        decayed, entry = next(
            (s, e) for s, e in entries.items() if e is not None and e.segment == 1
        )
        world.files.flip_stored_bit(drive.reader.path_of(decayed, entry), entry.offset)
        for shard, other in entries.items():
            if other is not None and other.segment == 1:
                del world.kept[shard]
                if shard != decayed:
                    await world.node.delete([(world.expected, shard)])
        for _ in range(3):
            await world.tend()
        assert "00000001.seg" not in world.files.listdir("/drive1/segments")
        if deleted:
            await world.node.delete([(world.expected, decayed)])
        else:
            await world.node.report_damage(world.expected, decayed)
        await world.tend()
        assert world.node._supervisor.drives[world.expected] is drive
        assert not drive.health.has_failed
        await world.check(deletes_hold=True)
        await world.node.close()

    asyncio.run(scene())


@pytest.mark.parametrize("decayed", [True, False])
def test_a_file_in_the_place_of_which_a_segment_holds_the_shard_goes_whenever_the_process_dies(
    tmp_path: Path, decayed: bool
) -> None:
    """The file was quarantined, or skipped by an index rebuild. The next process must remove it."""

    async def scene() -> None:
        world = World(tmp_path, 5)
        await world.open()
        assert world.expected is not None
        await world.put_file()
        ((shard, body),) = world.kept.items()
        if decayed:
            world.files.flip_stored_bit(file_path("/drive1", shard), 100)
            await world.node.report_damage(world.expected, shard)
            await world.tend()
            assert world.files.listdir("/drive1/quarantine")
        await world.put_all([(shard, body, envelope_of(shard, body))])
        if not decayed:
            await world.write_back()
            await world.die()
            lose_indexes(tmp_path)
            await world.open(lives_on=False)
        await world.die()
        await world.open()
        await world.check(deletes_hold=True)
        await world.tend()
        assert not world.files.listdir(file_directory("/drive1", shard))
        assert not world.files.listdir("/drive1/quarantine")
        await world.node.close()

    asyncio.run(scene())


def test_a_power_cut_after_a_stop_brings_no_compacted_segment_back(tmp_path: Path) -> None:
    """The segment's tombstone would delete the shard file that was stored again later."""

    async def life(seed: int) -> None:
        folder = tmp_path / str(seed)
        folder.mkdir()
        world = World(folder, seed)
        await world.open()
        assert world.expected is not None
        await world.put_file()
        ((shard, body),) = world.kept.items()
        await world.delete()
        for _ in range(30):
            await world.put()
        await world.store_file(shard, body, envelope_of(shard, body))
        for other in [other for other in world.kept if other != shard]:
            del world.kept[other]
            await world.node.delete([(world.expected, other)])
        for _ in range(9):
            await world.tend()
        assert "00000001.seg" not in world.files.listdir("/drive1/segments")
        await world.node.close()
        world.files.crash()
        world.boot += 1
        await world.open()
        await world.check(deletes_hold=False)
        await world.node.close()

    for seed in range(8):
        asyncio.run(life(seed))


def test_a_shard_that_is_missed_while_it_is_stored_stays(tmp_path: Path) -> None:
    """A reader reports the shard as missing while a repair is storing it."""

    async def scene() -> None:
        world = World(tmp_path, 5)
        await world.open()
        assert world.expected is not None
        small, large = world.make(900), world.make(20_000)
        await asyncio.gather(
            world.put_all([small]), world.node.report_damage(world.expected, small[0])
        )
        world.offload.held = "_rename.<locals>"
        storing = asyncio.create_task(world.store_file(*large))
        await world.offload.reached.wait()
        await world.node.report_damage(world.expected, large[0])
        world.offload.let_go()
        await storing
        assert set(world.kept) == {small[0], large[0]}
        await world.tend()
        await world.check(deletes_hold=True)
        await world.die()
        await world.open()
        await world.check(deletes_hold=True)
        assert not await world.node.damaged(9)
        await world.node.close()

    asyncio.run(scene())


def test_a_delete_while_a_file_gets_its_name_leaves_no_file(tmp_path: Path) -> None:
    async def scene() -> None:
        world = World(tmp_path, 5)
        await world.open()
        assert world.expected is not None
        large = shard, _, _ = world.make(20_000)
        await world.store_file(*large)
        submit, deleting = world.node._committer.submit, []

        def with_a_delete(records: Sequence[PendingRecord]) -> None:
            submit(records)
            if records[0].kind == RecordKind.FILE:
                deleting.append(asyncio.ensure_future(delete))
                world.node._committer.submit = submit  # type: ignore[method-assign]

        delete = world.node.delete([(world.expected, shard)])
        world.node._committer.submit = with_a_delete  # type: ignore[method-assign]
        await world.store_file(*large)
        assert await deleting[0] == (Outcome.DONE,)
        await world.tend()
        await world.tend()
        assert await world.node.stat([(world.expected, shard)]) == (Outcome.MISSING,)
        assert not world.files.listdir(file_directory("/drive1", shard))
        await world.node.close()

    asyncio.run(scene())


async def fill_and_empty(world: World, puts: int) -> None:
    """Store and delete `puts` shards, which leaves segments for compaction."""
    assert world.expected is not None
    before = set(world.kept)
    for _ in range(puts):
        await world.put_all([world.make(5000)])
    for shard in [shard for shard in world.kept if shard not in before]:
        del world.kept[shard]
        await world.node.delete([(world.expected, shard)])


@pytest.mark.parametrize("overtaken", [True, False])
def test_a_shard_that_is_deleted_while_it_is_compacted_does_not_come_back(
    tmp_path: Path, overtaken: bool
) -> None:
    """The tombstone may be written before the copy, or after it with only the old location."""

    async def scene() -> None:
        world = World(tmp_path, 5)
        await world.open()
        assert world.expected is not None
        await world.put_all([world.make(5000)])
        ((shard, _),) = world.kept.items()
        await fill_and_empty(world, 10)
        submit, held = world.node._committer.submit, list[PendingRecord]()

        def after_the_copy(records: Sequence[PendingRecord]) -> None:
            if records[0].kind == RecordKind.TOMBSTONE and records[0].expected is None:
                held.extend(records)
            else:
                submit([*records, *held])
                held.clear()

        world.offload.held = "_copy.<locals>"
        tending = asyncio.create_task(world.tend())
        await world.offload.reached.wait()
        if overtaken:
            world.node._committer.submit = after_the_copy  # type: ignore[method-assign]
        deleting = asyncio.create_task(world.node.delete([(world.expected, shard)]))
        await asyncio.sleep(0.01)
        world.offload.let_go()
        assert await deleting == (Outcome.DONE,)
        await tending
        assert "00000001.seg" not in world.files.listdir("/drive1/segments")
        world.kept.clear()
        world.gone.add(shard)
        await world.check(deletes_hold=True)
        await world.die()
        lose_indexes(tmp_path)
        await world.open()
        await world.check(deletes_hold=True)
        await world.node.close()

    asyncio.run(scene())


def test_a_shard_that_is_stored_again_while_its_delete_is_compacted_stays(tmp_path: Path) -> None:
    """The tombstone was written during an index rebuild, so it applies to every location."""

    async def scene() -> None:
        world = World(tmp_path, 5)
        await world.open()
        assert world.expected is not None
        again = shard, _, _ = world.make(900)
        await world.put_all([world.make(5000), world.make(5000), again])
        await world.die()
        lose_indexes(tmp_path)
        world.offload.held = "_rebuild.<locals>"
        await world.open()
        del world.kept[shard]
        assert await world.node.delete([(world.expected, shard)]) == (Outcome.DONE,)
        world.offload.let_go()
        await asyncio.sleep(0.01)
        await fill_and_empty(world, 10)
        world.offload.held = "_copy.<locals>"
        tending = asyncio.create_task(world.tend())
        await world.offload.reached.wait()
        await world.put_all([again])
        world.offload.let_go()
        await tending
        assert "00000002.seg" not in world.files.listdir("/drive1/segments")
        await world.check(deletes_hold=True)
        await world.die()
        lose_indexes(tmp_path)
        await world.open()
        await world.check(deletes_hold=True)
        await world.node.close()

    asyncio.run(scene())


@pytest.mark.parametrize("verify", [True, False])
def test_a_shard_that_is_moved_by_compaction_while_it_is_read_is_found(
    tmp_path: Path, verify: bool
) -> None:
    async def scene() -> None:
        world = World(tmp_path, 5)
        await world.open()
        assert world.expected is not None
        await world.put_all([world.make(5000)])
        ((shard, body),) = world.kept.items()
        await fill_and_empty(world, 10)
        world.offload.held = "_stat.<locals>" if verify else "_read_file.<locals>"
        place = (world.expected, shard)
        looking = asyncio.create_task(world.node.stat([place], verify=verify))
        reading = asyncio.create_task(world.node.get([GetShard(*place, 0, 1 << 20)]))
        await world.offload.reached.wait()
        await asyncio.sleep(0.01)
        await world.tend()
        assert "00000001.seg" not in world.files.listdir("/drive1/segments")
        world.offload.let_go()
        (info,) = await looking
        assert isinstance(info, ShardInfo)
        assert await reading == (body,)
        await world.node.close()

    asyncio.run(scene())


def test_a_complaint_follows_a_shard_that_is_moved_by_compaction(tmp_path: Path) -> None:
    async def scene() -> None:
        world = World(tmp_path, 5)
        await world.open()
        assert world.expected is not None
        drive = world.node._supervisor.drives[world.expected]
        await world.put_all([world.make(5000)])
        (shard,) = world.kept
        entry = drive.find(shard_key(shard.blob, shard.index))
        assert entry is not None
        world.files.flip_stored_bit(drive.reader.path_of(shard, entry), entry.offset + 2000)
        await fill_and_empty(world, 10)
        world.offload.held = "report_damage"
        complaining = asyncio.create_task(world.node.report_damage(world.expected, shard))
        await world.offload.reached.wait()
        await world.tend()
        world.offload.let_go()
        await complaining
        assert await world.node.damaged(9) == ((world.expected, shard),)
        await world.node.close()

    asyncio.run(scene())


def test_a_deleted_file_goes_though_its_shard_is_in_a_segment_when_the_process_dies(
    tmp_path: Path,
) -> None:
    async def scene() -> None:
        world = World(tmp_path, 5)
        await world.open()
        await world.put_file()
        ((shard, body),) = world.kept.items()
        await world.write_back()
        await world.delete()
        await world.put_all([(shard, body, envelope_of(shard, body))])
        await world.die()
        await world.open()
        await world.check(deletes_hold=False)
        assert not world.files.listdir(file_directory("/drive1", shard))
        await world.node.close()

    asyncio.run(scene())


@pytest.mark.parametrize("decayed", [True, False])
def test_a_power_cut_after_a_stop_brings_no_file_back(tmp_path: Path, decayed: bool) -> None:
    """The next process trusts the index, so it would never find the file."""

    async def life(seed: int) -> None:
        folder = tmp_path / str(seed)
        folder.mkdir()
        world = World(folder, seed)
        await world.open()
        assert world.expected is not None
        await world.put_file()
        (shard,) = world.kept
        if decayed:
            world.files.flip_stored_bit(file_path("/drive1", shard), 100)
            await world.node.report_damage(world.expected, shard)
            await world.tend()
        await world.delete()
        await world.node.close()
        world.files.crash()
        world.boot += 1
        await world.open()
        assert not world.files.listdir(file_directory("/drive1", shard))
        assert not world.files.listdir("/drive1/quarantine")
        await world.node.close()

    for seed in range(8):
        asyncio.run(life(seed))


def test_a_file_survives_in_a_folder_that_an_earlier_process_had_only_begun_to_make(
    tmp_path: Path,
) -> None:
    async def life(seed: int) -> None:
        folder = tmp_path / str(seed)
        folder.mkdir()
        world = World(folder, seed)
        await world.open()
        file = world.make(20_000)

        def fault(happening: str, path: str) -> None:
            if happening == "fsync" and path == "/drive1/files":
                raise OSError(errno.EIO, "the process dies here")

        world.files.fault = fault
        await world.store_file(*file)
        assert not world.kept
        assert len(world.files.listdir("/drive1/files")) == 1
        await world.die()
        world.files.fault = lambda happening, path: None
        await world.open()
        await world.store_file(*file)
        assert world.kept
        await world.die()
        world.files.crash()
        world.boot += 1
        await world.open()
        await world.check(deletes_hold=True)
        await world.node.close()

    for seed in range(8):
        asyncio.run(life(seed))
