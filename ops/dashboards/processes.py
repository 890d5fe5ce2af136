"""The process dashboard: CPU, memory, event loop and file descriptors."""

from ops.dashboards.frame import store_dashboard
from ops.dashboards.panels import graph
from ops.dashboards.queries import STORE, Query

_SELECTED_INSTANCES = STORE.where('instance=~"$instance"')
_PROCESS = "instance, process"
_RSS_MEMORY = _SELECTED_INSTANCES.where('kind="resident"')
_PSS_MEMORY = _SELECTED_INSTANCES.where('kind="proportional"')
CPU_CORES = _SELECTED_INSTANCES.sum_rate("ostraka_process_cpu_seconds_total", by=_PROCESS)
EVENT_LOOP_LAG = _SELECTED_INSTANCES.max("ostraka_event_loop_lag_seconds", by=_PROCESS)
RESIDENT_MEMORY = _RSS_MEMORY.max("ostraka_process_memory_bytes", by=_PROCESS)


def _count_certificate_files(metric: str, condition: str, legend: str) -> Query:
    """Count the files whose metric meets a condition. A store without certificates shows 0."""
    files = f"group by (job, holder, file) ({_SELECTED_INSTANCES.series(metric)} {condition})"
    stores = f"group by (job) ({_SELECTED_INSTANCES.series('ostraka_process_open_files')})"
    return Query(f"count by (job) ({files}) or 0 * {stores}", "{{job}}: " + legend)


PROCESSES = store_dashboard(
    name="processes",
    title="Processes",
    description="CPU, memory and file descriptor usage of the selected instances.",
    variables={"instance": "ostraka_process_open_files"},
    rows={
        "Processes": (
            graph(
                title="CPU",
                description="CPU cores used by each process.",
                queries=(CPU_CORES,),
                width=12,
                stacked=True,
            ),
            graph(
                title="Event loop lag",
                description="Longest timer delay in the last one to two minutes. Clients "
                "notice delays of more than a second.",
                queries=(EVENT_LOOP_LAG,),
                unit="s",
                width=12,
            ),
            graph(
                title="Resident memory",
                description="Resident set size of each process. Shared pages count toward "
                "every process that maps them.",
                queries=(RESIDENT_MEMORY,),
                unit="bytes",
            ),
            graph(
                title="Memory per instance",
                description="Sum of the proportional set sizes of all processes, which is the "
                "memory that the instance actually uses.",
                queries=(_PSS_MEMORY.sum("ostraka_process_memory_bytes", by="instance"),),
                unit="bytes",
            ),
            graph(
                title="Open file descriptors",
                description="Open connections and files of each process.",
                queries=(_SELECTED_INSTANCES.max("ostraka_process_open_files", by=_PROCESS),),
            ),
            graph(
                title="Certificates",
                description="Loaded certificate files that need attention. `ostraka admin status` "
                "and `doctor` name them.",
                queries=(
                    _count_certificate_files(
                        "ostraka_certificate_expiry_timestamp_seconds",
                        "< time() + 21 * 86400",
                        "expire within 21 days",
                    ),
                    _count_certificate_files(
                        "ostraka_certificate_reload_failed", "> 0", "cannot be reloaded"
                    ),
                ),
                width=24,
            ),
        ),
    },
)
