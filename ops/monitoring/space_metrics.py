"""Metrics of the space that objects can use, as opposed to the raw size of each drive."""

from collections.abc import Iterator
from dataclasses import dataclass

from prometheus_client.core import GaugeMetricFamily, Metric


@dataclass(frozen=True, slots=True)
class UsableSpace:
    """A store's space after erasure coding. None means unknown.

    `full_in_seconds` is infinite if the size trend is known but gives no forecast.
    """

    free_bytes: int | None = None
    capacity_bytes: int | None = None
    full_in_seconds: float | None = None


def space_metric_families(space: UsableSpace) -> Iterator[Metric]:
    yield GaugeMetricFamily(
        "ostraka_usable_capacity_bytes",
        "Size of the disks under the online drives, less the share of the default scheme's parity. "
        "Drives on one disk count once. Absent while the metadata store does not respond.",
        space.capacity_bytes,
    )
    yield GaugeMetricFamily(
        "ostraka_usable_free_bytes",
        "The free part of ostraka_usable_capacity_bytes. Less fits if objects are small, or if "
        "some drives fill up before the others.",
        space.free_bytes,
    )
    yield GaugeMetricFamily(
        "ostraka_time_until_full_seconds",
        "The console's forecast of when the drives will be full, from up to a month of growth. "
        "+Inf if the growth is too slow, unsteady or recent for a forecast.",
        space.full_in_seconds,
    )
