"""`kill -9` of the whole store, or a power failure, under load loses no acknowledged object.

KILLS sets the number of rounds of the soak tests.
"""

import hashlib
import os
import random
import threading
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from ops.config.environment import NODE_PROCESSES
from tests.support.health_oracle import check_health
from tests.support.mounted_stores import options
from tests.support.sampling import sample_cases
from tests.support.store_process import StoreProcess
from tests.support.volatile_disk import VolatileDisk
from tests.support.waiting import eventually

WRITERS = 64
ACKNOWLEDGED_MIN = 60
KILLS = int(os.environ.get("KILLS", len(sample_cases(range(10), 4))))
SIZES = (0, 1, 1000, 16_384, 16_385, 65_536, 300_000, 1_048_576, 3_000_001)
ROUNDS = [pytest.param(1, marks=pytest.mark.faults), pytest.param(KILLS, marks=pytest.mark.soak)]
FAST_SWEEP = {
    "ops.keeper.gc.sweep.FIRST_PASS_DELAY_SECONDS": 0.2,
    "ops.keeper.gc.sweep.EVERY_SECONDS": 0.5,
    "ops.keeper.gc.sweep.GRACE_SECONDS": 0.0,
    "ops.keeper.gc.orphan_rules.RETENTION_HOURS": 0.0,
}


class Load:
    """Writers that note what was acknowledged; several keep overwriting the same keys."""

    def __init__(self, store: StoreProcess, bucket: str, round_number: int) -> None:
        self._store = store
        self._bucket = bucket
        self._round = round_number
        self._stop = threading.Event()
        self._s3 = store.client()
        self._lock = threading.Lock()
        self.acknowledged: dict[str, str] = {}
        self.attempted: dict[str, set[str]] = {}

    def run_until_killed(self, writers: int) -> None:
        """Start the writers, kill the store while they write, and wait for them."""
        threads = [threading.Thread(target=self._write, args=(n,)) for n in range(writers)]
        for thread in threads:
            thread.start()
        goal = ACKNOWLEDGED_MIN + 20 * (self._round % 5)
        try:
            eventually(lambda: len(self.acknowledged) >= goal, 120)
        finally:
            self._store.kill()
            self._stop.set()
            for thread in threads:
                thread.join()

    def _write(self, number: int) -> None:
        chance = random.Random(self._round * 1000 + number)
        turn = 0
        while not self._stop.is_set():
            # One in four keys is written again and again by the same writer.
            key = f"w{number}/{'same' if turn % 4 == 0 else f'{self._round}-{turn}'}"
            body = chance.randbytes(chance.choice(SIZES))
            digest = hashlib.sha256(body).hexdigest()
            with self._lock:
                self.attempted.setdefault(key, set()).add(digest)
            try:
                self._s3.put_object(Bucket=self._bucket, Key=key, Body=body)
            except BotoCoreError, ClientError:
                return
            with self._lock:
                self.acknowledged[key] = digest
                self.attempted[key] = {digest}
            turn += 1


@pytest.mark.timeout(600 + 90 * KILLS)
@pytest.mark.parametrize("kills", ROUNDS)
def test_acknowledged_objects_survive_kills_of_the_process_group(
    kills: int, tmp_path: Path
) -> None:
    store = StoreProcess(tmp_path / "data")
    try:
        _crash_under_load(store, kills, WRITERS, lambda: None)
    finally:
        store.kill()


@pytest.mark.faults
@pytest.mark.timeout(300)
def test_acknowledged_objects_survive_a_kill_of_a_divided_store(tmp_path: Path) -> None:
    store = StoreProcess(tmp_path / "data", ("--workers", "1"), {NODE_PROCESSES: "3"})
    try:
        store.start().client().create_bucket(Bucket="kill")
        load = Load(store, "kill", 0)
        load.run_until_killed(16)
        _check(store.start(), load.acknowledged, load.attempted)
        check_health(store)
    finally:
        store.kill()


@pytest.mark.timeout(600 + 90 * KILLS)
@pytest.mark.parametrize("failures", ROUNDS)
def test_acknowledged_objects_survive_power_failures(failures: int, tmp_path: Path) -> None:
    def cut_power() -> None:
        for disk in disks:
            disk.cut_power()

    with ExitStack() as stack:
        # With a filesystem for each, no flush of one drive can stand in for that of another.
        disks = [stack.enter_context(VolatileDisk(tmp_path / f"disk{n}")) for n in range(4)]
        own, *drives = (disk.mount for disk in disks)
        store = StoreProcess(own / "data", options(drives))
        stack.callback(store.kill)
        _crash_under_load(store, failures, 8, cut_power)


def _crash_under_load(
    store: StoreProcess, rounds: int, writers: int, after_kill: Callable[[], None]
) -> None:
    expected: dict[str, str] = {}
    possible: dict[str, set[str]] = {}
    store.start().client().create_bucket(Bucket="kill")
    for round_number in range(rounds):
        load = Load(store, "kill", round_number)
        load.run_until_killed(writers)
        after_kill()
        expected |= load.acknowledged
        for key, digests in load.attempted.items():
            is_replaced = key in load.acknowledged
            possible[key] = digests if is_replaced else digests | possible.get(key, set())
        store.start()
        _check(store, expected, possible)
        check_health(store)
        store.stop()
        store.constants = FAST_SWEEP if round_number == rounds - 1 else {}
        store.start()
    _await_sweep(store)
    _check(store, expected, possible)


def _check(store: StoreProcess, expected: dict[str, str], possible: dict[str, set[str]]) -> None:
    """Acknowledged ones read back equal; unacknowledged ones are absent or whole."""
    s3 = store.client()
    listed = {
        item["Key"]: item
        for page in s3.get_paginator("list_objects_v2").paginate(Bucket="kill")
        for item in page.get("Contents", [])
    }
    assert expected.keys() <= listed.keys()
    for key in listed:
        body = s3.get_object(Bucket="kill", Key=key)["Body"].read()
        digest = hashlib.sha256(body).hexdigest()
        assert digest in possible[key], f"{key} is neither the acknowledged nor the last attempt"
        assert len(body) == listed[key]["Size"]
        # What a kill left undecided is decided now.
        expected[key] = digest
        possible[key] = {digest}


def _await_sweep(store: StoreProcess) -> None:
    """Wait until the sweep has deleted the shards of the interrupted writes, and repair is done."""

    def is_clean() -> bool:
        status: dict[str, Any] = store.admin("status")
        sweep = status["duties"]["sweep"]
        left = status["orphan_shards"] + status["repairs_pending"] + sweep["set_aside_blobs"]
        return bool(sweep["passes"] >= 2 and not left and status["state"] == "ok")

    eventually(is_clean, 240)
