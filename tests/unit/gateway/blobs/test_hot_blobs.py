"""The cache of small blobs from other machines."""

from gateway.blobs.read import hot_blobs
from gateway.blobs.read.hot_blobs import HotBlobCache
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.object_store import running, three_nodes


def read_twice(cache: HotBlobCache, blob: bytes, content: bytes) -> None:
    cache.record_read(blob, content)
    cache.record_read(blob, content)


async def test_blob_needs_no_drive_after_its_second_read() -> None:
    async with running(three_nodes()) as f:
        once, twice = await f.write(b"once"), await f.write(b"twice")
        for stored in (once, twice, twice):
            assert await f.store.read_small(stored.ref) is not None
        f.fail(*f.all_drives())
        assert await f.store.read_small(twice.ref) == b"twice"
        assert await f.store.read_small(once.ref) is None


def test_blob_expires_even_while_it_is_read_and_returns_with_the_next_read() -> None:
    clock = FakeClock()
    cache = HotBlobCache(clock)
    read_twice(cache, b"blob", b"content")
    clock.seconds += hot_blobs.LIFETIME_SECONDS - 1
    assert cache.get(b"blob") == b"content"
    clock.seconds += 1
    assert cache.get(b"blob") is None
    cache.record_read(b"blob", b"content")
    assert cache.get(b"blob") == b"content"


def test_oldest_blobs_make_room() -> None:
    cache, content = HotBlobCache(FakeClock()), bytes(1 << 20)
    blobs = [b"%d" % number for number in range(40)]
    for blob in blobs:
        read_twice(cache, blob, content)
        cache.record_read(blob, content)  # as a concurrent reader does
    assert [blob for blob in blobs if cache.get(blob)] == blobs[-15:]


def test_scan_neither_fills_the_cache_nor_is_remembered_for_ever() -> None:
    cache = HotBlobCache(FakeClock())
    read_twice(cache, b"hot", b"content")
    blobs = [b"%d" % number for number in range(hot_blobs.ADMISSION_CANDIDATES_MAX + 1)]
    for blob in blobs * 2:
        cache.record_read(blob, b"scanned")
    assert not any(map(cache.get, blobs))
    assert cache.get(b"hot") == b"content"
