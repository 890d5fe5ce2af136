"""Sends items through an adaptive window: different keys at once, and each key's items in order."""

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator
from typing import Final

from ops.keeper.windows.rule import (
    SAMPLE_REQUESTS_MIN,
    Sample,
    Window,
    WindowLimits,
    adjust_window,
    is_timeout_from_load,
)
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_all, wait_at_most

STREAM_MEMORY_BYTES: Final = 8 << 20
"""The memory that a streamed transfer holds, however large it is."""
SLOW_SECONDS: Final = 15.0
"""After this long, a transfer no longer counts toward the window's size, but keeps its memory."""
SLOW_TRANSFERS_MAX: Final = 8
FAILURES_BEFORE_HALT: Final = 4
"""After this many failures in a row, the receiver is taken to be down."""
REJECTIONS_BEFORE_HALT: Final = 256
"""The limit for failures that concern only their item, and so say little about the receiver."""
OVERLOADS_PER_KEY_MAX: Final = 6
"""If a key has failed this often, its 429 or 503 is attributed to the key and not to the load."""
_FREE_BYTES: Final = 64 << 10
"""Transfers up to this size never wait for memory. The window's size bounds their total."""
_FORGET_AFTER_IDLE_SECONDS: Final = 60.0


class _NoMemory(BaseException):
    """Ends an attempt whose transfer does not fit. Handlers of errors must not intercept it."""


class Attempt:
    """One attempt to send an item, through which the sender reports its size and outcome."""

    def __init__(self, clock: Clock, reserve: Callable[[int], None]) -> None:
        self._clock = clock
        self._reserve = reserve
        self.earlier_failures = 0
        """How often the key has failed. Further failures say nothing about the receiver's load."""
        self.seconds: float | None = None
        self.failure: str | None = None
        self.is_overloaded = False
        self.holds_key = False
        self.failure_weight = 1.0
        """How much a failure counts toward `FAILURES_BEFORE_HALT`."""

    def reserve(self, size_bytes: int) -> None:
        """Reserve the memory for a transfer. Call this once, before anything that cannot be repeated.

        If the memory is in use, the attempt ends here, and the item is sent again when it fits.
        """
        if size_bytes > _FREE_BYTES:
            self._reserve(min(size_bytes, STREAM_MEMORY_BYTES))

    @contextlib.contextmanager
    def timed(self) -> Iterator[None]:
        """Measure the receiver's latency. Successes without a measurement do not grow the window."""
        begun = self._clock.monotonic()
        try:
            yield
        finally:
            self.seconds = self._clock.monotonic() - begun

    def fail(self, reason: str, *, is_overloaded: bool = False, holds_key: bool = True) -> None:
        """Report a failure. With `holds_key`, the key's later items are not sent."""
        self.failure, self.is_overloaded, self.holds_key = reason, is_overloaded, holds_key

    def reject(self, reason: str, *, holds_key: bool = True) -> None:
        """Report a failure that probably concerns only this item."""
        self.fail(reason, holds_key=holds_key)
        self.failure_weight = FAILURES_BEFORE_HALT / REJECTIONS_BEFORE_HALT


class _Line[K: Hashable, T]:
    """The unsent items of one key."""

    def __init__(self, key: K) -> None:
        self.key = key
        self.items: deque[T] = deque()
        self.needed_bytes = 0
        self.reserved_bytes = 0


class SendWindow[K: Hashable, T]:
    """Calls `send` for each added item, with as many calls at once as the receiver keeps up with.

    The window halts when several items fail in a row or `send` raises an exception. It then drops
    the items that have not started, which the caller must be able to find again, until `resume`.
    """

    def __init__(
        self, send: Callable[[T, Attempt], Awaitable[None]], clock: Clock, limits: WindowLimits
    ) -> None:
        self._send = send
        self._clock = clock
        self._limits = limits
        self._window = Window(limits.initial_size)
        self._lines: dict[K, _Line[K, T]] = {}
        self._ready: deque[_Line[K, T]] = deque()
        self._needing_memory: deque[_Line[K, T]] = deque()
        self._running: dict[K, asyncio.Task[None]] = {}
        self._slow: dict[K, None] = {}
        self._reserved_bytes = 0
        self._generation = 0
        """Counts the changes of size. Requests from before a change say nothing about the new size."""
        self._latencies: list[float] = []
        self._failed, self._failed_in_a_row = 0, 0.0
        self._last_latency_seconds = 0.0
        self._was_full = False
        self._used_at = -math.inf
        self._error: BaseException | None = None
        self._changed = asyncio.Event()
        self.is_halted = False

    @property
    def size(self) -> int:
        return self._window.size

    @property
    def is_idle(self) -> bool:
        return not self._lines

    def busy_keys(self) -> frozenset[K]:
        """Return the keys that have an item waiting or in flight."""
        return frozenset(self._lines)

    def add(self, key: K, items: Iterable[T]) -> None:
        """Queue items behind the key's earlier ones. A halted window ignores them."""
        if self.is_halted or not (new := list(items)):
            return
        if self.is_idle and self._clock.monotonic() - self._used_at > _FORGET_AFTER_IDLE_SECONDS:
            self._use(Window(self._limits.initial_size))
        if key not in self._lines:
            self._lines[key] = _Line(key)
            self._ready.append(self._lines[key])
        self._lines[key].items.extend(new)
        self._start_lines()

    async def wait_for_room(self, seconds: float) -> None:
        """Wait at most `seconds` until so few keys are waiting that more should be added.

        Raises an exception of `send`, as does `wait_until_idle`.
        """
        await self._wait(seconds, lambda: len(self._ready) <= self.size)

    async def wait_until_idle(self, seconds: float) -> None:
        await self._wait(seconds, lambda: self.is_idle)

    def halt(self) -> None:
        """Drop the items that have not started, and accept no others until `resume`."""
        self.is_halted = True
        for line in (*self._ready, *self._needing_memory):
            del self._lines[line.key]
        self._ready.clear()
        self._needing_memory.clear()
        for line in self._lines.values():
            line.items.clear()
        self._changed.set()

    def resume(self) -> None:
        """Accept items again after a halt, with at most the initial size."""
        if self.is_halted:
            self.is_halted, self._failed_in_a_row = False, 0
            self._use(Window(min(self.size, self._limits.initial_size)))

    async def close(self) -> None:
        """Cancel everything, and wait until it has ended."""
        self.halt()
        await cancel_all(list(self._running.values()))
        # A task that is cancelled before its first step does not clean up.
        self._running.clear()
        self._lines.clear()
        self._reserved_bytes = 0

    async def _wait(self, seconds: float, is_over: Callable[[], bool]) -> None:
        async def wait() -> None:
            while not is_over() and self._error is None:
                self._changed.clear()
                await self._changed.wait()

        await wait_at_most(seconds, wait())
        error, self._error = self._error, None
        if error is not None:
            raise error

    def _start_lines(self) -> None:
        while self._ready or self._needing_memory:
            if len(self._running) - min(len(self._slow), SLOW_TRANSFERS_MAX) >= self.size:
                self._was_full = True
                return
            if self._needing_memory and self._fits(self._needing_memory[0].needed_bytes):
                line = self._needing_memory.popleft()
                line.reserved_bytes = line.needed_bytes
                self._reserved_bytes += line.needed_bytes
            elif self._ready:
                line = self._ready.popleft()
            else:
                return
            work = self._send_item(line, line.items.popleft(), self._generation)
            self._running[line.key] = asyncio.create_task(work)

    def _fits(self, size_bytes: int) -> bool:
        reserved = self._reserved_bytes
        return not reserved or reserved + size_bytes <= self._limits.bytes_max

    def _reserve(self, line: _Line[K, T], size_bytes: int) -> None:
        if line.reserved_bytes:
            return
        if self._needing_memory or not self._fits(size_bytes):
            line.needed_bytes = size_bytes
            raise _NoMemory
        line.reserved_bytes = size_bytes
        self._reserved_bytes += size_bytes

    def _mark_slow(self, key: K) -> None:
        self._slow[key] = None
        self._start_lines()

    async def _send_item(self, line: _Line[K, T], item: T, generation: int) -> None:
        attempt = Attempt(self._clock, lambda size_bytes: self._reserve(line, size_bytes))
        timer = asyncio.get_running_loop().call_later(SLOW_SECONDS, self._mark_slow, line.key)
        requeue = self._ready.appendleft
        try:
            await self._send(item, attempt)
        except _NoMemory:
            requeue = self._needing_memory.append
            if not self.is_halted:
                line.items.appendleft(item)
        except asyncio.CancelledError:
            self.halt()
            raise
        except Exception as error:
            self._error = self._error or error
            self.halt()
        else:
            self._record(attempt, is_current=generation == self._generation)
            if attempt.holds_key:
                line.items.clear()
        finally:
            timer.cancel()
            del self._running[line.key]
            self._slow.pop(line.key, None)
            self._reserved_bytes -= line.reserved_bytes
            line.reserved_bytes = 0
            if line.items:
                requeue(line)
            else:
                del self._lines[line.key]
            self._used_at = self._clock.monotonic()
            self._changed.set()
            self._start_lines()

    def _record(self, attempt: Attempt, *, is_current: bool) -> None:
        seconds, is_overloaded = attempt.seconds, False
        if attempt.failure is None:
            if seconds is None:
                return
            self._failed_in_a_row, self._last_latency_seconds = 0, seconds
            if is_current:
                self._latencies.append(seconds)
        elif is_current:
            self._failed_in_a_row += attempt.failure_weight
            if self._failed_in_a_row >= FAILURES_BEFORE_HALT:
                self.halt()
            self._failed += not attempt.earlier_failures
            is_overloaded = (
                attempt.is_overloaded and attempt.earlier_failures < OVERLOADS_PER_KEY_MAX
            ) or is_timeout_from_load(seconds or 0.0, self._last_latency_seconds, self._limits)
        is_complete = len(self._latencies) + self._failed >= max(self.size, SAMPLE_REQUESTS_MIN)
        if is_complete or is_overloaded:
            sample = Sample(self._latencies, self._failed, is_overloaded, self._was_full)
            self._use(adjust_window(self._window, sample, self._limits))

    def _use(self, window: Window) -> None:
        self._generation += window.size != self.size
        self._window = window
        self._latencies, self._failed, self._was_full = [], 0, False
