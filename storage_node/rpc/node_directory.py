"""Keeps a client for each node of a cluster as nodes register and leave.

A node whose lease has expired stays in `NodeDirectory` but not in `NodeDirectory.live`. It may
still respond, because all leases can expire at once while every node is healthy. An unknown name
yields a client whose calls all fail.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import suppress

from placement.buffer import Buffer
from placement.errors import PeerUnavailable
from placement.membership.records import NodeRecord
from placement.membership.view import MembershipView
from placement.rpc.client import Reply
from storage_node.interface import NodeInterface
from storage_node.rpc.bulk_connection import BulkConnection
from storage_node.rpc.client import NodeClient
from storage_node.rpc.send_window import SendWindow
from storage_node.rpc.wire import NodeVerb

UNREGISTERED_CLIENTS_MAX = 256
"""The most clients that are kept for nodes that are no longer registered."""

Connect = Callable[[NodeRecord], NodeInterface]
"""A function that creates a client for a node. The client connects on demand."""

_ConnectionKey = tuple[str, str, bool, bool]
"""A node's address, IP and TLS settings. A change requires a new client."""


class UnregisteredNode(NodeClient):
    """A client for a node that is not registered. Every call raises PeerUnavailable."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._bulk = self._plain = None
        self._window = SendWindow()

    async def _call(
        self,
        verb: NodeVerb,
        header: bytes,
        payload: Sequence[Buffer] = (),
        *,
        background: bool = False,
        timeout_seconds: float = 0.0,
        over: BulkConnection | None = None,
    ) -> Reply:
        raise PeerUnavailable(f"node {self._name} is not registered")

    def watch_health(self) -> AsyncIterator[None]:
        raise PeerUnavailable(f"node {self._name} is not registered")

    def redial(self) -> None: ...

    async def close(self) -> None: ...


class NodeDirectory(Mapping[str, NodeInterface]):
    """Maps the names of known nodes to clients. Iteration is safe while nodes join and leave."""

    def __init__(self, view: MembershipView, connect: Connect) -> None:
        self._view = view
        self._connect = connect
        self._clients: dict[str, tuple[_ConnectionKey, NodeInterface]] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self.live = _LiveNodes(self, view)
        """The clients of the nodes that hold a live lease."""
        view.changed.append(self._update_clients)
        self._update_clients()

    def __getitem__(self, name: str) -> NodeInterface:
        entry = self._clients.get(name)
        return UnregisteredNode(name) if entry is None else entry[1]

    def __iter__(self) -> Iterator[str]:
        return iter(tuple(self._clients))

    def __len__(self) -> int:
        return len(self._clients)

    def __contains__(self, name: object) -> bool:
        return name in self._clients

    async def close(self) -> None:
        with suppress(ValueError):
            self._view.changed.remove(self._update_clients)
        clients, self._clients = self._clients, {}
        for _, client in clients.values():
            await client.close()
        if self._closing:
            await asyncio.wait(self._closing)

    def _update_clients(self) -> None:
        for name, record in self._view.nodes.items():
            entry = self._clients.get(name)
            key = (record.address, record.ip, record.tls, record.plain_shard_transfers)
            if entry is None or entry[0] != key:
                self._drop_node_client(name)
                self._clients[name] = (key, self._connect(record))
            else:
                entry[1].redial()  # a restarted node must be in use by the time status says `ok`
        unregistered = [name for name in self._clients if name not in self._view.nodes]
        for name in unregistered[: max(len(unregistered) - UNREGISTERED_CLIENTS_MAX, 0)]:
            self._drop_node_client(name)

    def _drop_node_client(self, name: str) -> None:
        entry = self._clients.pop(name, None)
        if entry is not None:
            task = asyncio.get_running_loop().create_task(entry[1].close())
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)


class _LiveNodes(Mapping[str, NodeInterface]):
    """A view of a `NodeDirectory` that lists only the nodes with a live lease."""

    def __init__(self, directory: NodeDirectory, view: MembershipView) -> None:
        self._directory = directory
        self._view = view

    def __getitem__(self, name: str) -> NodeInterface:
        return self._directory[name]

    def __iter__(self) -> Iterator[str]:
        return iter(tuple(self._view.nodes))

    def __len__(self) -> int:
        return len(self._view.nodes)

    def __contains__(self, name: object) -> bool:
        return name in self._view.nodes
