"""Small requests to a node of another machine do not wait for bulk transfers."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from ops.build import COMMAND_ROLE, process_name_for_nodes
from ops.processes.node.stats import count_gateway_connections
from ops.store.clients import node_client_factory
from placement.ids import BlobId, DriveId
from placement.membership.records import NodeRecord
from placement.rpc.handshake import ClusterKey
from placement.rpc.server import RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node.interface import (
    CommitShardRequest,
    GetShardRequest,
    PutShardRequest,
    ShardId,
    ShardOutcome,
    StagedShard,
)
from storage_node.io.files import OsFileLayer
from storage_node.node import Node
from storage_node.rpc import bulk_connection
from storage_node.rpc.client import NodeClient
from storage_node.rpc.server import build_node_rpc_handlers
from tests.support.holding_relay import HoldingRelay
from tests.support.storage.nodes import node_config
from tests.support.waiting import eventually_async

KEY = b"k" * 32
LARGE, SMALL = ShardId(BlobId(b"L" * 16), 0), ShardId(BlobId(b"s" * 16), 0)
DATA = bytes(range(256)) * 1024
BULK_NAME = process_name_for_nodes(COMMAND_ROLE).encode()


@asynccontextmanager
async def relayed_node(folder: Path) -> AsyncIterator[tuple[NodeClient, DriveId, HoldingRelay]]:
    node = await Node.open(node_config(folder), OsFileLayer(), SystemClock(), SystemRandomness())
    server = RpcServer(build_node_rpc_handlers(node), name="node")
    port = await server.listen_tcp("127.0.0.1", 0, ClusterKey(KEY))
    with closing(HoldingRelay(f"http://127.0.0.1:{port}")) as relay:
        address = relay.url.removeprefix("http://")
        record = NodeRecord(name="node", address=address, host="h", zone="", run=b"", started_ms=0)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        client = node_client_factory(KEY, tls, "worker-0", SystemRandomness())(record)
        assert isinstance(client, NodeClient)
        try:
            await eventually_async(lambda: client._rpc.connected, 30)
            yield client, node.reports()[0].drive, relay
            assert count_gateway_connections(server) == 1
        finally:
            await client.close()
            await server.close(drain_seconds=1)
            await node.close()


async def store_large_shard(client: NodeClient, drive: DriveId) -> None:
    (staged,) = await client.open([(drive, LARGE)])
    assert isinstance(staged, StagedShard)
    assert await client.append(staged, [DATA]) is ShardOutcome.DONE
    commit = CommitShardRequest(drive, staged.token, b"envelope", len(DATA))
    assert await client.commit([commit]) == (ShardOutcome.STORED,)


async def read_large_shard(client: NodeClient, drive: DriveId) -> None:
    assert await client.get([GetShardRequest(drive, LARGE, 0, len(DATA))]) == (DATA,)


async def test_small_requests_finish_while_bulk_data_is_held(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk_connection, "FIRST_DIAL_SECONDS", 60.0)
    monkeypatch.setattr("placement.rpc.client.PING_INTERVAL_SECONDS", 600.0)
    async with relayed_node(tmp_path) as (client, drive, relay):
        await store_large_shard(client, drive)
        for transfer in (read_large_shard, store_large_shard):
            with relay.holding(naming=BULK_NAME):
                held = asyncio.create_task(transfer(client, drive))
                await eventually_async(lambda: relay.is_holding, 30)
                put = PutShardRequest(drive, SMALL.blob, 0, b"envelope", 0, 5)
                assert await client.put([put], [b"small"]) == (ShardOutcome.STORED,)
                assert await client.get([GetShardRequest(drive, SMALL, 0, 5)]) == (b"small",)
                assert not held.done()
            await held


async def test_bulk_data_uses_the_main_connection_if_the_second_does_not_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk_connection, "FIRST_DIAL_SECONDS", 0.01)
    async with relayed_node(tmp_path) as (client, drive, relay):
        with relay.holding(naming=BULK_NAME):
            await store_large_shard(client, drive)
            await read_large_shard(client, drive)
