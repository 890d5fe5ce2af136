"""Health, status and metrics report what bucket history holds, and warn early."""

import dataclasses
from typing import Any

import msgspec
import pytest

from ops.admin.status_details import bucket_history_text
from ops.health.assess import assess_health
from ops.health.inputs import EtcdMember, HealthInputs, LocalMetadata, ObservedEtcdState
from ops.health.keeper_findings import KeeperFindings, keeper_findings_of
from ops.health.stopping.evidence import gather_stop_evidence
from ops.health.stopping.verdict import StopVerdict, judge_next_stop
from ops.health.text import health_headline
from ops.keeper.job_status import BucketHistoryStatus, JobStatuses, LimitForecast, RetainedAmount
from ops.monitoring.history_metrics import history_metric_families
from tests.support.doubles.health_inputs import cluster, machine

GIB = 1 << 30


def findings(**fields) -> KeeperFindings:
    jobs = JobStatuses(bucket_history=BucketHistoryStatus(buckets=1, **fields))
    return KeeperFindings(bucket_history=keeper_findings_of(jobs).bucket_history)


def codes(inputs: HealthInputs) -> list[str]:
    return [problem.code for problem in assess_health(inputs).problems]


@pytest.mark.parametrize(
    ("free", "retained", "device", "is_warned"),
    [(50, 190, 0, False), (29, 30, 0, False), (29, 50, 0, True), (29, 10, 7, True)],
)
def test_history_that_fills_the_drives_is_reported_before_they_are_low(
    free, retained, device, is_warned
):
    inputs = machine("uuuuuu", keeper=findings(size_bytes=retained))
    reports = [msgspec.structs.replace(r, free_bytes=free, device=device) for r in inputs.reports]
    assert codes(dataclasses.replace(inputs, reports=reports)) == (
        ["history_fills_drives"] if is_warned else []
    )


@pytest.mark.parametrize(("records", "is_warned"), [(1_000, False), (2_000_000, True)])
def test_history_that_fills_the_metadata_is_reported_before_that_is_low(records, is_warned):
    space: dict[str, Any] = {"size_bytes": 6 * GIB, "quota_bytes": 8 * GIB}
    keeper = findings(records=records)
    etcd = ObservedEtcdState(members=[EtcdMember(name="m1"), EtcdMember(name="m2", **space)])
    for inputs in (
        machine("uuuuuu", keeper=keeper, metadata=LocalMetadata(**space)),
        cluster("uu uu uu", keeper=keeper, metadata=etcd),
    ):
        assert codes(inputs) == (["history_fills_metadata"] if is_warned else [])


def test_only_long_stalls_are_reported():
    for seconds, expected in (
        (10, []),
        (600, ["history_not_numbered"]),
        (7200, ["history_not_numbered", "history_not_expiring"]),
    ):
        keeper = findings(sequencer_stalled_seconds=seconds, expiry_stalled_seconds=seconds)
        assert codes(machine("uuuuuu", keeper=keeper)) == expected


def test_status_and_metrics_name_the_largest_histories():
    largest = {"logs": RetainedAmount(5, GIB), "photos": RetainedAmount(2, 2 * GIB)}
    history = BucketHistoryStatus(buckets=2, records=7, size_bytes=3 * GIB, largest=largest)
    text = bucket_history_text(history)
    assert "7 changes of 2 buckets" in text
    assert text.index("photos") < text.index("logs")
    samples = {
        (sample.name, *sample.labels.values()): sample.value
        for family in history_metric_families(history)
        for sample in family.samples
    }
    assert samples["ostraka_history_size_bytes",] == 3 * GIB
    assert samples["ostraka_bucket_history_records", "logs"] == 5


def test_history_with_future_dates_is_reported():
    keeper = findings(future_seconds={"photos": 86400})
    assert codes(machine("uuuuuu", keeper=keeper)) == ["history_in_future"]


@pytest.mark.parametrize(("percent", "headline"), [(99, "writes work"), (100, "Writes fail")])
def test_the_headline_reports_that_an_account_cannot_write(percent, headline):
    keeper = findings(limit_percents={"123456789012": percent})
    assert headline in health_headline(assess_health(machine("uuuuuu", keeper=keeper)))


def test_an_account_at_its_limit_is_critical_but_blocks_no_restart():
    inputs = cluster("uu uu uu", keeper=findings(limit_percents={"123456789012": 100}))
    health = assess_health(inputs)
    assert (health.state, health.problems[0].severity) == ("degraded", "critical")
    assert health.writes_work
    assert judge_next_stop(gather_stop_evidence(inputs)) == StopVerdict()


def test_a_forecast_names_the_time_and_the_option():
    keeper = findings(limit_forecasts=[LimitForecast(3 * 86400, "123456789012", "bytes")])
    health = assess_health(machine("uuuuuu", keeper=keeper))
    assert (health.state, health.problems[0].severity) == ("ok", "warning")
    assert "in about 3 days" in health.problems[0].message
    assert "--history-max-bytes" in health.problems[0].message
