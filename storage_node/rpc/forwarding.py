"""Forwards requests from a node's main process to its drive processes.

This serves clients of earlier releases, and those whose direct connections are not open.
"""

from collections.abc import Collection, Mapping, Sequence
from functools import partial

from placement.errors import PeerUnavailable, ProtocolError
from placement.ids import DriveId
from placement.rpc.client import Reply, RpcClient
from placement.rpc.server import Connection, Handler, Request
from storage_node.rpc.client import BACKGROUND_TIMEOUT_SECONDS
from storage_node.rpc.direct_connections import SplitCall, abort_staged_shards
from storage_node.rpc.send_window import SendWindow
from storage_node.rpc.splitting import (
    DRIVE_VERBS,
    ProcessOf,
    closed_shards,
    opened_shards,
    split_request,
)
from storage_node.rpc.wire import MessageDecoder, NodeErrorCode, NodeVerb

_decode_append: MessageDecoder[tuple[DriveId, int]] = MessageDecoder(tuple[DriveId, int])


class RequestForwarder:
    """Answers each of the `DRIVE_VERBS` by calling the drive processes."""

    def __init__(
        self,
        process_of: ProcessOf,
        foreground: Sequence[RpcClient],
        background: Sequence[RpcClient],
    ) -> None:
        """Background requests wait long, so they must not fill the connections that clients need."""
        self._process_of = process_of
        self._foreground = foreground
        self._background = background
        self._windows = {rpc: SendWindow() for rpc in (*foreground, *background)}
        self._staged: dict[Connection, set[tuple[bytes, int]]] = {}

    def handlers(self) -> Mapping[int, Handler]:
        return dict.fromkeys(DRIVE_VERBS, self._forward)

    async def _forward(self, request: Request) -> None:
        verb, header = request.verb, request.header
        processes = self._foreground if request.priority is None else self._background
        try:
            parts = split_request(verb, header, [request.payload], self._process_of, len(processes))
            call = SplitCall(verb, parts, [processes[part.process] for part in parts])
            reply = await self._send(call, request)
        except (ProtocolError, ValueError) as error:
            request.fail(NodeErrorCode.BAD_REQUEST, str(error))
            return
        except PeerUnavailable as error:
            request.fail(NodeErrorCode.BUSY, str(error))
            return
        if verb == NodeVerb.OPEN:
            self._staged_by(request.connection).update(opened_shards(header, reply))
        elif verb in (NodeVerb.COMMIT, NodeVerb.ABORT):
            self._staged_by(request.connection).difference_update(closed_shards(header))
        elif reply.payload:
            await request.connection.wait_until_writable()
        request.reply(reply.header, [reply.payload])

    async def _send(self, call: SplitCall, request: Request) -> Reply:
        """Send a call over connections that all clients share, and that never close."""
        seconds = request.deadline_ms / 1000 or BACKGROUND_TIMEOUT_SECONDS
        send = partial(call.send, seconds, request.priority, request.is_job)
        if call.verb == NodeVerb.APPEND:
            drive, _ = _decode_append(request.header)
            async with self._windows[call.connections[0]].reserve(drive, request.size_bytes):
                return await send()
        return await send()

    def _staged_by(self, connection: Connection) -> set[tuple[bytes, int]]:
        """Return a connection's staged shards, which are aborted when it closes."""
        if connection not in self._staged:
            self._staged[connection] = set()
            connection.on_close.append(lambda: self._abort_staged(self._staged.pop(connection)))
        return self._staged[connection]

    def _abort_staged(self, staged: Collection[tuple[bytes, int]]) -> None:
        for number, rpc in enumerate(self._foreground):
            abort_staged_shards(rpc, [one for one in staged if self._process_of(one[0]) == number])
