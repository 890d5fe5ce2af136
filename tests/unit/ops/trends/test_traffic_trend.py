"""Request history: the time slots stored in the metadata, and the graph data derived from them."""

import asyncio

import pytest

from gateway.metadata import keys
from gateway.metadata.records import encode
from gateway.metrics import Histogram, OperationCounts, RequestCounts
from ops.trends.traffic import SPANS, Traffic, latency_quantile, rates_of, sum_request_counts
from ops.trends.traffic_log import TrafficLog, read_traffic
from placement.metastore.interface import Put, Txn
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.metadata_doubles import FaultyMetastore, SeededRandomness

BEGAN = 1_700_000_100
HOUR, DAY, MONTH = SPANS.values()


class Gateway:
    """A fake gateway that counts requests as real workers do."""

    def __init__(self, metastore: FaultyMetastore, clock: FakeClock, seed: int = 0) -> None:
        self.counts = RequestCounts(operations={"GetObject": self._nothing()})
        self.log = TrafficLog(metastore, clock, SeededRandomness(seed), self._read_counts)

    def _nothing(self) -> OperationCounts:
        return OperationCounts({}, Histogram.empty(), Histogram.empty())

    async def _read_counts(self) -> RequestCounts:
        return self.counts

    async def serve(self, requests: int, code: str = "200") -> None:
        """Count this many requests at the end of a slot."""
        operation = self.counts.operations["GetObject"]
        operation.codes[code] = operation.codes.get(code, 0) + requests
        operation.sent_bytes += requests * 10
        for _ in range(requests):
            operation.latency.observe(0.004)
        await self.log.poll_counts()
        await self.log.write()


async def test_all_gateways_count_into_the_same_slots() -> None:
    memory = MemoryMetastore(clock := FakeClock(BEGAN, on_sleep="yield"))
    metastore = FaultyMetastore(memory, 1)
    gateways = [Gateway(metastore, clock, seed) for seed in range(4)]
    for gateway in gateways:
        await gateway.serve(7)  # requests before the first poll are already in the history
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


async def test_old_slots_are_deleted_even_after_a_wrong_clock() -> None:
    memory = MemoryMetastore(clock := FakeClock(BEGAN, on_sleep="yield"))
    gateway = Gateway(FaultyMetastore(memory, 1), clock)
    await gateway.log.poll_counts()
    far = BEGAN * 2 // HOUR.slot_seconds
    await memory.txn(Txn((), (Put(keys.traffic_slot_key(HOUR.letter, far), encode(Traffic())),)))
    for _ in range(HOUR.slots + 20):
        clock.seconds += HOUR.slot_seconds
        await gateway.serve(1)
    assert len(await read_traffic(memory, HOUR)) == HOUR.slots + 1
    clock.seconds += 40 * 86_400
    await gateway.serve(1)
    assert [len(await read_traffic(memory, span)) for span in SPANS.values()] == [1, 1, 1]


async def test_unwritten_counts_are_retried_in_their_original_slot() -> None:
    memory = MemoryMetastore(clock := FakeClock(BEGAN, on_sleep="yield"))
    metastore = FaultyMetastore(memory, 1)
    gateway = Gateway(metastore, clock)
    await gateway.log.poll_counts()
    metastore.unreachable = True
    for _ in range(2):
        clock.seconds += HOUR.slot_seconds
        with pytest.raises(Exception, match="unreachable"):
            await gateway.serve(3, "ServiceUnavailable")
    metastore.unreachable = False
    await gateway.log.write()
    assert [s.failures for s in (await read_traffic(memory, HOUR)).values()] == [3, 3]


def test_rates_use_the_elapsed_time_of_a_slot() -> None:
    number = BEGAN // DAY.slot_seconds
    now = number * DAY.slot_seconds + 65.0  # two fine slots are complete
    found = {number: Traffic(requests=120), number - 1: Traffic(requests=600)}
    rates = rates_of(DAY, found, now)
    assert len(rates.requests) == DAY.slots
    assert rates.requests[-3:] == [0.0, 2.0, 2.0]
    assert rates_of(DAY, found, number * DAY.slot_seconds + 10.0).requests[-1] == 2.0
    assert rates_of(HOUR, {}, now).half_seconds == [0.0] * HOUR.slots


def test_quantiles_are_interpolated_between_bucket_bounds() -> None:
    counts = [0] * 16
    counts[3], counts[15] = 98, 2  # 2.5 to 5 ms; longer than the last bound
    assert latency_quantile(0.5, counts) == pytest.approx(0.00377, abs=1e-4)
    assert latency_quantile(0.99, counts) == 30.0
    assert latency_quantile(0.5, ()) == 0.0


def test_client_errors_do_not_count_as_server_errors() -> None:
    operation = OperationCounts(
        {"NoSuchKey": 3, "SlowDown": 1}, Histogram.empty(), Histogram.empty()
    )
    traffic = sum_request_counts(RequestCounts(operations={"GetObject": operation}))
    assert (traffic.requests, traffic.failures) == (4, 1)
