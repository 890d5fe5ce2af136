"""Lets operators trace requests as they finish. It costs nothing while nobody is watching.

Each watcher has its own filter and a bounded buffer, which it empties by polling. Requests that do
not fit are dropped and counted. A watcher that stops polling is removed.
"""

from collections import deque
from typing import Final

import msgspec

from gateway.http.message import HttpRequest
from placement.runtime.clock import Clock

WATCH_VERB: Final = 98
"""The gateway's RPC verb for polling a trace. It takes a `Question` and returns a `Sight`."""
PATIENCE_SECONDS: Final = 10.0
"""A watcher that has not polled for this long is removed."""
WATCHERS_MAX: Final = 8
SEEN_MAX: Final = 2000
PLACES_MAX: Final = 1000
OTHERS: Final = "…"
"""The operation and bucket name under which requests are counted once `PLACES_MAX` is reached."""
_KEY_CHARACTERS_MAX: Final = 1024


class Filter(msgspec.Struct, frozen=True, array_like=True):
    """Selects the requests to trace. Empty and zero fields match everything. `status` is a prefix,
    such as `404` or `5`.
    """

    bucket: str = ""
    key_prefix: str = ""
    status: str = ""
    slower_ms: float = 0.0

    def takes(self, request: HttpRequest) -> bool:
        """Return whether a request passes the filter."""
        return (
            (not self.bucket or request.bucket == self.bucket)
            and request.key.startswith(self.key_prefix)
            and str(request.status).startswith(self.status)
            and request.total_seconds * 1000 >= self.slower_ms
        )


class SeenRequest(msgspec.Struct, frozen=True):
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


class Place(msgspec.Struct, array_like=True):
    """Request statistics for one operation on one bucket since the previous poll."""

    requests: int = 0
    errors: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    seconds: float = 0.0
    slowest_seconds: float = 0.0


class Question(msgspec.Struct, frozen=True, array_like=True):
    """A named watcher's poll for traced requests. With `counts`, it asks for statistics instead of
    individual requests.
    """

    watcher: str
    counts: bool = False
    wanted: Filter = Filter()


class Sight(msgspec.Struct, array_like=True):
    """The requests or statistics collected since a watcher's previous poll. `places` holds
    (operation, bucket, statistics).
    """

    requests: list[SeenRequest] = []
    places: list[tuple[str, str, Place]] = []
    lost: int = 0


class _Watcher:
    def __init__(self, question: Question) -> None:
        self.question = question
        self.asked_at = 0.0
        self.seen: deque[SeenRequest] = deque()
        self.places: dict[tuple[str, str], Place] = {}
        self.lost = 0

    def note(self, request: HttpRequest, at_ms: int) -> None:
        if not self.question.wanted.takes(request):
            return
        if self.question.counts:
            self._count(request)
        elif len(self.seen) >= SEEN_MAX:
            self.lost += 1
        else:
            self.seen.append(_seen(request, at_ms))

    def _count(self, request: HttpRequest) -> None:
        name = (request.operation or "-", request.bucket)
        if name not in self.places and len(self.places) >= PLACES_MAX:
            name = (OTHERS, OTHERS)
        place = self.places.setdefault(name, Place())
        place.requests += 1
        place.errors += request.status >= 400 or request.status == 0
        place.bytes_in += request.bytes_in
        place.bytes_out += request.bytes_out
        place.seconds += request.total_seconds
        place.slowest_seconds = max(place.slowest_seconds, request.total_seconds)


class RequestWatch:
    """Collects finished requests for the watchers of one gateway process. Call `note` only while
    `is_on` is set.
    """

    def __init__(self, clock: Clock) -> None:
        self.is_on = False
        self._clock = clock
        self._watchers: dict[str, _Watcher] = {}

    def note(self, request: HttpRequest) -> None:
        """Pass a finished request to all watchers. Call this on the event loop."""
        now, at_ms = self._clock.monotonic(), self._clock.now_ms()
        for name, watcher in tuple(self._watchers.items()):
            if now - watcher.asked_at > PATIENCE_SECONDS:
                del self._watchers[name]
                self.is_on = bool(self._watchers)
            else:
                watcher.note(request, at_ms)

    def answer(self, question: Question) -> Sight:
        """Return and clear what was collected for a watcher. Its first poll starts the
        collection.
        """
        watcher = self._watchers.get(question.watcher)
        if watcher is None or watcher.question != question:
            if len(self._watchers) >= WATCHERS_MAX:
                oldest = min(self._watchers, key=lambda name: self._watchers[name].asked_at)
                del self._watchers[oldest]
            watcher = self._watchers[question.watcher] = _Watcher(question)
            self.is_on = True
        watcher.asked_at = self._clock.monotonic()
        places = [(*name, place) for name, place in watcher.places.items()]
        sight = Sight(list(watcher.seen), places, watcher.lost)
        watcher.seen.clear()
        watcher.places, watcher.lost = {}, 0
        return sight


def _seen(request: HttpRequest, at_ms: int) -> SeenRequest:
    return SeenRequest(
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
