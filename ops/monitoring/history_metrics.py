"""Metrics about bucket history: what it holds, and whether the keeper keeps up with it."""

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from ops.keeper.job_status import BucketHistoryStatus
from ops.runtime.metrics import MetricRows


def history_metric_families(history: BucketHistoryStatus | None) -> Iterator[Metric]:
    """Yield the bucket history metrics, or nothing (not zeros) if no keeper has reported."""
    if history is None:
        return
    for name, meaning, value in (
        ("buckets", "Buckets that have a history.", history.buckets),
        ("records", "Changes that the histories of all buckets hold.", history.records),
        (
            "size_bytes",
            "Size of the replaced and deleted objects in the histories of all buckets, without "
            "parity. Data that is shared with a version or copy counts in full.",
            history.size_bytes,
        ),
        (
            "pending_changes",
            "Changes that the keeper has not numbered and counted yet, as a lower bound.",
            history.pending,
        ),
        (
            "sequencer_stalled_seconds",
            "Longest time for which a bucket has had pending changes and none was numbered.",
            history.sequencer_stalled_seconds,
        ),
        (
            "expiry_stalled_seconds",
            "Longest time for which a bucket's history has been due to expire and none of it did.",
            history.expiry_stalled_seconds,
        ),
    ):
        yield GaugeMetricFamily(f"ostraka_history_{name}", meaning, value)
    yield CounterMetricFamily(
        "ostraka_history_expired_records",
        "Changes that expired, since the keeper took over this job.",
        history.expired,
    )
    rows = MetricRows(["bucket"], sorted(history.largest.items()))
    yield rows.gauge(
        "ostraka_bucket_history_records", "Changes in the bucket's history.", "records"
    )
    yield rows.gauge(
        "ostraka_bucket_history_size_bytes",
        "Size of the replaced and deleted objects in the bucket's history.",
        "size_bytes",
    )
