"""Long reads are registered in the metadata, and garbage collection waits for them."""

import asyncio
from collections.abc import AsyncIterator, Sequence

import msgspec
import pytest

from gateway.blobs.errors import NotEnoughDrives
from gateway.blobs.read.reader import BlobStream
from gateway.metadata import keys
from gateway.metadata.objects.read_leases import (
    LEASE_SECONDS,
    READ_SECONDS_MAX,
    REGISTER_AFTER_SECONDS,
    ActiveRead,
    GcProtectedStream,
    LongReadTracker,
    ending_read,
)
from gateway.metadata.transactions.blob_groups import queue_garbage_put
from gateway.s3.message import ResponseStream
from ops.keeper.gc.garbage import GRACE_SECONDS
from placement.buffer import Buffer
from placement.metastore.interface import Range, Txn, prefix_end
from tests.sim.loop import Process, VirtualLoop
from tests.support.doubles.garbage_collection import (
    GROUP,
    RECORD_KEY,
    CollectorHarness,
    make_record,
)
from tests.support.doubles.memory_metastore import MemoryMetastore

RECORD = msgspec.structs.replace(make_record(), size_bytes=1000)


class ReaderHarness(CollectorHarness):
    """A reading process, alongside the garbage collection job."""

    def __init__(self) -> None:
        super().__init__()
        self.reads = LongReadTracker(self.metastore, self.clock)

    async def begin(self, body: bytes | None = None) -> bytes | ResponseStream:
        async def opening() -> bytes | ResponseStream:
            return BlobStream(4, (b"some",), more()) if body is None else body

        return await self.reads.protect(RECORD, opening)

    async def round(self, seconds: float) -> list[bytes]:
        """Advance the clock, run one round and return the registered blob groups."""
        self.clock.seconds += seconds
        await self.reads._sync_long_read_keys()
        found = await self.metastore.range(Range(keys.LONG_READS, prefix_end(keys.LONG_READS)))
        return [keys.group_of_long_read_key(kv.key) for kv in found.kvs]

    async def close(self) -> None:
        await self.reads.close()
        await self.metastore.close()


async def more() -> AsyncIterator[Sequence[Buffer]]:
    yield (b"more",)


async def test_garbage_collection_waits_for_readers_and_reports_held_data() -> None:
    harness = ReaderHarness()
    stream = await harness.begin()
    assert not isinstance(stream, bytes)
    await harness.metastore.txn(Txn((), (queue_garbage_put(RECORD_KEY, RECORD, 0),)))
    await harness.garbage.work()
    assert await harness.round(REGISTER_AFTER_SECONDS) == [GROUP]
    for _ in range(3):
        await harness.work(GRACE_SECONDS)
        entry = await harness.entry()
        assert entry is not None
        assert not entry.claimed
        assert harness.garbage.read_bytes == 1000
        await harness.round(0)
    assert [group async for group in stream.chunks()] == [(b"some",), (b"more",)]
    assert await harness.round(1) == []
    await harness.work(1)
    entry = await harness.entry()
    assert entry is not None
    assert entry.claimed
    assert harness.garbage.read_bytes == 0
    await harness.close()


async def test_short_and_unconsumed_reads_are_not_registered() -> None:
    harness = ReaderHarness()
    assert await harness.begin(b"at hand") == b"at hand"
    ended, dropped = await harness.begin(), await harness.begin()
    assert not isinstance(ended, bytes)
    async for _ in ended.chunks():
        pass
    assert not isinstance(dropped, bytes)
    del dropped
    before = (await harness.metastore.range(Range(b"a"))).revision
    assert await harness.round(REGISTER_AFTER_SECONDS) == []
    assert (await harness.metastore.range(Range(b"a"))).revision == before
    assert not harness.reads._lease
    await harness.close()


async def test_registration_survives_a_lost_lease_and_expires_after_a_day() -> None:
    harness = ReaderHarness()
    stream = await harness.begin()
    assert await harness.round(REGISTER_AFTER_SECONDS) == [GROUP]
    await harness.metastore.lease_revoke(harness.reads._lease)
    harness.reads.forget_lease()
    assert await harness.round(1) == [GROUP]
    assert await harness.round(READ_SECONDS_MAX) == []
    assert stream
    await harness.close()


@pytest.mark.faults
def test_lease_is_renewed_without_a_gap_while_a_read_lasts() -> None:
    async def opening() -> ResponseStream:
        return BlobStream(4, (b"some",), more())

    async def run(clock: Process) -> None:
        metastore = MemoryMetastore(clock)
        reads = LongReadTracker(metastore, clock)
        registrations = Range(keys.LONG_READS, prefix_end(keys.LONG_READS))
        stream = await reads.protect(RECORD, opening)
        await clock.sleep(2 * REGISTER_AFTER_SECONDS)
        (first,) = (await metastore.range(registrations)).kvs
        await clock.sleep(10 * LEASE_SECONDS)
        # A key that had expired and been written again would have another revision.
        assert (await metastore.range(registrations)).kvs == (first,)
        assert stream
        await reads.close()
        await metastore.close()

    loop = VirtualLoop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(run(Process(0, "gateway", loop)))


async def test_exiting_process_releases_its_reads() -> None:
    harness = ReaderHarness()
    stream = await harness.begin()
    assert await harness.round(REGISTER_AFTER_SECONDS) == [GROUP]
    await harness.reads.close()
    found = await harness.metastore.range(Range(keys.LONG_READS, prefix_end(keys.LONG_READS)))
    assert found.kvs == ()
    assert stream
    await harness.metastore.close()


async def test_failed_read_is_released_even_if_its_error_is_retained() -> None:
    async def fail() -> bytes | ResponseStream:
        raise OSError

    harness = ReaderHarness()
    errors: list[OSError] = []
    try:
        await harness.reads.protect(RECORD, fail)
    except OSError as error:
        errors.append(error)
    assert await harness.round(REGISTER_AFTER_SECONDS) == []
    assert errors
    await harness.close()


def test_a_copy_that_fails_before_reading_its_source_ends_the_read() -> None:
    reading = ActiveRead(b"group", 1, 0.0)
    stream = GcProtectedStream(BlobStream.of(b"x"), reading)
    with pytest.raises(NotEnoughDrives), ending_read(stream):
        raise NotEnoughDrives
    assert reading.ended
