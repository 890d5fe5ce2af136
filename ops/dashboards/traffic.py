"""The traffic dashboard: requests, errors and latency by S3 operation."""

from ops.dashboards.model import Dashboard, Panel, Query, Row, Variable

_SELECTOR = '{job=~"$job",operation=~"$operation"}'


def _rate_query(metric: str, by: str, legend: str) -> Query:
    return Query(f"sum by ({by}) (rate({metric}{_SELECTOR}[$__rate_interval]))", legend)


def _quantile_query(share: float, metric: str, legend: str, by: str = "job") -> Query:
    rate = f"rate({metric}_bucket{_SELECTOR}[$__rate_interval])"
    return Query(f"histogram_quantile({share}, sum by ({by}, le) ({rate}))", legend)


def _event_rate(kind: str, legend: str) -> Query:
    """Query an event counter's rate. Every gateway and keeper reports the same value."""
    rate = f'rate(ostraka_events_{kind}_total{{job=~"$job"}}[$__rate_interval])'
    return Query(f"max by (destination) ({rate})", legend)


def _replication_rate(kind: str, legend: str) -> Query:
    """Query a replication counter's rate. Every gateway and keeper reports the same value."""
    rate = f'rate(ostraka_replication_{kind}_total{{job=~"$job"}}[$__rate_interval])'
    return Query(f"max by (bucket, destination) ({rate})", legend)


TRAFFIC = Dashboard(
    name="traffic",
    title="Traffic",
    description="Requests, errors and latency, by operation.",
    variables=(Variable("operation", "ostraka_requests_total", "operation"),),
    rows=(
        Row(
            "Requests",
            (
                Panel(
                    title="Requests by operation",
                    description="Requests per second.",
                    queries=(_rate_query("ostraka_requests_total", "operation", "{{operation}}"),),
                    unit="reqps",
                    width=12,
                    stacked=True,
                ),
                Panel(
                    title="Responses by code",
                    description="Responses per second, by HTTP status for successes and by S3 "
                    "error code for failures.",
                    queries=(_rate_query("ostraka_requests_total", "code", "{{code}}"),),
                    unit="reqps",
                    width=12,
                    stacked=True,
                ),
                Panel(
                    title="Requests in flight",
                    description="Requests that each gateway is currently serving.",
                    queries=(
                        Query(
                            'sum by (instance) (ostraka_requests_inflight{job=~"$job"})',
                            "{{instance}}",
                        ),
                    ),
                ),
                Panel(
                    title="Bytes received by operation",
                    description="Bytes per second in request bodies.",
                    queries=(
                        _rate_query("ostraka_received_bytes_total", "operation", "{{operation}}"),
                    ),
                    unit="Bps",
                    stacked=True,
                ),
                Panel(
                    title="Bytes sent by operation",
                    description="Bytes per second in response bodies.",
                    queries=(
                        _rate_query("ostraka_sent_bytes_total", "operation", "{{operation}}"),
                    ),
                    unit="Bps",
                    stacked=True,
                ),
            ),
        ),
        Row(
            "Latency",
            (
                Panel(
                    title="Time to first byte",
                    description="p50, p90 and p99 across all selected operations.",
                    queries=(
                        _quantile_query(0.5, "ostraka_first_byte_seconds", "p50"),
                        _quantile_query(0.9, "ostraka_first_byte_seconds", "p90"),
                        _quantile_query(0.99, "ostraka_first_byte_seconds", "p99"),
                    ),
                    unit="s",
                ),
                Panel(
                    title="Request duration",
                    description="Includes the transfer of the body, so large objects take longer.",
                    queries=(
                        _quantile_query(0.5, "ostraka_request_seconds", "p50"),
                        _quantile_query(0.9, "ostraka_request_seconds", "p90"),
                        _quantile_query(0.99, "ostraka_request_seconds", "p99"),
                    ),
                    unit="s",
                ),
                Panel(
                    title="p99 time to first byte by operation",
                    description="1% of requests wait longer than this.",
                    queries=(
                        _quantile_query(
                            0.99, "ostraka_first_byte_seconds", "{{operation}}", "operation"
                        ),
                    ),
                    unit="s",
                ),
            ),
        ),
        Row(
            "Event notifications",
            (
                Panel(
                    title="Events by destination",
                    description="Per second: delivered events, dropped events, and delivery "
                    "attempts in which the destination did not accept every event.",
                    queries=(
                        _event_rate("delivered", "{{destination}}"),
                        _event_rate("dropped", "{{destination}} dropped"),
                        _event_rate("failed", "{{destination}} failed"),
                    ),
                    width=12,
                ),
                Panel(
                    title="Queued events",
                    description="Events waiting for delivery. An event is dropped after one day.",
                    queries=(
                        Query(
                            'max by (destination) (ostraka_events_waiting{job=~"$job"})',
                            "{{destination}}",
                        ),
                    ),
                    width=12,
                ),
            ),
        ),
        Row(
            "Replication",
            (
                Panel(
                    title="Replicated versions by destination",
                    description="Per second: versions that the destination accepted, and failed "
                    "attempts.",
                    queries=(
                        _replication_rate("sent", "{{bucket}} → {{destination}}"),
                        _replication_rate("failed", "{{bucket}} → {{destination}} failed"),
                    ),
                    width=8,
                ),
                Panel(
                    title="Replication throughput by destination",
                    description="Object bytes per second that the destination accepted.",
                    queries=(_replication_rate("sent_bytes", "{{bucket}} → {{destination}}"),),
                    unit="Bps",
                    width=8,
                ),
                Panel(
                    title="Replication backlog",
                    description="Versions waiting to be replicated, and versions that the "
                    "destination rejected.",
                    queries=(
                        Query(
                            "max by (bucket, destination) "
                            '(ostraka_replication_waiting{job=~"$job"})',
                            "{{bucket}} → {{destination}}",
                        ),
                        Query(
                            "max by (bucket, destination) "
                            '(ostraka_replication_refused{job=~"$job"})',
                            "{{bucket}} → {{destination}} rejected",
                        ),
                    ),
                    width=8,
                ),
            ),
        ),
        Row(
            "Errors",
            (
                Panel(
                    title="Internal errors",
                    description="Requests per second that failed because of a bug.",
                    queries=(
                        Query(
                            "sum by (instance) (rate(ostraka_internal_errors_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "{{instance}}",
                        ),
                    ),
                    width=12,
                ),
                Panel(
                    title="Dropped access log lines",
                    description="Access log lines per second that could not be written.",
                    queries=(
                        Query(
                            "sum by (instance) (rate(ostraka_access_log_lost_lines_total"
                            '{job=~"$job"}[$__rate_interval]))',
                            "{{instance}}",
                        ),
                    ),
                    width=12,
                ),
            ),
        ),
    ),
)
