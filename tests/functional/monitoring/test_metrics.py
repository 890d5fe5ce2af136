"""/metrics of a store with several workers, before and after processes are replaced."""

import asyncio
import math
import operator
import os
import signal
import time
from functools import partial
from pathlib import Path

import pytest

from gateway.metadata import keys
from gateway.metadata.records import encode
from ops.trends.sizes import SizeSample, SizeTrend
from placement.metastore.interface import Put, Txn
from tests.support.store_metadata import metadata_of
from tests.support.store_process import StoreProcess, processes_of, served
from tests.support.waiting import eventually

PROCESSES = ("storage", "keeper", "worker-0", "worker-1", "worker-2")


def _are_counted(store: StoreProcess, count: int) -> bool:
    metrics = store.metrics()
    names = [
        f'ostraka_requests_total{{code="200",operation="{operation}"}}'
        for operation in ("PutObject", "GetObject")
    ]
    return [metrics.get(name) for name in names] == [count, count]


def _memory(process: str) -> str:
    return f'ostraka_process_memory_bytes{{kind="resident",process="{process}"}}'


def _has_all_processes(store: StoreProcess) -> bool:
    """Return whether every process has metrics. A process that has just started has none."""
    return {*map(_memory, PROCESSES)} <= store.metrics().keys()


def _is_replaced(store: StoreProcess, victim: int) -> bool:
    found = processes_of(store, "worker")
    return victim not in found and len(found) == 3


def test_request_counts_add_up_across_workers_and_survive_restarts(tmp_path: Path) -> None:
    store = StoreProcess(tmp_path / "data", options=("--workers", "3", "--drives", "3"))
    try:
        store.start()
        s3 = store.client()
        s3.create_bucket(Bucket="counted")
        for turn in range(3):
            for number in range(10):
                client = store.client()
                client.put_object(Bucket="counted", Key=f"{number}", Body=b"x" * 1000)
                assert client.get_object(Bucket="counted", Key=f"{number}")["Body"].read()
                client.close()
            # A request is counted after its last byte is sent, so the client may finish first.
            eventually(partial(_are_counted, store, 10 * (turn + 1)), 30)
            eventually(partial(_has_all_processes, store), 30)
            metrics = store.metrics()
            assert _are_counted(store, 10 * (turn + 1))
            (victim, *_) = processes_of(store, "worker")
            os.kill(victim, signal.SIGKILL)
            eventually(partial(_is_replaced, store, victim), 30)
        _check_drives(store, metrics)
        assert metrics['ostraka_commits_total{kind="metadata"}'] > 0
        assert (
            metrics['ostraka_commit_members_total{kind="metadata"}']
            >= metrics['ostraka_commits_total{kind="metadata"}']
        )
        assert metrics['ostraka_commit_seconds_total{kind="metadata"}'] > 0
        for process in PROCESSES:
            assert metrics[_memory(process)] > 1 << 20
            assert metrics[f'ostraka_event_loop_lag_seconds{{process="{process}"}}'] < 5
    finally:
        store.kill()


def _check_drives(store: StoreProcess, metrics: dict[str, float]) -> None:
    for number in (1, 2, 3):
        drive = store.directory / f"drive{number}"
        for operation in ("put", "flush"):
            label = f'drive="{drive}",operation="{operation}"'
            assert metrics[f"ostraka_shard_operations_total{{{label}}}"] > 0
            assert metrics[f"ostraka_shard_operation_seconds_total{{{label}}}"] > 0
    reads = sum(
        value
        for name, value in metrics.items()
        if name.startswith("ostraka_shard_operations_total") and 'operation="get"' in name
    )
    assert reads >= 30


def degraded(store: StoreProcess) -> list[float]:
    """Return the numbers of degraded reads and writes."""
    metrics = store.metrics()
    return [metrics[f"ostraka_degraded_{what}_total"] for what in ("reads", "writes")]


def test_degraded_reads_and_writes_are_counted(tmp_path: Path) -> None:
    store = StoreProcess(tmp_path / "data", options=("--workers", "1"))
    try:
        store.start()
        s3 = store.client()
        s3.create_bucket(Bucket="degraded")
        keys = [f"k{number}" for number in range(8)]
        for key in keys:
            s3.put_object(Bucket="degraded", Key=key, Body=os.urandom(1 << 20))
            s3.get_object(Bucket="degraded", Key=key)["Body"].read()
        # On a busy machine, a drive may respond late once and then be skipped.
        before = degraded(store)
        assert max(before) < len(keys)
        for number in (1, 2):
            (store.directory / f"drive{number}").rename(store.directory / f"away{number}")

        def counted() -> bool:
            # A worker keeps reading from open files until the next report marks the drives as
            # missing.
            for key in keys:
                s3.get_object(Bucket="degraded", Key=key)["Body"].read()
            s3.put_object(Bucket="degraded", Key="new", Body=os.urandom(1 << 20))
            return all(map(operator.gt, degraded(store), before, strict=False))

        eventually(counted, 40)
    finally:
        store.kill()


def test_blob_counts_by_tolerance_follow_drive_failures(tmp_path: Path) -> None:
    store = StoreProcess(tmp_path / "data", options=("--workers", "1"))

    def blobs() -> dict[str, float]:
        metrics = store.metrics()
        names = {left: f'ostraka_stored_blobs{{tolerance="{left}"}}' for left in "012"}
        names["lost"] = 'ostraka_stored_blobs{tolerance="lost"}'
        return {left: metrics.get(name, -1) for left, name in names.items()}

    try:
        store.start()
        s3 = store.client()
        s3.create_bucket(Bucket="held")
        for number in range(5):
            s3.put_object(Bucket="held", Key=f"{number}", Body=os.urandom(100_000))
        store.stop()
        store.start()  # triggers a shard scan
        # The count includes metadata snapshots in addition to the five objects.
        eventually(lambda: blobs()["2"] >= 5, 30)
        whole = blobs()
        assert whole["lost"] == whole["0"] == whole["1"] == 0
        size = store.metrics()['ostraka_stored_blob_bytes{tolerance="2"}']
        assert 500_000 <= size < 600_000
        for number in (1, 2, 3):
            (store.directory / f"drive{number}").rename(store.directory / f"away{number}")
        eventually(lambda: blobs()["lost"] >= 5, 30)
        for number in (1, 2, 3):
            drive = store.directory / f"drive{number}"
            if drive.exists():
                drive.rmdir()
            (store.directory / f"away{number}").rename(drive)
        eventually(lambda: blobs()["2"] >= 5 and blobs()["lost"] == 0, 60)
        assert store.metrics()["ostraka_map_epoch"] >= 1
        assert store.metrics()["ostraka_map_open_epochs"] == 0
        eventually(lambda: store.metrics().get("ostraka_misplaced_shards") == 0, 30)
    finally:
        store.kill()


async def test_time_until_full_is_the_forecast_of_the_console(tmp_path: Path) -> None:
    with served(tmp_path / "data", ("--workers", "1")) as store:
        assert store.metrics()["ostraka_time_until_full_seconds"] == math.inf
        now, day = int(time.time()), 86_400
        samples = tuple(
            SizeSample(at_seconds=now - days * day, size_bytes=90 - days, capacity_bytes=100)
            for days in range(30, -1, -1)
        )
        trend = Put(keys.SPACE_TREND, encode(SizeTrend(samples=samples)))
        async with metadata_of(store) as metastore:
            while await metastore.get_many([keys.SPACE_TREND]) == (None,):  # noqa: ASYNC110
                await asyncio.sleep(0.1)  # the keeper's first sample would replace ours
            await metastore.txn(Txn((), (trend,)))
        assert store.metrics()["ostraka_time_until_full_seconds"] == pytest.approx(10 * day)
