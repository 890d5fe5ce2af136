"""Exports the canary's last outcomes as Prometheus metrics."""

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from ops.canary.result import CanaryResult


def canary_metric_families(canary: CanaryResult) -> Iterator[Metric]:
    """Yield the canary's metrics, which have no series while it is off."""
    success = GaugeMetricFamily(
        "ostraka_canary_success",
        "1 if the last test request of this process's canary succeeded, 0 if it failed or timed out.",
        labels=["step"],
    )
    duration = GaugeMetricFamily(
        "ostraka_canary_duration_seconds",
        "Duration of the last test request of this process's canary.",
        labels=["step"],
    )
    for step, result in canary.steps.items():
        success.add_metric([step], float(result.ok))
        duration.add_metric([step], result.duration_seconds)
    yield from (success, duration)
