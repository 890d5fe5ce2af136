"""The Prometheus metrics that are derived from a store's health."""

from collections import Counter
from collections.abc import Iterable, Iterator

import msgspec
from prometheus_client.core import GaugeMetricFamily, Metric

from ops.health.problems import KINDS, Code
from ops.health.result import Health, State
from storage_node.interface import DriveReport


def health_metric_families(health: Health) -> Iterator[Metric]:
    """Yield the health metrics. An unknown tolerance is omitted, since 0 would signal risk."""
    state = GaugeMetricFamily(
        "ostraka_health_state",
        "1 for the state of the store, as `ostraka admin status` shows it, and 0 for the other states.",
        labels=["state"],
    )
    for one in State:
        state.add_metric([one.value], float(one is health.state))
    problems = GaugeMetricFamily(
        "ostraka_health_problems",
        "Number of current problems with this code and severity.",
        labels=["problem", "severity"],
    )
    counts = Counter({(str(code), kind.severity.value): 0 for code, kind in KINDS.items()})
    counts.update((problem.code, problem.severity.value) for problem in health.problems)
    for labels, count in counts.items():
        problems.add_metric(labels, count)
    tolerance = GaugeMetricFamily(
        "ostraka_tolerance",
        "How many more can fail with every object still readable. Negative if too many have failed.",
        labels=["domain"],
    )
    for domain, margin in msgspec.structs.asdict(health.tolerance).items():
        if margin is not None:
            tolerance.add_metric([domain], margin)
    remaining = GaugeMetricFamily(
        "ostraka_remaining_tolerance",
        "Drives that can fail now without loss; never below 0. Absent while the metadata store does not respond.",
    )
    if health.tolerance.drives is not None:
        # Alerts use this metric, and the scan after a restart of a large store takes hours.
        remaining.add_metric([], max(health.tolerance.drives + health.unverified_tolerance, 0))
    writes = GaugeMetricFamily(
        "ostraka_write_quorum",
        "1 while writes work: m + 1 drives and the metadata store accept them. Otherwise 0.",
        value=float(health.writes_work),
    )
    yield from (state, problems, tolerance, remaining, writes)


def slow_drive_family(health: Health, reports: Iterable[DriveReport]) -> Metric:
    family = GaugeMetricFamily(
        "ostraka_drive_slow",
        "1 while the drive or its node is far slower than its peers. Otherwise 0.",
        labels=["drive"],
    )
    problems = [one for one in health.problems if one.code in (Code.NODE_SLOW, Code.DRIVE_SLOW)]
    slow = {drive.id for one in problems for drive in one.drives}
    for report in reports:
        family.add_metric([report.path], float(report.drive.hex() in slow))
    return family
