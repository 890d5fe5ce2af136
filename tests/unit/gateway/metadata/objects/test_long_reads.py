"""Long reads are registered in the metadata, and garbage collection waits for them."""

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
from tests.support.doubles.garbage_collection import GROUP, RECORD_KEY, Scene, a_record

RECORD = msgspec.structs.replace(a_record(), size_bytes=1000)


class Reads(Scene):
    """A reading process, alongside the garbage collection job."""

    def __init__(self) -> None:
        super().__init__()
        self.reads = LongReads(self.metastore, self.clock)

    async def begin(self, body: bytes | None = None) -> bytes | ResponseStream:
        async def opening() -> bytes | ResponseStream:
            return BlobStream(4, (b"some",), more()) if body is None else body

        return await self.reads.protect(RECORD, opening)

    async def round(self, seconds: float) -> list[bytes]:
        """Advance the clock, run one round and return the registered blob groups."""
        self.clock.at += seconds
        await self.reads._update()
        found = await self.metastore.range(Range(keys.LONG_READS, prefix_end(keys.LONG_READS)))
        return [keys.group_of_long_read(kv.key) for kv in found.kvs]

    async def close(self) -> None:
        await self.reads.close()
        await self.metastore.close()


async def more() -> AsyncIterator[Sequence[Buffer]]:
    yield (b"more",)


def test_garbage_collection_waits_for_readers_and_reports_held_data() -> None:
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


def test_short_and_unconsumed_reads_are_not_registered() -> None:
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


def test_registration_survives_a_lost_lease_and_expires_after_a_day() -> None:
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


def test_exiting_process_releases_its_reads() -> None:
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


def test_failed_read_is_released_even_if_its_error_is_retained() -> None:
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
