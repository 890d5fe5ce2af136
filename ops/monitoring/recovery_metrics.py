"""Metrics about the progress of rebuilds and rebalancing, and about the recovery speed."""

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from ops.keeper.job_status import RepairStatus
from ops.runtime.metrics import MetricRows
from placement.recovery_speed import RecoverySpeed


def recovery_metric_families(repair: RepairStatus, speed: RecoverySpeed) -> Iterator[Metric]:
    bytes_left, eta_seconds = repair.bytes_left, repair.bytes_eta_seconds
    if repair.keepers and not repair.partitions_left:
        bytes_left, eta_seconds = 0, 0.0
    for name, meaning, value in (
        (
            "left_bytes",
            "Estimated shard bytes that remain to be rebuilt or moved; absent if unknown.",
            bytes_left,
        ),
        (
            "throughput_bytes",
            "Shard bytes that all keepers together rebuild or move per second.",
            repair.bytes_per_second,
        ),
        (
            "eta_seconds",
            "Time until the rebuild or rebalancing finishes at its current rate; 0 when nothing "
            "is left, absent if unknown.",
            eta_seconds,
        ),
        (
            "partitions_left",
            "Partitions that still need rebuilds or moves.",
            repair.partitions_left,
        ),
        ("keepers", "Keepers that share the rebuilds and moves.", repair.keepers),
    ):
        yield GaugeMetricFamily(f"ostraka_recovery_{name}", meaning, value)
    levels = MetricRows(["level"], ((level.value, level is speed) for level in RecoverySpeed))
    yield levels.gauge("ostraka_recovery_speed", "1 for the current recovery speed, else 0.")
