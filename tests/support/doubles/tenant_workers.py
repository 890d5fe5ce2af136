"""Gateway workers that have only their tenant control, on one metastore and in virtual time."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from gateway.http.body import NoBody
from gateway.http.message import HttpRequest
from gateway.metadata import keys
from gateway.metadata.records import encode
from gateway.metadata.settings.quotas import Quotas
from gateway.metadata.settings.rate_limits import RateLimitRecord
from gateway.s3.message import Principal
from gateway.tenants.control import TenantControl
from gateway.tenants.throttle import RateLimited, RequestThrottle
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import DeleteRange, Put, Range, Txn, TxnResult, prefix_end
from placement.runtime.clock import Clock, SystemRandomness
from tests.sim.loop import VirtualLoop
from tests.support.doubles.memory_metastore import MemoryMetastore

ACCOUNT = "111111111111"


def user(name: str, account_id: str = ACCOUNT) -> Principal:
    return Principal(account_id, "", "team", "", f"key-of-{name}", user=name, user_id=name)


class LoopClock(Clock):
    """The time of the running event loop."""

    def now_ns(self) -> int:
        return int(self.monotonic() * 1e9)

    def monotonic(self) -> float:
        return asyncio.get_running_loop().time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class SlowMetastore(MemoryMetastore):
    """A metastore whose transactions take 10 ms, are counted, and fail while `is_down`."""

    writes = 0
    is_down = False

    async def txn(self, txn: Txn) -> TxnResult:
        await asyncio.sleep(0.01)
        if self.is_down:
            raise MetastoreUnavailable("down")
        self.writes += 1
        return await super().txn(txn)


class Workers:
    """Some workers of one store."""

    def __init__(self, count: int) -> None:
        self.clock, randomness = LoopClock(), SystemRandomness()
        self.metastore = SlowMetastore(self.clock)
        unused: Any = None
        self.quotas = [
            Quotas(self.metastore, unused, clock=self.clock, randomness=randomness)
            for _ in range(count)
        ]
        self.controls = [
            TenantControl(each.rate_limits, self.metastore, self.clock, randomness)
            for each in self.quotas
        ]

    async def set_limit(self, kind: str, identifier: str, **rates: Any) -> None:
        """Set a limit, or remove it if no rate is given."""
        key = keys.rate_limit_key(kind, identifier)
        record = encode(RateLimitRecord(account_id=ACCOUNT, **rates))
        await self.metastore.txn(Txn((), (Put(key, record) if rates else DeleteRange(key),)))
        await asyncio.sleep(0.01)

    async def count_demand_records(self) -> int:
        prefix = keys.WORKER_DEMANDS
        return (await self.metastore.range(Range(prefix, prefix_end(prefix)))).count

    async def serve(
        self,
        worker: int,
        principal: Principal | None,
        work: Callable[[RequestThrottle], Awaitable[object]] | None = None,
        *,
        status: int = 200,
        waits: bool = False,
    ) -> bool:
        """Pass a request through a worker as the gateway does. Return False if a limit rejects it.

        Unless it `waits`, it is treated as if the queue were full.
        """
        control = self.controls[worker]
        http = HttpRequest("GET", b"/", {}, NoBody(), False, "", 0.0, "", bucket="bucket")
        http.access_key, http.status = principal.access_key if principal else "", status
        try:
            if (turn := control.enter(http, principal)) is not None:
                await turn
            try:
                control.throttle(http, principal, is_form=True)
            except RateLimited as limited:
                if not waits:
                    raise
                await http.throttle.wait(limited)
            if work is not None:
                await http.throttle.run(lambda: work(http.throttle), lambda: waits)
        except RateLimited:
            return False
        finally:
            http.tenant.open_requests -= 1
            if http.end_turn is not None:
                http.end_turn(http)
        return True


def run_workers(count: int, scenario: Callable[[Workers], Awaitable[None]]) -> None:
    async def run() -> None:
        workers = Workers(count)
        for quotas in workers.quotas:
            quotas.mirror.start()
        await asyncio.sleep(0.01)
        try:
            await scenario(workers)
        finally:
            for control, quotas in zip(workers.controls, workers.quotas, strict=True):
                await control.close()
                await quotas.mirror.close()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(run())
