"""The traffic dashboard: requests, errors and latency by S3 operation."""

from collections.abc import Callable

from ops.dashboards.frame import store_dashboard
from ops.dashboards.panels import graph
from ops.dashboards.queries import STORE, Query

_SELECTED_OPERATIONS = STORE.where('operation=~"$operation"')


def _rate_by_operation(counter: str) -> Query:
    return _SELECTED_OPERATIONS.sum_rate(counter, by="operation")


def _percentiles(histogram: str) -> tuple[Query, ...]:
    return tuple(_SELECTED_OPERATIONS.quantile(p / 100, histogram, f"p{p}") for p in (50, 90, 99))


def _rate_by_tenant(name: str) -> tuple[Query, ...]:
    return (STORE.sum_rate(f"ostraka_tenant_{name}_total", by="tenant"),)


def _event_rate(kind: str, suffix: str = "") -> Query:
    legend = "{{destination}}" + suffix
    return STORE.max_rate(f"ostraka_events_{kind}_total", legend, by="destination")


def _replication_query(query: Callable[..., Query], name: str, suffix: str = "") -> Query:
    legend = "{{bucket}} → {{destination}}" + suffix
    return query(f"ostraka_replication_{name}", legend, by="bucket, destination")


TRAFFIC = store_dashboard(
    name="traffic",
    title="Traffic",
    description="Requests, errors and latency, by operation.",
    variables={"operation": "ostraka_requests_total"},
    rows={
        "Requests": (
            graph(
                title="Requests by operation",
                description="Requests per second.",
                queries=(_rate_by_operation("ostraka_requests_total"),),
                unit="reqps",
                width=12,
                stacked=True,
            ),
            graph(
                title="Responses by code",
                description="Responses per second, by HTTP status for successes and by S3 "
                "error code for failures.",
                queries=(_SELECTED_OPERATIONS.sum_rate("ostraka_requests_total", by="code"),),
                unit="reqps",
                width=12,
                stacked=True,
            ),
            graph(
                title="Requests in flight",
                description="Requests that each gateway is currently serving.",
                queries=(STORE.sum("ostraka_requests_inflight", by="instance"),),
            ),
            graph(
                title="Bytes received by operation",
                description="Bytes per second in request bodies.",
                queries=(_rate_by_operation("ostraka_received_bytes_total"),),
                unit="Bps",
                stacked=True,
            ),
            graph(
                title="Bytes sent by operation",
                description="Bytes per second in response bodies.",
                queries=(_rate_by_operation("ostraka_sent_bytes_total"),),
                unit="Bps",
                stacked=True,
            ),
        ),
        "Latency": (
            graph(
                title="Time to first byte",
                description="p50, p90 and p99 across all selected operations.",
                queries=_percentiles("ostraka_first_byte_seconds"),
                unit="s",
            ),
            graph(
                title="Request duration",
                description="Includes the transfer of the body, so large objects take longer.",
                queries=_percentiles("ostraka_request_seconds"),
                unit="s",
            ),
            graph(
                title="p99 time to first byte by operation",
                description="1% of requests wait longer than this.",
                queries=(
                    _SELECTED_OPERATIONS.quantile(
                        0.99, "ostraka_first_byte_seconds", by="operation"
                    ),
                ),
                unit="s",
            ),
        ),
        "Tenants": (
            graph(
                title="Requests by tenant",
                description="Requests per second of the busiest users, roles and accounts.",
                queries=_rate_by_tenant("requests"),
                unit="reqps",
                width=12,
                stacked=True,
            ),
            graph(
                title="Bandwidth by tenant",
                description="Bytes per second in request and response bodies. A transfer "
                "counts when it ends.",
                queries=_rate_by_tenant("body_bytes"),
                unit="Bps",
                width=12,
                stacked=True,
            ),
            graph(
                title="Rate-limited requests",
                description="Requests per second that a rate limit rejected with SlowDown.",
                queries=_rate_by_tenant("rejected_requests"),
                unit="reqps",
            ),
            graph(
                title="Requests waiting for a limit",
                description="Average number of requests and bodies that wait for a rate limit.",
                queries=_rate_by_tenant("paced_seconds"),
            ),
            graph(
                title="Requests queued for fairness",
                description="Average number of a flooding tenant's requests that wait, so "
                "that other tenants are served promptly.",
                queries=_rate_by_tenant("queued_seconds"),
            ),
        ),
        "Event notifications": (
            graph(
                title="Events by destination",
                description="Per second: delivered events, dropped events, and delivery "
                "attempts in which the destination did not accept every event.",
                queries=(
                    _event_rate("delivered"),
                    _event_rate("dropped", " dropped"),
                    _event_rate("failed", " failed"),
                ),
                width=12,
            ),
            graph(
                title="Queued events",
                description="Events waiting for delivery. An event is dropped after one day.",
                queries=(STORE.max("ostraka_events_waiting", by="destination"),),
                width=12,
            ),
        ),
        "Replication": (
            graph(
                title="Replicated versions by destination",
                description="Per second: versions that the destination accepted, and failed "
                "attempts.",
                queries=(
                    _replication_query(STORE.max_rate, "sent_total"),
                    _replication_query(STORE.max_rate, "failed_total", " failed"),
                ),
            ),
            graph(
                title="Replication throughput by destination",
                description="Object bytes per second that the destination accepted.",
                queries=(_replication_query(STORE.max_rate, "sent_bytes_total"),),
                unit="Bps",
            ),
            graph(
                title="Replication backlog",
                description="Versions waiting to be replicated, versions that the destination "
                "rejected, and objects that are skipped because they use SSE-KMS or SSE-C.",
                queries=(
                    _replication_query(STORE.max, "waiting"),
                    _replication_query(STORE.max, "refused", " rejected"),
                    _replication_query(STORE.max, "skipped", " skipped"),
                ),
            ),
            graph(
                title="Replication lag",
                description="Age of the oldest change or scan that waits to be replicated.",
                queries=(_replication_query(STORE.max, "lag_seconds"),),
                unit="s",
            ),
        ),
        "Second site": (
            graph(
                title="Standby lag",
                description="Age of the time up to which the standby site is complete. There is "
                "no line while that time is unknown.",
                queries=(STORE.max("ostraka_standby_lag_seconds", "lag"),),
                unit="s",
                width=12,
            ),
            graph(
                title="Standby backlog",
                description="Keys that wait or fail to be copied, and versions copied per second.",
                queries=(
                    STORE.max("ostraka_standby_waiting_keys", "waiting"),
                    STORE.max("ostraka_standby_failed_keys", "failed"),
                    STORE.max_rate("ostraka_standby_copied_versions_total", "copied"),
                ),
                width=12,
            ),
            graph(
                title="Role of this site",
                description="1 while this site is the primary, and 0 while it refuses writes.",
                queries=(STORE.max("ostraka_site_is_primary", "primary"),),
                width=12,
            ),
            graph(
                title="Time since the sites were compared",
                description="Age of the last finished comparison. The next starts after a day.",
                queries=(STORE.max("ostraka_standby_comparison_age_seconds", "age"),),
                unit="s",
                width=12,
            ),
            graph(
                title="Offsite copy lag",
                description="Age of the time up to which the copy at an S3 provider is complete. "
                "There is no line while that time is unknown.",
                queries=(STORE.max("ostraka_offsite_lag_seconds", "lag"),),
                unit="s",
                width=12,
            ),
            graph(
                title="Offsite copy backlog",
                description="Keys that wait to be copied, and versions copied per second.",
                queries=(
                    STORE.max("ostraka_offsite_waiting_keys", "waiting"),
                    STORE.max_rate("ostraka_offsite_copied_versions_total", "copied"),
                ),
                width=12,
            ),
        ),
        "Errors": (
            graph(
                title="Internal errors",
                description="Requests per second that failed because of a bug.",
                queries=(STORE.sum_rate("ostraka_internal_errors_total", by="instance"),),
                width=12,
            ),
            graph(
                title="Dropped access log lines",
                description="Access log lines per second that could not be written.",
                queries=(STORE.sum_rate("ostraka_access_log_lost_lines_total", by="instance"),),
                width=12,
            ),
        ),
    },
)
