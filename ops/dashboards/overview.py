"""The first screen of the Health dashboard, which is green only while the selected stores are well.

Where processes disagree, a tile shows the worst report. Every tile needs a current report from a
gateway or keeper to be green, even if it has nothing to show, as in an idle store.
"""

from typing import Final

from grafana_foundation_sdk.builders import stat, statetimeline
from grafana_foundation_sdk.models.common import BigValueColorMode
from grafana_foundation_sdk.models.dashboard import DynamicConfigValue

from ops.dashboards.panels import (
    AMBER,
    GREEN,
    RED,
    SPACE_USED_COLORS,
    Words,
    as_list,
    recolor,
    tile,
    timeline,
)
from ops.dashboards.queries import MEMORY, REPORTING, STORE, Query, first_of, jobs_with, labeled
from ops.dashboards.runbooks import codes_by_runbook, runbook_link
from ops.health.result import Severity, State
from ops.trends.sizes import DAY_SECONDS, FORECAST_HORIZON_FACTOR, FORECAST_SECONDS_MAX

FREE_BYTES: Final = STORE.min("ostraka_usable_free_bytes", "free")
CAPACITY_BYTES: Final = STORE.min("ostraka_usable_capacity_bytes", "capacity")
FAILED_REQUESTS: Final = STORE.where('code=~"InternalError|ServiceUnavailable|SlowDown|5.."')

_RATE_WINDOW: Final = "5m"
"""The alerts' window. Grafana's own is too short if it does not know the scrape interval."""
_NOT_RESPONDING: Final = "not_responding"
"""The name under which a store that reports nothing appears among the problems."""
_NO_FORECAST: Final = FORECAST_SECONDS_MAX + 1
_USED_FRACTION: Final = f"(1 - {FREE_BYTES} / {CAPACITY_BYTES})"


def _in_state(state: State) -> str:
    return jobs_with(STORE.where(f'state="{state}"').series("ostraka_health_state") + " == 1")


def _problems_of(*severities: Severity) -> str:
    matcher = f'severity=~"{"|".join(severities)}"'
    return STORE.where(matcher).series("ostraka_health_problems") + " > 0"


def _silent_stores() -> str:
    """Return the stores that have reported before but do not now, even if their targets are gone."""
    series = STORE.where(f'state="{State.OK}"').series("ostraka_health_state")
    return f"({jobs_with(f'last_over_time({series}[{MEMORY}])')} unless {REPORTING})"


def _rank_states(silent: str) -> tuple[Query, Words]:
    """Return a query for each store's state as a number, and the words for those numbers."""
    warned = jobs_with(_problems_of(Severity.CRITICAL, Severity.WARNING))
    routine = f"({jobs_with(_problems_of(Severity.INFO))} unless {warned})"
    worst_first = (
        ("Not responding", RED, silent),
        ("Unavailable", RED, _in_state(State.UNAVAILABLE)),
        ("Read-only", RED, _in_state(State.READ_ONLY)),
        ("Degraded", AMBER, f"({_in_state(State.DEGRADED)} unless {routine})"),
        ("Needs attention", AMBER, warned),
        ("Busy", GREEN, _in_state(State.DEGRADED)),
        ("OK", GREEN, _in_state(State.OK)),
    )
    ranked = list(enumerate(worst_first))
    query = first_of(*(f"{rank} * {jobs}" for rank, (_, _, jobs) in ranked))
    return query, {rank: (text, color) for rank, (text, color, _) in ranked}


def _state() -> stat.Panel:
    query, words = _rank_states(_silent_stores())
    return tile(
        title="State",
        description="The state that `ostraka admin status` shows. Busy: degraded only by routine "
        "work, such as a scan or moving shards. Needs attention: ok, but with a warning. Not "
        "responding: Prometheus can scrape no gateway or keeper.",
        queries=(query,),
        words=words,
        width=8,
        height=8,
    )


def state_over_time() -> statetimeline.Panel:
    query, words = _rank_states(f"({jobs_with(STORE.series('up'))} unless {REPORTING})")
    return timeline(
        title="State over time",
        description="In a gap, Prometheus had no target for the store, or did not run.",
        query=query,
        words=words,
    )


def _problems() -> stat.Panel:
    current = (
        f"{rank} * group by (job, problem) ({_problems_of(severity)})"
        for rank, severity in enumerate(Severity)
    )
    found = first_of(labeled(f"0 * {_silent_stores()}", "problem", _NOT_RESPONDING), *current)
    none = labeled(f"3 * {REPORTING}", "problem", "no problems")
    panel = tile(
        title="Problems",
        description="What is wrong now. Click a problem for its runbook. `ostraka admin status` "
        "names the drives and machines. A note needs no immediate action.",
        queries=(Query(f"sort(({found}) or on (job) {none})", "{{job}}: {{problem}}"),),
        words={0: ("Critical", RED), 1: ("Warning", AMBER), 2: ("Note", GREEN), 3: ("OK", GREEN)},
        width=16,
        height=8,
    )
    for runbook, codes in (*codes_by_runbook().items(), ("OstrakaSilent", [_NOT_RESPONDING])):
        links = DynamicConfigValue("links", [runbook_link(runbook).build()])
        panel.override_by_regexp(f"/: ({'|'.join(codes)})$/", [links])
    return as_list(panel)


def _tolerance() -> stat.Panel:
    tolerance = STORE.min("ostraka_tolerance", by="job, domain")
    drives = STORE.where('domain="drives"').min("ostraka_tolerance", by="job, domain")
    parity = STORE.where('kind="parity"').max("ostraka_scheme_shards")
    not_ok = STORE.where(f'state!="{State.OK}"').series("ostraka_health_state")
    # Some layouts tolerate no failure at their best, so a low number alone is not a fault.
    reduced = (
        f"(({tolerance} < 1 or {drives} < on (job) group_left () {parity})"
        f" and on (job) {jobs_with(f'{not_ok} == 1')})"
    )
    legend = "{{job}}: {{domain}}"
    panel = tile(
        title="Failures tolerated",
        description="How many more drives, machines, zones and etcd members can fail with every "
        "object still readable. Amber while that is reduced or not verified, and negative when too "
        "many have failed. Machines and zones appear if the store has several.",
        queries=(Query(f"{tolerance} unless {reduced}", legend), Query(reduced, legend)),
        colors={0: GREEN},
        width=8,
    )
    panel.override_by_query("B", recolor({0: AMBER}))
    return as_list(panel).data_links([runbook_link("OstrakaToleranceReduced")])


def _free_space() -> stat.Panel:
    amber_from, red_from = (used for used, color in SPACE_USED_COLORS.items() if color != GREEN)
    panel = tile(
        title="Usable space free",
        description="An estimate of how many more bytes of large objects fit, after erasure coding. "
        f"Drives on one disk count once. Amber from {amber_from:.0%} used, and red from "
        f"{red_from:.0%}.",
        queries=(
            Query(f"{FREE_BYTES} unless {_USED_FRACTION} >= {amber_from}"),
            Query(f"{FREE_BYTES} and {_USED_FRACTION} >= {amber_from} < {red_from}"),
            Query(f"{FREE_BYTES} and {_USED_FRACTION} >= {red_from}"),
        ),
        unit="bytes",
        colors={1: GREEN},
    )
    panel.override_by_query("B", recolor({0: AMBER})).override_by_query("C", recolor({0: RED}))
    return panel.data_links([runbook_link("OstrakaCapacityLow")])


def _space_used() -> stat.Panel:
    return tile(
        title="Space used",
        description="The share of the disks that is in use, including files outside the store.",
        queries=(Query(_USED_FRACTION),),
        unit="percentunit",
        colors=SPACE_USED_COLORS,
        width=4,
    ).data_links([runbook_link("OstrakaCapacityLow")])


def _time_until_full() -> stat.Panel:
    forecast = STORE.min("ostraka_time_until_full_seconds")
    free, capacity = (STORE.series(f"ostraka_usable_{name}_bytes") for name in ("free", "capacity"))
    # The store samples its size only every three hours, so it is late to notice a sudden flood.
    # A drive that goes offline also lowers the free space, but changes the capacity with it.
    sudden = (
        f"min by (job) ({free} / (-deriv({free}[1h]) > 0) < {FORECAST_HORIZON_FACTOR * 3600}"
        f" and {free} offset 1h"
        f" and min_over_time({capacity}[1h]) > 0.99 * max_over_time({capacity}[1h]))"
    )
    return tile(
        title="Time until full",
        description="The console's forecast from up to a month of growth, or the last hour's pace "
        f"if that fills the drives within {FORECAST_HORIZON_FACTOR} hours. There is no forecast "
        "while growth is slow, unsteady or recent. Amber under 14 days, and red under 2.",
        queries=(Query(f"clamp_max({sudden} < {forecast} or {forecast}, {_NO_FORECAST})"),),
        unit="s",
        colors={2 * DAY_SECONDS: AMBER, 14 * DAY_SECONDS: GREEN},
        words={_NO_FORECAST: ("No forecast", GREEN)},
    ).data_links([runbook_link("OstrakaCapacityLow")])


def _zero_if_idle(expression: str) -> Query:
    """A rate outlives its store by the length of its window, so it counts only while the store reports."""
    return first_of(f"({expression}) >= 0 and {REPORTING}", f"0 * {REPORTING}")


def _server_errors() -> stat.Panel:
    failed, total = (
        f"sum by (job) ({requests.rate('ostraka_requests_total', _RATE_WINDOW)})"
        for requests in (FAILED_REQUESTS, STORE)
    )
    return tile(
        title="Server errors",
        description="The share of the last five minutes' requests that failed with a 5xx response, "
        "other than by a rate limit. Amber from 1%, and red from 5%.",
        queries=(_zero_if_idle(f"{failed} / {total}"),),
        unit="percentunit",
        colors={0: GREEN, 0.01: AMBER, 0.05: RED},
        width=8,
    ).data_links([runbook_link("OstrakaErrorRateHigh")])


def _read_latency() -> stat.Panel:
    reads = STORE.where('operation="GetObject"')
    buckets = reads.rate("ostraka_first_byte_seconds_bucket", _RATE_WINDOW)
    return tile(
        title="p99 read latency",
        description="The time to the first byte of GetObject in the last five minutes. Amber from "
        "1 second, and red from 5.",
        queries=(_zero_if_idle(f"histogram_quantile(0.99, sum by (job, le) ({buckets}))"),),
        unit="s",
        colors={0: GREEN, 1: AMBER, 5: RED},
        words={0: ("No reads", GREEN)},
        width=8,
    ).data_links([runbook_link("OstrakaReadsSlow")])


def _targets_down() -> stat.Panel:
    up = STORE.series("up")
    own = STORE.where('__name__=~"ostraka_process_open_files|etcd_server_has_leader"').series("")
    # Scraping by annotations puts all pods into one job. There, only targets known as ours count.
    shared_jobs = jobs_with(f"{up} == 1 unless on (job, instance) {own}")
    down = (
        f"group by (job, instance) ({up} == 0 and on (job, instance) last_over_time({own}[1d])"
        f" or {up} == 0 unless on (job) {shared_jobs})"
    )
    none = labeled(f"2 * {REPORTING}", "instance", "all targets")
    expression = f"({down} and on (job) {REPORTING} or 0 * {down}) or on (job) {none}"
    panel = tile(
        title="Targets",
        description="The gateways, keepers, nodes and etcd members that Prometheus cannot scrape. "
        "Red if no gateway or keeper is left.",
        queries=(Query(expression, "{{job}}: {{instance}}"),),
        words={0: ("Down", RED), 1: ("Down", AMBER), 2: ("Up", GREEN)},
        width=8,
    )
    return as_list(panel)


FIRST_SCREEN: Final = tuple(
    panel.color_mode(BigValueColorMode.BACKGROUND)
    for panel in (
        *(_state(), _problems()),
        *(_tolerance(), _free_space(), _space_used(), _time_until_full()),
        *(_targets_down(), _server_errors(), _read_latency()),
    )
)
