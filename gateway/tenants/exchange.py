"""Exchanges a worker's demand with all other workers of the store.

A worker reports its demand about once per second while it uses a limit or sees a flood. If its
gateway has a relay, the worker reports there and is told its shares (`gateway.tenants.pool`).
Otherwise it keeps a record in the metadata, and receives the other records through the watch that
also brings it the limits. An idle worker has no record and no timer.
"""

import asyncio
import contextlib
import logging
from typing import Final

import msgspec

from gateway.metadata.records import encode
from gateway.metadata.settings.rate_limits import DemandRecord, RateLimitTable
from gateway.tenants.fairness import FairScheduler
from gateway.tenants.limiter import RateLimiter
from gateway.tenants.pool import Grant
from gateway.tenants.publishing import INTERVAL_SECONDS, NO_DEMAND, DemandPublisher, decode_demand
from placement.errors import PlacementError
from placement.metastore.interface import Metastore
from placement.metastore.relay.link import RelayVerb, wait_until_connected
from placement.rpc.client import RpcClient
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task, wait_at_most

PUBLISH_PAUSE_SECONDS: Final = 0.1
"""The least time between two reports, however many changes are announced."""
_RELAY: Final = b"relay"
"""The name under which the scheduler knows all other workers while a relay speaks for them."""

log = logging.getLogger("ostraka.limits")


class DemandExchange:
    """Creates a worker's limiter and scheduler, and connects them to those of the other workers."""

    def __init__(
        self,
        table: RateLimitTable,
        metastore: Metastore,
        clock: Clock,
        randomness: Randomness,
        relay: RpcClient | None = None,
    ) -> None:
        self._table = table
        self._clock = clock
        self._publisher = DemandPublisher(metastore, clock, randomness)
        self._relay: RpcClient | None = None
        """The relay, for as long as it sends shares."""
        self._announced = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._following: asyncio.Task[None] | None = None
        self.limiter = RateLimiter(
            table, clock, start_measuring=self._start, announce=self._announce
        )
        self.scheduler = FairScheduler(clock, self._announce)
        table.on_demand_change = self._receive
        for key in table.encoded_demands:
            self._receive(key)
        if relay is not None:
            self._following = start_restarting_task(
                lambda: self._follow(relay), clock, "following the relay's shares"
            )

    async def close(self) -> None:
        """Stop, and leave this worker's shares to the others."""
        await cancel_and_wait(self._following)
        await cancel_and_wait(self._task)
        await self._publisher.publish(NO_DEMAND)

    def _receive(self, key: bytes) -> None:
        if key == self._publisher.key:
            return
        record = decode_demand(self._table, key) if self._relay is None else NO_DEMAND
        self.limiter.requests.set_other_demands(key, record.requests_per_second)
        self.limiter.bytes.set_other_demands(key, record.bytes_per_second)
        self.scheduler.set_other_worker(
            key, record.flooding, has_light_tenant=record.has_light_tenant
        )

    async def _follow(self, relay: RpcClient) -> None:
        await wait_until_connected(relay, None)
        try:
            async with contextlib.aclosing(relay.stream(RelayVerb.FOLLOW_SHARES, b"")) as replies:
                async for reply in replies:
                    self._use_grant(relay, msgspec.msgpack.decode(reply.header, type=Grant))
        except PlacementError as error:
            log.warning("the gateway's relay was lost, so this worker works without it: %s", error)
        self._use_grant(None, Grant())

    def _use_grant(self, relay: RpcClient | None, grant: Grant) -> None:
        is_switch, self._relay = relay is not self._relay, relay
        self.limiter.requests.set_granted(None if relay is None else grant.requests)
        self.limiter.bytes.set_granted(None if relay is None else grant.bytes)
        self.scheduler.set_other_worker(
            _RELAY, grant.flooding, has_light_tenant=grant.has_light_tenant
        )
        if is_switch:
            for key in self._table.encoded_demands:
                self._receive(key)
            self._announced.set()

    def _start(self) -> None:
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run_until_idle())

    def _announce(self) -> None:
        self._announced.set()
        self._start()

    async def _run_until_idle(self) -> None:
        limiter, scheduler, clock = self.limiter, self.scheduler, self._clock
        due_at = clock.monotonic() + INTERVAL_SECONDS
        while not (limiter.is_idle and scheduler.is_idle):
            await wait_at_most(due_at - clock.monotonic(), self._announced.wait())
            self._announced.clear()
            if clock.monotonic() >= due_at - PUBLISH_PAUSE_SECONDS:
                due_at = clock.monotonic() + INTERVAL_SECONDS
                limiter.measure()
                scheduler.tick()
            await self._report(
                DemandRecord(
                    requests_per_second=limiter.requests.collect_demands(),
                    bytes_per_second=limiter.bytes.collect_demands(),
                    flooding=scheduler.flooding_tenants,
                    has_light_tenant=scheduler.has_light_tenant,
                )
            )
            await clock.sleep(PUBLISH_PAUSE_SECONDS)

    async def _report(self, record: DemandRecord) -> None:
        if self._relay is not None:
            # If the relay is lost, `_follow` notices that too, and has the report repeated.
            with contextlib.suppress(PlacementError):
                await self._relay.call(RelayVerb.REPORT_DEMAND, encode(record))
            record = NO_DEMAND
        await self._publisher.publish(record)
        published = self._publisher.published
        self.limiter.requests.set_published_demands(published.requests_per_second)
        self.limiter.bytes.set_published_demands(published.bytes_per_second)
