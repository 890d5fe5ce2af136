"""Feeds a window from a stored queue, and retries the keys that have failed.

Every read begins at the head of the queue and skips the keys that are busy. A position would be
cheaper, but would pass an entry that is committed late, and send its successor first.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from ops.keeper.target_workers import BACKOFF_RANGE_SECONDS, ROUND_WAIT_SECONDS
from ops.keeper.windows.rule import WindowLimits
from ops.keeper.windows.sending import FAILURES_BEFORE_HALT, Attempt, SendWindow
from placement.runtime.clock import Clock

ROUND_SECONDS: Final = 10.0
"""After this long, a round ends so that its queue is counted. Its transfers continue."""
PAGE_ENTRIES_MIN: Final = 100
_PAGE_WINDOWS: Final = 6
"""A page holds this many entries for each request of the window."""
_BUSY_KEYS_MAX: Final = 2048
_KEYS_FOR_READ_AHEAD: Final = 8
"""A page with fewer new keys is mostly one key's backlog, and it is costly to read past that."""
_READ_REST_FACTOR: Final = 5.0
_NEW_KEYS_PER_RETRY: Final = 8
_FAILED_KEYS_READ_PER_SECOND: Final = 100


class QueuePage[K: Hashable, T](NamedTuple):
    """Entries from the head of a queue, by key, and whether more are queued behind them."""

    lines: Mapping[K, Sequence[T]]
    is_more: bool


class RoundResult(NamedTuple):
    """The outcome of a round. `failure` is the reason of its last failure, if it had one."""

    is_more: bool
    progressed: bool
    failure: str | None
    is_first_failure: bool
    """Whether `failure` is set although no key was failing when the round began."""
    pause_seconds_max: float | None
    """The longest back-off before the next round, or None if it needs none."""


class _Retry(NamedTuple):
    failures: int
    due_at: float


class QueueFeeder[K: Hashable, T]:
    """Sends the entries of one queue. `send`, or the next read, must remove those that are done."""

    def __init__(
        self,
        send: Callable[[T, Attempt], Awaitable[None]],
        clock: Clock,
        limits: WindowLimits,
        *,
        failed_keys_max: int,
    ) -> None:
        self._send = send
        self._clock = clock
        self._failed_keys_max = failed_keys_max
        self._window: SendWindow[K, tuple[K, T]] = SendWindow(self._send_entry, clock, limits)
        self._retries: dict[K, _Retry] = {}
        self._new_failures_in_a_row = 0.0
        self._progressed = False
        self._failure: str | None = None

    @property
    def page_entries(self) -> int:
        """The number of entries to read at once."""
        return max(PAGE_ENTRIES_MIN, _PAGE_WINDOWS * self._window.size)

    async def run_round(
        self, read: Callable[[Callable[[K], bool]], Awaitable[QueuePage[K, T]]]
    ) -> RoundResult:
        """Send until the queue is empty, the receiver is down, or `ROUND_SECONDS` have passed.

        `read` gets a function that tells whether a key is new, which means neither busy nor failed.
        It must read on until it has half a page of entries with new keys. Raises the exceptions of
        `read` and `send`.
        """
        window, now = self._window, asyncio.get_running_loop().time
        ends_at, was_failing = now() + ROUND_SECONDS, bool(self._retries)
        window.resume()
        while True:
            busy, begun = window.busy_keys(), now()
            try:
                page = await read(partial(self._is_new, busy))
            except Exception:
                window.halt()  # the receiver or its credentials may have been removed
                raise
            pause = max(ROUND_WAIT_SECONDS, _READ_REST_FACTOR * (now() - begun))
            added = self._add(page, busy)
            if page.is_more and added >= _KEYS_FOR_READ_AHEAD:
                await window.wait_for_room(pause)
            if not page.is_more or added < _KEYS_FOR_READ_AHEAD or window.is_halted:
                await window.wait_until_idle(pause)
            is_more = bool(busy or (page.is_more and added)) or not window.is_idle
            if not is_more or window.is_halted or now() >= ends_at:
                break
        progressed, self._progressed = self._progressed, False
        failure, self._failure = self._failure, None
        is_more = is_more and not window.is_halted
        is_first = failure is not None and not was_failing
        pause_max = None if is_more else self._choose_longest_pause()
        return RoundResult(is_more, progressed, failure, is_first, pause_max)

    async def close(self) -> None:
        await self._window.close()

    def _choose_longest_pause(self) -> float | None:
        """Keep the pause short if only old keys fail, because it also delays new keys."""
        if not self._retries:
            return None
        if self._new_failures_in_a_row >= FAILURES_BEFORE_HALT:
            return math.inf
        return len(self._retries) / _FAILED_KEYS_READ_PER_SECOND

    def _is_new(self, busy: frozenset[K], key: K) -> bool:
        return key not in busy and key not in self._retries

    def _add(self, page: QueuePage[K, T], busy: frozenset[K]) -> int:
        """Add the new keys, and among them the failed keys that are due. Return their number."""
        if not page.is_more:  # other keys have no entries left
            self._retries = {
                key: each for key, each in self._retries.items() if key in page.lines or key in busy
            }
        now, retries = self._clock.monotonic(), self._retries
        chosen = [key for key in page.lines if self._is_new(busy, key)]
        due = [key for key in page.lines if key in retries and retries[key].due_at <= now]
        due = sorted((key for key in due if key not in busy), key=lambda key: retries[key].due_at)
        if page.is_more:
            due = due[: 1 + len(chosen) // _NEW_KEYS_PER_RETRY]
        # Retries are spread out, because several failures in a row halt the window.
        for number, key in enumerate(due, 1):
            chosen.insert(number * (_NEW_KEYS_PER_RETRY + 1) - 1, key)
        del chosen[max(_BUSY_KEYS_MAX - len(busy), 0) :]
        for key in chosen:
            self._window.add(key, ((key, entry) for entry in page.lines[key]))
        return len(chosen)

    async def _send_entry(self, keyed: tuple[K, T], attempt: Attempt) -> None:
        key, entry = keyed
        before = self._retries.get(key)
        attempt.earlier_failures = failures = 0 if before is None else before.failures
        await self._send(entry, attempt)
        now = self._clock.monotonic()
        is_due = before is None or before.due_at <= now
        if attempt.failure is None:
            self._progressed, self._new_failures_in_a_row = True, 0
            if is_due:  # otherwise an earlier entry of the key has just failed
                self._retries.pop(key, None)
            return
        self._failure = attempt.failure
        if before is None:
            self._new_failures_in_a_row += attempt.failure_weight
        if is_due and (before is not None or len(self._retries) < self._failed_keys_max):
            shortest, longest = BACKOFF_RANGE_SECONDS
            delay = min(shortest * 2 ** min(failures, 16), longest)
            self._retries[key] = _Retry(failures + 1, now + delay)
