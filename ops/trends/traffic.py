"""Request counts in time slots, and the rates that graphs show. Pure.

The last hour, day and month are stored separately, each at its own resolution. A slot without
requests is not stored.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from gateway.metadata.records import Record
from gateway.metrics import LATENCY_BOUNDS_SECONDS, RequestCounts
from gateway.s3.errors import ErrorCode

SLOT_WRITE_DELAY_SECONDS: Final = 3
"""The time after the end of a time slot by which its counts are assumed to be written."""
_SERVER_ERROR_CODES: Final = frozenset(code.code for code in ErrorCode if code.status >= 500)


class TrafficSpan(NamedTuple):
    """A traffic graph's time range and resolution. `letter` identifies it in metadata keys."""

    letter: bytes
    slot_seconds: int
    slots: int


SPANS: Final = {
    "hour": TrafficSpan(b"h", 30, 120),
    "day": TrafficSpan(b"d", 300, 288),
    "month": TrafficSpan(b"m", 10_800, 240),
}
FINEST_SPAN: Final = SPANS["hour"]


class Traffic(Record, frozen=True, kw_only=True):
    """One time slot's request counts. `latencies` uses the histogram of `gateway.metrics`."""

    requests: int = 0
    failures: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0
    latencies: tuple[int, ...] = ()


class TrafficRates(NamedTuple):
    """Per-second rates and p50 and p99 latencies, with one value per slot, oldest first."""

    requests: list[float]
    failures: list[float]
    received_bytes: list[float]
    sent_bytes: list[float]
    half_seconds: list[float]
    most_seconds: list[float]


def sum_request_counts(counts: RequestCounts) -> Traffic:
    """Sum the cumulative request counts over all operations."""
    operations = counts.operations.values()
    codes = [item for operation in operations for item in operation.codes.items()]
    return Traffic(
        requests=sum(count for _, count in codes),
        failures=sum(count for code, count in codes if code in _SERVER_ERROR_CODES),
        received_bytes=sum(operation.received_bytes for operation in operations),
        sent_bytes=sum(operation.sent_bytes for operation in operations),
        latencies=_sum_columns(operation.latency.counts for operation in operations),
    )


def traffic_between(before: Traffic, now: Traffic) -> Traffic:
    return Traffic(
        requests=now.requests - before.requests,
        failures=now.failures - before.failures,
        received_bytes=now.received_bytes - before.received_bytes,
        sent_bytes=now.sent_bytes - before.sent_bytes,
        latencies=_sum_columns((now.latencies, [-count for count in before.latencies])),
    )


def add_traffic(one: Traffic, other: Traffic) -> Traffic:
    return Traffic(
        requests=one.requests + other.requests,
        failures=one.failures + other.failures,
        received_bytes=one.received_bytes + other.received_bytes,
        sent_bytes=one.sent_bytes + other.sent_bytes,
        latencies=_sum_columns((one.latencies, other.latencies)),
    )


def _sum_columns(rows: Iterable[Sequence[int]]) -> tuple[int, ...]:
    """Sum the rows column by column, ignoring empty rows."""
    return tuple(map(sum, zip(*filter(None, rows), strict=False)))


def rates_of(span: TrafficSpan, found: Mapping[int, Traffic], now_seconds: float) -> TrafficRates:
    """Compute traffic rates from the counts of numbered time slots. The last may be partial."""
    end = (
        int(now_seconds - SLOT_WRITE_DELAY_SECONDS)
        // FINEST_SPAN.slot_seconds
        * FINEST_SPAN.slot_seconds
    )
    last = (end - 1) // span.slot_seconds
    rates = TrafficRates([], [], [], [], [], [])
    for number in range(last - span.slots + 1, last + 1):
        slot = found.get(number, Traffic())
        seconds = min(end - number * span.slot_seconds, span.slot_seconds)
        rates.requests.append(slot.requests / seconds)
        rates.failures.append(slot.failures / seconds)
        rates.received_bytes.append(slot.received_bytes / seconds)
        rates.sent_bytes.append(slot.sent_bytes / seconds)
        rates.half_seconds.append(latency_quantile(0.5, slot.latencies))
        rates.most_seconds.append(latency_quantile(0.99, slot.latencies))
    return rates


def latency_quantile(part: float, latencies: Sequence[int]) -> float:
    """Interpolate a latency quantile in seconds as Prometheus does. It is 0 without requests."""
    wanted = part * sum(latencies)
    if not wanted:
        return 0.0
    lower = 0.0
    so_far = 0
    for upper, reached in zip(LATENCY_BOUNDS_SECONDS, accumulate(latencies), strict=False):
        if reached >= wanted:
            return lower + (upper - lower) * (wanted - so_far) / (reached - so_far)
        lower, so_far = upper, reached
    return lower
