"""A flooding tenant queues behind light ones. Time is virtual, so the latencies are exact."""

import asyncio
import statistics

import pytest

from gateway.http.admission import AdmissionControl
from gateway.http.body import NoBody
from gateway.http.message import HttpRequest
from gateway.s3.errors import S3Error
from gateway.s3.message import Principal
from tests.support.doubles.tenant_workers import Workers, run_workers, user

LIGHT, HEAVY = user("light"), user("heavy")


class FloodedStore:
    """A store that serves `parallelism` requests at once in order of arrival, under a flood."""

    def __init__(self, workers: Workers, parallelism: int, seconds_per_request: float) -> None:
        self.capacity = parallelism / seconds_per_request
        self._workers = workers
        self._slots = asyncio.Semaphore(parallelism)
        self._seconds = seconds_per_request
        self._flood_requests = 0
        self._is_flooding = True

    async def __aenter__(self) -> FloodedStore:
        self._flood = asyncio.gather(*(self._repeat(number % 2) for number in range(500)))
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_flooding = False
        await self._flood

    async def measure(
        self, seconds: float, principal: Principal | None = LIGHT, status: int = 200
    ) -> tuple[float, float]:
        """Run a client on a third worker, and return its p99 and the flood's rate."""
        clock, latencies = self._workers.clock, []
        start, requests_before = clock.monotonic(), self._flood_requests
        while (began := clock.monotonic()) < start + seconds:
            await self._workers.serve(2, principal, self._work, status=status)
            latencies.append(clock.monotonic() - began)
            await asyncio.sleep(0.05)
        rate = (self._flood_requests - requests_before) / (clock.monotonic() - start)
        return statistics.quantiles(latencies, n=100, method="inclusive")[98], rate

    async def _work(self, _: object) -> None:
        async with self._slots:
            await asyncio.sleep(self._seconds)

    async def _repeat(self, worker: int) -> None:
        while self._is_flooding:
            await self._workers.serve(worker, HEAVY, self._work)
            self._flood_requests += 1


@pytest.mark.parametrize(("parallelism", "seconds"), [(2, 0.004), (32, 0.05)])
def test_light_client_is_served_promptly_and_the_store_stays_busy(
    parallelism: int, seconds: float
) -> None:
    async def scenario(workers: Workers) -> None:
        async with FloodedStore(workers, parallelism, seconds) as store:
            await store.measure(3)
            p99, flood_rate = await store.measure(12)
        assert p99 <= 5 * seconds
        assert flood_rate >= 0.75 * store.capacity

    run_workers(3, scenario)


def test_flood_is_not_queued_when_alone_or_beside_denied_requests() -> None:
    async def scenario(workers: Workers) -> None:
        async with FloodedStore(workers, 1000, 0.5) as store:
            await store.measure(3, None, status=403)
            assert workers.controls[0].take_usage().tenants == {}
            await store.measure(3)
            assert workers.controls[0].take_usage().tenants["team/heavy"].queued_seconds > 0
            await asyncio.sleep(5)
            workers.controls[0].take_usage()
            await asyncio.sleep(2)
            assert workers.controls[0].take_usage().tenants == {}

    run_workers(3, scenario)


def test_flood_cannot_take_the_last_admission_slots() -> None:
    admission = AdmissionControl(900, 1 << 30, 1 << 20, 1 << 20)

    async def scenario(workers: Workers) -> None:
        def enter(principal: Principal) -> None:
            assert admission.enter(0)
            http = HttpRequest("GET", b"/", {}, NoBody(), False, "", 0.0, "", admission=admission)
            http.access_key = principal.access_key
            workers.controls[0].enter(http, principal)

        for _ in range(800):
            enter(HEAVY)
        with pytest.raises(S3Error, match="reduce your request rate"):
            enter(HEAVY)
        enter(LIGHT)

    run_workers(1, scenario)
