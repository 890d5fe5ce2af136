"""Tests how the `serial` benchmark measures and calculates its figures."""

import json
import shutil
import subprocess
import sys

import pytest

from tests.bench._lock_clock import LockClock
from tests.bench.serial import MIB, Case, Process, Usage, summarize

PROGRAM = """
import hashlib, os, threading, time

def spend(work):
    end = time.thread_time() + 0.1
    while time.thread_time() < end:
        work()

def hold_lock():
    sum(range(10_000))

def release_lock():
    hashlib.pbkdf2_hmac("sha256", b"", b"", 10_000)

def run_child(work):
    if (pid := os.fork()) == 0:
        thread = threading.Thread(target=spend, args=(work,))
        thread.start()
        spend(work)
        thread.join()
        time.sleep(0.001)  # releases the lock, which updates the total
        os._exit(0)
    usage = os.wait4(pid, 0)[2]
    return [pid, usage.ru_utime + usage.ru_stime]

print([run_child(hold_lock), run_child(release_lock)])
"""


def test_clock_counts_all_threads_but_only_while_they_hold_the_lock(tmp_path):
    if shutil.which("cc") is None:
        pytest.skip("there is no C compiler")
    clock = LockClock(tmp_path)
    out = subprocess.check_output([sys.executable, "-c", PROGRAM], env=clock.environment(tmp_path))
    holding, releasing = (clock.read_seconds(pid) / cpu for pid, cpu in json.loads(out))
    assert 0.7 < holding <= 1
    assert releasing < 0.3


def test_serial_time_is_that_of_the_process_that_is_busiest_over_all_rounds():
    drives, keeper = Process(1, "drives"), Process(2, "keeper")
    rounds = [Usage(0.03, {drives: seconds, keeper: 0.004}) for seconds in (0.005, 0.001)]
    baseline = [Usage(0.02, {Process(3, "node"): 0.016})] * 2
    assert summarize(Case("PUT", 8 * MIB, 1, 1), rounds, baseline) == {
        "busiest": "keeper",
        "serial_ms": 4,
        "ceiling_ops_s": 250,
        "ceiling_mib_s": 2000,
        "node_serial_ms": 3,
        "cpu_ms": 30,
        "serial_ratio": 0.25,
        "cpu_ratio": 1.5,
    }
