"""Handles a cluster node's `STATS` request for its counters and health information."""

from collections.abc import Awaitable, Callable, Iterator
from typing import NamedTuple

import msgspec

from ops.build import (
    COMMAND_ROLE,
    DATABASE_ROLE_SUFFIX,
    build_id,
    machine_of_role,
    parse_process_name,
)
from ops.health.node_traffic import NodeTraffic
from ops.store.empty_directories import EmptyDirectoryFinder
from placement.key_chain import KeyChain
from placement.rpc.server import Request, RpcServer
from placement.runtime.clock import Clock
from placement.runtime.tls import check_loaded_certificates
from storage_node.managed_node import ManagedNode
from storage_node.rpc import wire

_GATEWAY_CLIENT_KIND = "gateway"


class _Client(NamedTuple):
    kind: str
    host: str
    build: str
    has_database: bool
    machine: str
    lacks_key: bool


def build_stats_handler(
    node: ManagedNode, own_host: str, run: bytes, clock: Clock, key_chain: KeyChain
) -> Callable[[Request], Awaitable[None]]:
    """Return the `STATS` handler. It also reports on the connected gateways, which are not
    registered anywhere else.
    """
    build, directories, started_at = build_id(), EmptyDirectoryFinder(), clock.monotonic()

    async def handle(request: Request) -> None:
        key_id = key_chain.newest_id
        await node.refresh()  # afterward, the drive processes have that key too
        empty, server = await directories.find(node.reports()), request.connection.server
        clients = {
            (f"{one.kind} at {one.host or own_host}", one)
            for one in _iter_connected_clients(server)
        }
        stats = node.stats()
        traffic = NodeTraffic(
            count_gateway_connections(server),
            clock.monotonic() - started_at,
            stats["oldest_staged_seconds"],
            frozenset(one.machine for _, one in clients if one.kind == _GATEWAY_CLIENT_KIND),
            frozenset(one.machine for _, one in clients if one.kind != _GATEWAY_CLIENT_KIND),
        )
        details = {
            "build": build,
            "run": run.hex(),
            "clients": sorted({(name, one.build) for name, one in clients}),
            "clients_without_database": [name for name, one in clients if not one.has_database],
            "key_id": key_id,
            "clients_without_key": [name for name, one in clients if one.lacks_key],
            "empty_directories": msgspec.to_builtins(empty),
            "certificates": msgspec.to_builtins(check_loaded_certificates()),
            "traffic": msgspec.to_builtins(traffic),
        }
        request.reply(wire.encode({**stats, **details}))

    return handle


def count_gateway_connections(server: RpcServer) -> int:
    return sum(client.kind == _GATEWAY_CLIENT_KIND for client in _iter_connected_clients(server))


def _iter_connected_clients(server: RpcServer) -> Iterator[_Client]:
    """Yield each connected gateway process and keeper."""
    for connection in server.connections:
        role, build = parse_process_name(connection.peer_name)
        if role and role != COMMAND_ROLE:
            kind = "keeper" if role.startswith("keeper") else _GATEWAY_CLIENT_KIND
            host, has_database = connection.protocol.peer_host, role.endswith(DATABASE_ROLE_SUFFIX)
            yield _Client(
                kind,
                host,
                build,
                has_database,
                machine_of_role(role),
                connection.protocol.peer_lacks_key,
            )
