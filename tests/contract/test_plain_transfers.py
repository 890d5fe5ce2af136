"""A node with plain shard transfers exposes the data of objects to the network, and nothing else."""

import asyncio
import os
import shutil
import socket
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace

import pytest
import uvloop

from ops.store.clients import node_client_factory
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from placement.membership.records import NodeRecord
from placement.rpc import frame_streams
from placement.rpc.client import RpcClient
from placement.rpc.handshake import ClusterKey, TcpEndpoint
from placement.rpc.server import RpcServer
from placement.runtime import system_calls
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.tls import TlsFiles, client_context, server_context
from storage_node.formats.layout import shard_file_path
from storage_node.interface import (
    SNAPSHOT_ID_SUFFIX,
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
from storage_node.rpc.wire import PLAIN_VERBS
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.storage.nodes import node_config
from tests.support.waiting import eventually_async

KEY, HOST = b"k" * 32, "127.0.0.1"
SHARD = ShardId(BlobId(b"L" * 16), 0)
SNAPSHOT = ShardId(BlobId(b"12345678" + SNAPSHOT_ID_SUFFIX), 0)
ENVELOPE = b"the key and the record of an object"
DATA = os.urandom(7 << 20)
STEP = 512 << 10


@pytest.fixture(autouse=True)
def patient_dialing(monkeypatch):
    monkeypatch.setattr(bulk_connection, "FIRST_DIAL_SECONDS", 60.0)


@dataclass
class Setup:
    node: Node
    server: RpcServer
    client: NodeClient
    drive: DriveId
    endpoint: TcpEndpoint
    traffic: list[bytearray]

    async def store(self, shard, data):
        (staged,) = await self.client.open([(self.drive, shard)])
        assert isinstance(staged, StagedShard)
        assert await self.client.append(staged, [data]) is ShardOutcome.DONE
        commit = CommitShardRequest(self.drive, staged.token, ENVELOPE, len(data))
        assert await self.client.commit([commit]) == (ShardOutcome.STORED,)

    async def read(self, shard, offset=0, length=STEP):
        return (await self.client.get([GetShardRequest(self.drive, shard, offset, length)]))[0]

    def count_unencrypted(self, data):
        """Return how often these bytes crossed the network unencrypted."""
        return sum(stream.count(data[:32]) for stream in self.traffic)


@asynccontextmanager
async def recorded_node(folder, *, is_plain=True):
    """Run a node with TLS, and a client whose traffic passes through a recording relay."""
    certificate, key = map(str, certificate_for_loopback(folder))
    node = await Node.open(node_config(folder), OsFileLayer(), SystemClock(), SystemRandomness())
    server = RpcServer(build_node_rpc_handlers(node), name="node")
    verbs = PLAIN_VERBS if is_plain else ()
    port = await server.listen_tcp(
        HOST, 0, ClusterKey(KEY), server_context(certificate, key), verbs
    )
    traffic = []

    async def copy(reader, writer):
        traffic.append(stream := bytearray())
        with suppress(OSError):
            while data := await reader.read(1 << 20):
                stream += data
                writer.write(data)
        writer.close()

    async def relay(reader, writer):
        back, onward = await asyncio.open_connection(HOST, port)
        await asyncio.gather(copy(reader, onward), copy(back, writer))

    listener = await asyncio.start_server(relay, HOST, 0)
    record = NodeRecord(
        name="node",
        address=f"{HOST}:{listener.sockets[0].getsockname()[1]}",
        host="h",
        zone="",
        run=b"",
        started_ms=0,
        tls=True,
        plain_shard_transfers=is_plain,
    )
    tls = client_context(TlsFiles(certificate))
    client = node_client_factory(KEY, tls, "worker-0", SystemRandomness())(record)
    assert isinstance(client, NodeClient)
    try:
        await eventually_async(lambda: client._rpc.connected, 30)
        endpoint = TcpEndpoint(HOST, port, ClusterKey(KEY), tls)
        yield Setup(node, server, client, node.reports()[0].drive, endpoint, traffic)
    finally:
        await client.close()
        await server.close(drain_seconds=1)
        listener.close()
        await node.close()


@pytest.mark.parametrize("is_plain", [True, False])
def test_only_the_data_of_objects_is_visible_and_only_if_chosen(tmp_path, is_plain):
    async def run():
        async with recorded_node(tmp_path, is_plain=is_plain) as setup:
            data, metadata = DATA[:STEP], DATA[-STEP:]
            for shard, body in ((SHARD, data), (SNAPSHOT, metadata)):
                await setup.store(shard, body)
                assert await setup.read(shard) == body
            put = PutShardRequest(setup.drive, BlobId(b"m" * 16), 0, ENVELOPE, 0, 128 << 10)
            assert await setup.client.put([put], [metadata]) == (ShardOutcome.STORED,)
            assert setup.count_unencrypted(data) == (2 if is_plain else 0)
            assert setup.count_unencrypted(metadata) == setup.count_unencrypted(ENVELOPE) == 0

    uvloop.run(run())


def test_a_plain_connection_cannot_delete(tmp_path):
    async def run():
        async with recorded_node(tmp_path) as setup:
            await setup.store(SHARD, DATA[:STEP])
            rpc = await RpcClient.connect(
                setup.endpoint.without_tls(), name="x", timeout_seconds=30
            )
            with pytest.raises(PeerUnavailable, match="requires TLS"):
                await NodeClient(rpc).delete([(setup.drive, SHARD)])
            await rpc.close()
            assert await setup.read(SHARD) == DATA[:STEP]

    uvloop.run(run())


def test_the_handshakes_of_plain_and_encrypted_connections_are_not_interchangeable(tmp_path):
    """Otherwise a relay could turn a gateway's plain connection into one that may delete."""

    async def assert_rejected(endpoint):
        rpc = RpcClient.dial(endpoint, name="x")
        await eventually_async(lambda: "cluster key" in rpc._last_failure, 30)
        assert not rpc.connected
        await rpc.close()

    async def run():
        async with recorded_node(tmp_path) as setup:
            secure, plain = setup.endpoint, setup.endpoint.without_tls()
            await assert_rejected(replace(plain, tls=secure.tls))
            await assert_rejected(replace(secure, tls=None))

    uvloop.run(run())


def test_a_silent_connection_is_closed(tmp_path, monkeypatch):
    async def run():
        async with recorded_node(tmp_path) as setup:
            monkeypatch.setattr("placement.rpc.tls_detection.HANDSHAKE_TIMEOUT_SECONDS", 0.05)
            reader, writer = await asyncio.open_connection(HOST, setup.endpoint.port)
            writer.write(b"\x16")
            with suppress(ConnectionResetError):
                assert await reader.read() == b""
            writer.close()

    uvloop.run(run())


@pytest.mark.parametrize("system", ["ordinary", "small socket buffer", "no sendfile"])
def test_cached_shards_are_sent_from_the_page_cache(tmp_path, monkeypatch, system):
    sent = []

    def send_file_range(connection, prefix, part):
        sent.append(system_calls.send_file_range(connection, prefix, part) - len(prefix))
        return sent[-1] + len(prefix)

    monkeypatch.setattr(frame_streams, "send_file_range", send_file_range)
    if system == "no sendfile":
        monkeypatch.delattr(os, "sendfile")

    async def run():
        async with recorded_node(tmp_path) as setup:
            await setup.store(SHARD, DATA)
            assert await setup.read(SHARD, 0, len(DATA)) == DATA  # from the disk
            assert not sent
            for connection in setup.server.connections if system == "small socket buffer" else ():
                peer = connection.protocol._transport.get_extra_info("socket")
                peer.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 << 10)
            assert await setup.read(SHARD, len(DATA) - 200_001) == DATA[-200_001:]
            assert await setup.read(SHARD, len(DATA) + 1) == b""
            starts = range(3, len(DATA), STEP)
            parts = await asyncio.gather(*(setup.read(SHARD, start) for start in starts))
            assert b"".join(parts) == DATA[3:]

    uvloop.run(run())
    assert sent
    assert any(sent) == (system != "no sendfile")
    assert system != "small socket buffer" or any(0 < count < STEP for count in sent[1:])


def test_a_file_with_another_footer_is_not_sent(tmp_path):
    async def run():
        async with recorded_node(tmp_path) as setup:
            other = ShardId(BlobId(b"o" * 16), 0)
            for shard, body in ((SHARD, DATA[:STEP]), (other, DATA[-STEP:])):
                await setup.store(shard, body)
                assert await setup.read(shard) == body
            root = setup.node.drives[setup.drive].root
            shutil.copyfile(shard_file_path(root, other), shard_file_path(root, SHARD))
            assert await setup.read(SHARD) is ShardOutcome.DAMAGED

    uvloop.run(run())
