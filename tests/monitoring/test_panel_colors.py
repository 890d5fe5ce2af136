"""The texts, colors and links of panels, for histories that a real store would need days to make.

The series come from the real exporter, and a real Prometheus evaluates the queries.
"""

import math
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

import pytest
from prometheus_client.parser import text_string_to_metric_families

from gateway.metrics import RequestCounts
from ops.health.problems import KINDS, Code, problem
from ops.health.result import Health, State, Tolerance
from ops.keeper.job_status import BlobAmount, JobStatuses, RedundancyCount, RepairStatus
from ops.monitoring.metrics import StoreCounts, render_store_metrics
from ops.monitoring.space_metrics import UsableSpace
from ops.runtime.process_metrics import MetadataStats, ProcessResourceUsage
from placement.ids import DriveId
from storage_node.interface import DriveCondition, DriveReport
from tests.monitoring.prometheus import Prometheus, binary
from tests.monitoring.screen import (
    AMBER,
    GREEN,
    NEUTRAL,
    RED,
    Grafana,
    Screen,
    dashboard_names,
    listed_jobs,
    load_dashboard,
    panels_of,
    running_grafana,
)

pytestmark = pytest.mark.slow

TIB, DAY = 1 << 40, 86_400
NOW = int(time.time()) - DAY
"""The time of the last sample, at which the dashboards are evaluated."""
MINUTES = (*range(-65, -5, 4), *range(-5, 1))
"""The times of the scrapes, relative to `NOW`."""
Exporter = Callable[[int], StoreCounts]
"""Returns what a gateway reports at one of these times."""


def store(
    state=State.OK, *codes, free=3 * TIB, capacity=4 * TIB, full_in=math.inf, parity=2, **tolerance
) -> StoreCounts:
    return StoreCounts(
        health=Health(
            state=state,
            reads_work=True,
            writes_work=True,
            tolerance=Tolerance(**({"drives": parity} | tolerance)),
            problems=tuple(map(problem, codes)),
        ),
        space=UsableSpace(free, capacity, full_in),
        parity_shards=parity,
        processes=(ProcessResourceUsage("admin", 1.0, 1, 1, 1, 0.0),),
        drives=(DriveReport(DriveId(bytes(16)), "/d", DriveCondition.UP, capacity, free, 1, 0, 0),),
        metadata=MetadataStats(2, 1, TIB, full=False),
        jobs=with_blobs(lost=0),
        node="local",
    )


def with_blobs(lost: int) -> JobStatuses:
    counts = {"lost": BlobAmount(blobs=lost), "0": BlobAmount(), "2": BlobAmount(blobs=7)}
    return JobStatuses(repair=RepairStatus(stored=RedundancyCount(by_tolerance=counts)))


def serving(minute: int, failed: int = 0, seconds: float = 0.02) -> StoreCounts:
    """Return a store that answers 100 reads a minute, of which some fail."""
    requests = RequestCounts()
    reads, minutes = requests.operation("GetObject"), max(minute + 10, 0)
    reads.codes.update({"200": (100 - failed) * minutes, "ServiceUnavailable": failed * minutes})
    reads.codes["NoSuchKey"] = reads.codes["RateLimited"] = 0
    for _ in range(minutes):
        reads.first_byte.observe(seconds)
    return replace(store(), requests=requests)


STORES: dict[str, list[StoreCounts | Exporter]] = {
    "idle": [store()],
    "three gateways": [store(machines=1, zones=1, etcd_members=1)] * 3,
    "two machines": [store(machines=0, etcd_members=0)],
    "one parity shard": [store(parity=1)],
    "no parity": [store(State.OK, Code.NO_PARITY, parity=0)],
    "moving shards": [store(State.DEGRADED, Code.SHARDS_MOVING)],
    "serving": [serving],
    "drive added": [lambda minute: store(free=(3 + (minute > -9)) * TIB, capacity=9 * TIB)],
    "warned": [store(State.OK, Code.CLOCK_SKEW)],
    "degraded": [store(State.DEGRADED, Code.REPAIRING, Code.NODE_OFFLINE, drives=1, machines=0, etcd_members=1)],
    "read-only": [store(State.READ_ONLY, Code.OUT_OF_SPACE, free=0)],
    "cut off": [store(), store(State.UNAVAILABLE, Code.ETCD_UNREACHABLE)],
    "lost": [replace(store(State.UNAVAILABLE, drives=-1), jobs=with_blobs(lost=50))],
    "all problems": [store(State.UNAVAILABLE, *Code)],
    "low on space": [store(free=TIB // 2)],
    "growing": [store(full_in=7 * DAY)],
    "flooded": [lambda minute: store(free=TIB - minute * TIB // 120)],
    "drives offline": [lambda minute: store(free=TIB, capacity=2 * TIB) if minute > -30 else store()],
    "some errors": [partial(serving, failed=2)],
    "many errors": [partial(serving, failed=20), serving],
    "slow": [partial(serving, seconds=2)],
    "shared job": [store()],
    "wrong port": [store()],
}  # fmt: skip
OTHER_SERIES = {
    'up{job="other etcd",instance="a"}': 1,
    'etcd_server_has_leader{job="other etcd",instance="a"}': 1,
    'up{job="shared job",instance="other program"}': 1,
    'up{job="shared job",instance="failed program"}': 0,
    'up{job="shared job",instance="failed node"}': 0,
    'up{job="wrong port",instance="never scraped"}': 0,
    'up{job="long dead",instance="g0"}': 0,
}


def samples_of(job: str, instance: str, counts: StoreCounts, used: str) -> Iterator[str]:
    target = {"job": job, "instance": instance}
    yield f'up{{job="{job}",instance="{instance}"}} 1'
    lines = render_store_metrics(counts).decode().splitlines()
    wanted = (line for line in lines if re.split("[{ ]", line)[0] in used)
    wanted = (line for line in wanted if not re.match(r"ostraka_health_problems.* 0\.0", line))
    for family in text_string_to_metric_families("\n".join(wanted)):
        for sample in family.samples:
            labels = ",".join(f'{k}="{v}"' for k, v in (sample.labels | target).items())
            yield f"{sample.name}{{{labels}}} {sample.value}"


def history() -> Iterator[str]:
    """Yield all samples in the OpenMetrics format, oldest first."""
    panels = [panel for name in dashboard_names() for panel in panels_of(load_dashboard(name))]
    used = " ".join(t["expr"] for panel in panels for t in panel["targets"] if t["instant"])
    yield from (f"{each} {NOW - 2 * DAY}" for each in samples_of("long dead", "g0", store(), used))
    yield from (f"{each} {NOW - 2 * DAY}" for each in samples_of("retired", "g0", store(), used))
    yield from (f"{each} {NOW - 3600}" for each in samples_of("vanished", "g0", store(), used))
    yield f'ostraka_process_open_files{{job="shared job",instance="failed node"}} 9 {NOW - 3600}'
    for minute in MINUTES:
        samples = [f"{series} {value}" for series, value in OTHER_SERIES.items()]
        for job, gateways in STORES.items():
            for number, gateway in enumerate(gateways):
                if callable(gateway):
                    samples += samples_of(job, f"g{number}", gateway(minute), used)
                elif minute == 0:
                    samples += samples_of(job, f"g{number}", gateway, used)
        yield from (f"{sample} {NOW + 60 * minute}" for sample in samples)
    yield "# EOF\n"


@pytest.fixture(scope="module")
def grafana() -> Iterator[Grafana]:
    with running_grafana() as running:
        yield running


@pytest.fixture(scope="module")
def url(grafana: Grafana, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("history")
    (folder / "samples").write_text("\n".join(history()))
    create = [binary("promtool"), "tsdb", "create-blocks-from", "openmetrics", "--quiet"]
    subprocess.run([*create, folder / "samples", folder / "tsdb"], check=True)
    prometheus = Prometheus(folder, [])
    try:
        yield prometheus.start().url
    finally:
        prometheus.stop()


@pytest.fixture
def health_of(grafana: Grafana, url: str) -> Callable[[str], Screen]:
    return lambda job: grafana.first_screen(url, job=job, at=NOW)


def test_every_panel_of_current_values_is_red_without_data(grafana: Grafana) -> None:
    not_a_number = [{"metric": {}, "value": [0, "NaN"]}]
    panels = [panel for name in dashboard_names() for panel in panels_of(load_dashboard(name))]
    for panel in (each for each in panels if "reduceOptions" in each["options"]):
        for series in ([], not_a_number):
            values = grafana.display(panel, {t["refId"]: series for t in panel["targets"]})
            assert {(one.text, one.color) for one in values} == {("No data", RED)}, panel["title"]


def test_each_problem_links_to_its_runbook(grafana: Grafana) -> None:
    (panel,) = (p for p in panels_of(load_dashboard("health")) if p["title"] == "Problems")
    runbooks = {panel["id"]: panel for panel in load_dashboard("runbooks")["panels"]}
    pages = {code: kind.runbook for code, kind in KINDS.items()}
    for code, page in (pages | {"not_responding": "OstrakaSilent"}).items():
        series = {"metric": {"job": "store", "problem": code}, "value": [0, "0"]}
        ((link,),) = (value.links for value in grafana.display(panel, {"A": [series]}))
        found = re.fullmatch(r"/d/ostraka-runbooks/[\w-]+\?viewPanel=(\d+)", link)
        assert found, link
        runbook = runbooks[int(found[1])]
        if page.endswith(".md"):
            assert re.search(f"`{code}`.*`{page}`", runbook["options"]["content"]), code
        else:
            assert runbook["title"] == page
            assert "## What to do" in runbook["options"]["content"]


def test_all_links_to_runbooks_have_a_target() -> None:
    ids = {panel["id"] for panel in load_dashboard("runbooks")["panels"]}
    for name in ("health", "runbooks"):
        text = str(load_dashboard(name))
        assert set(map(int, re.findall(r"viewPanel=(\d+)", text))) <= ids
        assert not re.search(r"\]\([^)]*\.md", text), "Grafana cannot open a file of the manual"


def test_healthy_stores_are_entirely_green(health_of) -> None:
    for job in (
        "idle", "three gateways", "two machines", "one parity shard", "no parity",
        "moving shards", "serving", "drive added",
    ):  # fmt: skip
        screen = health_of(job)
        assert screen.is_green, screen


def test_other_dashboards_do_not_warn_about_unused_features(grafana: Grafana, url: str) -> None:
    for name in set(dashboard_names()) - {"runbooks"}:
        screen = grafana.whole_screen(url, name, job="idle", at=NOW)
        assert screen.colors <= {GREEN, NEUTRAL}, screen


def test_the_state_is_shown_in_words_and_color(health_of) -> None:
    expected = {
        "idle": ("OK", GREEN),
        "moving shards": ("Busy", GREEN),
        "warned": ("Needs attention", AMBER),
        "degraded": ("Degraded", AMBER),
        "read-only": ("Read-only", RED),
        "cut off": ("Unavailable", RED),
        "vanished": ("Not responding", RED),
        "long dead": ("Not responding", RED),
    }
    assert {job: health_of(job).only("State") for job in expected} == expected


def test_problems_are_listed_worst_first(health_of) -> None:
    listed = health_of("all problems").shown("Problems")
    assert listed.keys() == set(Code)
    texts = list(listed.values())
    order = [("Critical", RED), ("Warning", AMBER), ("Note", GREEN)]
    assert texts == sorted(texts, key=order.index)


def test_gateways_of_one_store_are_not_summed(health_of) -> None:
    screen = health_of("three gateways")
    assert screen.only("Usable space free") == ("3 TiB", GREEN)
    assert screen.only("Space used") == ("25%", GREEN)
    assert screen.shown("Failures tolerated")["drives"] == ("2", GREEN)


def test_only_a_reduced_tolerance_warns(health_of) -> None:
    assert health_of("degraded").shown("Failures tolerated") == {
        "drives": ("1", AMBER),
        "machines": ("0", AMBER),
        "etcd_members": ("1", GREEN),
    }
    assert health_of("lost").only("Failures tolerated") == ("-1", RED)


def test_lost_blobs_are_red(grafana: Grafana, url: str) -> None:
    screen = grafana.whole_screen(url, "health", job="lost", at=NOW)
    assert screen.shown("Blobs by remaining tolerance")["lost"] == ("50", RED)


def test_space_errors_and_latency_warn_while_the_state_is_ok(health_of) -> None:
    expected = {
        ("low on space", "Usable space free"): ("512 GiB", AMBER),
        ("low on space", "Space used"): ("87.5%", AMBER),
        ("read-only", "Usable space free"): ("0 B", RED),
        ("growing", "Time until full"): ("1 week", AMBER),
        ("flooded", "Time until full"): ("2 hour", RED),
        ("drives offline", "Time until full"): ("No forecast", GREEN),
        ("some errors", "Server errors"): ("2%", AMBER),
        ("many errors", "Server errors"): ("10%", RED),
        ("slow", "p99 read latency"): ("2.49 s", AMBER),
    }
    for (job, title), (text, color) in expected.items():
        shown, shown_color = health_of(job).only(title)
        # Rounding errors decide whether Grafana prints the decimals of a whole number.
        assert (shown.replace(".00", "").rstrip("s"), shown_color) == (text.rstrip("s"), color), job


def test_targets_of_other_programs_do_not_count_as_down(health_of) -> None:
    assert health_of("shared job").shown("Targets") == {"failed node": ("Down", AMBER)}
    assert health_of("wrong port").shown("Targets") == {"never scraped": ("Down", AMBER)}


def test_nothing_of_a_dead_store_is_green(grafana: Grafana, url: str) -> None:
    for name in set(dashboard_names()) - {"runbooks"}:
        for job in ("vanished", "long dead"):
            screen = grafana.whole_screen(url, name, job=job, at=NOW)
            assert screen.colors <= {RED}, screen
    assert grafana.first_screen(url, at=NOW + 30 * DAY).colors == {RED}, "no store is listed"


def test_all_means_all_stores_and_no_other_job(grafana: Grafana, url: str) -> None:
    for name in set(dashboard_names()) - {"runbooks"}:
        jobs = listed_jobs(url, load_dashboard(name), NOW)
        assert jobs == sorted([*STORES, "vanished", "long dead"])
    states = grafana.first_screen(url, at=NOW).shown("State")
    assert (states["idle"], states["long dead"]) == (("OK", GREEN), ("Not responding", RED))
