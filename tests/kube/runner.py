"""Runs scenarios on a layout, and judges each by its requests, alerts, damage reports and secrets."""

import math
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.kube import machines
from tests.kube.api import ApiError
from tests.kube.cluster import Cluster
from tests.kube.images import Builder, release_source
from tests.kube.observer import Observer
from tests.kube.programs import REPOSITORY, CommandFailed, log
from tests.kube.release import CHART, PARITY, Layout, Release
from tests.kube.scenarios import CURRENT, NOTHING, Scenario
from tests.kube.site import Site, Version

STRIPE_WIDTH = 6
DAMAGE_METRICS = ("ostraka_drive_quarantined_shards", "ostraka_scrub_damaged_shards_total")
PRINTED_FAILURES_MAX = 8


@dataclass
class Result:
    layout: str
    name: str
    seconds: float = 0
    requests: int = 0
    slowest_seconds: float = 0
    rejected_requests: int = 0
    failed_requests: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    is_aborted: bool = False

    @property
    def has_passed(self) -> bool:
        return not self.failed_requests and not self.problems

    def __str__(self) -> str:
        return (
            f"{'ok' if self.has_passed else 'FAILED':6} {self.layout:8} {self.name:31} "
            f"{self.seconds:4.0f} s, {self.requests:5} requests, "
            f"{len(self.failed_requests):3} failed, slowest {self.slowest_seconds:.1f} s"
        ) + (
            f", {self.rejected_requests} failed in an expected outage"
            if self.rejected_requests
            else ""
        )


def allowed_alerts(scenario: Scenario, layout: Layout) -> set[str]:
    """Return the critical alerts that are true: a lost node can take all redundancy with it."""
    if scenario.loses_node and math.ceil(STRIPE_WIDTH / layout.nodes) >= PARITY:
        return {"OstrakaToleranceGone"}
    return set()


def monitoring_problems(site: Site, scenario: Scenario, began: float) -> Iterator[str]:
    observer = site.observer
    if not observer.is_scraping():
        yield "Prometheus does not scrape the store"
    fired = observer.critical_alerts("firing", began)
    for name in sorted(fired.keys() - allowed_alerts(scenario, site.release.layout)):
        yield f"the critical alert {name} fired for {fired[name]:.0f} s"
    for name, seconds in observer.critical_alerts("pending", began).items():
        log(f"  the critical alert {name} was pending for {seconds:.0f} s")
    if scenario.is_clean:
        for metric in DAMAGE_METRICS:
            yield from observer.increases(metric, began)


class Runner:
    def __init__(self, cluster: Cluster, builder: Builder, directory: Path, *, keep: bool) -> None:
        self.results: list[Result] = []
        self._cluster = cluster
        self._builder = builder
        self._directory = directory
        self._keep = keep
        self._image = builder.ostraka(REPOSITORY)
        self._etcd = builder.etcd()
        self._prometheus = builder.prometheus()
        for image in filter(None, (self._image, self._etcd, self._prometheus)):
            cluster.load(image)

    def run(self, layout: Layout, scenarios: list[Scenario]) -> None:
        """Run scenarios of one stage in order. They share a release unless one is aborted halfway."""
        needs = scenarios[0].needs
        is_current = needs in (NOTHING, CURRENT)
        version = Version(CHART, self._image) if is_current else self._released_version(needs)
        remaining = list(scenarios)
        while remaining:
            with self._new_site(layout, restores_machines=scenarios[0].is_private) as site:
                self._run_on_site(site, version, remaining)

    def _released_version(self, commit: str) -> Version:
        source = release_source(commit)
        version = Version(source / "helm/ostraka", self._builder.ostraka(source))
        self._cluster.load(version.image)
        return version

    @contextmanager
    def _new_site(self, layout: Layout, *, restores_machines: bool) -> Iterator[Site]:
        postgres = self._builder.postgres() if layout.has_database else None
        if postgres:
            self._cluster.load(postgres)
        release = Release(self._cluster, layout, self._directory)
        log(f"namespace {release.namespace}, logs in {release.recorder.directory}")
        first = len(self.results)
        try:
            yield Site(
                release, Observer(release), self._image, self._etcd, self._prometheus, postgres
            )
        finally:
            if not self._keep:
                if restores_machines:
                    machines.restore(release)
                release.delete()
        if not self._keep and all(result.has_passed for result in self.results[first:]):
            shutil.rmtree(release.recorder.directory)

    def _run_on_site(self, site: Site, version: Version, remaining: list[Scenario]) -> None:
        """Run and remove scenarios from the list until it is empty or one is aborted."""
        if remaining[0].needs != NOTHING:
            install = remaining[0].setup
            setup = Scenario("(setup)", lambda site: install(site, version), is_clean=False)
            if self._run_scenario(site, setup).is_aborted:
                log(f"not run: {', '.join(scenario.name for scenario in remaining)}")
                remaining.clear()
                return
        while remaining:
            if self._run_scenario(site, remaining.pop(0)).is_aborted:
                return
        if site.observer.is_started:
            self._measure(site, "(read back)", lambda _: site.observer.read_back())

    def _run_scenario(self, site: Site, scenario: Scenario) -> Result:
        def steps(result: Result) -> None:
            began = time.time()
            scenario.steps(site)
            if site.observer.is_started:
                site.settle()
                result.problems += monitoring_problems(site, scenario, began)
                result.problems += site.release.secret_watch.take_changes()

        return self._measure(site, scenario.name, steps)

    def _measure(self, site: Site, name: str, steps: Callable[[Result], None]) -> Result:
        release = site.release
        result = Result(release.layout.name, name)
        release.recorder.note(f"=== {name}")
        began = time.monotonic()
        try:
            steps(result)
        except (AssertionError, CommandFailed, ApiError) as error:
            result.problems.append(str(error))
            result.is_aborted = True
        result.seconds = time.monotonic() - began
        try:
            report = site.observer.control(reset=True)
        except ApiError as error:
            result.problems.append(f"the load client does not respond: {error}")
            result.is_aborted = True
        else:
            result.requests, result.failed_requests = report["requests"], report["failures"]
            result.slowest_seconds = report["slowest_seconds"]
            result.rejected_requests = report["rejected"]
        self.results.append(result)
        log(str(result))
        for lines in (result.problems, result.failed_requests):
            for line in lines[:PRINTED_FAILURES_MAX]:
                log(f"  {line}")
        if not result.has_passed:
            release.save_state(name.strip("()"))
        return result
