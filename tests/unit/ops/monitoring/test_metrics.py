"""Metrics summed over processes: counters never fall, and labels are bounded."""

import asyncio
import time

import msgspec
import pytest
from prometheus_client.parser import text_string_to_metric_families

from gateway.metrics import DriveReads, RequestCounts
from ops.health.result import Health, State, Tolerance
from ops.monitoring.drive_counts import CommitTotals
from ops.monitoring.metrics import DriveCounts, StoreCounts, render_store_metrics
from ops.monitoring.process_counters import MonotonicCounters, RequestTotals
from ops.runtime.process_metrics import CommitStats, MetadataStats, ProcessMonitor
from placement.ids import DriveId
from storage_node.interface import DriveCondition, DriveReport


def counts_of(instance: bytes, requests: int, *, inflight: int = 0) -> RequestCounts:
    counts = RequestCounts(instance=instance, inflight=inflight)
    counts.operation("GetObject").codes["200"] = requests
    counts.operation("GetObject").latency.observe(0.002)
    counts.drive_reads["d1"] = DriveReads(requests, requests * 10, 0.5)
    counts.unreadable_reads = requests
    return counts


@pytest.mark.parametrize(
    ("in_use", "quota", "left"),
    [(2_000_000, 10_000_000, 20_000), (10_000_000, 9_000_000, 0), (2_000_000, 0, None)],
)
def test_object_headroom_is_exported_if_the_quota_is_known(
    in_use: int, quota: int, left: int | None
) -> None:
    counts = StoreCounts(
        counts_of(b"a", 0), metadata=MetadataStats(in_use + 1000, in_use, quota, full=False)
    )
    exported = {
        sample.name: sample.value
        for family in text_string_to_metric_families(render_store_metrics(counts).decode())
        for sample in family.samples
    }
    assert exported.get("ostraka_metadata_objects_left") == left


@pytest.mark.parametrize("tolerance", [None, 0, 2])
def test_unknown_tolerance_is_not_exported_as_zero(tolerance: int | None) -> None:
    """Alerts use the minimum, so one gateway without metadata would trigger them for all."""
    health = Health(
        state=State.OK, reads_work=True, writes_work=True, tolerance=Tolerance(drives=tolerance)
    )
    exported = {
        sample.name: sample.value
        for family in text_string_to_metric_families(
            render_store_metrics(StoreCounts(counts_of(b"a", 0), health=health)).decode()
        )
        for sample in family.samples
    }
    assert exported.get("ostraka_remaining_tolerance") == tolerance


def test_every_count_of_a_worker_is_added_up() -> None:
    names = [f.name for f in msgspec.structs.fields(RequestCounts) if f.type is int]
    total, one = RequestCounts(), RequestCounts()
    for name in names:
        setattr(one, name, 1)
    total.add(one)
    total.add(one)
    assert {name: getattr(total, name) for name in names} == dict.fromkeys(names, 2)


def test_workers_are_added_up() -> None:
    totals = RequestTotals()
    totals.record(0, counts_of(b"a", 3, inflight=1))
    totals.record(1, counts_of(b"b", 4, inflight=2))
    for _ in range(2):  # reading changes nothing
        total = totals.total()
        assert total.operations["GetObject"].codes == {"200": 7}
        assert sum(total.operations["GetObject"].latency.counts) == 2
        assert total.drive_reads["d1"] == DriveReads(7, 70, 1.0)
        assert total.inflight == 3
        assert total.unreadable_reads == 7


def test_counts_of_a_replaced_worker_are_kept() -> None:
    totals = RequestTotals()
    totals.record(0, counts_of(b"a", 3, inflight=1))
    totals.record(0, None)  # no response: the worker is dead or just busy
    assert totals.total().operations["GetObject"].codes == {"200": 3}
    assert totals.total().inflight == 0
    totals.record(0, counts_of(b"c", 2, inflight=1))
    assert totals.total().operations["GetObject"].codes == {"200": 5}
    assert totals.total().inflight == 1
    totals.record(0, counts_of(b"c", 4))
    assert totals.total().operations["GetObject"].codes == {"200": 7}


def test_counters_of_sources_that_restart_only_grow() -> None:
    growing = MonotonicCounters()
    seen = [growing.record(value, "drive", "puts") for value in (5, 9, 2, 2, 3, 0, 1)]
    assert seen == [5, 9, 11, 11, 12, 12, 13]
    assert growing.record(1, "other", "puts") == 1


def test_commits_of_several_processes_are_added_up_and_only_grow() -> None:
    totals = CommitTotals()
    totals.record("worker-0", {"metadata": CommitStats(2, 5, 0.5), "reads": CommitStats(1, 1, 0.1)})
    totals.record("worker-1", {"metadata": CommitStats(10, 20, 1.0)})
    assert totals.total("metadata") == CommitStats(12, 25, 1.5)
    totals.record("worker-0", {"metadata": CommitStats(1, 1, 0.25)})  # the process was replaced
    assert totals.total("metadata") == CommitStats(13, 26, 1.75)
    assert totals.total("reads") == CommitStats(1, 1, 0.1)


def test_the_exposition_is_parsed_and_its_labels_are_closed_sets() -> None:
    report = DriveReport(DriveId(bytes(16)), "/d1", DriveCondition.FULL, 100, 10, 7, 1, 2)
    counts = StoreCounts(
        requests=counts_of(b"a", 3),
        drives=(report,),
        drive_counts=(DriveCounts("/d1", {"put": 4.0}, {"put": 0.5}, {"put": 400.0}),),
        commits={"metadata": CommitStats(2, 8, 0.25), "shards": CommitStats(1, 3, 0.5)},
        processes=(ProcessMonitor("storage").counts(), ProcessMonitor("worker-0").counts()),
    )
    samples = {
        (sample.name, *sorted(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(render_store_metrics(counts).decode())
        for sample in family.samples
    }
    put = (("drive", "/d1"), ("operation", "put"))
    assert samples["ostraka_shard_operation_seconds_total", *put] == 0.5
    assert samples["ostraka_commits_total", ("kind", "metadata")] == 2
    assert samples["ostraka_commit_members_total", ("kind", "metadata")] == 8
    assert samples["ostraka_drive_shards", ("drive", "/d1")] == 7
    states = [key for key in samples if key[0] == "ostraka_drive_state"]
    assert len(states) == len(DriveCondition)
    assert samples["ostraka_process_memory_bytes", ("kind", "resident"), ("process", "storage")] > 1
    assert samples["ostraka_process_cpu_seconds_total", ("process", "worker-0")] > 0
    assert samples["ostraka_event_loop_lag_seconds", ("process", "worker-0")] == 0


async def test_event_loop_lag_is_the_recent_maximum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ops.runtime.process_metrics.LAG_SAMPLE_SECONDS", 0.02)
    monkeypatch.setattr("ops.runtime.process_metrics.LAG_WINDOW_SAMPLES", 5)
    watch = ProcessMonitor("test").start()
    await asyncio.sleep(0.03)
    time.sleep(0.15)  # noqa: ASYNC251 - blocks the loop on purpose
    await asyncio.sleep(0.03)
    assert watch.loop_lag_seconds > 0.1
    async with asyncio.timeout(10):
        while watch.loop_lag_seconds > 0.1:  # noqa: ASYNC110 - polls until the lag expires
            await asyncio.sleep(0.02)
    watch.stop()
