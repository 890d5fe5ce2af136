"""The allocator returns memory that stays unused."""

import asyncio
import subprocess
import sys
from collections.abc import Sequence

import pytest

from placement.runtime import malloc
from placement.runtime.malloc import SAMPLES_BEFORE_RELEASE, HeapTrimmer

MIB = 1 << 20


def retained_sizes(tops: Sequence[int], slacks: Sequence[int] = ()) -> list[int]:
    """Return the bytes retained by each trim, given the free heap top and the slack at each sample."""
    kept: list[int] = []
    measured = [(0, 0)]
    heap = HeapTrimmer(lambda: measured[-1], kept.append)
    for sample in zip(tops, slacks or [0] * len(tops), strict=True):
        measured.append(sample)
        heap.sample()
    return kept


def test_memory_free_in_every_sample_is_released() -> None:
    assert retained_sizes([9 * MIB] * SAMPLES_BEFORE_RELEASE) == [0]
    assert retained_sizes([9 * MIB] * (SAMPLES_BEFORE_RELEASE - 1)) == []
    assert retained_sizes([9 * MIB] * 2 * SAMPLES_BEFORE_RELEASE) == [0, 0]


def test_memory_in_intermittent_use_is_retained() -> None:
    assert retained_sizes(
        [16 * MIB] * (SAMPLES_BEFORE_RELEASE - 3) + [5 * MIB, 7 * MIB, 14 * MIB]
    ) == [9 * MIB]
    assert retained_sizes([16 * MIB, 0] * 2 * SAMPLES_BEFORE_RELEASE) == []


def test_heap_without_a_free_top_is_trimmed_once_after_a_burst() -> None:
    burst = [10 * MIB] + [90 * MIB] * 3 * SAMPLES_BEFORE_RELEASE
    assert retained_sizes([0] * len(burst), burst) == [0]
    busy = [90 * MIB, 10 * MIB] * 3 * SAMPLES_BEFORE_RELEASE
    assert retained_sizes([0] * len(busy), busy) == []


def test_small_amounts_are_not_released() -> None:
    assert retained_sizes([malloc.RELEASE_SIZE_BYTES_MIN - 1] * 9 * SAMPLES_BEFORE_RELEASE) == []


def test_trimmer_samples_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(malloc, "SAMPLE_INTERVAL_SECONDS", 0.001)

    async def scenario() -> None:
        given_back = asyncio.Semaphore(0)
        HeapTrimmer(lambda: (5 * MIB, 0), lambda _: given_back.release()).watch()
        for _ in range(3):
            await given_back.acquire()

    asyncio.run(asyncio.wait_for(scenario(), 30))


PROGRAM = """
from pathlib import Path
from placement.runtime.malloc import SAMPLES_BEFORE_RELEASE, HeapTrimmer, tune_allocator

def resident():
    return int(Path("/proc/self/statm").read_text().split()[1]) * 4096

tune_allocator()
heap = HeapTrimmer.for_process()
assert heap is not None
for kept in [bytes(range(256)) * 4000 for _ in range(12)]:
    pass
del kept
full = resident()
for _ in range(SAMPLES_BEFORE_RELEASE):
    heap.sample()
print(full - resident())
"""


def test_trimming_a_real_heap_reduces_resident_memory() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) > 8_000_000
