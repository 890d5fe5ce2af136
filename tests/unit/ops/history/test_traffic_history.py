"""The requests of a store over time: slots in its metadata, and what graphs make of them."""

import asyncio

import pytest

from gateway.metadata import keys
from gateway.metadata.records import encode
from gateway.metrics import Histogram, OperationCounts, RequestCounts
from ops.history.traffic import SPANS, Traffic, latency_quantile, rates_of, traffic_of
from ops.history.traffic_log import TrafficLog, read_traffic
from placement.metastore.interface import Put, Txn
from placement.metastore.memory import MemoryMetastore
from tests.support.doubles.metadata_doubles import FaultyMetastore, SeededRandomness

BEGAN = 1_700_000_100
HOUR, DAY, MONTH = SPANS.values()


class Clock:
    seconds = float(BEGAN)

    def now_ns(self) -> int:
        return int(self.seconds * 1e9)

    def now_ms(self) -> int:
        return self.now_ns() // 1_000_000

    def monotonic(self) -> float:
        return self.seconds

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(0)


class Gateway:
    """Counts requests, as a gateway's workers do."""

    def __init__(self, metastore: FaultyMetastore, clock: Clock, seed: int = 0) -> None:
        self.counts = RequestCounts(operations={"GetObject": self._nothing()})
        self.log = TrafficLog(metastore, clock, SeededRandomness(seed), self._told)

    def _nothing(self) -> OperationCounts:
        return OperationCounts({}, Histogram.empty(), Histogram.empty())

    async def _told(self) -> RequestCounts:
        return self.counts

    async def serve(self, requests: int, code: str = "200") -> None:
        """So many requests, at the end of a slot."""
        operation = self.counts.operations["GetObject"]
        operation.codes[code] = operation.codes.get(code, 0) + requests
        operation.sent_bytes += requests * 10
        for _ in range(requests):
            operation.latency.observe(0.004)
        await self.log.take()
        await self.log.write()


def test_all_gateways_count_into_the_same_slots() -> None:
    async def run() -> None:
        memory = MemoryMetastore(clock := Clock())
        metastore = FaultyMetastore(memory, 1)
        gateways = [Gateway(metastore, clock, seed) for seed in range(4)]
        for gateway in gateways:
            await gateway.serve(7)  # what was before it looked is in the history already
        clock.seconds += HOUR.slot_seconds
        await asyncio.gather(*(gateway.serve(10) for gateway in gateways))
        clock.seconds += HOUR.slot_seconds
        await gateways[0].serve(5, "InternalError")
        hour, day, month = [await read_traffic(memory, span) for span in SPANS.values()]
        assert [slot.requests for slot in hour.values()] == [40, 5]
        for coarse in (day, month):
            (slot,) = coarse.values()
            assert (slot.requests, slot.failures, slot.sent_bytes) == (45, 5, 450)
            assert sum(slot.latencies) == 45

    asyncio.run(run())


def test_old_slots_go_and_a_wrong_clock_leaves_none_for_ever() -> None:
    async def run() -> None:
        memory = MemoryMetastore(clock := Clock())
        gateway = Gateway(FaultyMetastore(memory, 1), clock)
        await gateway.log.take()
        far = BEGAN * 2 // HOUR.slot_seconds
        await memory.txn(Txn((), (Put(keys.traffic(HOUR.letter, far), encode(Traffic())),)))
        for _ in range(HOUR.slots + 20):
            clock.seconds += HOUR.slot_seconds
            await gateway.serve(1)
        assert len(await read_traffic(memory, HOUR)) == HOUR.slots + 1
        clock.seconds += 40 * 86_400
        await gateway.serve(1)
        assert [len(await read_traffic(memory, span)) for span in SPANS.values()] == [1, 1, 1]

    asyncio.run(run())


def test_what_cannot_be_written_waits_for_its_slot() -> None:
    async def run() -> None:
        memory = MemoryMetastore(clock := Clock())
        metastore = FaultyMetastore(memory, 1)
        gateway = Gateway(metastore, clock)
        await gateway.log.take()
        metastore.unreachable = True
        for _ in range(2):
            clock.seconds += HOUR.slot_seconds
            with pytest.raises(Exception, match="unreachable"):
                await gateway.serve(3, "ServiceUnavailable")
        metastore.unreachable = False
        await gateway.log.write()
        assert [s.failures for s in (await read_traffic(memory, HOUR)).values()] == [3, 3]

    asyncio.run(run())


def test_rates_are_those_of_the_time_that_a_slot_has_lasted() -> None:
    number = BEGAN // DAY.slot_seconds
    now = number * DAY.slot_seconds + 65.0  # two fine slots are complete
    found = {number: Traffic(requests=120), number - 1: Traffic(requests=600)}
    rates = rates_of(DAY, found, now)
    assert len(rates.requests) == DAY.slots
    assert rates.requests[-3:] == [0.0, 2.0, 2.0]
    assert rates_of(DAY, found, number * DAY.slot_seconds + 10.0).requests[-1] == 2.0
    assert rates_of(HOUR, {}, now).half_seconds == [0.0] * HOUR.slots


def test_quantiles_lie_between_the_bounds() -> None:
    counts = [0] * 16
    counts[3], counts[15] = 98, 2  # 2.5 to 5 ms; longer than the last bound
    assert latency_quantile(0.5, counts) == pytest.approx(0.00377, abs=1e-4)
    assert latency_quantile(0.99, counts) == 30.0
    assert latency_quantile(0.5, ()) == 0.0


def test_refusals_are_no_errors_of_the_store() -> None:
    operation = OperationCounts(
        {"NoSuchKey": 3, "SlowDown": 1}, Histogram.empty(), Histogram.empty()
    )
    told = traffic_of(RequestCounts(operations={"GetObject": operation}))
    assert (told.requests, told.failures) == (4, 1)
