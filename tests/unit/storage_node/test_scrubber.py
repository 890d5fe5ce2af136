"""Steps of the scrub on a real drive find every kind of damage with few reads."""

import asyncio
import errno
import os
import random
import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from placement.ids import BlobId, DriveId
from storage_node.drive.compaction import compact_one_segment
from storage_node.drive.health import IndexCompleteness
from storage_node.formats.segment_record import HEADER_SIZE_BYTES, shard_key
from storage_node.formats.shard import decode_envelope
from storage_node.index.index import IndexEntry, encode_entry
from storage_node.interface import CommitShardRequest, ShardId, StagedShard
from storage_node.node import Node
from storage_node.scrub_step import ScrubPosition, ScrubRequest, ScrubResult
from storage_node.scrubber import DriveScrubber
from tests.support.doubles.faulty_files import FaultyFiles
from tests.support.node_calls import put_shards
from tests.support.storage.faulty_nodes import commit_files, faulty_node
from tests.support.storage.nodes import body_of, copies, envelope_of, write

READ_BYTES = 256 << 10
STRIPE_BYTES = 100_000


class FilledDrive:
    """A drive with 300 small shards in three segments, five shard files and one large shard."""

    def __init__(self, node: Node, drive_id: DriveId, files: FaultyFiles) -> None:
        self.node = node
        self.drive = node.drives[drive_id]
        self.files = files
        self.small: list[ShardId] = []
        self.ordinary: list[ShardId] = []
        self.large = ShardId(BlobId(b"\x80" * 16), 0)
        self.reads: list[int] = []

    async def fill(self) -> None:
        node, drive_id, chance = self.node, self.drive.id, random.Random(1)
        for _ in range(6):
            blobs = [chance.randbytes(16) for _ in range(50)]
            body = body_of(chance.randbytes(8_000))
            puts = [put for blob in blobs for put in copies([drive_id], blob, body, 8_000)]
            await put_shards(node, puts, [body])
            self.small += [ShardId(BlobId(blob), 0) for blob in blobs]
        for _ in range(5):
            blob, _outcomes = await commit_files(node, [drive_id], blob=chance.randbytes(16))
            self.ordinary.append(ShardId(blob, 0))
        body = body_of(*[chance.randbytes(STRIPE_BYTES) for _ in range(20)], b"end")
        (staged,) = await node.open_shards([(drive_id, self.large)])
        assert isinstance(staged, StagedShard)
        write(staged.path, body)
        envelope = envelope_of(self.large.blob, 0, 20 * STRIPE_BYTES + 3, STRIPE_BYTES)
        await node.commit([CommitShardRequest(drive_id, staged.token, envelope, len(body))])

    def entry(self, shard: ShardId) -> IndexEntry:
        entry = self.drive.find(shard_key(shard.blob, shard.index))
        assert entry is not None
        return entry

    def path(self, shard: ShardId) -> str:
        return self.drive.reader.path_of(shard, self.entry(shard))

    def flip(self, shard: ShardId, at: int) -> None:
        """Invert the byte at offset `at` of a shard's record or file."""
        path, at = self.path(shard), self.entry(shard).offset + at
        write(path, bytes([Path(path).read_bytes()[at] ^ 0xFF]), at)

    def in_segment_of(self, shard: ShardId) -> list[ShardId]:
        return [other for other in self.small if self.path(other) == self.path(shard)]

    async def step(self, position: ScrubPosition, until: float = 1, every: int = 1) -> ScrubResult:
        request = ScrubRequest(position, until, 7, every)
        result = await DriveScrubber(self.node, self.drive.id, request).run()
        return msgspec.msgpack.decode(msgspec.msgpack.encode(result), type=ScrubResult)

    async def finish_pass(self, position: ScrubPosition | None = None) -> list[ScrubResult]:
        steps = [await self.step(position or ScrubPosition())]
        while steps[-1].done < 1:
            assert len(steps) < 1000, "the pass does not end"
            steps.append(await self.step(steps[-1].position))
        return steps

    async def expect_damage(self, *shards: ShardId) -> None:
        """Assert that a pass quarantines exactly these shards."""
        found = [key for step in await self.finish_pass() for key in step.damaged]
        assert sorted(found) == sorted(shard_key(s.blob, s.index) for s in shards)
        assert {shard for _, shard in await self.node.damaged(1000)} == set(shards)


@pytest.fixture
async def filled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FilledDrive]:
    async with faulty_node(tmp_path) as (node, drives, files):
        drive, pread = FilledDrive(node, drives[0], files), files.pread
        await drive.fill()

        def counting_pread(fd: int, length: int, offset: int) -> bytes:
            drive.reads.append(length)
            return pread(fd, length, offset)

        monkeypatch.setattr(files, "pread", counting_pread)
        monkeypatch.setattr("storage_node.scrubber.READ_SIZE_BYTES", READ_BYTES)
        yield drive


async def test_pass_reads_segments_sequentially_and_each_ordinary_file_at_once(
    filled: FilledDrive,
) -> None:
    await filled.node.delete([(filled.drive.id, shard) for shard in filled.small[:10]])
    step = await filled.step(ScrubPosition())
    live = [*filled.small[10:], *filled.ordinary, filled.large]
    assert (step.done, step.shards, step.damaged) == (1, len(live), [])
    assert step.size_bytes == sum(filled.entry(shard).length for shard in live)
    assert len(filled.reads) <= 12 + 5 + 12
    assert max(filled.reads) <= READ_BYTES
    assert {decode_envelope(one).blob for one in step.samples} == {s.blob for s in live}
    assert 10 < len((await filled.step(ScrubPosition(), every=10)).samples) < 60


async def test_steps_stop_at_the_due_fraction_and_verify_every_shard_once(
    filled: FilledDrive,
) -> None:
    position, counts = ScrubPosition(), []
    for until in (1e-12, 0.25, 0.5, 0.75, 1):
        step = await filled.step(position, until)
        assert until <= step.done < until + 0.2
        position = step.position
        counts.append(step.shards)
    assert sum(counts) == 306
    assert counts[0] < 100
    assert counts[-1] > 0


async def test_step_that_runs_out_of_time_is_resumed_inside_a_segment_or_a_large_shard(
    filled: FilledDrive, monkeypatch: pytest.MonkeyPatch
) -> None:
    filled.flip(filled.large, 20 * STRIPE_BYTES + 20 * 8 + 9)  # in the last stripe
    position, steps = ScrubPosition(), list[ScrubResult]()
    monkeypatch.setattr(filled.node.budget, "step_bytes", lambda _: READ_BYTES)
    monkeypatch.setattr(DriveScrubber, "_must_stop", lambda _: bool(filled.reads))
    while not steps or steps[-1].done < 1:
        filled.reads.clear()
        steps.append(await filled.step(position))
        position = steps[-1].position
        assert steps[-1].damaged or sum(filled.reads) < READ_BYTES + 1000
        assert len(steps) < 40
    assert sum(step.shards for step in steps) == 306
    assert [key[:16] for step in steps for key in step.damaged] == [filled.large.blob]


async def test_flipped_bytes_and_lost_files_are_found(filled: FilledDrive) -> None:
    small, ordinary = filled.small, filled.ordinary
    filled.flip(small[3], 5_000)
    filled.flip(small[110], 20)  # a header, which hides the rest of the segment
    filled.flip(small[120], 5_000)
    filled.flip(small[299], HEADER_SIZE_BYTES + 5)  # an envelope
    filled.flip(ordinary[0], 0)
    filled.flip(ordinary[1], filled.entry(ordinary[1]).length + 5)
    os.truncate(filled.path(ordinary[2]), 100_000)
    os.unlink(filled.path(ordinary[3]))
    filled.flip(filled.large, 7 * STRIPE_BYTES)
    damaged = [small[n] for n in (3, 110, 120, 299)]
    await filled.expect_damage(*damaged, *ordinary[:4], filled.large)
    steps = await filled.finish_pass()
    assert [(step.shards, step.damaged) for step in steps] == [(306 - 9, [])]


async def test_shards_behind_more_gaps_than_a_position_holds_are_still_verified(
    filled: FilledDrive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("storage_node.scrubber.GAPS_MAX", 1)
    filled.flip(filled.small[0], 0)
    filled.flip(filled.small[290], 5_000)
    await filled.expect_damage(filled.small[0], filled.small[290])


async def test_shards_of_a_lost_segment_and_of_a_bad_sector_are_found(filled: FilledDrive) -> None:
    lost, unreadable = filled.in_segment_of(filled.small[0]), filled.small[150]
    at = filled.entry(unreadable).offset + 1_000
    filled.files.unreadable[filled.path(unreadable)] = range(at, at + 512)
    os.unlink(filled.path(lost[0]))
    await filled.expect_damage(*lost, unreadable)
    assert not filled.drive.health.has_failed


async def test_index_entries_that_point_to_the_wrong_place_are_found(filled: FilledDrive) -> None:
    wrong = ({"offset": 64}, {"segment": 999}, {"segment": 0}, {"length": 9})
    for shard, fields in zip(filled.small[5:], wrong, strict=False):
        entry = filled.entry(shard)._replace(**fields)
        filled.drive.index.move(shard_key(shard.blob, 0), encode_entry(*entry))
    await filled.expect_damage(*filled.small[5:9])


async def test_index_with_a_flipped_key_is_rebuilt(filled: FilledDrive) -> None:
    index = filled.drive.index
    await filled.drive.index_writer.write_back()
    await filled.step(ScrubPosition())
    with closing(sqlite3.connect(index.path)) as connection:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    data, key = await asyncio.to_thread(Path(index.path).read_bytes), b"\x80" * 16 + b"\x00"
    write(index.path, b"\x01", data.rindex(key))
    await filled.drive.lookup.close()  # drop its cached pages
    with pytest.raises(KeyError):
        await filled.step(ScrubPosition())
    assert "index is damaged" in filled.drive.health.reason


async def test_damage_that_compaction_moves_behind_the_position_is_found_in_the_next_step(
    filled: FilledDrive,
) -> None:
    node, drive = filled.node, filled.drive
    survivor, *others = filled.in_segment_of(filled.small[0])
    position = (await filled.step(ScrubPosition(), 0.96)).position
    filled.flip(survivor, 5_000)
    await node.delete([(drive.id, shard) for shard in others])
    assert await compact_one_segment(drive, node._committer, node._offload, 1 << 30)
    assert (await filled.step(position)).damaged == [shard_key(survivor.blob, 0)]


async def test_shards_that_are_deleted_during_a_step_are_not_damage(filled: FilledDrive) -> None:
    stepping = asyncio.ensure_future(filled.step(ScrubPosition(are_segments_done=True)))
    while not filled.reads:  # noqa: ASYNC110 - there is no event to wait for
        await asyncio.sleep(0)
    await filled.node.delete([(filled.drive.id, s) for s in (*filled.ordinary, filled.large)])
    await filled.drive.index_writer.write_back()
    assert (await stepping).damaged == []
    assert await filled.node.damaged(9) == ()


async def test_shard_whose_read_fails_the_drive_is_skipped(filled: FilledDrive) -> None:
    first = min(filled.ordinary, key=lambda shard: shard.blob)
    filled.files.folder(Path(filled.path(first)).parent).errors["open"] = errno.EACCES
    step = await filled.step(ScrubPosition(are_segments_done=True))
    assert (step.skipped, step.damaged) == (1, [])
    assert step.position.after == shard_key(first.blob, 0)
    assert step.done < 1


async def test_drive_with_an_incomplete_index_is_not_scrubbed(filled: FilledDrive) -> None:
    filled.drive.health.index_state = IndexCompleteness.REBUILDING
    with pytest.raises(KeyError):
        await filled.step(ScrubPosition())
