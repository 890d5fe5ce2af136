"""The object store over failing in-memory nodes."""

import asyncio
import dataclasses
import itertools
import random
from pathlib import Path

import pytest

from gateway.blobs.errors import (
    BlobDamaged,
    BlobUnavailable,
    NotEnoughDrives,
    PlacementChanged,
    StoreFull,
    WriteQuorumMissed,
)
from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, encode
from gateway.operations.error_map import to_s3_error
from gateway.s3.checksums import ChecksumAlgorithm, Digests
from placement.errors import OutcomeUnknown
from placement.ids import Epoch
from placement.metastore.interface import Txn, TxnResult
from placement.schemes import Scheme
from storage_node.formats.shard import decode_envelope
from storage_node.interface import ShardId, ShardOutcome
from tests.support.doubles.memory_node import MemoryNode
from tests.support.doubles.object_store import (
    LARGE,
    STRIPE,
    BytesBody,
    Fixture,
    ids,
    one_node,
    running,
    three_nodes,
)

SIZES = [0, 1, 1000, 16 << 10, (16 << 10) + 1, STRIPE - 1, STRIPE, STRIPE + 1, 3 * STRIPE + 7]


@pytest.mark.parametrize("size", [*SIZES, LARGE])
@pytest.mark.parametrize("shape", ["one", "three"])
async def test_blob_round_trips(size: int, shape: str, tmp_path: Path) -> None:
    fixture = one_node(tmp_path) if shape == "one" else three_nodes()
    data = random.Random(size).randbytes(size)
    async with running(fixture) as f:
        stored = await f.write(data)
        assert await f.read(stored) == data
        assert await f.store.read_bytes(stored.ref) == data
        assert not stored.reduced_width
        assert [c.key for c in stored.compares] == [keys.MAP_CURRENT, keys.WRITE_WINDOWS_STARTED]
        held = sum(len(d.shards) for n in f.nodes.values() for d in n.drives.values())
        assert held == stored.ref.k + stored.ref.m


@pytest.mark.parametrize(
    "scheme", [Scheme(1, 0, STRIPE), Scheme(1, 1, STRIPE), Scheme(3, 2, STRIPE)]
)
async def test_large_blobs_round_trip_with_other_schemes(scheme: Scheme, tmp_path: Path) -> None:
    data = random.Random(2).randbytes(LARGE)
    async with running(one_node(tmp_path, scheme=scheme, drives=scheme.width)) as f:
        stored = await f.write(data)
        assert await f.read(stored) == data
        assert await f.read(stored, 70_001, 200_000) == data[70_001:270_001]


async def test_envelopes_contain_group_owner_and_record(tmp_path: Path) -> None:
    async with running(one_node(tmp_path)) as f:
        stored = await f.write(b"x" * 20_000)
        blob = stored.ref.blob
        for drive in f.nodes["n0"].drives.values():
            for shard, (_, envelope) in drive.shards.items():
                decoded = decode_envelope(envelope)
                assert (decoded.blob, decoded.index, decoded.k, decoded.m) == (
                    blob,
                    shard.index,
                    4,
                    2,
                )
                assert (decoded.group, decoded.owner_key, decoded.record) == (
                    blob,
                    b"o/owner",
                    b"record",
                )
                assert decoded.size_bytes == 20_000


@pytest.mark.parametrize("size", [100, 20_000, 5 * STRIPE])
async def test_ranges_read_back_and_touch_only_their_stripes(size: int, tmp_path: Path) -> None:
    data = random.Random(3).randbytes(size)
    async with running(one_node(tmp_path)) as f:
        stored = await f.write(data)
        for offset, length in [(0, 1), (size - 1, 1), (size // 3, size // 3), (17, 40)]:
            assert await f.read(stored, offset, length) == data[offset : offset + length]


@pytest.mark.parametrize("size", [1000, 50_000, LARGE])
@pytest.mark.parametrize("shape", ["one", "three"])
async def test_any_two_drives_may_vanish_and_reads_still_succeed(
    size: int, shape: str, tmp_path: Path
) -> None:
    data = random.Random(4).randbytes(size)
    async with running(one_node(tmp_path) if shape == "one" else three_nodes()) as f:
        stored = await f.write(data)
        everyone = f.all_drives()
        for first in range(0, 6, 2):
            for node in f.nodes.values():
                for drive in node.drives.values():
                    drive.fails = None
            f.fail(everyone[first], everyone[first + 1])
            assert await f.read(stored) == data


@pytest.mark.parametrize("size", [1000, 50_000, LARGE])
@pytest.mark.parametrize("shape", ["one", "three"])
async def test_blob_is_unavailable_when_too_many_drives_are_lost(
    size: int, shape: str, tmp_path: Path
) -> None:
    async with running(one_node(tmp_path) if shape == "one" else three_nodes()) as f:
        stored = await f.write(bytes(size))
        holders = [
            d.drive_id
            for n in f.nodes.values()
            for d in n.drives.values()
            if any(shard.blob == stored.ref.blob for shard in d.shards)
        ]
        f.fail(*holders[:3])
        for _ in range(2):  # both before and after the drives report the failure
            with pytest.raises(BlobUnavailable):
                await f.read(stored)
            await f.topology.health.poll()


async def test_blob_is_unavailable_when_nodes_are_unreachable() -> None:
    async with running(three_nodes()) as f:
        stored = await f.write(bytes(50_000))
        for name in ("n0", "n1"):
            f.nodes[name].down = True
        with pytest.raises(BlobUnavailable):
            await f.read(stored)


@pytest.mark.parametrize(
    ("flipped", "offline", "expected"),
    [(3, 0, BlobDamaged), (2, 1, BlobUnavailable), (1, 2, BlobUnavailable), (3, 1, BlobDamaged)],
)
async def test_blob_is_damaged_only_if_offline_drives_could_not_restore_it(
    flipped: int, offline: int, expected: type[BlobDamaged], tmp_path: Path
) -> None:
    async with running(one_node(tmp_path)) as f:
        stored = await f.write(bytes(50_000))
        drives = list(f.nodes["n0"].drives.values())
        for drive in drives[:flipped]:
            for shard in drive.shards:
                drive.flip(shard, 100)
        f.fail(*[drive.drive_id for drive in drives[flipped : flipped + offline]])
        with pytest.raises(BlobDamaged) as raised:
            await f.read(stored)
        assert type(raised.value) is expected


@pytest.mark.parametrize("size", [1000, 50_000, LARGE])
async def test_corrupt_shards_are_skipped_and_reported(size: int, tmp_path: Path) -> None:
    data = random.Random(5).randbytes(size)
    async with running(one_node(tmp_path)) as f:
        stored = await f.write(data)
        shard = ShardId(stored.ref.blob, 0)  # type: ignore[arg-type]
        node = f.nodes["n0"]
        (holder,) = [d for d in node.drives.values() if shard in d.shards]
        holder.flip(shard, 100)
        assert f.store.try_read_sync(stored.ref) is None
        assert await f.read(stored) == data
        await asyncio.sleep(0)
        assert node.reported == [*node.forgotten] == [(holder.drive_id, shard)]


async def test_corrupt_shards_of_an_unreadable_small_blob_are_reported(tmp_path: Path) -> None:
    """Otherwise status would keep saying that every object can be read."""
    async with running(one_node(tmp_path)) as f:
        stored, node = await f.write(bytes(3000) * 7), f.nodes["n0"]
        held = sorted((s.index, d.drive_id, s) for d in node.drives.values() for s in d.shards)
        for _, drive, shard in held[:2]:
            node.drives[drive].flip(shard, 100)
        del node.drives[held[2][1]].shards[held[2][2]]  # it may have been deleted
        with pytest.raises(BlobDamaged):
            await f.read(stored)
        await asyncio.sleep(0)
        assert set(node.reported) == {(drive, shard) for _, drive, shard in held[:2]}


@pytest.mark.parametrize(
    ("flipped", "size"),
    [((3, 4), LARGE), *((pair, 50_000) for pair in itertools.combinations(range(6), 2))],
)
async def test_read_survives_any_two_damaged_shards(
    flipped: tuple[int, int], size: int, tmp_path: Path
) -> None:
    """Each spare is tried in turn, even if all responses arrive immediately."""
    data = random.Random(7).randbytes(size)
    async with running(one_node(tmp_path)) as f:
        stored = await f.write(data)
        for drive in f.nodes["n0"].drives.values():
            for shard in drive.shards:
                if shard.index in flipped:
                    drive.flip(shard, 100)
        assert await f.read(stored) == data
        assert not any(call.startswith("locate") for call in f.nodes["n0"].calls)


async def test_a_shard_on_an_unexpected_drive_is_found_by_searching(tmp_path: Path) -> None:
    data = random.Random(6).randbytes(50_000)
    async with running(one_node(tmp_path)) as f:
        stored = await f.write(data)
        node = f.nodes["n0"]
        held = [(d, s) for d in node.drives.values() for s in list(d.shards)]
        bodies = {s: d.shards.pop(s) for d, s in held}
        for (drive, _), (shard, body) in zip(held[1:] + held[:1], bodies.items(), strict=True):
            drive.shards[shard] = body
        assert await f.read(stored) == data


async def test_a_slow_drive_does_not_hold_up_a_read() -> None:
    data = random.Random(7).randbytes(50_000)
    async with running(three_nodes()) as f:
        stored = await f.write(data)
        (holder,) = [
            d
            for n in f.nodes.values()
            for d in n.drives.values()
            if ShardId(stored.ref.blob, 0) in d.shards  # type: ignore[arg-type]
        ]
        holder.slow_seconds = 20
        started = asyncio.get_running_loop().time()
        assert await f.read(stored) == data
        assert await f.read(stored) == data
        assert asyncio.get_running_loop().time() - started < 5


@pytest.mark.parametrize("size", [1000, 50_000])
async def test_loaded_drive_is_read_last_until_its_load_drops(size: int) -> None:
    data = random.Random(9).randbytes(size)
    async with running(three_nodes()) as f:
        blobs = [await f.write(data) for _ in range(72)]  # so that some reads start on this drive
        node = f.nodes["n0"]
        (slow, *_) = node.drives.values()
        slow.slow_seconds = 0.03  # not slow enough to trigger a hedged read
        loads = f.topology.health.loads
        for _ in range(10):
            for stored in blobs:
                assert await f.read(stored) == data
        before = slow.gets
        for stored in blobs:
            assert await f.read(stored) == data
        assert slow.gets == before
        slow.slow_seconds = 0.0
        for _ in range(60):  # a minute without a load sample from the drive
            loads.decay(f.all_drives())
        assert not loads.loaded
        for stored in blobs:
            assert await f.read(stored) == data
        assert slow.gets > before


@pytest.mark.parametrize("size", [1000, 50_000, LARGE])
async def test_drive_failing_during_a_write_is_marked_and_the_mark_is_a_precondition(
    size: int, tmp_path: Path
) -> None:
    data = random.Random(8).randbytes(size)
    async with running(one_node(tmp_path)) as f:
        for drive in f.nodes["n0"].drives.values():
            drive.fails_after = 0 if drive.drive_id == f.all_drives()[2] else None
        found_marked = False
        for _ in range(64):  # copies use three of six drives, so half of the writes avoid this one
            stored = await f.write(data)
            marks = [c.key for c in stored.compares if c.key.startswith(keys.DAMAGE_MARKS)]
            assert all(mark in f.metastore.kvs for mark in marks)
            found_marked = found_marked or bool(marks)
            assert await f.read(stored) == data
            if found_marked:
                break
        assert found_marked


async def test_drive_replaced_by_a_spare_is_marked(tmp_path: Path) -> None:
    async with running(one_node(tmp_path)) as f:
        blob, plan, _ = f.store._plan_new_blob(1000)
        assert plan.targets == f.topology.write_order(blob)[:3]
        f.store._ids = blob + f.store._ids  # the next write gets this blob ID
        f.fail(plan.targets[0].drive_id)
        stored = await f.write(b"x" * 1000)
        assert stored.ref.blob == blob
        mark = keys.damage_mark_key(f.topology.partition(blob), plan.targets[0].slot)
        assert mark in f.metastore.kvs
        assert mark in [compare.key for compare in stored.compares]


async def test_write_succeeds_if_the_response_to_its_damage_mark_is_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stopping machine takes its drives away, and its etcd member drops requests just then."""
    async with running(one_node(tmp_path)) as f:

        async def lose_once(_: Txn) -> TxnResult:
            monkeypatch.undo()
            raise OutcomeUnknown("etcd's response was lost")

        staged = await f.store.stage_bytes(bytes(50_000))
        f.fail(f.all_drives()[0])
        monkeypatch.setattr(f.metastore, "txn", lose_once)
        stored = await f.store.commit(staged, b"o/owner", b"record")
        (mark,) = [c.key for c in stored.compares if c.key.startswith(keys.DAMAGE_MARKS)]
        assert mark in f.metastore.kvs


@pytest.mark.parametrize("size", [50_000, LARGE])
async def test_two_drives_failing_at_commit_reduce_the_blobs_width(
    size: int, tmp_path: Path
) -> None:
    data = random.Random(9).randbytes(size)
    async with running(one_node(tmp_path)) as f:
        digests = Digests()
        staged = await f.store.stage(BytesBody(data), size, digests)
        f.fail(*f.all_drives()[:2])
        with pytest.raises(WriteQuorumMissed):
            await f.store.commit(staged, b"o/owner", b"record")
        again = await f.store.restage(staged)
        stored = await f.store.commit(again, b"o/owner", b"record")
        assert stored.reduced_width
        assert (stored.ref.k, stored.ref.m) == (2, 2)
        assert await f.read(stored) == data


async def test_writes_need_at_least_m_plus_one_drives(tmp_path: Path) -> None:
    async with running(one_node(tmp_path)) as f:
        everyone = f.all_drives()
        f.fail(*everyone[:3])
        await f.topology.health.poll()
        stored = await f.write(bytes(LARGE))
        assert stored.ref.k == 1
        assert stored.reduced_width
        assert await f.read(stored) == bytes(LARGE)
        f.fail(everyone[3])
        await f.topology.health.poll()
        with pytest.raises(NotEnoughDrives):
            await f.write(b"x")


async def test_write_to_a_full_store_reports_that_it_is_full(tmp_path: Path) -> None:
    async with running(one_node(tmp_path)) as f:
        for drive in f.all_drives():
            f.topology.health.record_outcome(drive, ShardOutcome.DRIVE_FULL)
        for size in (1000, LARGE):
            with pytest.raises(StoreFull) as raised:
                await f.write(bytes(size))
            error = to_s3_error(raised.value)
            assert error is not None
            assert error.code.status == 503
            assert error.message.startswith("The store is full: ")


async def test_a_full_drive_takes_no_writes_and_is_still_read(tmp_path: Path) -> None:
    async with running(one_node(tmp_path)) as f:
        full = f.all_drives()[0]
        stored = await f.write(bytes(50_000))
        f.topology.health.record_outcome(full, ShardOutcome.DRIVE_FULL)
        assert len(f.topology.health.writable) == 5
        assert not f.topology.health.unhealthy
        assert await f.read(stored) == bytes(50_000)
        await f.topology.health.poll()
        assert len(f.topology.health.writable) == 6


async def test_a_failed_drive_is_used_again_once_it_reports_up(tmp_path: Path) -> None:
    async with running(one_node(tmp_path)) as f:
        f.topology.health.record_outcome(f.all_drives()[0], ShardOutcome.DRIVE_FAILED)
        assert len(f.topology.health.writable) == 5
        await f.topology.health.poll()
        assert len(f.topology.health.writable) == 6


@pytest.mark.parametrize("size", [50_000, LARGE])
async def test_a_discarded_blob_leaves_nothing(size: int, tmp_path: Path) -> None:
    async with running(one_node(tmp_path)) as f:
        node = f.nodes["n0"]
        staged = await f.store.stage(BytesBody(bytes(size)), size, Digests())
        await f.store.discard(staged)
        assert not node.staged
        staged = await f.store.stage(BytesBody(bytes(size)), size, Digests())
        await f.store.commit(staged, b"o", b"r")
        await f.store.discard(staged)
        assert not any(drive.shards for drive in node.drives.values())


class TruncatedBody(BytesBody):
    """A body whose client disconnects partway."""

    async def read_into(self, buffer: memoryview) -> int:
        if len(self._data) < self.size_bytes // 2:
            raise ConnectionResetError
        return await super().read_into(buffer)


async def test_disconnect_during_the_body_frees_files_and_buffers(
    tmp_path: Path,
) -> None:
    async with running(one_node(tmp_path)) as f:
        for _ in range(4):  # more writes than there are buffers
            with pytest.raises(ConnectionResetError):
                await f.store.stage(TruncatedBody(bytes(LARGE)), LARGE, Digests())
        assert not f.nodes["n0"].staged
        stored = await f.write(bytes(LARGE))
        assert await f.read(stored) == bytes(LARGE)


async def test_cancelled_writes_release_their_buffers(tmp_path: Path) -> None:
    async with running(one_node(tmp_path)) as f:
        for turn in range(12):
            task = asyncio.ensure_future(f.write(bytes(LARGE)))
            for _ in range(turn * 4):
                await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
        stored = await f.write(bytes(LARGE))
        assert await f.read(stored) == bytes(LARGE)


async def test_a_write_that_is_cancelled_while_one_node_is_slow_leaves_no_file(monkeypatch) -> None:
    async def hang(shards):
        asyncio.get_running_loop().call_soon(writing.cancel)
        await asyncio.Event().wait()

    async with running(three_nodes()) as f:
        monkeypatch.setattr(f.nodes["n1"], "open", hang)
        writing = asyncio.create_task(f.write(bytes(LARGE)))
        await asyncio.wait([writing])
        assert "open" in f.nodes["n0"].calls
        assert not any(node.staged for node in f.nodes.values())


async def test_many_large_writes_share_few_buffers(tmp_path: Path) -> None:
    data = random.Random(10).randbytes(LARGE)
    async with running(one_node(tmp_path)) as f:
        stored = await asyncio.gather(*(f.write(data) for _ in range(8)))
        for each in stored:
            assert await f.read(each) == data


async def test_pieces_of_several_blobs_stream_in_turn(tmp_path: Path) -> None:
    async with running(one_node(tmp_path)) as f:
        blobs = [random.Random(i).randbytes(size) for i, size in enumerate([10, 100_000, 50_000])]
        stored = [await f.write(blob) for blob in blobs]
        pieces = [(stored[0].ref, 5, 5), (stored[1].ref, 0, 100_000), (stored[2].ref, 7, 3)]
        stream = await f.store.read(pieces)
        read = b"".join([bytes(p) async for group in stream.chunks() for p in group])
        assert read == blobs[0][5:] + blobs[1] + blobs[2][7:10]


@pytest.mark.parametrize("room", [0, 1, STRIPE, 3 * STRIPE + 7, 50 * STRIPE])
@pytest.mark.parametrize(
    "size", [0, 1, 50_000, 512 << 10, (512 << 10) + 1, LARGE, (LARGE // STRIPE) * STRIPE]
)
async def test_body_of_unknown_size_is_stored_normally(
    size: int, room: int, tmp_path: Path
) -> None:
    data = random.Random(size).randbytes(size)
    async with running(one_node(tmp_path)) as f:
        digests, expected = (
            Digests(ChecksumAlgorithm.CRC64NVME),
            Digests(ChecksumAlgorithm.CRC64NVME),
        )
        expected.update(data)
        staged = await f.store.stage_unsized_body(BytesBody(data), size + room, digests)
        assert staged.ref.size_bytes == size
        assert (digests.md5, digests.checksum) == (expected.md5, expected.checksum)
        stored = await f.store.commit(staged, b"o/owner", b"record")
        assert await f.read(stored) == data
        if size:
            assert await f.read(stored, size - 1, 1) == data[-1:]
        f.fail(*f.all_drives()[:2])
        assert await f.read(stored) == data


async def test_a_large_body_that_ends_early_can_be_restaged(tmp_path: Path) -> None:
    data = random.Random(3).randbytes(LARGE)
    async with running(one_node(tmp_path)) as f:
        staged = await f.store.stage_unsized_body(BytesBody(data), 4 * LARGE, Digests())
        f.fail(*f.all_drives()[:2])
        with pytest.raises(WriteQuorumMissed):
            await f.store.commit(staged, b"o/owner", b"record")
        again = await f.store.restage(staged)
        stored = await f.store.commit(again, b"o/owner", b"record")
        assert stored.ref.size_bytes == LARGE
        assert await f.read(stored) == data


@pytest.mark.parametrize("size", [1000, LARGE])
async def test_commit_requires_the_map_that_placed_its_shards(size: int) -> None:
    nodes = [MemoryNode(ids(1, n)) for n in range(6)]
    fixture = Fixture(Scheme(2, 1, STRIPE), nodes)
    await fixture.topology.start()
    digests = Digests(ChecksumAlgorithm.CRC64NVME)
    staged = await fixture.store.stage(BytesBody(bytes(size)), size, digests)
    planned_by = fixture.topology.map_compare
    newer = dataclasses.replace(fixture.map, epoch=Epoch(2))
    fixture.metastore.put(keys.map_epoch_key(Epoch(2)), newer.encode())
    fixture.metastore.put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=2)))
    await fixture.topology.refresh()
    stored = await fixture.store.commit(staged, b"o/owner", b"record")
    assert planned_by in stored.compares
    assert fixture.topology.map_compare not in stored.compares
    renewed = await fixture.store.renew(staged)  # the newer map selects the same drives
    assert fixture.topology.map_compare in renewed.compares
    await fixture.topology.close()
    await fixture.store.close()


async def test_a_blob_whose_write_window_has_closed_is_not_renewed() -> None:
    nodes = [MemoryNode(ids(1, n)) for n in range(6)]
    fixture = Fixture(Scheme(2, 1, STRIPE), nodes)
    await fixture.topology.start()
    staged = await fixture.store.stage_bytes(b"bytes")
    await fixture.store.commit(staged, b"o/owner", b"record")
    await fixture.store.renew(staged)
    fixture.metastore.put(keys.write_window_key(1), b"\x01")
    with pytest.raises(PlacementChanged):
        await fixture.store.renew(staged)
    again = await fixture.store.restage(staged)
    stored = await fixture.store.commit(again, b"o/owner", b"record")
    assert keys.write_window_key(1) in [compare.key for compare in stored.compares]
    await fixture.topology.close()
    await fixture.store.close()
