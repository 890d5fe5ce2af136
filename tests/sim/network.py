"""A simulated network with delays, partitions and broken connections.

It replaces the RPC sockets: `Link` has the interface of `RpcClient`, and handlers receive `Call`
objects in place of the RPC server's requests. Messages on one connection arrive in order. If a
connection breaks, the caller does not know whether the call was executed.
"""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any

from placement.buffer import Buffer
from placement.errors import PeerUnavailable
from placement.rpc.client import Reply
from placement.rpc.frames import RemoteError
from storage_node.rpc.wire import NodeVerb
from tests.sim.loop import Process, VirtualLoop

log = logging.getLogger("sim.network")

NOTICE_SECONDS = 4.0
"""Time without a response to pings after which a connection counts as broken."""

Handlers = Mapping[int, Callable[[Any], Awaitable[None] | None]]


class DelayedCall:
    """Holds back the next call with `verb` from process `sender` until `arrive` is called."""

    def __init__(self, verb: int, sender: str) -> None:
        self.verb = verb
        self.sender = sender
        self.arrive: Callable[[], None] | None = None
        """Delivers the call. None until the call has been sent."""


class Network:
    """The reachability and latency between simulated processes."""

    def __init__(self, loop: VirtualLoop) -> None:
        self.loop = loop
        self.servers: dict[str, Server] = {}
        self.cut: set[frozenset[str]] = set()
        self.loss = 0.0
        """Fraction of calls whose connection breaks."""
        self.slow = 0.0
        """Fraction of messages that are delayed by up to a few seconds."""
        self.delayed_calls: list[DelayedCall] = []
        self.bytes_per_second: dict[str, float] = {}
        """The rates of slow links, by the name of the process."""

    def transfer_seconds(self, size_bytes: int, *ends: Process) -> float:
        return size_bytes / min(self.bytes_per_second.get(end.name, math.inf) for end in ends)

    def can_reach(self, one: str, other: str) -> bool:
        return frozenset((one, other)) not in self.cut

    def match_delayed_call(self, verb: int, sender: Process) -> DelayedCall | None:
        """Return the unused `DelayedCall` that matches this call, if there is one."""
        for delayed in self.delayed_calls:
            if delayed.verb == verb and delayed.sender == sender.name and delayed.arrive is None:
                return delayed
        return None

    def delay(self, sender: Process) -> float:
        """Return one message's latency in seconds, drawn from the sender's random stream."""
        if self.slow and sender.random.random() < self.slow:
            return sender.random.uniform(0.0, 2.5)
        return sender.random.uniform(0.0001, 0.003)


class Server:
    """An RPC server that listens on an address until it is closed or its process dies."""

    def __init__(self, network: Network, process: Process, address: str, handlers: Handlers):
        self.network = network
        self.process = process
        self.address = address
        self.handlers = handlers
        self.links: list[Link] = []
        network.servers[address] = self
        process.on_death.append(self._died)

    def close(self) -> None:
        if self.network.servers.get(self.address) is self:
            del self.network.servers[self.address]

    def _died(self) -> None:
        self.close()
        for link in list(self.links):
            link.disconnect("the peer died")


class Connection:
    """The per-connection state of a server's handlers."""

    is_writable = True
    can_send_file = False

    def __init__(self) -> None:
        self.state: dict[str, Any] = {}
        self.on_close: list[Callable[[], None]] = []

    async def wait_until_writable(self) -> None:
        """Return at once, because simulated connections have no send queue."""


class Call:
    """An RPC request, as passed to a handler."""

    def __init__(
        self, connection: Connection, verb: int, header: bytes, payload: bytes, respond: Any
    ):
        self.connection = connection
        self.verb = verb
        self.header = memoryview(header)
        self.payload = memoryview(payload)
        self.priority: int | None = None
        self.is_from_client = True
        self.deadline_ms = 0
        self.on_cancel = None
        self.open = True
        self._respond = respond

    def reply(self, header: Buffer = b"", payload: Sequence[Buffer] = ()) -> None:
        self.open = False
        self._respond(bytes(header), b"".join(payload), None)

    def end(self) -> None:
        self.reply()

    def fail(self, code: int, message: str) -> None:
        self.open = False
        self._respond(b"", b"", RemoteError(code, message))


class Link:
    """A simulated `RpcClient`: a connection to one address that reconnects after it breaks."""

    def __init__(self, network: Network, process: Process, address: str) -> None:
        self._network = network
        self._process = process
        self._address = address
        self._server: Server | None = None
        self._connection = Connection()
        self._waiting: set[asyncio.Future[Any]] = set()
        self._sent_until = 0.0
        self._replied_until = 0.0
        process.on_death.append(lambda: self.disconnect("the client died"))

    def redial(self) -> None:
        """Do nothing, because every call connects."""

    def call(self, verb: int, *arguments: Any, **options: Any) -> Awaitable[Reply]:
        """Start a request. Those that can outlive their caller get a future, as in `RpcClient`."""
        reply = self._exchange(verb, *arguments, **options)
        return asyncio.ensure_future(reply) if verb in (NodeVerb.OPEN, NodeVerb.ABORT) else reply

    async def _exchange(
        self,
        verb: int,
        header: bytes = b"",
        payload: Sequence[Buffer] = (),
        *,
        timeout_seconds: float | None = 30.0,
        priority: int | None = None,
        is_job: bool = False,
    ) -> Reply:
        """Send a request and return the reply. Raise PeerUnavailable or RemoteError on failure."""
        network, process = self._network, self._process
        loop = network.loop
        server = network.servers.get(self._address)
        if server is None:
            await asyncio.sleep(process.random.uniform(0.0002, 0.02))
            raise PeerUnavailable(f"{self._address} refuses connections")
        if server is not self._server:
            self._connection, self._server = Connection(), server
            server.links.append(self)
        pending: asyncio.Future[Any] = loop.create_future()
        self._waiting.add(pending)
        pending.add_done_callback(self._waiting.discard)
        data = b"".join(payload)
        breaks = network.loss and process.random.random() < network.loss
        lost = not network.can_reach(process.name, server.process.name)
        if not lost:
            at = max(loop.time() + network.delay(process), self._sent_until)
            at += network.transfer_seconds(len(data), process, server.process)
            self._sent_until = at
            arguments = (server, self._connection, verb, header, data, priority, is_job, pending)
            delayed = network.match_delayed_call(verb, process)
            if delayed is None:
                loop.call_at(at, self._arrive, *arguments, context=server.process.context)
            else:
                context = server.process.context
                delayed.arrive = lambda: context.run(self._arrive, *arguments)
        timeout = min(timeout_seconds or NOTICE_SECONDS, NOTICE_SECONDS if lost else 60.0)
        if breaks:
            loop.call_later(
                process.random.uniform(0.0, 0.01), self.disconnect, "the connection broke"
            )
        try:
            async with asyncio.timeout(timeout):
                result = await pending
        except TimeoutError:
            raise PeerUnavailable(f"{self._address} does not respond") from None
        if isinstance(result, Exception):
            raise result
        return Reply(memoryview(result[0]), memoryview(result[1]))

    async def stream(self, verb: int, header: bytes) -> AsyncIterator[Reply]:
        """Send a request for a stream without elements, and yield its end as a reply."""
        yield await self.call(verb, header, timeout_seconds=60.0)

    async def close(self) -> None:
        self.disconnect("closed")

    def disconnect(self, why: str) -> None:
        """Break the connection: fail the pending calls, and let the server drop its staged
        state.
        """
        for pending in sorted(self._waiting, key=hash):
            if not pending.done() and self._process.alive:
                pending.set_result(PeerUnavailable(f"{self._address}: {why}"))
        self._waiting.clear()
        server, self._server = self._server, None
        if server is not None:
            if self in server.links:
                server.links.remove(self)
            closing = self._connection.on_close
            if server.process.alive:
                for callback in closing:
                    self._network.loop.call_later(0.05, callback, context=server.process.context)

    def _arrive(
        self,
        server: Server,
        connection: Connection,
        verb: int,
        header: bytes,
        payload: bytes,
        priority: int | None,
        is_job: bool,
        pending: asyncio.Future[Any],
    ) -> None:
        """Pass a request to its handler. This runs in the context of the server's process."""
        network, process = self._network, server.process

        def respond(head: bytes, body: bytes, error: Exception | None) -> None:
            if not process.alive or not network.can_reach(process.name, self._process.name):
                return
            at = max(network.loop.time() + network.delay(process), self._replied_until)
            at += network.transfer_seconds(len(body), process, self._process)
            self._replied_until = at
            result = error if error is not None else (head, body)
            network.loop.call_at(at, _settle, pending, result, context=self._process.context)

        call = Call(connection, verb, header, payload, respond)
        call.priority, call.is_from_client = priority, priority is None and not is_job
        working = server.handlers[verb](call)
        if working is not None:
            process.start(_run_handler(working, call))


async def _run_handler(working: Awaitable[None], call: Call) -> None:
    try:
        await working
    except Exception as error:  # the real RPC server also replies with an error
        log.exception("a handler of verb %d failed", call.verb)
        if call.open:
            call.fail(1, f"internal error: {error!r}")


def _settle(pending: asyncio.Future[Any], result: object) -> None:
    if not pending.done():
        pending.set_result(result)
