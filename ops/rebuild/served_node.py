"""Serves an in-process node over a private socket, and waits for nodes to load their indexes."""

import asyncio
import os
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from ops.rebuild.restore import Reporter
from placement.errors import PeerUnavailable
from placement.ids import DriveId
from placement.rpc.client import RpcClient
from placement.rpc.server import RpcServer
from storage_node.interface import LOST, DriveCondition, NodeInterface
from storage_node.node import Node
from storage_node.rpc.client import RemoteNodeClient
from storage_node.rpc.server import build_node_rpc_handlers

POLL_SECONDS = 0.2
CONNECT_TIMEOUT_SECONDS = 10.0


@asynccontextmanager
async def serve_node_on_private_socket(node: Node, run: Path) -> AsyncIterator[NodeInterface]:
    """Serve the node on a socket that only this process uses, and yield a client for it."""
    descriptor = os.open(run, os.O_RDONLY | os.O_DIRECTORY)
    # A Unix socket path is limited to 107 bytes, so reach DIR through /proc.
    path = f"/proc/self/fd/{descriptor}/rebuild.sock"
    server = RpcServer({**build_node_rpc_handlers(node)}, name="rebuild")
    try:
        await server.listen_unix(path)
        rpc = await RpcClient.connect(path, name="rebuild", timeout_seconds=CONNECT_TIMEOUT_SECONDS)
        client = RemoteNodeClient(rpc)
        try:
            yield client
        finally:
            await client.close()
            await rpc.close()
    finally:
        await server.close()
        (run / "rebuild.sock").unlink(missing_ok=True)
        os.close(descriptor)


async def wait_for_recovery(nodes: Mapping[str, NodeInterface], notify: Reporter) -> int:
    """Wait until all nodes respond and no drive is recovering, then count readable drives."""
    pending = ""
    while True:
        waits = []
        readable: set[DriveId] = set()
        for name in sorted(nodes):
            try:
                reports = await nodes[name].reports()
            except PeerUnavailable:
                waits.append(name)
                continue
            waits += [r.path for r in reports if r.condition is DriveCondition.RECOVERING]
            readable |= {r.drive for r in reports if r.condition not in LOST}
        if not waits:
            return len(readable)
        if pending != (pending := ", ".join(waits)):
            notify(f"waiting for {pending}")
        await asyncio.sleep(POLL_SECONDS)
