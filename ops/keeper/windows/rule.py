"""Decides the size of a window from the outcome of recent requests. No I/O."""

import statistics
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

SAMPLE_REQUESTS_MIN: Final = 8
"""The fewest requests from which a size is decided, unless the receiver reports an overload."""
_FAILED_FRACTION_MAX: Final = 0.1
"""Fewer failures than this are attributed to their keys, and not to the load."""
_QUEUEING_FACTOR: Final = 2.0
"""Above this multiple of the unloaded latency, requests are waiting in the receiver's queue."""
_JITTER_SECONDS: Final = 0.005
_TIMEOUT_FRACTION: Final = 0.5
"""A window grows only as far as a receiver without any concurrency responds in this part of the
timeout."""
_SAMPLES_BEFORE_RETURN: Final = 32
"""After this many good samples, a window that is below its initial size grows despite that bound."""


class WindowLimits(msgspec.Struct, frozen=True):
    """The bounds of a window. `timeout_seconds` is the time after which a request fails."""

    timeout_seconds: float
    initial_size: int = 4
    size_max: int = 128
    bytes_max: int = 64 << 20


class Window(msgspec.Struct, frozen=True):
    """The number of requests that may be in flight, and what is known about the receiver."""

    size: int
    unloaded_seconds: float = 0.0
    """The lowest median latency since the window last had its initial size, or 0 if unknown."""
    has_shrunk: bool = False
    unchanged_samples: int = 0


class Sample(msgspec.Struct, frozen=True):
    """The outcome of requests that were all sent under the window's present size."""

    latencies_seconds: Sequence[float]
    """The latencies of the requests that succeeded."""
    failed: int = 0
    is_overloaded: bool = False
    """Whether the receiver asked for fewer requests, as with status 429 or 503."""
    was_full: bool = True
    """Whether requests had to wait for the window."""


def adjust_window(window: Window, sample: Sample, limits: WindowLimits) -> Window:
    """Return the window for the next requests.

    It doubles until it has to shrink for the first time, and grows by an eighth from then on.
    """
    size, latencies = window.size, sample.latencies_seconds
    if sample.is_overloaded or sample.failed > max(_FAILED_FRACTION_MAX * len(latencies), 1):
        return Window(max(size // 2, 1), window.unloaded_seconds, has_shrunk=True)
    latency = statistics.median(latencies)
    # A small window measures the latency again, because the receiver may be permanently slower.
    is_small = size <= limits.initial_size or not window.unloaded_seconds
    unloaded = latency if is_small else min(window.unloaded_seconds, latency)
    if latency > _QUEUEING_FACTOR * unloaded + _JITTER_SECONDS:
        return Window(max(size * 2 // 3, limits.initial_size), unloaded, has_shrunk=True)
    larger = _grow(window, latency, limits) if sample.was_full else size
    unchanged = window.unchanged_samples + 1 if larger == size else 0
    return replace(window, size=larger, unloaded_seconds=unloaded, unchanged_samples=unchanged)


def is_timeout_from_load(seconds: float, last_latency_seconds: float, limits: WindowLimits) -> bool:
    """Return whether a request that failed after `seconds` has timed out in the receiver's queue.

    If the last success was quick, the timeout is attributed to the request's key instead.
    """
    timeout = limits.timeout_seconds
    return seconds >= 0.9 * timeout and last_latency_seconds >= timeout / 4


def _grow(window: Window, latency_seconds: float, limits: WindowLimits) -> int:
    size = window.size
    if size < limits.initial_size and window.unchanged_samples >= _SAMPLES_BEFORE_RETURN:
        return size + 1
    wanted = min(size + max(size // 8, 1) if window.has_shrunk else 2 * size, limits.size_max)
    safe_seconds = _TIMEOUT_FRACTION * limits.timeout_seconds
    if latency_seconds * wanted <= safe_seconds * size:
        return wanted
    return max(size, int(size * safe_seconds / latency_seconds))
