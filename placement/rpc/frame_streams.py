"""Splits received bytes into RPC frames and coalesces outgoing frames into writes.

The `client` and `server` modules interpret the frames through callbacks.
"""

import asyncio
import os
from collections.abc import Callable, Sequence
from typing import cast

from placement.buffer import Buffer, FileRange
from placement.errors import ProtocolError
from placement.rpc.frames import (
    BACKGROUND_FLAG,
    FRAME_HEADER,
    FRAME_HEADER_SIZE_BYTES,
    FRAME_SIZE_BYTES_MAX,
    HANDSHAKE_FRAME_SIZE_BYTES_MAX,
    FrameKind,
    Hello,
)
from placement.rpc.handshake import Handshake
from placement.rpc.sockets import configure_tcp
from placement.runtime.system_calls import send_file_range
from placement.runtime.uninitialized_memory import allocate_buffer

_RECEIVE_SIZE_BYTES = 64 << 10
_OWN_BUFFER_SIZE_BYTES_MIN = 16 << 10
"""An incomplete frame of at least this size is received into its own buffer, to avoid a copy."""
_JOIN_SIZE_BYTES_MAX = 256 << 10
_OUTGOING_SIZE_BYTES_MAX = 64 << 20
"""Maximum number of bytes queued for a peer that is not reading."""
_UNFLUSHED_SIZE_BYTES_MAX = 16 << 20
"""A larger queue is written at once, so that flow control begins before the queue overflows."""
_TRANSPORT_HIGH_WATER_BYTES = 1 << 20
_CONTROL_FRAMES = frozenset(map(int, (FrameKind.PING, FrameKind.PONG, FrameKind.PROOF)))
_PROOF_RETRY_SECONDS = 1.0
HANDSHAKE_TIMEOUT_SECONDS = 10.0

_unpack = FRAME_HEADER.unpack_from
_pack = FRAME_HEADER.pack

FrameReceiver = Callable[[int, int, int, int, int, memoryview, memoryview], None]
"""A callback for a frame's kind, request id, verb, flags, deadline in ms, header and payload."""


class FramedProtocol(asyncio.BufferedProtocol):
    """Sends and receives the frames of one connection, with one write per event loop iteration.

    The header and payload passed to the receiver are views of a buffer that no other frame shares.
    """

    def __init__(
        self,
        *,
        handshake: Handshake,
        receive: FrameReceiver,
        opened: Callable[[Hello], None],
        lost: Callable[[Exception | None], None],
        congested: Callable[[bool], None] | None = None,
        admit: Callable[[], bool] | None = None,
    ) -> None:
        """Create the protocol. `admit` accepts or drops a connection. Failed TLS runs no
        callback.
        """
        self._handshake = handshake
        self._receive = receive
        self._opened = opened
        self._lost = lost
        self._congested = congested
        self._admit = admit
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._error: Exception | None = None
        self._is_established = False
        self._frame_size_bytes_max = HANDSHAKE_FRAME_SIZE_BYTES_MAX
        self._handshake_timer: asyncio.TimerHandle | None = None
        self.received_data = False
        """Whether bytes have arrived since the last liveness check."""
        self._buffer = bytearray()
        """Allocated once connected, because a failed dial leaves its protocol in a reference cycle."""
        self._view = memoryview(self._buffer)
        self._filled = 0
        self._large: memoryview | None = None
        self._large_header: tuple[int, int, int, int, int, int] = (0, 0, 0, 0, 0, 0)
        self._large_filled = 0
        self._outgoing: list[Buffer] = []
        self._outgoing_later: list[Buffer] = []
        self._outgoing_size_bytes = 0
        self._flush_scheduled = False
        self._writable = True

    @property
    def peer_host(self) -> str:
        """The peer's IP address. Empty for a Unix socket or a closed connection."""
        address = self._transport.get_extra_info("peername") if self._transport else None
        return str(address[0]) if isinstance(address, tuple) else ""

    # --- called by the transport ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake by sending the hello frame."""
        # uvloop's transports do not derive from asyncio's classes.
        self._transport = stream = cast("asyncio.Transport", transport)
        self._buffer = bytearray(_RECEIVE_SIZE_BYTES)
        self._view = memoryview(self._buffer)
        if self._admit is not None and not self._admit():
            stream.close()
            return
        stream.set_write_buffer_limits(high=_TRANSPORT_HIGH_WATER_BYTES)
        header, payload = self._handshake.hello
        self._handshake_timer = self._loop.call_later(
            HANDSHAKE_TIMEOUT_SECONDS, self._on_handshake_timeout
        )
        self.send(FrameKind.HELLO, 0, 0, 0, 0, header, (payload,))

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify the owner, preferring the error for which this side closed the connection."""
        self._transport = None
        self._outgoing.clear()
        self._outgoing_later.clear()
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        if self._handshake.chain is not None:
            self._handshake.chain.listeners.discard(self._renew_proof)
        self._lost(self._error or exc)

    def pause_writing(self) -> None:
        self._writable = False
        if self._congested is not None:
            self._congested(True)

    def resume_writing(self) -> None:
        self._writable = True
        self.flush()
        if self._writable and self._congested is not None:
            self._congested(False)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer for the next bytes: a large frame's own buffer, or the shared one."""
        if self._large is not None:
            return self._large[self._large_filled :]
        return self._view[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        self.received_data = True
        try:
            if self._large is None:
                self._filled += nbytes
                self._parse_frames()
            else:
                self._large_filled += nbytes
                if self._large_filled == len(self._large):
                    frame, self._large = self._large.toreadonly(), None
                    self._deliver(*self._large_header, frame)
        except ProtocolError as error:
            if self._is_established:
                self.abort(error)
            else:
                # Close gracefully, so that the peer gets our hello and can diagnose the mismatch.
                self._error = self._error or error
                self.close()

    def eof_received(self) -> bool:
        """Let the transport close, because the protocol does not use half-open connections."""
        return False

    # --- called by the client or server ---

    def send(
        self,
        kind: int,
        request_id: int,
        verb: int,
        flags: int,
        deadline_ms: int,
        header: Buffer,
        payload: Sequence[Buffer],
    ) -> bool:
        """Queue a frame. Return False if the connection is closed or the send queue is full.

        Raise ValueError if the frame exceeds the size limit.
        """
        header_size = size = len(header)
        for part in payload:
            size += len(part)
        if size > FRAME_SIZE_BYTES_MAX:
            raise ValueError(f"a frame of {size} bytes exceeds the limit of {FRAME_SIZE_BYTES_MAX}")
        if self._transport is None or self._outgoing_size_bytes > _OUTGOING_SIZE_BYTES_MAX:
            return False
        outgoing = self._outgoing_later if flags & BACKGROUND_FLAG else self._outgoing
        outgoing.append(_pack(size, request_id, verb, kind, flags, header_size, deadline_ms))
        outgoing.append(header)
        if payload:
            outgoing.extend(payload)
        self._outgoing_size_bytes += FRAME_HEADER_SIZE_BYTES + size
        if size > _JOIN_SIZE_BYTES_MAX and not flags & BACKGROUND_FLAG:
            self.flush()  # while the payload is still in the CPU cache
        elif self._outgoing_size_bytes > _UNFLUSHED_SIZE_BYTES_MAX:
            self.flush()
        elif not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self._scheduled_flush)
        return True

    @property
    def can_send_file(self) -> bool:
        """Whether this is an unencrypted TCP connection on which nothing waits to be sent."""
        transport = self._transport
        return (
            transport is not None
            and transport.get_extra_info("ssl_object") is None
            and not (transport.is_closing() or transport.get_write_buffer_size())
            and not self._outgoing_size_bytes
            and bool(self.peer_host)
        )

    def send_file(
        self, kind: int, request_id: int, verb: int, header: bytes, payload: FileRange
    ) -> None:
        """Send a frame whose payload goes from the page cache to the socket. Needs `can_send_file`.

        Only what the socket does not accept at once is copied.
        """
        assert self._transport is not None
        size = len(header) + payload.length
        prefix = _pack(size, request_id, verb, kind, 0, len(header), 0) + header
        try:
            sent = send_file_range(self._transport.get_extra_info("socket"), prefix, payload)
            if left := min(len(prefix) + payload.length - sent, payload.length):
                rest = os.pread(payload.descriptor, left, payload.offset + payload.length - left)
                if len(rest) < left:
                    raise OSError("a file was truncated while it was being sent")
                self._transport.writelines((prefix[sent:], rest))
        except OSError as error:
            self.abort(error)  # the frame cannot be completed

    def flush(self) -> None:
        """Write the queued frames, background frames last, unless writing is paused."""
        transport = self._transport
        if not self._writable or transport is None or transport.is_closing():
            return
        parts, size = self._outgoing, self._outgoing_size_bytes
        if self._outgoing_later:
            parts += self._outgoing_later
            self._outgoing_later = []
        elif not parts:
            return
        self._outgoing, self._outgoing_size_bytes = [], 0
        if size <= _JOIN_SIZE_BYTES_MAX:
            transport.write(b"".join(parts))
        else:
            transport.writelines(parts)

    def enable_keepalive(self) -> None:
        """Enable TCP keepalive and related options, so that a vanished peer is detected."""
        if self._transport is not None:
            configure_tcp(self._transport)

    def pause_reading(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    def close(self) -> None:
        """Send the queued frames, then close the connection."""
        self.flush()
        if self._transport is not None:
            self._transport.close()

    def abort(self, error: Exception | None = None) -> None:
        """Close the connection immediately and discard queued frames."""
        self._error = self._error or error
        # After a cancelled connect, uvloop's transport is closed without reporting `is_closing`.
        self._writable = False
        if self._transport is not None:
            self._transport.abort()

    # --- frames ---

    def _scheduled_flush(self) -> None:
        self._flush_scheduled = False
        self.flush()

    def _parse_frames(self) -> None:
        view, filled, start = self._view, self._filled, 0
        while filled - start >= FRAME_HEADER_SIZE_BYTES:
            size, request_id, verb, kind, flags, header_size, deadline_ms = _unpack(view, start)
            if size > self._frame_size_bytes_max or header_size > size:
                if not self._is_established:
                    raise ProtocolError("the peer does not speak this protocol")
                raise ProtocolError(
                    f"the peer sent an oversized or malformed frame of {size} bytes"
                )
            begin = start + FRAME_HEADER_SIZE_BYTES
            end = begin + size
            if end > filled:
                if size >= _OWN_BUFFER_SIZE_BYTES_MIN:
                    self._large_header = (request_id, verb, kind, flags, header_size, deadline_ms)
                    self._large = memoryview(allocate_buffer(size))
                    self._large_filled = filled - begin
                    self._large[: self._large_filled] = view[begin:filled]
                    start = filled
                break
            frame = memoryview(bytes(view[begin:end]))
            start = end
            self._deliver(request_id, verb, kind, flags, header_size, deadline_ms, frame)
        remaining = filled - start
        if remaining and start:
            self._buffer[:remaining] = self._buffer[start:filled]
        self._filled = remaining

    def _deliver(
        self,
        request_id: int,
        verb: int,
        kind: int,
        flags: int,
        header_size: int,
        deadline_ms: int,
        frame: memoryview,
    ) -> None:
        header, payload = frame[:header_size], frame[header_size:]
        if not self._is_established:
            self._handle_handshake_frame(kind, header, payload)
        elif kind not in _CONTROL_FRAMES:
            if self._transport is not None:
                self._receive(kind, request_id, verb, flags, deadline_ms, header, payload)
        elif kind == FrameKind.PING:
            self.send(FrameKind.PONG, 0, 0, 0, 0, b"", ())
        elif kind == FrameKind.PROOF:
            self._handshake.verify_proof(header)

    @property
    def peer_lacks_key(self) -> bool:
        return self._handshake.peer_lacks_key

    def _renew_proof(self) -> None:
        """Prove the keys that are accepted now, or close the connection if the peer has none."""
        try:
            if self._is_established:
                self._handshake.verify_peer()
        except ProtocolError as error:
            self.abort(error)
            return
        is_sent = self.send(FrameKind.PROOF, 0, 0, 0, 0, self._handshake.own_proof(), ())
        if not is_sent and self._transport is not None:  # the send queue is full
            self._loop.call_later(_PROOF_RETRY_SECONDS, self._renew_proof)

    def _handle_handshake_frame(self, kind: int, header: memoryview, payload: memoryview) -> None:
        if self._error is not None:
            return
        if kind == FrameKind.PROOF:
            self._open(self._handshake.verify_proof(header))
            return
        if kind != FrameKind.HELLO:
            raise ProtocolError("the peer's first frame is not a hello")
        hello, proof = self._handshake.receive_hello(header, payload)
        if proof is None:
            self._open(hello)
        else:
            self.send(FrameKind.PROOF, 0, 0, 0, 0, proof, ())
            if self._handshake.chain is not None and self._transport is not None:
                self._handshake.chain.listeners.add(self._renew_proof)

    def _open(self, hello: Hello) -> None:
        self._is_established = True
        self._frame_size_bytes_max = FRAME_SIZE_BYTES_MAX
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        self._opened(hello)

    def _on_handshake_timeout(self) -> None:
        if not self._is_established:
            self.abort(
                ProtocolError(
                    f"the peer did not complete the handshake within {HANDSHAKE_TIMEOUT_SECONDS} s"
                )
            )
