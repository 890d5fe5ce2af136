"""Reading etcd pages in parts: the results are exact, and etcd counts few keys."""

import random
from bisect import bisect_left
from collections.abc import Callable, Sequence

import pytest

from placement.metastore.etcd import paging
from placement.metastore.etcd.paging import KeyHistogram, read_in_parts
from placement.metastore.interface import KeyValue, Range, RangeResult, prefix_end
from tests.support.key_shapes import FOLDERS, SHAPES, make_keys

BUCKET = b"o/bucket01"


class CountingEtcd:
    """Responds to range requests as etcd does, and adds up the requests and the keys it counts."""

    def __init__(self, keys: list[bytes]) -> None:
        self.revisions = [[], keys]
        self.histogram = KeyHistogram()
        self.after_request: Callable[[], None] = lambda: None
        self.requests = self.counted = 0

    def respond(self, request: Range, current: int) -> RangeResult:
        keys, end = self.revisions[request.revision or current], request.range_end
        first = bisect_left(keys, request.key)
        last = len(keys) if end == b"\x00" else bisect_left(keys, end or request.key + b"\x00")
        count = max(last - first, 0)
        size = min(count, request.limit or count)
        kvs = tuple(KeyValue(key, b"", 1, 1, 1) for key in keys[first : first + size])
        return RangeResult(current, kvs, size < count, count)

    async def send(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        results = tuple(self.respond(each, len(self.revisions) - 1) for each in requests)
        self.requests += 1
        self.counted += sum(result.count for result in results)
        self.after_request()
        return results

    async def page(self, begin: bytes, limit: int, prefix: bytes = BUCKET) -> RangeResult:
        request = Range(begin, prefix_end(prefix), limit)
        return (await read_in_parts(self.send, self.histogram, [request]))[0]

    async def walk(self, limit: int, after: Callable[[bytes], bytes]) -> tuple[int, int]:
        """Read the bucket in pages, and return the number of requests and of counted keys."""
        self.requests = self.counted = 0
        page = await self.page(BUCKET, limit)
        while page.more:
            page = await self.page(after(page.kvs[-1].key), limit)
        return self.requests, self.counted


def bucket_of(shape: str, count: int) -> CountingEtcd:
    return CountingEtcd([BUCKET + key for key in make_keys(shape, count)])


def after_folder(key: bytes) -> bytes:
    return prefix_end(key[: key.index(b"/", len(BUCKET)) + 1])


@pytest.mark.parametrize("seed", range(14))
async def test_pages_equal_plain_reads_of_one_snapshot_while_keys_change(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = random.Random(seed)
    monkeypatch.setattr(paging, "REQUEST_COST_KEYS", rng.choice((1, 10, 50)))
    monkeypatch.setattr(paging, "HISTOGRAM_INTERVALS_MAX", rng.choice((20, 1000)))
    binary = {bytes(rng.choices(b"\x00\x01\xfe\xff", k=rng.randrange(1, 9))) for _ in range(1500)}
    shape = [*SHAPES, "binary"][seed % 7]
    pool = sorted(binary) if shape == "binary" else make_keys(shape, 1500)
    etcd = CountingEtcd(pool)

    def change_keys() -> None:
        low, high = sorted(rng.choices(pool, k=2))
        keys = etcd.revisions[-1]
        inside = pool[bisect_left(pool, low) : bisect_left(pool, high)] * (rng.random() < 0.7)
        etcd.revisions.append(
            keys[: bisect_left(keys, low)] + inside + keys[bisect_left(keys, high) :]
        )

    def some_key() -> bytes:
        key = rng.choice(pool)
        return rng.choice((key, key + b"\x00", key[: rng.randrange(len(key)) + 1], pool[0]))

    def some_range() -> Range:
        end = rng.choice((b"\x00", b"\xff" * 9, b"\xff" * 9, some_key(), None))
        revision = rng.choice((0, 0, 0, rng.randrange(len(etcd.revisions))))
        return Range(some_key(), end, rng.choice((1, 1, 2, 16, 100)), revision)

    etcd.after_request = change_keys
    for _ in range(150):
        requests = [some_range() for _ in range(rng.randrange(1, 4))]
        plain = [etcd.respond(each, len(etcd.revisions) - 1) for each in requests]
        found = await read_in_parts(etcd.send, etcd.histogram, requests)
        for page, expected in zip(found, plain, strict=True):
            assert (page.revision, page.kvs) == (expected.revision, expected.kvs)
            assert page.more == expected.more == (page.count > len(page.kvs))
        assert len(etcd.histogram) <= paging.HISTOGRAM_INTERVALS_MAX + 3
    assert etcd.requests > 150, "some pages must have been read in several parts"


@pytest.mark.parametrize("shape", SHAPES)
async def test_folders_and_pages_of_a_large_bucket_count_few_keys(shape: str) -> None:
    size = 40_000
    etcd = bucket_of(shape, size)
    requests, counted = await etcd.walk(16, after_folder)
    assert requests < 6 * FOLDERS
    assert counted < 15 * size  # Plain reads count about 50 times the bucket.
    requests, counted = await etcd.walk(16, after_folder)
    assert requests <= FOLDERS + 1
    assert counted < FOLDERS * paging.REQUEST_COST_KEYS / 2
    for limit in (1, 1000):
        await etcd.page(BUCKET, limit)
        etcd.requests = etcd.counted = 0
        await etcd.page(BUCKET, limit)
        assert etcd.requests == 1
        assert etcd.counted < limit + 2 * paging.REQUEST_COST_KEYS


async def test_a_small_range_takes_one_request_even_inside_a_large_one() -> None:
    small, large = bucket_of("random_hex", 1900), bucket_of("numbered", 20_000)
    for _ in range(2):
        assert (await small.walk(16, after_folder))[0] == FOLDERS + 1  # The last is empty.
    await large.page(BUCKET, 16)
    for prefix in (b"folder-050/", b"folder-050/", b"missing/"):
        large.requests = 0
        await large.page(BUCKET + prefix, 1000, BUCKET + prefix)
        assert large.requests == 1


async def test_an_emptied_bucket_takes_few_requests_and_then_one() -> None:
    etcd = bucket_of("numbered", 20_000)
    await etcd.walk(100, lambda key: key + b"\x00")
    etcd.revisions.append([])
    for requests_max in (8, 1):
        etcd.requests = 0
        assert (await etcd.page(BUCKET, 1)).kvs == ()
        assert etcd.requests <= requests_max
