"""Adds up the demand of a gateway's workers in its relay, and tells each worker its shares.

The other participants see one record, as if from one large worker. A worker receives about one
message per second, however many workers and gateways the store has.
"""

import asyncio
import math
from typing import Final

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import RecordError, decode
from gateway.metadata.settings.rate_limits import DemandRecord, RateLimitTable
from gateway.metadata.watched_cache import WatchedCache
from gateway.tenants.demands import (
    OUTSIDERS,
    OtherDemands,
    Shares,
    add_up,
    differs_much,
    divide_limits,
)
from gateway.tenants.publishing import (
    INTERVAL_SECONDS,
    LEASE_SECONDS,
    NO_DEMAND,
    DemandPublisher,
    decode_demand,
    log,
)
from placement.metastore.interface import Metastore
from placement.rpc.server import Connection, Request
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task, wait_at_most

STEP_SECONDS: Final = 0.25
"""The least time between two computations of the shares. Only large changes are passed on so soon."""
_REST_FACTOR: Final = 4.0
"""With very many limits in use, this leaves most of the relay's time for watches and reads."""


class Grant(msgspec.Struct, frozen=True, array_like=True):
    """A relay's message to a worker: its shares, and the floods and light tenants of all workers."""

    requests: Shares = Shares()
    bytes: Shares = Shares()
    flooding: tuple[str, ...] = ()
    has_light_tenant: bool = False


class _Worker(msgspec.Struct):
    following: Request
    demand: DemandRecord = NO_DEMAND
    reported_at: float = 0.0
    grant: Grant = Grant()
    granted_at: float = -math.inf


class DemandPool:
    """Handles the demand reports of a gateway's workers. Call `start` first, and `close` last."""

    def __init__(self, metastore: Metastore, clock: Clock, randomness: Randomness) -> None:
        self._clock = clock
        self._table = table = RateLimitTable()
        self._publisher = DemandPublisher(metastore, clock, randomness)
        self._published_at = -math.inf
        self._workers: dict[Connection, _Worker] = {}
        self._others: dict[bytes, DemandRecord] = {}
        self._requests, self._bytes = OtherDemands(), OtherDemands()
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        table.on_demand_change = self._receive
        table.on_limit_change = lambda _: self._changed.set()
        self._mirrors = [
            WatchedCache(metastore, prefix, clock=clock, randomness=randomness, changed=changed)
            for prefix, changed in (
                (keys.RATE_LIMITS, self._apply_limit),
                (keys.WORKER_DEMANDS, table.apply_demand),
            )
        ]

    async def start(self) -> None:
        """Wait indefinitely until the limits and the other participants' demands are loaded."""
        for mirror in self._mirrors:
            mirror.start()
        for mirror in self._mirrors:
            while not await mirror.wait_loaded(LEASE_SECONDS):
                log.info("the relay is waiting for the metadata")
        self._task = start_restarting_task(self._run, self._clock, "dividing the rate limits")

    async def close(self) -> None:
        await cancel_and_wait(self._task)
        for mirror in self._mirrors:
            await mirror.close()
        await self._publisher.publish(NO_DEMAND)

    def handle_follow(self, request: Request) -> None:
        """Stream a worker's grants. Its demand counts for as long as it follows them."""

        def leave() -> None:
            self._workers.pop(request.connection, None)
            self._changed.set()

        self._workers[request.connection], request.on_cancel = _Worker(request), leave
        self._changed.set()

    def handle_report(self, request: Request) -> None:
        if (worker := self._workers.get(request.connection)) is not None:
            worker.demand = decode(DemandRecord, bytes(request.header))
            worker.reported_at = self._clock.monotonic()
            self._changed.set()
        request.reply()

    def _apply_limit(self, key: bytes, value: bytes | None) -> None:
        try:
            self._table.apply_limit(key, value)
        except RecordError as error:  # written by a newer release
            log.warning("the rate limit %r keeps its last known value: %s", key, error)

    def _receive(self, key: bytes) -> None:
        if key == self._publisher.key:
            return
        record = self._others[key] = decode_demand(self._table, key)
        if record == NO_DEMAND:
            del self._others[key]
        self._requests.update(key, record.requests_per_second)
        self._bytes.update(key, record.bytes_per_second)
        self._changed.set()

    async def _run(self) -> None:
        is_settled = True
        while True:
            changed = self._changed.wait()
            await (
                changed if is_settled else wait_at_most(INTERVAL_SECONDS - STEP_SECONDS, changed)
            )
            self._changed.clear()
            is_idle = await self._publish_sum()
            began = self._clock.monotonic()
            is_settled = self._send_grants() and is_idle
            rest = _REST_FACTOR * (self._clock.monotonic() - began)
            await self._clock.sleep(max(STEP_SECONDS, rest))

    async def _publish_sum(self) -> bool:
        """Publish the workers' demand, unless a small change can wait. Return whether it is none."""
        now = self._clock.monotonic()
        for worker in self._workers.values():
            if now - worker.reported_at > LEASE_SECONDS:  # it may be stalled
                worker.demand = NO_DEMAND
        demands = [worker.demand for worker in self._workers.values()]
        record = DemandRecord(
            requests_per_second=add_up(
                [each.requests_per_second for each in demands], self._request_limit
            ),
            bytes_per_second=add_up([each.bytes_per_second for each in demands], self._byte_limit),
            flooding=_flooding_tenants(demands),
            has_light_tenant=any(each.has_light_tenant for each in demands),
        )
        before = self._publisher.published
        if now - self._published_at >= INTERVAL_SECONDS or _is_urgent(before, record):
            self._published_at = now
            await self._publisher.publish(record)
        return record == self._publisher.published == NO_DEMAND

    def _send_grants(self) -> bool:
        """Send the grants that have changed, unless that can wait. Return whether none waits."""
        published, now = self._publisher.published, self._clock.monotonic()
        demands = {name: worker.demand for name, worker in self._workers.items()}
        requests = divide_limits(
            {name: each.requests_per_second for name, each in demands.items()},
            *(published.requests_per_second, self._requests, self._request_limit),
        )
        sizes = divide_limits(
            {name: each.bytes_per_second for name, each in demands.items()},
            *(published.bytes_per_second, self._bytes, self._byte_limit),
        )
        everyone = [*demands.values(), *self._others.values()]
        flooding = _flooding_tenants(everyone)
        has_light_tenant = any(each.has_light_tenant for each in everyone)
        is_complete = True
        for name, worker in tuple(self._workers.items()):
            grant = Grant(requests[name], sizes[name], flooding, has_light_tenant)
            if grant == worker.grant and worker.granted_at > -math.inf:
                continue
            if now - worker.granted_at >= INTERVAL_SECONDS or _is_grant_urgent(worker.grant, grant):
                worker.grant, worker.granted_at = grant, now
                worker.following.push(msgspec.msgpack.encode(grant))
            else:
                is_complete = False
        return is_complete

    def _request_limit(self, subject: str) -> int:
        record = self._table.limits.get(subject.removeprefix(OUTSIDERS))
        return 0 if record is None else record.requests_per_second

    def _byte_limit(self, subject: str) -> int:
        record = self._table.limits.get(subject)
        return 0 if record is None else record.bytes_per_second


def _flooding_tenants(demands: list[DemandRecord]) -> tuple[str, ...]:
    return tuple(sorted({tenant for each in demands for tenant in each.flooding}))


def _is_urgent(before: DemandRecord, after: DemandRecord) -> bool:
    return (
        (before.flooding, before.has_light_tenant) != (after.flooding, after.has_light_tenant)
        or differs_much(before.requests_per_second, after.requests_per_second)
        or differs_much(before.bytes_per_second, after.bytes_per_second)
    )


def _is_grant_urgent(before: Grant, after: Grant) -> bool:
    return (
        (before.flooding, before.has_light_tenant) != (after.flooding, after.has_light_tenant)
        or differs_much(before.requests.own, after.requests.own)
        or differs_much(before.bytes.own, after.bytes.own)
    )
