"""Watches, database connections and rate limits cost per gateway, and survive the loss of a relay."""

import asyncio
import random
from unittest.mock import Mock

import pytest

from gateway.metadata import keys
from gateway.metadata.identities.accounts import IDENTITY_AGE_SECONDS_MAX
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from placement.metastore.postgres.database import READ_CONNECTIONS
from placement.runtime.supervised_tasks import cancel_all
from tests.support.doubles.emulated_gateways import run_gateways
from tests.support.doubles.tenant_workers import user

ALICE = user("alice")
OTHER_CONNECTIONS_PER_MACHINE = 2 * READ_CONNECTIONS + 2
"""The admin process, the keeper and its standby writer, which are not emulated."""
BOTH_STORES = pytest.mark.parametrize("has_database", [False, True], ids=["etcd", "postgresql"])


async def put(gateways, key, value=b""):
    return (await gateways.metastore.txn(Txn((), (Put(key, value),)))).revision


async def read_everywhere(gateways):
    """Have all workers read at once, and check that each sees its own key as just written."""
    value = b"%f" % gateways.clock.monotonic()
    await gateways.metastore.txn(Txn((), tuple(Put(b"o/%d" % n, value) for n in range(3))))

    async def read(store, number):
        key = b"o/%d" % (number % 3)
        for _ in range(2):
            (found, absent), (listed, counted) = await asyncio.gather(
                store.get_many([key, b"o/absent"]),
                store.read([Range(key, b"o0", limit=2), Range(key, b"o0", count_only=True)]),
            )
            assert (found.key, found.value, absent) == (key, value, None)
            assert (listed.kvs[0], counted.count) == (found, 3 - number % 3)

    await asyncio.gather(*(read(each.metastore, n) for n, each in enumerate(gateways.clients)))


async def offer(gateways, rates, seconds):
    """Offer each worker its rate of requests, and return how many per second all admitted."""
    admitted, due, rng = 0, [random.Random(n).random() for n in range(len(rates))], random.Random(1)
    for _ in range(10 * seconds):
        for worker, rate in enumerate(rates):
            due[worker] += rate / 10 * rng.uniform(0.5, 1.5)
            while due[worker] >= 1:
                due[worker] -= 1
                admitted += await gateways.serve(worker, ALICE)
        await asyncio.sleep(0.1)
    return admitted / seconds


@BOTH_STORES
def test_watches_and_connections_do_not_grow_with_the_workers(has_database):
    async def count(gateways):
        await read_everywhere(gateways)
        await asyncio.sleep(6)  # until every worker has begun its occasional watches
        return gateways.watches, gateways.connections

    few, many = (run_gateways([size], count, has_database=has_database) for size in (5, 32))
    assert 10 <= few[0] == many[0] <= 17
    assert 50 * (many[1] + OTHER_CONNECTIONS_PER_MACHINE) <= 1000


def test_small_gateway_has_no_relay():
    async def scenario(gateways):
        await read_everywhere(gateways)
        assert not gateways.relays

    run_gateways([4], scenario)


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_fifty_machines_of_32_workers(caplog):
    async def scenario(gateways):
        await read_everywhere(gateways)
        await gateways.set_limit("user", "alice", requests_per_second=10_000)
        admitted = await offer(gateways, [16] * 1600, 10)
        connections = gateways.connections + 50 * OTHER_CONNECTIONS_PER_MACHINE
        print(f"{gateways.watches} watches, {connections} connections, {admitted} requests/s")
        assert admitted == pytest.approx(10_000, rel=0.2)
        assert gateways.watches <= 50 * 17
        assert connections <= 1000

    run_gateways([32] * 50, scenario)
    assert not caplog.records


@BOTH_STORES
@pytest.mark.parametrize("fault", ["exit", "stall"])
def test_workers_do_without_their_relay_until_it_is_back(fault, has_database):
    async def check_cached_identities(gateways):
        await asyncio.sleep(IDENTITY_AGE_SECONDS_MAX + 0.001)
        assert not any(each.metadata.cached_identity("AKIATEAM") for each in gateways.clients)

    async def scenario(gateways):
        await asyncio.sleep(6)
        metadata = gateways.clients[0].metadata
        await metadata.accounts.create("team", access_key="AKIATEAM", secret_key="a-long-secret")
        await asyncio.sleep(0.5)
        assert all([await each.metadata.identity("AKIATEAM") for each in gateways.clients])
        watches = gateways.watches
        if fault == "exit":
            await gateways.stop_relay(0, 0)
        else:
            gateways.relays[0, 0][0].pause(30.037)  # no other timer is due at its end
        await gateways.metastore.txn(Txn((), (DeleteRange(keys.ACCESS_KEYS, b"k0"),)))
        await asyncio.gather(read_everywhere(gateways), check_cached_identities(gateways))
        assert not any([await each.metadata.identity("AKIATEAM") for each in gateways.clients])
        await gateways.set_limit("user", "alice", requests_per_second=60)
        assert await offer(gateways, [30] * 6, 10) == pytest.approx(60, rel=0.2)
        if fault == "exit":
            gateways.start_relay(0, 0)
        assert await offer(gateways, [30] * 6, 25) == pytest.approx(60, rel=0.2)
        await read_everywhere(gateways)
        assert gateways.watches <= watches + 2  # with the occasional ones
        assert await gateways.count_demand_records() == 1
        assert gateways.connections <= 3

    run_gateways([6], scenario, has_database=has_database)


@BOTH_STORES
def test_shared_watch_gives_each_worker_every_change_from_its_own_start(has_database):
    async def scenario(gateways):
        rng, written = random.Random(1), [await put(gateways, b"t/first")]
        seen: list[tuple[int, int, list[int]]] = []

        async def follow(store, start, revisions):
            async for batch in store.watch(b"t/", prefix_end(b"t/"), start_revision=start):
                revisions += [event.kv.mod_revision for event in batch.events]

        tasks, watches = [], gateways.watches
        for _ in range(60):
            start = rng.choice([0, written[-1] + 1, rng.choice(written)])
            seen.append((start, written[-1] + 1, []))
            store = rng.choice(gateways.clients).metastore
            tasks.append(asyncio.create_task(follow(store, start, seen[-1][2])))
            if not start:
                await asyncio.sleep(0.1)
            written += [await put(gateways, b"t/x") for _ in range(rng.randrange(3))]
        await asyncio.sleep(1)
        for start, now, revisions in seen:
            first = start or min([now, *revisions])  # from now may begin a little earlier
            assert revisions == [each for each in written if each >= first]
        assert gateways.watches <= watches + 3  # with the occasional ones
        await cancel_all(tasks)

    run_gateways([5], scenario, has_database=has_database)


def test_database_errors_reach_the_worker_and_open_no_connections():
    async def scenario(gateways):
        gateways._server.is_running = False
        with pytest.raises(MetastoreUnavailable, match="the server is down"):
            await gateways.clients[0].metastore.get_many([b"o/1"])
        assert not any(pool.statements for pool in gateways.pools if pool.size == 1)

    run_gateways([5], scenario)


@pytest.mark.parametrize(
    ("sizes", "limit", "rates", "seconds"),
    [
        ([8, 8, 8], 200, [20] * 24, 10),
        ([8, 2, 2], 100, [30] * 12, 10),  # gateways without a relay work as in earlier releases
        ([8, 8], 100, [400] + [2] * 15, 10),
        ([8, 8], 4, [1] * 16, 60),
    ],
)
def test_limit_holds_across_gateways(sizes, limit, rates, seconds):
    async def scenario(gateways):
        await gateways.set_limit("user", "alice", requests_per_second=limit)
        assert await offer(gateways, rates, seconds) == pytest.approx(limit, rel=0.2)
        await asyncio.sleep(20)
        assert await gateways.count_demand_records() == 0

    run_gateways(sizes, scenario, has_database=False)


def test_client_below_its_limit_is_not_rejected_behind_relays():
    async def scenario(gateways):
        await gateways.set_limit("user", "alice", requests_per_second=200)
        await offer(gateways, [80] + [4] * 11, 3)
        assert await offer(gateways, [80] + [4] * 11, 10) == pytest.approx(124, rel=0.05)

    run_gateways([6, 6], scenario, has_database=False)


def test_messages_to_a_worker_do_not_grow_with_the_number_of_workers():
    async def count(gateways):
        workers = len(gateways.clients)
        await gateways.set_limit("user", "alice", requests_per_second=5 * workers)
        await offer(gateways, [15] * workers, 3)
        protocol = gateways.clients[0].relays.shared._protocol
        protocol._receive = receive = Mock(wraps=protocol._receive)
        await offer(gateways, [15] * workers, 5)
        return receive.call_count / 5

    for sizes in ([5], [16] * 4):
        assert 1 <= run_gateways(sizes, count, has_database=False) <= 3
