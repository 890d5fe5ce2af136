"""Rate limits hold across workers. Time is virtual, so the rates are exact."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.metadata import keys
from gateway.metadata.records import decode
from gateway.metadata.settings.rate_limits import DemandRecord, RateLimitRecord
from gateway.metadata.snapshots import drop_excluded_keys
from gateway.s3.message import Principal
from gateway.tenants import demands as other_demands
from gateway.tenants.allowances import WAITING_BODIES_MAX
from gateway.tenants.shares import compute_share, divide_among
from gateway.tenants.throttle import RequestThrottle
from placement.metastore import recent_revisions
from placement.metastore.interface import Put, Txn
from tests.support.doubles.tenant_workers import ACCOUNT, Workers, run_workers, user

ALICE, BOB = user("alice"), user("bob")
BUCKET: Any = SimpleNamespace(bucket_id=b"bucket-1")


async def send(
    workers: Workers,
    targets: Sequence[int],
    per_second: float,
    seconds: float,
    principal: Principal | None = ALICE,
    work: Callable[[RequestThrottle], Awaitable[object]] | None = None,
) -> float:
    """Send requests to some workers in turn, and return how many per second were admitted."""
    admitted = 0
    for number in range(int(per_second * seconds)):
        admitted += await workers.serve(targets[number % len(targets)], principal, work)
        await asyncio.sleep(1 / per_second)
    return admitted / seconds


async def use_bucket(throttle: RequestThrottle) -> None:
    throttle.admit_to_bucket(BUCKET)


async def transfer(workers: Workers, worker: int, principal: Principal, seconds: float) -> float:
    """Transfer an endless body for some time, and return the bytes per second."""
    sent, end = 0, workers.clock.monotonic() + seconds

    async def work(throttle: RequestThrottle) -> None:
        nonlocal sent
        while workers.clock.monotonic() < end:
            sent += await throttle.acquire_bytes(1 << 30)

    assert await workers.serve(worker, principal, work)
    return sent / seconds


@given(st.integers(1, 1000), st.lists(st.floats(0.01, 1000), min_size=1, max_size=8))
def test_shares_add_up_to_the_limit(limit: int, demands: list[float]) -> None:
    shares = [
        compute_share(limit, own, demands[:index] + demands[index + 1 :])
        for index, own in enumerate(demands)
    ]
    assert sum(shares) == pytest.approx(limit)
    assert divide_among(limit, demands) == pytest.approx(shares)
    for share, demand in zip(shares, demands, strict=True):
        assert share >= min(demand, limit / len(demands)) - 1e-6


@pytest.mark.parametrize(
    ("limit", "offered", "seconds"),
    [
        (100, (400,), 10),
        (100, (100,) * 6, 10),
        (100, (400, 10, 10, 2), 10),
        (100, (22,) * 6, 10),
        (1, (5,) * 6, 60),
        (2, (0.5,) * 12, 60),
    ],
)
def test_request_limit_holds_across_workers(
    limit: int, offered: tuple[float, ...], seconds: int
) -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", requests_per_second=limit)
        rates = await asyncio.gather(
            *(send(workers, [worker], rate, seconds) for worker, rate in enumerate(offered))
        )
        assert sum(rates) == pytest.approx(limit, rel=0.2)
        assert workers.metastore.writes <= len(offered) * (seconds + 3)

    run_workers(len(offered), scenario)


def test_many_workers_publish_small_demands_and_compute_shares_once_per_second(monkeypatch):
    """The demands are those of 1,600 workers that together send 2.5 times the limit."""
    compute = Mock(wraps=compute_share)
    monkeypatch.setattr(other_demands, "compute_share", compute)

    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", requests_per_second=10_000)
        await send(workers, [0], 16, 2)
        (own,) = workers.quotas[0].rate_limits.encoded_demands.values()

        async def publish_others() -> None:
            for number in range(2 * 1599):
                key = keys.WORKER_DEMANDS + b"%d" % (number % 1599)
                await workers.metastore.txn(Txn((), (Put(key, own),)))

        await asyncio.gather(publish_others(), send(workers, [0], 16, 33))
        compute.reset_mock()
        _, rate = await asyncio.gather(publish_others(), send(workers, [0], 16, 32))
        assert 1600 * rate == pytest.approx(10_000, rel=0.2)
        assert compute.call_count <= 3 * 32

    run_workers(1, scenario)


def test_refused_watch_does_not_reload_the_limits_twice_a_second(monkeypatch):
    async def scenario(workers: Workers) -> None:
        mirror = workers.quotas[0].mirror
        await mirror.close()
        monkeypatch.setattr(recent_revisions, "WATCHES_MAX", 0)
        monkeypatch.setattr(mirror, "load", load := Mock(wraps=mirror.load))
        mirror.start()
        await asyncio.sleep(120)
        assert 10 <= load.call_count <= 30

    run_workers(1, scenario)


def test_client_below_its_limit_is_never_rejected() -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("account", ACCOUNT, requests_per_second=100)
        rates = await asyncio.gather(send(workers, [0], 60, 10), send(workers, [1, 2, 3], 24, 10))
        assert sum(rates) == 84

    run_workers(4, scenario)


def test_limit_follows_a_client_that_moves_between_workers() -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("key", ALICE.access_key, requests_per_second=100)
        rates = [await send(workers, [worker], 300, 5) for worker in (0, 1, 2, 0)]
        assert sum(rates) / len(rates) == pytest.approx(100, rel=0.2)
        hopping = [await send(workers, [turn % 3], 300, 1) for turn in range(12)]
        assert sum(hopping) / len(hopping) <= 120

    run_workers(3, scenario)


def test_workers_keep_their_shares_while_the_metadata_rejects_writes() -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", requests_per_second=90)
        await send(workers, [0, 1, 2], 300, 3)
        for is_down in (True, False):
            workers.metastore.is_down = is_down
            assert await send(workers, [0, 1, 2], 300, 10) == pytest.approx(90, rel=0.2)

    run_workers(3, scenario)


def test_share_of_a_stopped_worker_goes_to_the_others() -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", requests_per_second=100)
        await send(workers, [0, 1], 400, 3)
        await workers.controls[1].close()
        assert await send(workers, [0], 400, 5) == pytest.approx(100, rel=0.1)

    run_workers(2, scenario)


def test_nothing_is_written_while_no_limit_is_in_use() -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", requests_per_second=10)
        await send(workers, [0, 1], 100, 2)
        assert await workers.count_demand_records() == 2
        await asyncio.sleep(5)
        writes, tasks = workers.metastore.writes, len(asyncio.all_tasks())
        assert await send(workers, [0, 1], 100, 3, BOB) == 100
        assert (workers.metastore.writes, await workers.count_demand_records()) == (writes, 0)
        assert tasks == 1 + len(workers.quotas), "only the scenario and the watches are running"

    run_workers(2, scenario)


def test_request_that_one_limit_rejects_does_not_use_up_another() -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", requests_per_second=20)
        await workers.set_limit("bucket", BUCKET.bucket_id.hex(), requests_per_second=1)
        _, elsewhere = await asyncio.gather(
            send(workers, [0], 200, 5, work=use_bucket), send(workers, [0], 10, 5)
        )
        assert elsewhere == 10

    run_workers(1, scenario)


@pytest.mark.parametrize("outsider", [None, user("eve", "222222222222")])
@pytest.mark.parametrize("flooded", [(0, 1), (1, 2), (0, 1, 2)])
def test_outsiders_cannot_lock_the_owner_out_of_a_bucket(
    outsider: Principal | None, flooded: tuple[int, ...]
) -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("bucket", BUCKET.bucket_id.hex(), requests_per_second=50)
        for seconds in (3, 10):
            others, owner = await asyncio.gather(
                send(workers, flooded, 500, seconds, outsider, use_bucket),
                send(workers, [0], 35, seconds, ALICE, use_bucket),
            )
        assert owner >= 34.5
        assert others + owner == pytest.approx(50, rel=0.2)
        assert await send(workers, flooded, 500, 20, outsider, use_bucket) == pytest.approx(
            50, rel=0.2
        )

    run_workers(3, scenario)


@pytest.mark.parametrize("worker_count", [1, 3])
@pytest.mark.parametrize(
    ("limit", "burst", "pause_seconds"),
    [(1, 1, 2.1), (2, 1, 1.1), (4, 1, 0.55), (4, 1, 2.5), (20, 15, 3.1), (20, 100, 0.5)],
)
def test_outsiders_get_only_the_requests_that_the_owner_leaves(
    worker_count: int, limit: int, burst: int, pause_seconds: float
) -> None:
    targets, rounds = range(worker_count), int(60 / pause_seconds)
    seconds = rounds * pause_seconds

    async def send_as_owner(workers: Workers) -> int:
        admitted = 0
        for number in range(rounds * burst):
            admitted += await workers.serve(number % worker_count, ALICE, use_bucket)
            if (number + 1) % burst == 0:
                await asyncio.sleep(pause_seconds)
        return admitted

    async def scenario(workers: Workers) -> None:
        await workers.set_limit("bucket", BUCKET.bucket_id.hex(), requests_per_second=limit)
        alone = await send_as_owner(workers)
        await send(workers, targets, 40, 10, None, use_bucket)
        owner, outsiders = await asyncio.gather(
            send_as_owner(workers), send(workers, targets, 40, seconds, None, use_bucket)
        )
        assert owner >= 0.97 * alone
        assert owner / seconds + outsiders == pytest.approx(limit, rel=0.1)

    run_workers(worker_count, scenario)


def test_outsiders_repay_what_they_took_during_a_burst_of_the_owner() -> None:
    async def send_bursts(workers: Workers) -> float:
        admitted = 0.0
        for _ in range(5):
            admitted += await send(workers, [0], 200, 1, ALICE, use_bucket)
            await asyncio.sleep(1)
        return admitted / 10

    async def scenario(workers: Workers) -> None:
        await workers.set_limit("bucket", BUCKET.bucket_id.hex(), requests_per_second=50)
        for _ in range(2):
            rates = await asyncio.gather(
                send_bursts(workers), send(workers, [1], 200, 10, None, use_bucket)
            )
        assert sum(rates) == pytest.approx(50, rel=0.2)
        (subject,) = workers.controls[1].take_usage().limits
        assert subject == keys.rate_limit_subject("bucket", BUCKET.bucket_id.hex())

    run_workers(2, scenario)


def test_the_waiting_downloads_of_outsiders_leave_room_for_the_owner() -> None:
    async def download(throttle: RequestThrottle) -> None:
        throttle.admit_to_bucket(BUCKET)
        await asyncio.sleep(0)  # all are admitted before the first one waits
        for _ in range(3):
            await throttle.acquire_bytes(1 << 30)

    async def scenario(workers: Workers) -> None:
        await workers.set_limit("bucket", BUCKET.bucket_id.hex(), bytes_per_second=100_000)
        burst = asyncio.gather(*(workers.serve(0, None, download) for _ in range(300)))
        await asyncio.sleep(1)
        assert not await workers.serve(0, None, download)
        assert await workers.serve(0, ALICE, download)
        await burst

    run_workers(1, scenario)


def test_uploads_that_begin_together_end_one_after_the_other() -> None:
    async def scenario(workers: Workers) -> None:
        ends, began = [], workers.clock.monotonic()

        async def upload(throttle: RequestThrottle) -> None:
            left = 2_000_000
            while left:
                left -= await throttle.acquire_bytes(left)
            ends.append(workers.clock.monotonic() - began)

        await workers.set_limit("user", "alice", bytes_per_second=250_000)
        async with asyncio.TaskGroup() as group:
            for _ in range(10):
                group.create_task(workers.serve(0, ALICE, upload))
                await asyncio.sleep(0.001)
        assert ends[3] < 60 < ends[-1]

    run_workers(1, scenario)


def test_bandwidth_holds_across_workers_and_is_divided_by_tenant() -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("account", ACCOUNT, bytes_per_second=900_000)
        bob, *alice = await asyncio.gather(
            transfer(workers, 0, BOB, 10),
            *(transfer(workers, number % 3, ALICE, 10) for number in range(12)),
        )
        assert bob + sum(alice) == pytest.approx(900_000, rel=0.1)
        assert bob == pytest.approx(150_000, rel=0.2), "half of one worker's third"

    run_workers(3, scenario)


def test_backlog_of_bodies_is_bounded_and_ends_with_its_limit() -> None:
    async def one_slice(throttle: RequestThrottle) -> None:
        await throttle.acquire_bytes(1 << 30)

    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", bytes_per_second=100_000)
        requests = [asyncio.create_task(workers.serve(0, ALICE, one_slice)) for _ in range(200)]
        await asyncio.sleep(0.001)
        assert sum(not each.done() for each in requests) == WAITING_BODIES_MAX
        assert not requests[-1].result()
        await workers.set_limit("user", "alice")
        assert all(each.done() for each in requests)

    run_workers(1, scenario)


def test_stored_limits_stay_readable_and_demand_is_not_in_snapshots() -> None:
    assert decode(RateLimitRecord, bytes.fromhex("0194a13164cd03e8a162")) == RateLimitRecord(
        account_id="1", requests_per_second=100, bytes_per_second=1000, bucket="b"
    )
    assert decode(DemandRecord, bytes.fromhex("019481a175018091a174c3")) == DemandRecord(
        requests_per_second={"u": 1.0}, flooding=("t",), has_light_tenant=True
    )
    limit = (keys.rate_limit_key("user", "alice"), b"")
    assert drop_excluded_keys([(keys.WORKER_DEMANDS + b"worker", b""), limit]) == [limit]
