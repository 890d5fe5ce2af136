"""Sends requests straight to a node's drive processes, so that they bypass its main process."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from placement.buffer import Buffer
from placement.errors import ProtocolError
from placement.rpc.client import ChildAddress, Reply, RpcClient
from storage_node.rpc import wire
from storage_node.rpc.bulk_connection import BulkConnection
from storage_node.rpc.splitting import (
    DRIVE_VERBS,
    RequestPart,
    merge_replies,
    opened_shards,
    split_request,
)
from storage_node.rpc.wire import MessageDecoder, NodeVerb

_decode_layout: MessageDecoder[wire.ProcessLayout] = MessageDecoder(wire.ProcessLayout)


class SplitCall(NamedTuple):
    """The parts of a request, and the connection for each."""

    verb: int
    parts: Sequence[RequestPart]
    connections: Sequence[RpcClient]

    async def send(self, timeout_seconds: float, priority: int | None, is_job: bool) -> Reply:
        """Send all parts and return the merged reply. Raises the error of any part that fails.

        If an OPEN fails or is cancelled, its caller never learns the tokens. The shards are then
        aborted when the replies arrive.
        """
        is_open = self.verb == NodeVerb.OPEN
        calls: list[asyncio.Future[Reply]] = []
        try:
            for part, rpc in zip(self.parts, self.connections, strict=True):
                calls.append(
                    rpc.call(
                        self.verb,
                        part.header,
                        part.payload,
                        timeout_seconds=timeout_seconds,
                        priority=priority,
                        is_job=is_job,
                    )
                )
            replies = [await (asyncio.shield(call) if is_open else call) for call in calls]
            return merge_replies(self.verb, self.parts, replies)
        except BaseException:
            for part, rpc, call in zip(self.parts, self.connections, calls, strict=False):
                if is_open:
                    call.add_done_callback(partial(_abort_opened, rpc, part.header))
                elif not call.cancel() and not call.cancelled():
                    call.exception()  # only the first error is reported
            raise


def _abort_opened(rpc: RpcClient, header: Buffer, call: asyncio.Future[Reply]) -> None:
    if not call.cancelled() and call.exception() is None:
        abort_staged_shards(rpc, opened_shards(header, call.result()))


def abort_staged_shards(rpc: RpcClient, shards: wire.AbortMessage) -> None:
    """Discard staged shards without waiting. If the connection breaks, that discards them too."""
    for start in range(0, len(shards), wire.BATCH_COUNT_MAX):
        header = wire.encode(shards[start : start + wire.BATCH_COUNT_MAX])
        rpc.call(NodeVerb.ABORT, header).add_done_callback(asyncio.Future.exception)


class DirectConnections:
    """One client's connections to the drive processes of one node. Each opens on first use.

    They are only a shortcut, because the main process forwards whatever it receives.
    """

    def __init__(self) -> None:
        self.layout: wire.ProcessLayout | None = None
        """None for a node with one process, and until the node has reported its drives."""
        self._connections: dict[tuple[RpcClient, int], BulkConnection] = {}
        self._closing: set[asyncio.Task[None]] = set()

    def update(self, main: RpcClient, encoded_layout: Buffer) -> None:
        """Use the layout from a REPORTS response until the `main` connection breaks."""
        layout = _decode_layout(encoded_layout) if encoded_layout and main.connected else None
        if self.layout is not None and (layout is None or layout.names != self.layout.names):
            self._forget()
        self.layout = layout
        if layout is not None and self._forget not in main.on_disconnect:
            main.on_disconnect.append(self._forget)

    async def plan(
        self, rpc: RpcClient, verb: int, header: Buffer, payload: Sequence[Buffer]
    ) -> SplitCall | None:
        """Split a request for `rpc`, or return None if the main process must receive it."""
        layout = self.layout
        if layout is None or verb not in DRIVE_VERBS:
            return None
        try:
            parts = split_request(
                verb, header, payload, layout.drives.__getitem__, len(layout.names)
            )
        except KeyError, ProtocolError:  # a drive is new, or the node should report the error
            return None
        connections = []
        for part in parts:
            if (direct := self._connections.get((rpc, part.process))) is None:
                dial = partial(
                    rpc.dial_child, ChildAddress(part.process, layout.names[part.process])
                )
                direct = self._connections[rpc, part.process] = BulkConnection(dial)
            chosen = await direct.choose(rpc)
            if chosen is rpc or self.layout is None or self.layout.names != layout.names:
                return None
            connections.append(chosen)
        return SplitCall(verb, parts, connections)

    def _forget(self) -> None:
        self.layout = None
        while self._connections:
            task = asyncio.create_task(self._connections.popitem()[1].close())
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)

    async def close(self) -> None:
        self._forget()
        await asyncio.gather(*self._closing)
