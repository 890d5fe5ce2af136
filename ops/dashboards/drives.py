"""The drive dashboard: state, space, load, latency and group commits."""

from ops.dashboards.model import Dashboard, Panel, PanelType, Query, Row, Variable

_SELECTOR = '{job=~"$job",drive=~"$drive"}'


def _gauge_query(metric: str) -> Query:
    return Query(f"max by (drive) ({metric}{_SELECTOR})", "{{drive}}")


def _rate_query(metric: str, by: str, legend: str) -> Query:
    return Query(f"sum by ({by}) (rate({metric}{_SELECTOR}[$__rate_interval]))", legend)


def _average_query(by: str, legend: str, selector: str = _SELECTOR) -> Query:
    seconds = f"rate(ostraka_shard_operation_seconds_total{selector}[$__rate_interval])"
    count = f"rate(ostraka_shard_operations_total{selector}[$__rate_interval])"
    return Query(f"sum by ({by}) ({seconds}) / (sum by ({by}) ({count}) > 0)", legend)


def _commit_query(metric: str, legend: str = "{{kind}}") -> Query:
    return Query(f'sum by (kind) (rate({metric}{{job=~"$job"}}[$__rate_interval]))', legend)


DRIVES = Dashboard(
    name="drives",
    title="Drives",
    description="State, capacity, operations, latency and errors of the selected drives.",
    variables=(Variable("drive", "ostraka_drive_capacity_bytes", "drive"),),
    rows=(
        Row(
            "State and capacity",
            (
                Panel(
                    title="Unavailable and slow drives",
                    description="1 for each drive that is failed, missing, full or slow.",
                    queries=(
                        Query(
                            "max by (drive, state) (ostraka_drive_state"
                            '{job=~"$job",drive=~"$drive",state!~"up|recovering"})',
                            "{{drive}} {{state}}",
                        ),
                        Query(
                            'max by (drive) (ostraka_drive_slow{job=~"$job",drive=~"$drive"})',
                            "{{drive}} slow",
                        ),
                    ),
                    maximum=1,
                ),
                Panel(
                    title="Space used",
                    description="Percentage of each drive's capacity that is in use.",
                    queries=(
                        Query(
                            f"1 - max by (drive) (ostraka_drive_free_bytes{_SELECTOR}"
                            f" / ostraka_drive_capacity_bytes{_SELECTOR})",
                            "{{drive}}",
                        ),
                    ),
                    unit="percentunit",
                    kind=PanelType.BARS,
                    maximum=1,
                ),
                Panel(
                    title="Shards",
                    description="Number of shards on each drive.",
                    queries=(_gauge_query("ostraka_drive_shards"),),
                ),
                Panel(
                    title="Drives per node",
                    description="Number of drives in each state, as reported by each node.",
                    queries=(
                        Query(
                            'max by (node, state) (ostraka_node_drives{job=~"$job"})',
                            "{{node}} {{state}}",
                        ),
                    ),
                    width=24,
                ),
                Panel(
                    title="Errors",
                    description="Failed operations per second.",
                    queries=(
                        Query(
                            "max by (drive) (rate(ostraka_drive_errors_total"
                            f"{_SELECTOR}[$__rate_interval]))",
                            "{{drive}}",
                        ),
                    ),
                    width=12,
                ),
                Panel(
                    title="Quarantined shards",
                    description="Shards that failed checksum verification. Repair replaces them.",
                    queries=(_gauge_query("ostraka_drive_quarantined_shards"),),
                    width=12,
                ),
            ),
        ),
        Row(
            "Operations",
            (
                Panel(
                    title="Operations by drive",
                    description="Shard operations of all types per second.",
                    queries=(_rate_query("ostraka_shard_operations_total", "drive", "{{drive}}"),),
                    unit="ops",
                ),
                Panel(
                    title="Operations by type",
                    description="Shard operations per second on the selected drives.",
                    queries=(
                        _rate_query("ostraka_shard_operations_total", "operation", "{{operation}}"),
                    ),
                    unit="ops",
                ),
                Panel(
                    title="Throughput by operation",
                    description="Shard bytes per second.",
                    queries=(
                        _rate_query("ostraka_shard_bytes_total", "operation", "{{operation}}"),
                    ),
                    unit="Bps",
                ),
            ),
        ),
        Row(
            "Latency",
            (
                Panel(
                    title="Mean latency by drive",
                    description="A drive that is much slower than the others may be failing.",
                    queries=(_average_query("drive", "{{drive}}"),),
                    unit="s",
                ),
                Panel(
                    title="Mean latency by operation",
                    description="Writes wait for flushes, so flush latency determines write "
                    "latency.",
                    queries=(_average_query("operation", "{{operation}}"),),
                    unit="s",
                ),
                Panel(
                    title="Mean flush latency by drive",
                    description="A flush makes a group of writes durable.",
                    queries=(
                        _average_query(
                            "drive", "{{drive}}", '{job=~"$job",drive=~"$drive",operation="flush"}'
                        ),
                    ),
                    unit="s",
                ),
            ),
        ),
        Row(
            "Group commits",
            (
                Panel(
                    title="Commits",
                    description="Group commits per second, for shards and for metadata.",
                    queries=(_commit_query("ostraka_commits_total"),),
                    unit="ops",
                ),
                Panel(
                    title="Writes per commit",
                    description="Average number of writes that share one flush.",
                    queries=(
                        Query(
                            "sum by (kind) (rate(ostraka_commit_members_total"
                            '{job=~"$job"}[$__rate_interval])) / (sum by (kind)'
                            ' (rate(ostraka_commits_total{job=~"$job"}[$__rate_interval])) > 0)',
                            "{{kind}}",
                        ),
                    ),
                ),
                Panel(
                    title="Mean commit latency",
                    description="Time from the start of a group commit to the end of its flush.",
                    queries=(
                        Query(
                            "sum by (kind) (rate(ostraka_commit_seconds_total"
                            '{job=~"$job"}[$__rate_interval])) / (sum by (kind)'
                            ' (rate(ostraka_commits_total{job=~"$job"}[$__rate_interval])) > 0)',
                            "{{kind}}",
                        ),
                    ),
                    unit="s",
                ),
            ),
        ),
    ),
)
