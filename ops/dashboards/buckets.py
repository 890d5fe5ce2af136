"""The bucket dashboard: usage, growth, quotas and history."""

from grafana_foundation_sdk.builders import bargauge, timeseries

from ops.dashboards.frame import store_dashboard
from ops.dashboards.panels import NEUTRAL, bars, graph
from ops.dashboards.queries import REPORTING, STORE, Query, aggregate, labeled

_SELECTED_BUCKETS = STORE.where('bucket=~"$bucket"')


def _growth_rate_query(metric: str) -> Query:
    return aggregate(
        "max", f"deriv({_SELECTED_BUCKETS.series(metric)}[$__rate_interval])", by="bucket"
    )


def _quota_panel(title: str, description: str, metric: str, limit: str) -> bargauge.Panel:
    used = _SELECTED_BUCKETS.max(metric, by="bucket")
    allowed = _SELECTED_BUCKETS.max(limit, by="bucket")
    none = labeled(f"-1 * {REPORTING}", "bucket", "selected buckets")
    return bars(
        title=title,
        description=description,
        queries=(Query(f"{used} / {allowed} or on () {none}", used.legend),),
        words={-1: ("No quota reported", NEUTRAL)},
        width=12,
    )


def _history_panel(
    title: str, description: str, metric: str, unit: str = "short"
) -> timeseries.Panel:
    return graph(
        title=title,
        description=f"{description} Shows the total and the 20 largest histories.",
        queries=(
            STORE.max(f"ostraka_history_{metric}", "all buckets", by=""),
            STORE.max(f"ostraka_bucket_history_{metric}", by="bucket"),
        ),
        unit=unit,
        width=12,
    )


BUCKETS = store_dashboard(
    name="buckets",
    title="Buckets",
    description="Size, growth, quotas and history of the largest buckets. Usage and quotas are empty "
    "until you enable bucket metrics with `ostraka admin settings set --bucket-metrics N`.",
    variables={"bucket": "ostraka_bucket_size_bytes"},
    rows={
        "Usage": (
            graph(
                title="Size",
                description="Logical size of current objects, noncurrent versions and parts of "
                "incomplete uploads.",
                queries=(_SELECTED_BUCKETS.max("ostraka_bucket_size_bytes", by="bucket"),),
                unit="bytes",
                width=12,
                stacked=True,
            ),
            graph(
                title="Objects",
                description="Number of current objects and noncurrent versions.",
                queries=(_SELECTED_BUCKETS.max("ostraka_bucket_objects", by="bucket"),),
                width=12,
                stacked=True,
            ),
            graph(
                title="Size growth",
                description="Bytes per second. Negative while more is deleted than written.",
                queries=(_growth_rate_query("ostraka_bucket_size_bytes"),),
                unit="Bps",
                width=12,
                minimum=None,
            ),
            graph(
                title="Object count growth",
                description="Objects per second. Negative while more are deleted than written.",
                queries=(_growth_rate_query("ostraka_bucket_objects"),),
                width=12,
                minimum=None,
            ),
            graph(
                title="Saved by compression",
                description="Bytes that compression saves in all buckets, before erasure coding.",
                queries=(STORE.max("ostraka_compression_saved_bytes"),),
                unit="bytes",
                width=24,
            ),
        ),
        "Quotas": (
            _quota_panel(
                "Size quota used",
                "Shows only buckets with a size quota. At 100%, writes are rejected.",
                "ostraka_bucket_size_bytes",
                "ostraka_bucket_quota_bytes",
            ),
            _quota_panel(
                "Object quota used",
                "Shows only buckets with an object quota. At 100%, new objects are rejected.",
                "ostraka_bucket_objects",
                "ostraka_bucket_quota_objects",
            ),
        ),
        "History": (
            _history_panel(
                "History size",
                "Logical size of the replaced and deleted objects that bucket history retains.",
                "size_bytes",
                "bytes",
            ),
            _history_panel(
                "History records", "Number of changes that bucket history holds.", "records"
            ),
            graph(
                title="History upkeep",
                description="Buckets with history, changes that wait for their numbers, and "
                "changes that expire per second.",
                queries=(
                    STORE.max("ostraka_history_buckets", "buckets", by=""),
                    STORE.max("ostraka_history_pending_changes", "pending", by=""),
                    STORE.max_rate(
                        "ostraka_history_expired_records_total", "expired per second", by=""
                    ),
                ),
                width=12,
            ),
            graph(
                title="History stalls",
                description="How long numbering or expiry has been due without any progress. A "
                "few seconds are normal.",
                queries=(
                    STORE.max("ostraka_history_sequencer_stalled_seconds", "sequencer", by=""),
                    STORE.max("ostraka_history_expiry_stalled_seconds", "expiry", by=""),
                ),
                unit="s",
                width=12,
            ),
        ),
    },
)
