"""The server side of an HTTP/1.1 connection: parses requests and writes responses in order.

One request is served at a time, with bounded buffers. If a response cannot be completed, the
connection is aborted. The periodic `sweep` enforces timeouts by comparing the connection's state
with the previous sweep, so the hot path sets no timers.
"""

import asyncio
import logging
import math
import select
from enum import Enum
from typing import Any, Protocol, cast

from gateway.http import error_responses
from gateway.http.admission import STREAM_ABOVE_UNSENT_BYTES, StalledResponse
from gateway.http.body import RequestBody
from gateway.http.deadlines import ProgressDeadline
from gateway.http.error_responses import ErrorResponse, InvalidHttpError
from gateway.http.message import HttpRequest
from gateway.http.proxied_connections import ip_address_of
from gateway.http.proxy_protocol import NO_HEADER, ProxyHeader
from gateway.http.request_head import END_OF_HEAD, RequestHead, is_invalid_head_prefix
from gateway.http.response_head import UnsafeHeaderError, encode_head, has_body
from gateway.http.response_writer import ResponseWriter
from gateway.http.trusted_proxies import ClientInfo, TrustedProxies
from gateway.http.worker_state import WorkerState
from gateway.s3.errors import ClientDisconnected
from gateway.s3.message import ENDLESS, UNSIZED, S3Response
from placement.runtime.stages import next_stage, require_task

logger = logging.getLogger("ostraka.http")

_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


class ConnectionPhase(Enum):
    """The state of a server connection."""

    HEAD = "waiting for a request or for the rest of its head"
    SERVING = "the application is handling a request, or its response is being sent"
    QUEUED = "the next request has started to arrive and waits for the next loop iteration"
    DRAINING = "discarding the rest of an unread body"
    LINGERING = "the last response is sent; discarding what the client still sends"
    CLOSED = "closed, or closing once the last bytes are sent"


class ServerState(Protocol):
    """uvicorn's record of connections and tasks. At shutdown it calls `shutdown` on each
    connection, waits for both sets to empty, and then cancels the remaining tasks."""

    connections: set[Any]
    tasks: set[asyncio.Task[None]]


class HttpProtocol(asyncio.BufferedProtocol):
    """Serves one HTTP/1.1 connection. The constructor accepts uvicorn's protocol arguments."""

    __slots__ = (
        "_accepts_chunked",
        "_body",
        "_client",
        "_close_after",
        "_continue_due",
        "_deadline",
        "_direct",
        "_endless",
        "_eof_received",
        "_loop",
        "_pending",
        "_phase",
        "_proxies",
        "_proxy_header",
        "_reading_paused",
        "_received_bytes",
        "_request",
        "_responding",
        "_scratch",
        "_secure",
        "_serial",
        "_server_state",
        "_shutting_down",
        "_task",
        "_transport",
        "_worker",
        "_writer",
    )

    _transport: asyncio.Transport
    _writer: ResponseWriter

    def __init__(
        self,
        worker: WorkerState,
        *,
        server_state: ServerState,
        config: object = None,
        app_state: object = None,
        _loop: asyncio.AbstractEventLoop | None = None,
        proxy_header: ProxyHeader = NO_HEADER,
    ) -> None:
        self._worker = worker
        self._server_state = server_state
        self._loop = _loop or asyncio.get_running_loop()
        self._scratch = worker.scratch
        self._phase = ConnectionPhase.HEAD
        self._secure = False
        self._client = ClientInfo("", False)
        self._proxy_header = proxy_header
        self._proxies: TrustedProxies | None = None
        """The trusted proxies if the peer is one of them, so that forwarding headers are used."""
        self._pending = b""
        self._body: RequestBody | None = None
        self._request: HttpRequest | None = None
        self._task: asyncio.Task[None] | None = None
        self._direct = False
        self._continue_due = False
        self._close_after = False
        self._shutting_down = False
        self._eof_received = False
        self._endless = False
        self._responding = False
        self._reading_paused = False
        self._accepts_chunked = False
        self._serial = 0
        self._received_bytes = 0
        self._deadline = ProgressDeadline(worker.settings.progress_bytes_min)

    # Called by the transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection, or reject it with SlowDown if the worker has no room."""
        # uvloop's transports do not derive from asyncio.Transport.
        self._transport = transport = cast("asyncio.Transport", transport)
        tls = transport.get_extra_info("ssl_object")
        self._secure = tls is not None
        tls_version = "" if tls is None else (tls.version() or "").removeprefix("TLSv")
        self._writer = ResponseWriter(transport, self._loop, self._worker.admission)
        self._writer.set_buffer_limits(secure=self._secure)
        remote = ip_address_of(transport.get_extra_info("peername"))
        self._client = ClientInfo(remote, self._secure, tls_version)
        worker = self._worker
        if worker.proxies is not None:
            self._client = self._proxy_header.client(self._client)
            if worker.proxies.trusts(self._client.remote):
                self._proxies = worker.proxies
        worker.connections.add(self)
        self._server_state.connections.add(self)
        if len(worker.connections) > worker.connections_max and not worker.close_idle_connections():
            self._reject_invalid_request(error_responses.SLOW_DOWN)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return a waiting body reader's buffer if possible, otherwise the scratch buffer."""
        body = self._body
        if body is not None:
            buffer = body.waiting_reader_buffer()
            if buffer is not None:
                self._direct = True
                return buffer
        self._direct = False
        return self._scratch

    def buffer_updated(self, nbytes: int) -> None:
        """Process received bytes according to the connection's phase."""
        self._received_bytes += nbytes
        body = self._body
        if self._direct:
            assert body is not None
            body.record_direct_receive(nbytes)
            return
        phase = self._phase
        if phase is ConnectionPhase.LINGERING:
            if self._received_bytes > self._worker.settings.linger_bytes_max:
                self._abort()
            return
        if phase is ConnectionPhase.CLOSED:
            return
        data = self._scratch[:nbytes].tobytes()
        if body is not None and not body.complete:
            try:
                data = body.feed(data)
            except InvalidHttpError as error:
                self._fail_body(error.response)
                return
        if data:
            self._pending = self._pending + data if self._pending else data
        if phase is ConnectionPhase.HEAD:
            self._start_request_if_head_complete()
        elif phase is ConnectionPhase.DRAINING:
            if body is None or body.complete:
                self._prepare_for_next_request()
        else:
            waiting = len(self._pending) + (body.buffered_bytes if body is not None else 0)
            if waiting >= self._worker.settings.receive_buffer_bytes:
                self._pause_reading()

    def eof_received(self) -> bool:
        """Handle the client's end of stream. Complete requests are still answered, except under
        TLS, which has no half-open connections."""
        self._start_pipelined_request()
        if self._phase is not ConnectionPhase.SERVING:
            return False
        if self._body is not None and not self._body.complete:
            self._fail_body(error_responses.INCOMPLETE_BODY)
            return False
        self._eof_received = True
        self._close_after = self._close_after or self._secure or not self._pending
        return not self._secure

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake everything that waits on the connection. The application's task is not cancelled, so
        that it can finish a commit that it has started."""
        self._phase = ConnectionPhase.CLOSED
        self._worker.connections.discard(self)
        self._worker.on_connection_closed()
        self._server_state.connections.discard(self)
        self._pending = b""
        if self._body is not None:
            self._body.fail()
        self._writer.mark_connection_lost()

    def pause_writing(self) -> None:
        self._writer.pause()

    def resume_writing(self) -> None:
        self._writer.resume()

    # Called by the server.

    def shutdown(self) -> None:
        """Close the connection after the current request, or immediately if it is idle.

        A new connection gets time for its first request, which has probably been sent already and
        which the client might not retry.
        """
        self._close_after = self._shutting_down = True
        if self._endless:
            self._writer.mark_connection_lost()
        if self._task is not None:
            self._track_task(self._task)
        elif self._phase is ConnectionPhase.HEAD and not self._pending and self._serial:
            self._close()

    def abort(self) -> asyncio.Task[None] | None:
        """Abort the connection and return its running task, if any."""
        self._abort()
        return self._task

    def sweep(self, now: float) -> None:
        """Close the connection if its client has stalled. This runs about once per second."""
        settings = self._worker.settings
        unsent = self._writer.unsent_bytes()
        body = self._body
        if unsent:
            limit, progress = settings.write_stall_seconds, self._writer.acknowledged_bytes()
        elif self._phase is ConnectionPhase.HEAD:
            idle = settings.shutdown_grace_seconds if self._close_after else settings.idle_seconds
            limit, progress = (settings.head_seconds if self._pending else idle), 0
        elif self._phase is ConnectionPhase.DRAINING:
            limit, progress = settings.drain_seconds, 0
        elif self._phase in (ConnectionPhase.SERVING, ConnectionPhase.QUEUED):
            if body is None or not body.waiting:
                self._deadline.reset()
                return
            limit, progress = settings.body_stall_seconds, self._received_bytes
        else:
            limit, progress = settings.linger_seconds, 0
        if self._deadline.has_expired(now, self._timeout_tracking_state(), progress, limit):
            self._handle_timeout(unsent=bool(unsent))

    def check_stall(self) -> StalledResponse | None:
        """Return the current response if a slow client has blocked it since the last call."""
        body_bytes = self._writer.check_stall()
        if body_bytes is None or self._request is None:
            return None
        return StalledResponse(self._request.received_monotonic, body_bytes, self._abort)

    def _timeout_tracking_state(self) -> object:
        """Return a value that identifies the connection's current state for timeout tracking."""
        unsent, pending = bool(self._writer.unsent_bytes()), bool(self._pending)
        return self._phase, self._serial, unsent, pending, self._close_after

    def idle_since(self) -> float | None:
        """Return when the connection became idle, or None if it is busy or was just opened.

        Return infinity if it became idle after the last periodic check for timeouts (`sweep`).
        """
        if self._phase is not ConnectionPhase.HEAD or self._pending or self._writer.unsent_bytes():
            return None
        since = self._deadline.since(self._timeout_tracking_state())
        return math.inf if since is None and self._serial else since

    def close_idle(self) -> None:
        """Close an idle connection early to make room. The client reconnects when it needs to."""
        assert self._phase is ConnectionPhase.HEAD
        self._close()

    # Called by the application.

    def has_client_closed(self) -> bool:
        if self._eof_received or self._transport.is_closing():
            return True
        poll = select.poll()
        poll.register(self._transport.get_extra_info("socket"), select.POLLRDHUP)
        return bool(poll.poll(0))

    # Called by the body.

    def on_body_reader_waiting(self) -> None:
        if self._continue_due:
            self._continue_due = False
            self._writer.write(_CONTINUE)
        self._resume_reading()

    # Requests.

    def _start_request_if_head_complete(self) -> None:
        """Start the next request if its head is complete."""
        data = self._pending
        while data[:2] == b"\r\n":
            # RFC 9112, 2.2: empty lines before a request are ignored.
            data = self._pending = data[2:]
        head_bytes_max = self._worker.settings.head_bytes_max
        end = data.find(END_OF_HEAD, 0, head_bytes_max)
        if end < 0:
            if len(data) >= head_bytes_max:
                self._reject_invalid_request(error_responses.HEAD_TOO_LARGE)
            elif data and data != b"\r" and is_invalid_head_prefix(data):
                self._reject_invalid_request(error_responses.BAD_REQUEST)
            elif self._eof_received:
                self._close()
            return
        end += len(END_OF_HEAD)
        try:
            head = self._worker.heads.parse(data[:end])
        except InvalidHttpError as error:
            self._reject_invalid_request(error.response)
            return
        self._pending = data[end:]
        self._begin_request(head)

    def _begin_request(self, head: RequestHead) -> None:
        worker, client = self._worker, self._client
        if self._proxies is not None:
            try:
                client = self._proxies.origin(head.headers, client)
            except InvalidHttpError as error:
                self._reject_invalid_request(error.response)
                return
            if client.host:
                head.headers["host"] = client.host
        self._phase = ConnectionPhase.SERVING
        self._serial += 1
        self._responding = False
        self._continue_due = False
        self._accepts_chunked = head.accepts_chunked
        self._close_after = self._close_after or worker.draining or not head.keep_alive
        body = None
        if head.chunked or head.content_length:
            self._body = body = RequestBody(self, head.content_length, self._loop)
            if self._pending:
                received, self._pending = self._pending, b""
                try:
                    self._pending = body.feed(received)
                except InvalidHttpError as error:
                    self._reject_invalid_request(error.response)
                    return
            self._continue_due = head.expects_continue and not body.complete
        elif head.expects_continue:
            self._continue_due = True
        self._request = request = HttpRequest(
            head.method,
            head.target,
            head.headers,
            worker.no_body if body is None else body,
            client.secure,
            client.remote,
            worker.clock.monotonic(),
            worker.new_request_id(),
            worker.host_id,
            client.tls_version,
            worker.admission.unsent_body_bytes > STREAM_ABOVE_UNSENT_BYTES,
            worker.admission,
            self,
        )
        if self._eof_received and body is not None and not body.complete:
            self._fail_body(error_responses.INCOMPLETE_BODY)
            self._report_finished(request)
            return
        worker.stages.start(self._serve(request, body), self._track_task)

    def _track_task(self, task: asyncio.Task[None]) -> None:
        """Register the asyncio task that a request, which starts without one, now runs in."""
        self._task = task
        if self._shutting_down:
            # uvicorn cancels the tasks in this set when the drain timeout expires.
            self._server_state.tasks.add(task)
            task.add_done_callback(self._server_state.tasks.discard)

    async def _serve(self, request: HttpRequest, body: RequestBody | None) -> None:
        """Get the application's response, send it, and continue with the next request.

        The request stays admitted until the response has been sent, because it occupies memory.
        """
        worker = self._worker
        admission = worker.admission
        cost_bytes = 0 if body is None else admission.body_memory_cost_bytes(body.size_bytes)
        is_admitted, sent = admission.enter(cost_bytes), False
        try:
            try:
                if is_admitted:
                    response = await worker.application(request)
                else:
                    response = worker.overload_response(request)
            except ClientDisconnected:
                return
            except Exception:
                response = self._handle_exception(request)
            if self._phase is ConnectionPhase.SERVING:
                sent = await self._send(request, response)
        except ClientDisconnected:
            pass
        finally:
            if is_admitted:
                admission.leave(cost_bytes)
            self._finish_request(request, body, sent=sent)

    def _handle_exception(self, request: HttpRequest) -> S3Response:
        """Log the application's exception that is being handled, and return a 500 response."""
        logger.exception("request %s failed with an unhandled exception", request.request_id)  # noqa: LOG004
        return self._internal_error(request)

    def _finish_request(
        self, request: HttpRequest, body: RequestBody | None, *, sent: bool
    ) -> None:
        """Log a finished request, then reuse, drain or close the connection."""
        self._task = self._request = None
        if body is not None:
            request.bytes_in = body.received_bytes
        if not sent and not request.error_code:
            request.error_code = "ClientDisconnected"
        self._report_finished(request)
        if self._phase is not ConnectionPhase.SERVING:
            return
        if not sent:
            self._abort()
        elif self._close_after:
            self._close_after_response()
        elif body is not None and not body.complete:
            self._phase = ConnectionPhase.DRAINING
            body.discard()
            self._resume_reading()
        else:
            self._prepare_for_next_request()

    def _prepare_for_next_request(self) -> None:
        self._phase = ConnectionPhase.HEAD
        self._body = None
        if self._reading_paused:
            self._resume_reading()
        if self._pending:
            # Defer, so that other connections get a turn and pipelined requests do not recurse.
            self._phase = ConnectionPhase.QUEUED
            self._loop.call_soon(self._start_pipelined_request)
        elif self._eof_received:
            self._close()

    def _start_pipelined_request(self) -> None:
        """Start the pipelined request that was deferred to this loop iteration."""
        if self._phase is ConnectionPhase.QUEUED:
            self._phase = ConnectionPhase.HEAD
            self._start_request_if_head_complete()

    def _report_finished(self, request: HttpRequest) -> None:
        request.total_seconds = self._worker.clock.monotonic() - request.received_monotonic
        if self._worker.finished is None:
            return
        try:
            self._worker.finished(request)
        except Exception:
            # The connection must continue or close regardless.
            logger.exception("request %s could not be logged", request.request_id)

    # Responses.

    async def _send(self, request: HttpRequest, response: S3Response) -> bool:
        """Write a response and wait until it has been sent. Return whether it was complete."""
        head = self._prepare_head(request, response)
        if head is None:
            response = self._handle_unsafe_header(request)
            head = self._prepare_head(request, response)
            assert head is not None
        body = response.body if has_body(request.method, response.status) else b""
        if not isinstance(body, bytes):
            await require_task()
            chunked = body.size_bytes == UNSIZED and self._accepts_chunked
            return await self._writer.write_stream(request, head, body, chunked=chunked)
        request.bytes_out = len(body)
        await next_stage()
        self._writer.write_whole(head, body)
        await next_stage()
        if not self._writer.is_drained:
            await require_task()
            await self._writer.drain(len(body))
        return True

    def _prepare_head(self, request: HttpRequest, response: S3Response) -> bytes | None:
        """Encode the response head and decide on keep-alive. Return None if a header is unsafe."""
        length = response.content_length
        if length is None:
            body = response.body
            if isinstance(body, bytes):
                length = len(body)
            elif body.size_bytes == ENDLESS:
                self._close_after = self._endless = True
            elif body.size_bytes != UNSIZED:
                length = body.size_bytes
            elif not self._accepts_chunked:
                self._close_after = True
            elif has_body(request.method, response.status):
                response.headers = [*response.headers, ("Transfer-Encoding", "chunked")]
        if self._body is not None and not self._close_after and not self._can_drain_body():
            self._close_after = True
        if self._continue_due and self._body is None:
            self._handle_expect_without_body(response.status)
        try:
            head = self._encode_head(request, response, length)
        except UnsafeHeaderError:
            return None
        request.status = response.status
        request.first_byte_seconds = self._worker.clock.monotonic() - request.received_monotonic
        self._responding = True
        return head

    def _handle_unsafe_header(self, request: HttpRequest) -> S3Response:
        """Log that a response header contained a line break or NUL, and return a 500 response."""
        logger.error("request %s: unsafe response header", request.request_id)
        return self._internal_error(request)

    def _internal_error(self, request: HttpRequest) -> S3Response:
        request.had_internal_error = True
        request.error_code = error_responses.INTERNAL_ERROR.code
        return self._worker.error_response(error_responses.INTERNAL_ERROR, request.request_id)

    def _encode_head(self, request: HttpRequest, response: S3Response, length: int | None) -> bytes:
        return encode_head(
            response,
            fixed=self._worker.fixed_headers,
            request_id=request.request_id,
            length=length,
            keep_alive=not self._close_after,
        )

    def _handle_expect_without_body(self, status: int) -> None:
        """Handle `Expect: 100-continue` on a request with an empty body.

        RFC 9110 allows omitting 100 Continue, but the AWS SDK for Python then misreads the next
        response. So send it before a success, and close the connection after an error.
        """
        self._continue_due = False
        if status < 300:
            self._writer.write(_CONTINUE)
        else:
            self._close_after = True

    def _can_drain_body(self) -> bool:
        """Return whether the rest of the body is small enough to receive and discard."""
        body = self._body
        if body is None or body.complete:
            return True
        missing = body.missing_bytes
        # A client that has not received 100 Continue may or may not send the body.
        return (
            not self._continue_due
            and missing is not None
            and missing <= self._worker.settings.drain_bytes_max
        )

    # Errors and closing.

    def _reject_invalid_request(self, error_response: ErrorResponse) -> None:
        """Send an error for input that is not a valid request, and close the connection."""
        request = HttpRequest(
            "-", b"-", {}, self._worker.no_body, self._client.secure, self._client.remote,
            self._worker.clock.monotonic(), self._worker.new_request_id(), self._worker.host_id,
        )  # fmt: skip
        self._write_error(request, error_response)
        self._report_finished(request)

    def _fail_body(self, error_response: ErrorResponse) -> None:
        """Fail an incomplete body and send an error, or abort if the response has started."""
        if self._body is not None:
            self._body.fail()
        if self._phase is not ConnectionPhase.SERVING or self._responding:
            self._abort()
            return
        assert self._request is not None
        self._write_error(self._request, error_response)

    def _write_error(self, request: HttpRequest, error_response: ErrorResponse) -> None:
        self._close_after = True
        response = self._worker.error_response(error_response, request.request_id)
        assert isinstance(response.body, bytes)
        request.status = error_response.status
        request.error_code = error_response.code
        request.bytes_out = len(response.body)
        head = self._encode_head(request, response, len(response.body))
        self._writer.write_whole(head, response.body)
        self._close_after_response(unread=True)

    def _close_after_response(self, *, unread: bool = False) -> None:
        """Close the connection without losing the response. Unread input would turn the close into
        a TCP reset, so it is discarded for a while first."""
        body = self._body
        unread = unread or bool(self._pending) or (body is not None and not body.complete)
        self._pending = b""
        if not unread or self._secure or self._eof_received:
            self._close()
            return
        self._phase = ConnectionPhase.LINGERING
        self._body = None
        self._received_bytes = 0
        self._transport.write_eof()
        self._resume_reading()

    def _handle_timeout(self, *, unsent: bool) -> None:
        """Handle a client timeout by sending RequestTimeout or closing the connection."""
        if unsent or self._phase in (
            ConnectionPhase.LINGERING,
            ConnectionPhase.CLOSED,
            ConnectionPhase.DRAINING,
        ):
            self._abort()
        elif self._phase is ConnectionPhase.HEAD and not self._pending:
            self._close()
        elif self._phase is ConnectionPhase.HEAD:
            self._reject_invalid_request(error_responses.REQUEST_TIMEOUT)
        else:
            self._fail_body(error_responses.REQUEST_TIMEOUT)

    def _close(self) -> None:
        self._phase = ConnectionPhase.CLOSED
        self._transport.close()

    def _abort(self) -> None:
        self._phase = ConnectionPhase.CLOSED
        self._writer.mark_connection_lost()
        self._transport.abort()

    def _pause_reading(self) -> None:
        if not self._reading_paused and not self._transport.is_closing():
            self._reading_paused = True
            self._transport.pause_reading()

    def _resume_reading(self) -> None:
        if self._reading_paused and not self._transport.is_closing():
            self._reading_paused = False
            self._transport.resume_reading()
