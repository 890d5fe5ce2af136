"""Tunes the C allocator for stripe-sized buffers and returns free memory to the kernel.

This module relies on glibc's mallopt(3), mallinfo(3) and malloc_trim(3). Other C libraries are left
alone, and trimming needs glibc 2.33 or later.
"""

import ctypes
import math
import mmap
import os
import time
from collections import deque
from collections.abc import Callable

from placement.runtime.clock import call_at_tick

SAMPLE_INTERVAL_SECONDS = 0.5
SAMPLES_BEFORE_RELEASE = 4
"""Memory is released after it has been free in this many consecutive samples (two seconds)."""
IDLE_INTERVAL_SECONDS = 2.0
IDLE_CPU_SECONDS = 0.05
"""The CPU time per `SAMPLES_BEFORE_RELEASE` samples below which sampling slows down."""
RELEASE_SIZE_BYTES_MIN = 4 << 20
SLACK_GROWTH_BYTES_MAX = 16 << 20
"""The heap is also trimmed if unused resident memory stays this far above its low since a trim."""

# Parameters of mallopt(3), and values measured with 1 MiB stripes under scheme 4+2.
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8
_MMAP_SIZE_BYTES = 4 << 20
_TRIM_SIZE_BYTES = 16 << 20
_ARENAS_MAX = 2


def tune_allocator() -> bool:
    """Make glibc keep freed stripes in the heap. Return False if `mallopt` is missing or fails.

    By default glibc maps every allocation above 128 KiB separately, so encoding 1 MiB causes
    hundreds of page faults, which cost more than the encoding. Call this once per process, before
    starting threads. Memory stays bounded: there are at most `_ARENAS_MAX` arenas, each keeps at
    most `_TRIM_SIZE_BYTES` free at its top, and `HeapTrimmer` trims the main arena.
    """
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except OSError, AttributeError:
        return False
    settings = (
        (_M_MMAP_THRESHOLD, _MMAP_SIZE_BYTES),
        (_M_TRIM_THRESHOLD, _TRIM_SIZE_BYTES),
        (_M_ARENA_MAX, _ARENAS_MAX),
    )
    return all(mallopt(ctypes.c_int(name), ctypes.c_int(value)) == 1 for name, value in settings)


class HeapTrimmer:
    """Returns memory to the kernel once it has been free for two seconds.

    After a burst, a few long-lived allocations can keep all free memory away from the heap's top.
    The trimmer therefore also watches the slack: resident memory that malloc has not handed out.
    """

    def __init__(
        self, measure: Callable[[], tuple[int, int]], keep: Callable[[int], object]
    ) -> None:
        """Create a trimmer from two functions on the heap.

        `measure` returns the free bytes at its top and the slack. `keep(n)` releases all
        free memory except n bytes at the top.
        """
        self._measure = measure
        self._least_slack_bytes = measure()[1]
        self._trim_to = keep
        self._samples: deque[tuple[int, int]] = deque(maxlen=SAMPLES_BEFORE_RELEASE)
        self._cpu_seconds: deque[float] = deque([-math.inf], maxlen=SAMPLES_BEFORE_RELEASE + 1)
        """The process's CPU time at the last samples."""

    @classmethod
    def for_process(cls) -> HeapTrimmer | None:
        """Return a trimmer for the main heap, or None without `mallinfo2` or /proc."""
        try:
            library = ctypes.CDLL(None)
            mallinfo, trim = library.mallinfo2, library.malloc_trim
            # This stays open, so that sampling works when the process has no descriptor left.
            statm = os.open("/proc/self/statm", os.O_RDONLY)
        except OSError, AttributeError:
            return None
        mallinfo.restype = _MallInfo
        trim.argtypes = [ctypes.c_size_t]

        def measure() -> tuple[int, int]:
            heap = mallinfo()
            resident, shared = map(int, os.pread(statm, 256, 0).split()[1:3])
            return heap.keepcost, (resident - shared) * mmap.PAGESIZE - heap.uordblks - heap.hblkhd

        return cls(measure, trim)

    def watch(self) -> None:
        self._cpu_seconds.append(time.process_time())
        is_idle = self._cpu_seconds[-1] - self._cpu_seconds[0] < IDLE_CPU_SECONDS
        call_at_tick(IDLE_INTERVAL_SECONDS if is_idle else SAMPLE_INTERVAL_SECONDS, self._on_timer)

    def sample(self) -> None:
        """Sample the free heap space, and release what stayed free in all recent samples."""
        free_bytes, slack_bytes = self._measure()
        self._samples.append((free_bytes, slack_bytes))
        self._least_slack_bytes = min(self._least_slack_bytes, slack_bytes)
        if len(self._samples) < SAMPLES_BEFORE_RELEASE:
            return
        spare = min(free for free, _ in self._samples)
        growth = min(slack for _, slack in self._samples) - self._least_slack_bytes
        if spare >= RELEASE_SIZE_BYTES_MIN or growth >= SLACK_GROWTH_BYTES_MAX:
            self._trim_to(free_bytes - spare)
            self._least_slack_bytes = self._measure()[1]
            self._samples.clear()

    def _on_timer(self) -> None:
        self.sample()
        self.watch()


class _MallInfo(ctypes.Structure):
    """The layout of glibc's `struct mallinfo2`."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks"),
            *("uordblks", "fordblks", "keepcost"),
        )
    )
