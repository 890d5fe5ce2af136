"""Tunes the C allocator for stripe-sized buffers and returns free memory to the kernel.

This module relies on glibc's mallopt(3), mallinfo(3) and malloc_trim(3). Other C libraries are left
alone, and trimming needs glibc 2.33 or later.
"""

import asyncio
import ctypes
from collections import deque
from collections.abc import Callable
from functools import partial

SAMPLE_INTERVAL_SECONDS = 0.5
SAMPLES = 4
"""Memory is released after it has been free in this many consecutive samples (two seconds)."""
RELEASE_SIZE_BYTES_MIN = 4 << 20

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
    except (OSError, AttributeError):
        return False
    settings = (
        (_M_MMAP_THRESHOLD, _MMAP_SIZE_BYTES),
        (_M_TRIM_THRESHOLD, _TRIM_SIZE_BYTES),
        (_M_ARENA_MAX, _ARENAS_MAX),
    )
    return all(mallopt(ctypes.c_int(name), ctypes.c_int(value)) == 1 for name, value in settings)


class HeapTrimmer:
    """Returns memory to the kernel once it has been free at the heap's top for two seconds."""

    def __init__(self, top_size_bytes: Callable[[], int], keep: Callable[[int], object]) -> None:
        """Create a trimmer from two functions on the heap.

        `top_size_bytes` returns the free bytes at its top, and `keep(n)` releases all but n of
        them.
        """
        self._top_size_bytes = top_size_bytes
        self._trim_to = keep
        self._samples: deque[int] = deque(maxlen=SAMPLES)

    @classmethod
    def for_process(cls) -> "HeapTrimmer | None":
        """Return a trimmer for the main heap, or None if the C library lacks `mallinfo2`."""
        try:
            library = ctypes.CDLL(None)
            mallinfo, trim = library.mallinfo2, library.malloc_trim
        except (OSError, AttributeError):
            return None
        mallinfo.restype = _MallInfo
        trim.argtypes = [ctypes.c_size_t]
        return cls(lambda: int(mallinfo().keepcost), trim)

    def watch(self) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(SAMPLE_INTERVAL_SECONDS, partial(self._on_timer, loop))

    def sample(self) -> None:
        """Sample the free heap space, and release what stayed free in all recent samples."""
        free_bytes = self._top_size_bytes()
        self._samples.append(free_bytes)
        spare = min(self._samples)
        if len(self._samples) == SAMPLES and spare >= RELEASE_SIZE_BYTES_MIN:
            self._trim_to(free_bytes - spare)
            self._samples.clear()

    def _on_timer(self, loop: asyncio.AbstractEventLoop) -> None:
        self.sample()
        loop.call_later(SAMPLE_INTERVAL_SECONDS, partial(self._on_timer, loop))


class _MallInfo(ctypes.Structure):
    """The layout of glibc's `struct mallinfo2`."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks"),
            *("uordblks", "fordblks", "keepcost"),
        )
    )
