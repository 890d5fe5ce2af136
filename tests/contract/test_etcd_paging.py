"""Paging of large etcd ranges: estimated ends never change the result."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence

import pytest
import uvloop

from placement.metastore.etcd import EtcdMetastore, EtcdOptions, open_etcd
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from tests.support.etcd_process import EtcdCluster
from tests.support.key_shapes import make_keys


def run(cluster: EtcdCluster, scenario: Callable[[EtcdMetastore], Awaitable[None]]) -> None:
    async def whole() -> None:
        async with asyncio.timeout(60):
            store = await open_etcd(EtcdOptions(cluster.endpoints))
            await store.txn(Txn(success=(DeleteRange(b"\x00", b"\x00"),)))
            await scenario(store)
            await store.close()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(whole())


async def fill(store: EtcdMetastore, keys: Sequence[bytes]) -> None:
    async with asyncio.TaskGroup() as group:
        for at in range(0, len(keys), 100):
            puts = tuple(Put(key, b"") for key in keys[at : at + 100])
            group.create_task(store.txn(Txn(success=puts)))


async def listed(
    store: EtcdMetastore, prefix: bytes, limit: int, *, beside: bool
) -> list[list[bytes]]:
    """The pages of a listing, alone or together with another read."""
    pages: list[list[bytes]] = []
    begin, revision = prefix, 0
    while True:
        request = Range(begin, prefix_end(prefix), limit=limit, revision=revision)
        if beside:
            _, page = await store.read((Range(b"other"), request))
        else:
            page = await store.range(request)
        assert len(page.kvs) <= limit
        assert page.count > limit if page.more else page.count == len(page.kvs)
        pages.append([kv.key for kv in page.kvs])
        if not page.more:
            return pages
        assert len(page.kvs) == limit
        revision = revision or page.revision
        begin = page.kvs[-1].key + b"\x00"


def numbered() -> list[bytes]:
    return [b"p/%09d" % number for number in range(3000)]


def folders() -> list[bytes]:
    return [
        b"p/%b/%b-%05d" % (folder, b"x" * (position * 7), number)
        for position, (folder, count) in enumerate(
            [(b"a", 3), (b"b", 1200), (b"photos", 37), (b"photos2", 1), (b"zz", 1500)]
        )
        for number in range(count)
    ]


def scattered() -> list[bytes]:
    chosen = random.Random(7)
    return sorted({b"p/" + chosen.randbytes(chosen.randrange(1, 12)) for _ in range(3000)})


@pytest.mark.parametrize("names", [numbered, folders, scattered])
@pytest.mark.parametrize("beside", [False, True])
def test_a_listing_by_pages_is_whole_whatever_the_keys(
    etcd_cluster: EtcdCluster, names: Callable[[], list[bytes]], beside: bool
) -> None:
    async def scenario(store: EtcdMetastore) -> None:
        keys = names()
        await fill(store, [*keys, b"q/after"])
        for limit in (32, 100, len(keys) // 4, len(keys), len(keys) + 1):
            pages = await listed(store, b"p/", limit, beside=beside)
            assert [key for page in pages for key in page] == keys

    run(etcd_cluster, scenario)


def test_a_page_that_was_guessed_too_short_is_completed_at_its_revision(
    etcd_cluster: EtcdCluster,
) -> None:
    async def scenario(store: EtcdMetastore) -> None:
        await fill(store, numbered())
        end = prefix_end(b"p/")
        # lets the client learn the density of the keys
        await store.range(Range(b"p/", end, limit=50))
        gone = (DeleteRange(b"p/000000010", b"p/000002900"),)
        revision = (await store.txn(Txn(success=gone))).revision
        page = await store.range(Range(b"p/", end, limit=50))
        assert (page.revision, page.more) == (revision, True)
        assert [kv.key for kv in page.kvs] == numbered()[:10] + numbered()[2900:2940]
        past = await store.range(Range(b"p/", end, limit=50, revision=revision - 1))
        assert [kv.key for kv in past.kvs] == numbered()[:50]
        await store.txn(Txn(success=(DeleteRange(b"p/", b"p/000002999"),)))
        last = await store.range(Range(b"p/", end, limit=50))
        assert [kv.key for kv in last.kvs] == numbered()[-1:]
        assert (last.more, last.count) == (False, 1)

    run(etcd_cluster, scenario)


def test_random_reads_of_several_ranges_equal_unlimited_reads(etcd_cluster: EtcdCluster) -> None:
    rng = random.Random(3)

    async def scenario(store: EtcdMetastore) -> None:
        keys = [b"p/" + key for key in make_keys("uneven", 6000)]
        await fill(store, keys)
        for turn in range(6):
            whole = await store.range(Range(b"p/", b"\x00"))
            for _ in range(15):
                requests = [
                    Range(rng.choice(keys)[: rng.randrange(2, 14)], end, rng.choice((1, 16, 200)))
                    for end in (b"p0", b"\x00")
                ]
                for request, page in zip(requests, await store.read(requests), strict=True):
                    rest = [kv for kv in whole.kvs if kv.key >= request.key]
                    assert list(page.kvs) == rest[: request.limit]
                    assert (page.revision, page.more) == (whole.revision, len(rest) > request.limit)
            gone = DeleteRange(keys[1000 * turn], keys[1000 * turn + 700])
            await store.txn(Txn(success=(gone,)))

    run(etcd_cluster, scenario)
