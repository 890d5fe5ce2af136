"""Lets operators trace requests as they finish. It costs nothing while nobody is watching.

Each watcher has its own filter and a bounded buffer, which it empties by polling. Requests that do
not fit are dropped and counted. A watcher that stops polling is removed.
"""

from collections import deque
from typing import Final

import msgspec

from gateway.http.message import HttpRequest
from placement.runtime.clock import Clock

WATCHER_TIMEOUT_SECONDS: Final = 10.0
"""Time without a poll after which a request trace is stopped."""
WATCHERS_MAX: Final = 8
BUFFERED_REQUESTS_MAX: Final = 2000
STATS_ENTRIES_MAX: Final = 1000
STATS_OVERFLOW_LABEL: Final = "…"
"""The catch-all name for requests counted after `STATS_ENTRIES_MAX` is reached."""
_KEY_CHARACTERS_MAX: Final = 1024


class TraceFilter(msgspec.Struct, frozen=True, array_like=True):
    """Selects the requests to trace. Empty and zero fields match everything. `status` is a prefix,
    such as `404` or `5`.
    """

    bucket: str = ""
    key_prefix: str = ""
    status: str = ""
    slower_ms: float = 0.0

    def matches(self, request: HttpRequest) -> bool:
        return (
            (not self.bucket or request.bucket == self.bucket)
            and request.key.startswith(self.key_prefix)
            and str(request.status).startswith(self.status)
            and request.total_seconds * 1000 >= self.slower_ms
        )


class TracedRequest(msgspec.Struct, frozen=True):
    """The trace record of a finished request. It contains no headers, query or secrets."""

    at_ms: int
    request_id: str
    remote: str
    access_key: str
    operation: str
    bucket: str
    key: str
    status: int
    error_code: str
    bytes_in: int
    bytes_out: int
    total_ms: float
    first_byte_ms: float


class OperationStats(msgspec.Struct, array_like=True):
    """Request statistics for one operation on one bucket since the previous poll."""

    requests: int = 0
    errors: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    seconds: float = 0.0
    slowest_seconds: float = 0.0


class TracePoll(msgspec.Struct, frozen=True, array_like=True):
    """A client's poll for traced requests. With `counts`, it asks for statistics instead."""

    watcher: str
    counts: bool = False
    filter: TraceFilter = TraceFilter()


class TraceSample(msgspec.Struct, array_like=True):
    """The requests or statistics collected since a watcher's previous poll. `stats` holds
    (operation, bucket, statistics).
    """

    requests: list[TracedRequest] = []
    stats: list[tuple[str, str, OperationStats]] = []
    lost: int = 0


class _TraceSubscriber:
    def __init__(self, poll: TracePoll) -> None:
        self.poll = poll
        self.polled_at = 0.0
        self.requests: deque[TracedRequest] = deque()
        self.stats: dict[tuple[str, str], OperationStats] = {}
        self.lost = 0

    def record_request(self, request: HttpRequest, at_ms: int) -> None:
        if not self.poll.filter.matches(request):
            return
        if self.poll.counts:
            self._add_request_to_stats(request)
        elif len(self.requests) >= BUFFERED_REQUESTS_MAX:
            self.lost += 1
        else:
            self.requests.append(_trace_record(request, at_ms))

    def _add_request_to_stats(self, request: HttpRequest) -> None:
        name = (request.operation or "-", request.bucket)
        if name not in self.stats and len(self.stats) >= STATS_ENTRIES_MAX:
            name = (STATS_OVERFLOW_LABEL, STATS_OVERFLOW_LABEL)
        stats = self.stats.setdefault(name, OperationStats())
        stats.requests += 1
        stats.errors += request.status >= 400 or request.status == 0
        stats.bytes_in += request.bytes_in
        stats.bytes_out += request.bytes_out
        stats.seconds += request.total_seconds
        stats.slowest_seconds = max(stats.slowest_seconds, request.total_seconds)


class RequestTraceCollector:
    """Collects one process's finished requests for operators who are tracing them.

    Call `record_request` only while `is_on` is set.
    """

    def __init__(self, clock: Clock) -> None:
        self.is_on = False
        self._clock = clock
        self._watchers: dict[str, _TraceSubscriber] = {}

    def record_request(self, request: HttpRequest) -> None:
        """Pass a finished request to all watchers. Call this on the event loop."""
        now, at_ms = self._clock.monotonic(), self._clock.now_ms()
        for name, watcher in tuple(self._watchers.items()):
            if now - watcher.polled_at > WATCHER_TIMEOUT_SECONDS:
                del self._watchers[name]
                self.is_on = bool(self._watchers)
            else:
                watcher.record_request(request, at_ms)

    def collect(self, poll: TracePoll) -> TraceSample:
        """Return and clear the requests traced for a client. Its first poll starts the trace."""
        watcher = self._watchers.get(poll.watcher)
        if watcher is None or watcher.poll != poll:
            if len(self._watchers) >= WATCHERS_MAX:
                oldest = min(self._watchers, key=lambda name: self._watchers[name].polled_at)
                del self._watchers[oldest]
            watcher = self._watchers[poll.watcher] = _TraceSubscriber(poll)
            self.is_on = True
        watcher.polled_at = self._clock.monotonic()
        entries = [(*name, stats) for name, stats in watcher.stats.items()]
        sample = TraceSample(list(watcher.requests), entries, watcher.lost)
        watcher.requests.clear()
        watcher.stats, watcher.lost = {}, 0
        return sample


def _trace_record(request: HttpRequest, at_ms: int) -> TracedRequest:
    return TracedRequest(
        at_ms,
        request.request_id,
        request.remote,
        request.access_key,
        request.operation,
        request.bucket,
        request.key[:_KEY_CHARACTERS_MAX],
        request.status,
        request.error_code,
        request.bytes_in,
        request.bytes_out,
        round(request.total_seconds * 1000, 3),
        round(request.first_byte_seconds * 1000, 3),
    )
