"""Reports a store's traffic over time, how much space is left, and when it will run out."""

import asyncio
import math
from typing import Final

import msgspec

from gateway.metadata import keys
from ops.admin.errors import AdminError
from ops.admin.shared_disks import free_and_total_bytes
from ops.admin.status import Status, status_response
from ops.monitoring.space_metrics import UsableSpace
from ops.trends.sizes import decode_samples, estimate_seconds_until_full
from ops.trends.traffic import SPANS, rates_of
from ops.trends.traffic_log import read_traffic
from placement.errors import PlacementError
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock

FORECAST_TIMEOUT_SECONDS: Final = 2.0
"""Keeps a scrape within Prometheus's timeout if the metadata store stops responding."""


class RateSeries(msgspec.Struct, frozen=True):
    """Rates per second for each time slot, oldest first, and the p50 and p99 latency."""

    requests: list[float]
    failures: list[float]
    received_bytes: list[float]
    sent_bytes: list[float]
    half_seconds: list[float]
    most_seconds: list[float]


class HistoryResponse(msgspec.Struct, frozen=True):
    """A store's traffic over time, and the estimated time until its drives are full."""

    slot_seconds: int
    rates: RateSeries
    full_in_seconds: float | None


async def read_trends(metastore: Metastore, clock: Clock, span: str) -> HistoryResponse:
    """Return the trends of the last hour, day or month. Raises AdminError."""
    if span not in SPANS:
        message = f"The span must be one of {', '.join(SPANS)}."
        raise AdminError(400, "InvalidArgument", message, "invalid_span", span=span)
    traffic = await read_traffic(metastore, SPANS[span])
    rates = RateSeries(*rates_of(SPANS[span], traffic, clock.now_ns() / 1e9))
    return HistoryResponse(SPANS[span].slot_seconds, rates, await _read_forecast(metastore))


async def read_usable_space(metastore: Metastore, status: Status) -> UsableSpace:
    """Return the space that the console shows, less parity, together with its forecast."""
    cluster = status.inputs.map
    if cluster is None or not status.inputs.is_metadata_readable:
        return UsableSpace()
    free, capacity = (
        size_bytes * cluster.scheme.k // cluster.scheme.width
        for size_bytes in free_and_total_bytes(status_response(status))
    )
    try:
        async with asyncio.timeout(FORECAST_TIMEOUT_SECONDS):
            seconds = await _read_forecast(metastore)
    except PlacementError, TimeoutError:
        return UsableSpace(free, capacity)
    return UsableSpace(free, capacity, math.inf if seconds is None else seconds)


async def _read_forecast(metastore: Metastore) -> float | None:
    (space,) = await metastore.get_many([keys.SPACE_TREND])
    return estimate_seconds_until_full(decode_samples(space))
