"""The process dashboard: CPU, memory, event loop and file descriptors."""

from ops.dashboards.model import Dashboard, Panel, Query, Row, Variable

_SELECTOR = 'job=~"$job",instance=~"$instance"'
_LEGEND = "{{instance}} {{process}}"

PROCESSES = Dashboard(
    name="processes",
    title="Processes",
    description="CPU, memory and file descriptor usage of the selected instances.",
    variables=(Variable("instance", "ostraka_process_open_files", "instance"),),
    rows=(
        Row(
            "Processes",
            (
                Panel(
                    title="CPU",
                    description="CPU cores used by each process.",
                    queries=(
                        Query(
                            "sum by (instance, process) (rate(ostraka_process_cpu_seconds_total"
                            f"{{{_SELECTOR}}}[$__rate_interval]))",
                            _LEGEND,
                        ),
                    ),
                    width=12,
                    stacked=True,
                ),
                Panel(
                    title="Event loop lag",
                    description="Longest timer delay in the last one to two minutes. Clients "
                    "notice delays of more than a second.",
                    queries=(
                        Query(
                            "max by (instance, process)"
                            f" (ostraka_event_loop_lag_seconds{{{_SELECTOR}}})",
                            _LEGEND,
                        ),
                    ),
                    unit="s",
                    width=12,
                ),
                Panel(
                    title="Resident memory",
                    description="Resident set size of each process. Shared pages count toward "
                    "every process that maps them.",
                    queries=(
                        Query(
                            "max by (instance, process) (ostraka_process_memory_bytes"
                            f'{{{_SELECTOR},kind="resident"}})',
                            _LEGEND,
                        ),
                    ),
                    unit="bytes",
                ),
                Panel(
                    title="Memory per instance",
                    description="Sum of the proportional set sizes of all processes, which is the "
                    "memory that the instance actually uses.",
                    queries=(
                        Query(
                            "sum by (instance) (ostraka_process_memory_bytes"
                            f'{{{_SELECTOR},kind="proportional"}})',
                            "{{instance}}",
                        ),
                    ),
                    unit="bytes",
                ),
                Panel(
                    title="Open file descriptors",
                    description="Open connections and files of each process.",
                    queries=(
                        Query(
                            "max by (instance, process) "
                            f"(ostraka_process_open_files{{{_SELECTOR}}})",
                            _LEGEND,
                        ),
                    ),
                ),
            ),
        ),
    ),
)
