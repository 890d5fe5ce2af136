"""Who reads an object for long says so in the metadata, and garbage waits for him."""

import asyncio
from collections.abc import AsyncIterator, Sequence

import msgspec

from gateway.metadata import keys
from gateway.metadata.objects.long_reads import READ_SECONDS_MAX, REGISTER_AFTER_SECONDS, LongReads
from gateway.metadata.transactions.blob_groups import garbage_write
from gateway.objects.reader import BlobStream
from gateway.s3.message import ResponseStream
from ops.keeper.gc.garbage import GRACE_SECONDS
from placement.buffer import Buffer
from placement.metastore.interface import Range, Txn, prefix_end
from tests.unit.ops.keeper.gc.test_write_windows import GROUP, RECORD_KEY, Scene, a_record

RECORD = msgspec.structs.replace(a_record(), size_bytes=1000)


class Reads(Scene):
    """A process that reads, beside the duty."""

    def __init__(self) -> None:
        super().__init__()
        self.reads = LongReads(self.metastore, self.clock)

    async def begin(self, body: bytes | None = None) -> bytes | ResponseStream:
        async def opening() -> bytes | ResponseStream:
            return BlobStream(4, (b"some",), more()) if body is None else body

        return await self.reads.protect(RECORD, opening)

    async def round(self, seconds: float) -> list[bytes]:
        """So much later: the groups that are announced."""
        self.clock.at += seconds
        await self.reads._update()
        found = await self.metastore.range(Range(keys.LONG_READS, prefix_end(keys.LONG_READS)))
        return [keys.group_of_long_read(kv.key) for kv in found.kvs]

    async def close(self) -> None:
        await self.reads.close()
        await self.metastore.close()


async def more() -> AsyncIterator[Sequence[Buffer]]:
    yield (b"more",)


def test_garbage_waits_for_who_still_reads_it_and_tells_what_that_holds() -> None:
    async def run() -> None:
        scene = Reads()
        stream = await scene.begin()
        assert not isinstance(stream, bytes)
        await scene.metastore.txn(Txn((), (garbage_write(RECORD_KEY, RECORD, 0),)))
        await scene.garbage.work()
        assert await scene.round(REGISTER_AFTER_SECONDS) == [GROUP]
        for _ in range(3):
            await scene.work(GRACE_SECONDS)
            entry = await scene.entry()
            assert entry is not None
            assert not entry.claimed
            assert scene.garbage.read_bytes == 1000
            await scene.round(0)
        assert [group async for group in stream.chunks()] == [(b"some",), (b"more",)]
        assert await scene.round(1) == []
        await scene.work(1)
        entry = await scene.entry()
        assert entry is not None
        assert entry.claimed
        assert scene.garbage.read_bytes == 0
        await scene.close()

    asyncio.run(run())


def test_short_reads_and_those_that_nobody_takes_are_not_announced() -> None:
    async def run() -> None:
        scene = Reads()
        assert await scene.begin(b"at hand") == b"at hand"
        ended, dropped = await scene.begin(), await scene.begin()
        assert not isinstance(ended, bytes)
        async for _ in ended.chunks():
            pass
        assert not isinstance(dropped, bytes)
        del dropped
        before = (await scene.metastore.range(Range(b"a"))).revision
        assert await scene.round(REGISTER_AFTER_SECONDS) == []
        assert (await scene.metastore.range(Range(b"a"))).revision == before
        assert not scene.reads._lease
        await scene.close()

    asyncio.run(run())


def test_what_is_read_stays_announced_after_a_lost_lease_and_for_a_day_at_most() -> None:
    async def run() -> None:
        scene = Reads()
        stream = await scene.begin()
        assert await scene.round(REGISTER_AFTER_SECONDS) == [GROUP]
        await scene.metastore.lease_revoke(scene.reads._lease)
        scene.reads.forget_lease()
        assert await scene.round(1) == [GROUP]
        assert await scene.round(READ_SECONDS_MAX) == []
        assert stream
        await scene.close()

    asyncio.run(run())


def test_a_process_that_ends_releases_what_it_read() -> None:
    async def run() -> None:
        scene = Reads()
        stream = await scene.begin()
        assert await scene.round(REGISTER_AFTER_SECONDS) == [GROUP]
        await scene.reads.close()
        found = await scene.metastore.range(Range(keys.LONG_READS, prefix_end(keys.LONG_READS)))
        assert found.kvs == ()
        assert stream
        await scene.metastore.close()

    asyncio.run(run())


def test_a_read_that_failed_is_over_however_long_its_error_is_kept() -> None:
    async def fail() -> bytes | ResponseStream:
        raise OSError

    async def run() -> None:
        scene = Reads()
        kept: list[OSError] = []
        try:
            await scene.reads.protect(RECORD, fail)
        except OSError as error:
            kept.append(error)
        assert await scene.round(REGISTER_AFTER_SECONDS) == []
        assert kept
        await scene.close()

    asyncio.run(run())
