"""State that the connections of a worker share: application, limits, request ids, dates."""

import asyncio
import base64
import logging
from collections.abc import Callable
from operator import itemgetter
from typing import Protocol

from gateway.http.admission import AdmissionControl, StalledResponse, select_responses_to_abort
from gateway.http.body import NoBody
from gateway.http.error_responses import SLOW_DOWN, ErrorResponse
from gateway.http.message import Application, FinishedCallback, HttpRequest, OverloadHandler
from gateway.http.request_head import HeadParser
from gateway.http.response_head import RETRY_AFTER_SECONDS, format_shared_headers
from gateway.http.settings import HttpSettings
from gateway.http.trusted_proxies import TrustedProxies
from gateway.s3.message import S3Response
from placement.runtime.clock import Clock, Randomness, call_at_tick
from placement.runtime.stages import StageRunner

logger = logging.getLogger("ostraka.http")

_TIMEOUT_CHECK_INTERVAL_SECONDS = 1.0
_EVICTION_DIVISOR = 64
"""At the connection limit, about one in this many connections is closed, longest idle first."""
_SCRATCH_BYTES = 64 * 1024
_REQUEST_ID_STEP = 0x9E3779B97F4A7C15
_REQUEST_ID_MASK = (1 << 64) - 1


class Connection(Protocol):
    """The methods that a worker calls on each of its connections."""

    def sweep(self, now: float) -> None:
        """Enforce the connection's timeouts."""
        ...

    def check_stall(self) -> StalledResponse | None:
        """Return the current response if a slow client has blocked it since the last call."""
        ...

    def idle_since(self) -> float | None:
        """Return the time at which the connection became idle, or None if it is busy."""
        ...

    def close_idle(self) -> None:
        """Close an idle connection before its timeout."""
        ...

    def abort(self) -> asyncio.Task[None] | None:
        """Abort the connection and return its running task, if any."""
        ...


def _do_nothing() -> None:
    """Do nothing. This is the `on_connection_closed` callback until an acceptor is attached."""


class WorkerState:
    """The state that a worker's connections share. Use it only between `start` and `stop`."""

    def __init__(
        self,
        application: Application,
        *,
        settings: HttpSettings,
        clock: Clock,
        randomness: Randomness,
        finished: FinishedCallback | None = None,
        overloaded: OverloadHandler | None = None,
        proxies: TrustedProxies | None = None,
    ) -> None:
        self.application = application
        self.proxies = proxies
        self.settings = settings
        self.clock = clock
        self.finished = finished
        self.admission = AdmissionControl(
            requests_max=settings.requests_max,
            body_bytes_max=settings.body_memory_bytes_max,
            body_request_bytes_max=settings.body_memory_request_bytes_max,
            body_stream_bytes=settings.body_memory_stream_bytes,
        )
        self.heads = HeadParser(settings.headers_max)
        self.stages = StageRunner()
        self.no_body = NoBody()
        # All connections can share this buffer, because each read is processed before the next
        # starts.
        self.scratch = memoryview(bytearray(_SCRATCH_BYTES))
        self.connections: set[Connection] = set()
        self.connections_max = min(
            settings.connections_max, settings.descriptors_max - settings.descriptors_max // 4
        )
        self.on_connection_closed: Callable[[], None] = _do_nothing
        """Called after a connection has closed."""
        self.draining = False
        """Set during shutdown, when every response closes its connection."""
        self.host_id = base64.b64encode(randomness.token(48)).decode()
        self.fixed_headers = ""
        self._overloaded = overloaded
        self._id = int.from_bytes(randomness.token(8), "big")
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Start checking connection timeouts periodically on the running event loop."""
        assert self._timer is None
        self._refresh_date_and_check_timeouts()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def new_request_id(self) -> str:
        """Return a request id of 16 hexadecimal digits, like AWS's. Ids are unique within a worker
        and start at a random value."""
        self._id = (self._id + _REQUEST_ID_STEP) & _REQUEST_ID_MASK
        return f"{self._id:016X}"

    def error_response(self, error: ErrorResponse, request_id: str) -> S3Response:
        response = S3Response(
            status=error.status,
            headers=[("Content-Type", "application/xml")],
            body=error.document(request_id, self.host_id),
        )
        if error.status == 503:
            response.headers.append(("Retry-After", str(RETRY_AFTER_SECONDS)))
        return response

    def overload_response(self, request: HttpRequest) -> S3Response:
        """Build the SlowDown response for a request that admission control rejected."""
        request.error_code = SLOW_DOWN.code
        if self._overloaded is None:
            return self.error_response(SLOW_DOWN, request.request_id)
        response = self._overloaded(request)
        if not any(name.lower() == "retry-after" for name, _ in response.headers):
            response.headers.append(("Retry-After", str(RETRY_AFTER_SECONDS)))
        return response

    def close_idle_connections(self) -> bool:
        """Close the longest-idle connections to make room. Return False if none is idle.

        Several are closed at once, because finding them scans all connections.
        """
        idle = [(since, c) for c in self.connections if (since := c.idle_since()) is not None]
        idle.sort(key=itemgetter(0))
        for _, connection in idle[: 1 + len(self.connections) // _EVICTION_DIVISOR]:
            # Discard it now, because it closes only in the next loop iteration.
            self.connections.discard(connection)
            connection.close_idle()
        return bool(idle)

    def _refresh_date_and_check_timeouts(self) -> None:
        """Update the Date header and enforce all connections' timeouts, once per second."""
        self._timer = call_at_tick(
            _TIMEOUT_CHECK_INTERVAL_SECONDS, self._refresh_date_and_check_timeouts
        )
        self.fixed_headers = format_shared_headers(
            now_seconds=self.clock.machine_ns() // 1_000_000_000, host_id=self.host_id
        )
        now = self.clock.monotonic()
        for connection in list(self.connections):
            connection.sweep(now)
        self._abort_excess_stalled_responses()

    def _abort_excess_stalled_responses(self) -> None:
        excess = list(
            select_responses_to_abort(
                filter(None, (connection.check_stall() for connection in self.connections)),
                count_max=self.settings.stalled_responses_max,
                body_bytes_max=self.settings.stalled_body_bytes_max,
            )
        )
        for response in excess:
            response.abort()
        if excess:
            logger.warning("aborted %d responses, because too many clients are slow", len(excess))
