"""The Prometheus metrics that are derived from a store's health."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec
from prometheus_client.core import GaugeMetricFamily, Metric

from ops.health.problems import KINDS, Code
from ops.health.result import Health, State
from ops.runtime.metrics import MetricRows
from placement.runtime.certificates import LoadedFile
from storage_node.interface import DriveReport


def health_metric_families(health: Health) -> Iterator[Metric]:
    """Yield the health metrics. An unknown tolerance is omitted, since 0 would signal risk."""
    yield MetricRows(["state"], ((one.value, one is health.state) for one in State)).gauge(
        "ostraka_health_state",
        "1 for the state of the store, as `ostraka admin status` shows it, and 0 for the other states.",
    )
    counts = Counter({(str(code), kind.severity.value): 0 for code, kind in KINDS.items()})
    counts.update((problem.code, problem.severity.value) for problem in health.problems)
    problems = ((*labels, count) for labels, count in counts.items())
    yield MetricRows(["problem", "severity"], problems).gauge(
        "ostraka_health_problems", "Number of current problems with this code and severity."
    )
    yield MetricRows(["domain"], msgspec.structs.asdict(health.tolerance).items()).gauge(
        "ostraka_tolerance",
        "How many more can fail with every object still readable. Negative if too many have failed.",
    )
    drives = health.tolerance.drives
    yield GaugeMetricFamily(
        "ostraka_remaining_tolerance",
        "Drives that can fail now without loss; never below 0. Absent while the metadata store does not respond.",
        # Alerts use this metric, and the scan after a restart of a large store takes hours.
        None if drives is None else max(drives + health.unverified_tolerance, 0),
    )
    yield GaugeMetricFamily(
        "ostraka_write_quorum",
        "1 while writes work: m + 1 drives and the metadata store accept them. Otherwise 0.",
        value=float(health.writes_work),
    )


def drive_class_families(health: Health) -> Iterator[Metric]:
    """Yield the metrics of each drive class, if the store uses drive classes."""
    if not (classes := health.drive_classes):
        return
    yield MetricRows(["drive_class"], ((one.name, one.capacity_bytes) for one in classes)).gauge(
        "ostraka_drive_class_capacity_bytes", "Capacity of the online drives of a class."
    )
    yield MetricRows(["drive_class"], ((one.name, one.free_bytes) for one in classes)).gauge(
        "ostraka_drive_class_free_bytes", "Free space on the online drives of a class."
    )
    tolerances = (
        (one.name, domain, count)
        for one in classes
        for domain, count in msgspec.structs.asdict(one.tolerance).items()
    )
    yield MetricRows(["drive_class", "domain"], tolerances).gauge(
        "ostraka_drive_class_tolerance",
        "How many more can fail with every object on this drive class still readable.",
    )


def slow_drive_family(health: Health, reports: Iterable[DriveReport]) -> Metric:
    problems = [one for one in health.problems if one.code in (Code.NODE_SLOW, Code.DRIVE_SLOW)]
    slow = {drive.id for one in problems for drive in one.drives}
    return MetricRows(["drive"], ((one.path, one.drive.hex() in slow) for one in reports)).gauge(
        "ostraka_drive_slow",
        "1 while the drive or its node is far slower than its peers. Otherwise 0.",
    )


def certificate_families(loaded: Mapping[str, Sequence[LoadedFile]]) -> Iterator[Metric]:
    """Yield the metrics of the loaded certificates. Where workers differ, the worst value counts."""
    expiries: dict[tuple[str, str, str], int] = {}
    failures: dict[tuple[str, str], bool] = {}
    for service, files in loaded.items():
        for file in files:
            place = (service, file.path)
            failures[place] = failures.get(place, False) or bool(file.reload_error)
            for one in file.certificates:
                key = (*place, one.subject)
                expiries[key] = min(one.expires_seconds, expiries.get(key, one.expires_seconds))
    yield MetricRows(
        ["holder", "file", "subject"], ((*key, at) for key, at in expiries.items())
    ).gauge(
        "ostraka_certificate_expiry_timestamp_seconds",
        "Unix time at which a loaded certificate expires. Covers the first ten of each file to expire.",
    )
    yield MetricRows(["holder", "file"], ((*key, fails) for key, fails in failures.items())).gauge(
        "ostraka_certificate_reload_failed",
        "1 while a changed certificate or key cannot be loaded, so that the previous one stays in use.",
    )
