"""Handles a cluster node's `STATS` request for its counters and health information."""

from collections.abc import Awaitable, Callable

import msgspec

from ops.build import build_id, parse_process_name
from ops.store.empty_directories import EmptyDirectoryFinder
from placement.rpc.server import Request
from storage_node.node import Node
from storage_node.rpc import wire

_COMMAND_ROLE = "admin"
"""The role of `ostraka admin` commands, which are not part of the cluster."""


def build_stats_handler(node: Node, own_host: str) -> Callable[[Request], Awaitable[None]]:
    """Return the `STATS` handler. It also reports the builds of connected gateways, which are not
    registered anywhere else.
    """
    build, directories = build_id(), EmptyDirectoryFinder()

    async def handle(request: Request) -> None:
        empty = await directories.find(node.reports())
        clients = set()
        for connection in request.connection.server.connections:
            role, client_build = parse_process_name(connection.peer_name)
            if role and role != _COMMAND_ROLE:
                kind = "keeper" if role.startswith("keeper") else "gateway"
                host = connection.protocol.peer_host or own_host
                clients.add((f"{kind} at {host}", client_build))
        details = {
            "build": build,
            "clients": sorted(clients),
            "empty_directories": msgspec.to_builtins(empty),
        }
        request.reply(wire.encode({**node.stats(), **details}))

    return handle
