"""Requests over a limit wait in a bounded queue. Time is virtual, so the rates are exact."""

import asyncio

import pytest

from gateway.s3.message import Principal
from gateway.tenants.allowances import WAITING_REQUESTS_MAX
from tests.support.doubles.tenant_workers import ACCOUNT, Workers, run_workers
from tests.unit.gateway.tenants.test_shared_limits import ALICE, BOB, BUCKET, use_bucket


async def run_connection(workers: Workers, worker: int, principal: Principal) -> float:
    """Send one request after another for 60 seconds, and return the rate."""
    count, end = -1, workers.clock.monotonic() + 60
    while workers.clock.monotonic() < end:
        assert await workers.serve(worker, principal, use_bucket, waits=True)
        await asyncio.sleep(0.005)
        count += 1
    return count / 60


@pytest.mark.parametrize("count", [1, 3, 10])
@pytest.mark.parametrize("limits", [(20, 1000), (1000, 20), (20, 20), (25, 20), (3, 1000)])
def test_ten_connections_get_the_lowest_limit_and_no_error(
    count: int, limits: tuple[int, int]
) -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", requests_per_second=limits[0])
        await workers.set_limit("bucket", BUCKET.bucket_id.hex(), requests_per_second=limits[1])
        rates = await asyncio.gather(
            *(run_connection(workers, n % count, ALICE) for n in range(10))
        )
        assert sum(rates) == pytest.approx(min(limits), rel=0.2)
        for usage in workers.controls[0].take_usage().limits.values():
            assert usage.rejected_requests == 0

    run_workers(count, scenario)


def test_users_take_turns() -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("account", ACCOUNT, requests_per_second=20)
        bob, *_ = await asyncio.gather(
            *(run_connection(workers, 0, each) for each in (BOB, BOB, *[ALICE] * 10))
        )
        assert bob == pytest.approx(5, rel=0.1)

    run_workers(1, scenario)


@pytest.mark.parametrize(("limit", "room"), [(1, 12), (2, 20), (100, WAITING_REQUESTS_MAX)])
def test_the_queue_is_bounded_and_ends_with_its_limit(limit: int, room: int) -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", requests_per_second=limit)
        requests = [asyncio.create_task(workers.serve(0, ALICE, waits=True)) for _ in range(300)]
        await asyncio.sleep(0.001)
        waiting = [each for each in requests if not each.done()]
        assert (len(waiting), requests[-1].result()) == (room, False)
        await workers.set_limit("user", "alice")
        assert all(each.result() for each in waiting)

    run_workers(1, scenario)


def test_the_wait_is_bounded_when_the_limit_falls() -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", requests_per_second=100)
        requests = asyncio.gather(*(workers.serve(0, ALICE, waits=True) for _ in range(200)))
        await workers.set_limit("user", "alice", requests_per_second=1)
        assert not all(await asyncio.wait_for(requests, 21))
        assert await workers.serve(0, ALICE, waits=True)

    run_workers(1, scenario)


def test_a_limit_reports_its_rejections_at_once_and_only_once() -> None:
    async def scenario(workers: Workers) -> None:
        await workers.set_limit("user", "alice", requests_per_second=1)
        served = [await workers.serve(0, ALICE, use_bucket) for _ in range(10)]
        assert not all(served)
        for expected in (served.count(False), 0):
            limits = workers.controls[0].take_usage().limits
            assert sum(each.rejected_requests for each in limits.values()) == expected
            await asyncio.sleep(3)

    run_workers(1, scenario)
