"""The installation on which scenarios run, and the steps that several of them share."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.kube import database
from tests.kube.api import Resource
from tests.kube.images import Image
from tests.kube.observer import Observer
from tests.kube.programs import CommandFailed
from tests.kube.release import CHART, MACHINES, WAIT_SECONDS, Release, chart_values
from tests.support.waiting import eventually

RETRY_SECONDS = 300


@dataclass(frozen=True)
class Version:
    chart: Path
    image: Image


@dataclass(frozen=True)
class Site:
    """A release, the pod that observes it, and the images to use."""

    release: Release
    observer: Observer
    image: Image
    etcd: Image | None
    prometheus: Image
    postgres: Image | None

    def values(self, version: Version, changes: Resource | None = None) -> Resource:
        values = chart_values(self.release.layout, version.image, self.etcd)
        # Earlier charts count a tainted machine as empty, and then allow only one pod on the others.
        if version.chart != CHART and self.release.layout.nodes > MACHINES:
            values["node"]["spread"] = {"host": "ScheduleAnyway"}
        return merge(values, changes or {})

    def install(self, version: Version, changes: Resource | None = None) -> None:
        values = self.values(version, changes)
        if self.postgres:
            database.start(self.release, self.postgres)
            values["postgresql"] = database.CHART_VALUES
        self.release.install(version.chart, values)
        self.start_load()

    def start_load(self, monitors: Sequence[Resource] = ()) -> None:
        """Start the observer. It scrapes the targets of the ServiceMonitors, or annotated pods."""
        release = self.release
        self.observer.start(self.image, self.prometheus, monitors)
        release.wait_for_rollout()
        self.observer.resume()
        eventually(self.observer.is_scraping, 120, "Prometheus does not scrape the store")
        if self.postgres:
            eventually(
                lambda: bool(self.observer.query("ostraka_postgres_in_use == 1")),
                120,
                "the records are not in PostgreSQL",
            )

    def settle(self) -> None:
        """Wait until all pods are ready and the store is healthy, with the load running."""
        self.release.wait_for_rollout()
        # Ready pods are not proof: gateways may not be able to reach them yet.
        self.observer.wait_for_requests(20)
        eventually(self.release.is_healthy, WAIT_SECONDS, "full redundancy did not return")


def merge(values: Resource, changes: Resource) -> Resource:
    return values | {
        key: merge(values.get(key, {}), change) if isinstance(change, dict) else change
        for key, change in changes.items()
    }


def identities(pods: list[Resource]) -> set[tuple[str, str, int]]:
    """Return a value for each pod that changes if the pod is replaced or a container restarts."""
    return {
        (
            pod["metadata"]["name"],
            pod["metadata"]["uid"],
            sum(item["restartCount"] for item in pod["status"].get("containerStatuses", [])),
        )
        for pod in pods
    }


def require_replaced(release: Release, before: list[Resource]) -> None:
    release.wait_for_rollout()
    remaining = identities(before) & identities(release.recorder.pods())
    assert not remaining, f"pods were not replaced: {sorted(name for name, _, _ in remaining)}"


def retry(release: Release, command: Callable[[], object], rejection: str = "") -> None:
    """Repeat a command while it fails with this text, as an operator would who is told to wait."""
    errors = []

    def is_accepted() -> bool:
        try:
            command()
        except CommandFailed as error:
            if rejection not in str(error):
                raise
            errors.append(str(error))
            release.recorder.note(errors[-1].partition("\n")[2])
            return False
        return True

    try:
        eventually(is_accepted, RETRY_SECONDS)
    except AssertionError:
        raise AssertionError(f"still rejected after {RETRY_SECONDS} s: {errors[-1]}") from None


def retry_admin(release: Release, *arguments: str, pod: str = "") -> None:
    retry(release, lambda: release.admin(*arguments, pod=pod))
