"""The node dashboard: its drives, their latency, and its process."""

from ops.dashboards.model import Dashboard, Panel, Query, Row, Variable

_SELECTOR = 'job=~"$job",instance=~"$instance"'
_DRIVE = "{{instance}} {{drive}}"


def _rate_expression(metric: str, by: str, extra_labels: str = "") -> str:
    return f"sum by ({by}) (rate({metric}{{{_SELECTOR}{extra_labels}}}[$__rate_interval]))"


def _mean_expression(by: str, extra_labels: str = "") -> str:
    seconds = _rate_expression("ostraka_shard_operation_seconds_total", by, extra_labels)
    return (
        f"{seconds} / ({_rate_expression('ostraka_shard_operations_total', by, extra_labels)} > 0)"
    )


def _panel(
    title: str, description: str, expression: str, legend: str, unit: str = "short"
) -> Panel:
    return Panel(
        title=title, description=description, queries=(Query(expression, legend),), unit=unit
    )


def _process_metric_expression(metric: str, extra_labels: str = "") -> str:
    return f"max by (instance, process) ({metric}{{{_SELECTOR}{extra_labels}}})"


NODE = Dashboard(
    name="node",
    title="Node",
    description="Drive and process metrics that one node reports, selected by the address of its "
    "admin port. A single-machine store appears as one node.",
    variables=(Variable("instance", "ostraka_node_drives", "instance"),),
    rows=(
        Row(
            "Drives",
            (
                _panel(
                    "Drives by state",
                    "Number of drives in each state, as reported by the node.",
                    f"max by (node, state) (ostraka_node_drives{{{_SELECTOR}}})",
                    "{{node}} {{state}}",
                ),
                _panel(
                    "Operations by drive",
                    "Shard operations of all types per second.",
                    _rate_expression("ostraka_shard_operations_total", "instance, drive"),
                    _DRIVE,
                    "ops",
                ),
                _panel(
                    "Operations by type",
                    "Shard operations per second on all of the node's drives.",
                    _rate_expression("ostraka_shard_operations_total", "instance, operation"),
                    "{{instance}} {{operation}}",
                    "ops",
                ),
                _panel(
                    "Throughput by drive",
                    "Shard bytes per second.",
                    _rate_expression("ostraka_shard_bytes_total", "instance, drive"),
                    _DRIVE,
                    "Bps",
                ),
                _panel(
                    "Mean latency by drive",
                    "A drive that is much slower than the others may be failing.",
                    _mean_expression("instance, drive"),
                    _DRIVE,
                    "s",
                ),
                _panel(
                    "Mean flush latency by drive",
                    "A flush makes a group of writes durable.",
                    _mean_expression("instance, drive", ',operation="flush"'),
                    _DRIVE,
                    "s",
                ),
            ),
        ),
        Row(
            "Process",
            (
                _panel(
                    "CPU",
                    "CPU cores used by each process.",
                    _rate_expression("ostraka_process_cpu_seconds_total", "instance, process"),
                    "{{instance}} {{process}}",
                ),
                _panel(
                    "Event loop lag",
                    "Longest timer delay in the last one to two minutes.",
                    _process_metric_expression("ostraka_event_loop_lag_seconds"),
                    "{{instance}} {{process}}",
                    "s",
                ),
                _panel(
                    "Resident memory",
                    "Resident set size of each process.",
                    _process_metric_expression("ostraka_process_memory_bytes", ',kind="resident"'),
                    "{{instance}} {{process}}",
                    "bytes",
                ),
            ),
        ),
    ),
)
