"""Exports the canary's last outcomes as Prometheus metrics."""

from collections.abc import Iterator

from prometheus_client.core import Metric

from ops.canary.result import CanaryResult
from ops.runtime.metrics import MetricRows


def canary_metric_families(canary: CanaryResult) -> Iterator[Metric]:
    """Yield the canary's metrics, which have no series while it is off."""
    steps = MetricRows(["step"], canary.steps.items())
    yield steps.gauge(
        "ostraka_canary_success",
        "1 if the last test request of this process's canary succeeded, 0 if it failed or timed out.",
        "ok",
    )
    yield steps.gauge(
        "ostraka_canary_duration_seconds",
        "Duration of the last test request of this process's canary.",
        "duration_seconds",
    )
