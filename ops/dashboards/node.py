"""The node dashboard: its drives, their latency, and its process."""

from grafana_foundation_sdk.builders import timeseries

from ops.dashboards.drives import FLUSH_MATCHER, mean_latency, operation_rate
from ops.dashboards.frame import store_dashboard
from ops.dashboards.panels import graph
from ops.dashboards.processes import CPU_CORES, EVENT_LOOP_LAG, RESIDENT_MEMORY
from ops.dashboards.queries import STORE, Query

_SELECTED_NODES = STORE.where('instance=~"$instance"')


def _panel(title: str, description: str, query: Query, unit: str = "short") -> timeseries.Panel:
    return graph(title=title, description=description, queries=(query,), unit=unit)


NODE = store_dashboard(
    name="node",
    title="Node",
    description="Drive and process metrics that one node reports, selected by the address of its "
    "admin port. A single-machine store appears as one node.",
    variables={"instance": "ostraka_node_drives"},
    rows={
        "Drives": (
            _panel(
                "Drives by state",
                "Number of drives in each state, as reported by the node.",
                _SELECTED_NODES.max("ostraka_node_drives", by="node, state"),
            ),
            _panel(
                "Operations by drive",
                "Shard operations of all types per second.",
                operation_rate(_SELECTED_NODES, by="instance, drive"),
                "ops",
            ),
            _panel(
                "Operations by type",
                "Shard operations per second on all of the node's drives.",
                operation_rate(_SELECTED_NODES, by="instance, operation"),
                "ops",
            ),
            _panel(
                "Throughput by drive",
                "Shard bytes per second.",
                _SELECTED_NODES.sum_rate("ostraka_shard_bytes_total", by="instance, drive"),
                "Bps",
            ),
            _panel(
                "Mean latency by drive",
                "A drive that is much slower than the others may be failing.",
                mean_latency(_SELECTED_NODES, by="instance, drive"),
                "s",
            ),
            _panel(
                "Mean flush latency by drive",
                "A flush makes a group of writes durable.",
                mean_latency(_SELECTED_NODES.where(FLUSH_MATCHER), by="instance, drive"),
                "s",
            ),
        ),
        "Process": (
            _panel("CPU", "CPU cores used by each process.", CPU_CORES),
            _panel(
                "Event loop lag",
                "Longest timer delay in the last one to two minutes.",
                EVENT_LOOP_LAG,
                "s",
            ),
            _panel(
                "Resident memory",
                "Resident set size of each process.",
                RESIDENT_MEMORY,
                "bytes",
            ),
        ),
    },
)
