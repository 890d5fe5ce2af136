"""The directory of nodes as they register, leave and move."""

import asyncio
import ssl

import msgspec
import pytest

from gateway.blobs.topology import Topology
from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, encode
from ops.store.clients import node_client_factory
from placement.cluster_map import ClusterMap, MapDrive
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId, Epoch, Slot
from placement.membership.records import DriveRecord, NodeRecord
from placement.membership.registrar import NodeRegistrar
from placement.membership.view import MembershipView
from placement.metastore.interface import Put, Txn
from placement.rpc.handshake import ClusterKey
from placement.rpc.server import RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.schemes import Scheme
from storage_node.interface import NodeInterface
from storage_node.rpc.node_directory import NodeDirectory
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.memory_node import MemoryNode
from tests.support.local_cluster import free_ports
from tests.support.waiting import eventually_async

IDS = [DriveId(bytes([i + 1]) * 16) for i in range(3)]
BLOB = BlobId(bytes(16))


def node(name: str, *, tls: bool = False) -> NodeRecord:
    return NodeRecord(name=name, address=name, host=name, zone="z", run=b"r", started_ms=0, tls=tls)


def drive(drive_id: DriveId, name: str) -> DriveRecord:
    return DriveRecord(
        drive=drive_id,
        node=name,
        address=name,
        host=name,
        zone="z",
        path="/d",
        condition="up",
        capacity_bytes=1,
    )


class Rig:
    """Three nodes with one drive each."""

    async def open(self) -> Rig:
        self.clock = SystemClock()
        self.metastore = MemoryMetastore(self.clock)
        self.ports = {f"n{i}": MemoryNode([IDS[i]]) for i in range(3)}
        self.registrars: dict[str, NodeRegistrar] = {}
        for i, name in enumerate(self.ports):
            await self.register(name, [IDS[i]])
        cluster = ClusterMap(
            Epoch(1),
            tuple(MapDrive(Slot(i), IDS[i], f"n{i}", f"n{i}", "z") for i in range(3)),
            Scheme(2, 1),
        )
        await self.put_map(cluster)
        self.view = MembershipView(self.metastore, self.clock)
        await self.view.start()
        self.connected: list[str] = []

        def connect(record: NodeRecord) -> NodeInterface:
            self.connected.append(record.name)
            return self.ports[record.name]

        self.nodes = NodeDirectory(self.view, connect)
        self.topology = Topology(self.nodes, self.metastore, self.clock, view=self.view)
        await self.topology.start()
        return self

    async def register(self, name: str, drives: list[DriveId], *, tls: bool = False) -> None:
        self.registrars[name] = NodeRegistrar(self.metastore, node(name, tls=tls), self.clock)
        await self.registrars[name].start([drive(one, name) for one in drives])

    async def put_map(self, cluster: ClusterMap) -> None:
        await self.metastore.txn(
            Txn(
                (),
                (
                    Put(keys.map_epoch_key(cluster.epoch), cluster.encode()),
                    Put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=cluster.epoch))),
                ),
            )
        )

    async def close(self) -> None:
        await self.topology.close()
        await self.nodes.close()
        await self.view.close()
        for registrar in self.registrars.values():
            await registrar.close()


async def test_a_drive_takes_writes_only_while_its_node_is_registered() -> None:
    rig = await Rig().open()
    assert rig.topology.health.writable == {0, 1, 2}
    await rig.registrars["n1"].close()
    await eventually_async(lambda: rig.topology.health.writable == {0, 2}, 10)
    # An unregistered node is still readable, because all leases can be lost at once.
    assert set(rig.nodes) == {"n0", "n1", "n2"}
    assert set(rig.nodes.live) == {"n0", "n2"}
    assert [d.shard for d in (await rig.nodes["n1"].locate([BLOB]))[0]] == []
    await rig.register("n1", [IDS[1]])
    await eventually_async(lambda: rig.topology.health.writable == {0, 1, 2}, 10)
    assert rig.connected == ["n0", "n1", "n2"]
    await rig.close()


async def test_node_that_enables_tls_is_reconnected() -> None:
    rig = await Rig().open()
    await rig.registrars["n1"].close()
    await rig.register("n1", [IDS[1]], tls=True)
    await eventually_async(lambda: rig.connected == ["n0", "n1", "n2", "n1"], 10)
    await eventually_async(lambda: rig.topology.health.writable == {0, 1, 2}, 10)
    await rig.close()


async def test_requests_for_a_moved_drive_go_to_its_new_node() -> None:
    rig = await Rig().open()
    await rig.registrars["n1"].close()
    rig.ports["n2"].drives[IDS[1]] = rig.ports["n1"].drives.pop(IDS[1])
    rig.registrars["n2"].update([drive(IDS[2], "n2"), drive(IDS[1], "n2")])
    await eventually_async(
        lambda: rig.topology.health.writable == {0, 2} or 1 in rig.topology.health.writable, 10
    )
    await eventually_async(
        lambda: {d.drive_id: d.node for d in rig.topology.write_order(BLOB)}[IDS[1]] == "n2", 10
    )
    await rig.topology.health.poll()
    assert rig.topology.health.writable == {0, 1, 2}
    assert {d.node for d in rig.topology.map.drives} == {"n0", "n2"}
    await rig.close()


async def test_unregistered_node_is_unreachable() -> None:
    rig = await Rig().open()
    absent = rig.nodes["n9"]
    assert "n9" not in rig.nodes
    for call in (absent.reports(), absent.locate([BLOB]), absent.damaged(1)):
        with pytest.raises(PeerUnavailable, match="n9 is not registered"):
            await call
    await rig.close()


async def test_a_node_that_hangs_does_not_hold_up_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("gateway.blobs.drives.health.POLL_TIMEOUT_SECONDS", 0.2)
    rig = await Rig().open()

    async def hangs() -> tuple[()]:
        await asyncio.Event().wait()
        return ()

    rig.ports["n0"].reports = hangs  # type: ignore[method-assign]
    rig.topology.health.record_unreachable("n2")
    assert rig.topology.health.writable == {0, 1}
    await rig.topology.health.poll()
    assert rig.topology.health.writable == {1, 2}
    await rig.close()


async def test_a_reconnected_node_is_used_before_the_next_poll(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("gateway.blobs.drives.health.pause_until_tick", lambda *_: 3600)
    rig = await Rig().open()
    rig.topology.health.record_unreachable("n2")
    rig.topology.health.record_connected("n2")
    for _ in range(100):
        await asyncio.sleep(0)
    assert rig.topology.health.writable == {0, 1, 2}
    await rig.close()


async def test_a_node_that_registers_again_is_dialed_at_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("placement.rpc.client._BACKOFF_SECONDS_MIN", 3600)
    caplog.set_level("DEBUG", "ostraka")
    clock, key, (port,) = SystemClock(), b"k" * 32, free_ports(1)
    metastore = MemoryMetastore(clock)
    view = MembershipView(metastore, clock)
    await view.start()
    connected: list[str] = []
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    connect = node_client_factory(key, tls, "w", SystemRandomness(), on_connect=connected.append)
    nodes = NodeDirectory(view, connect)
    record = msgspec.structs.replace(node("n"), address=f"127.0.0.1:{port}")
    before, after = (NodeRegistrar(metastore, record, clock) for _ in range(2))
    await before.start([])
    await eventually_async(lambda: "cannot connect" in caplog.text, 10)
    await before.close()

    server = RpcServer({}, name="n")
    await server.listen_tcp("127.0.0.1", port, ClusterKey(key))
    await after.start([])
    await eventually_async(lambda: connected == ["n"], 10)
    for close in (nodes.close, view.close, after.close):
        await close()
    await server.close(drain_seconds=1)


async def test_a_changed_map_is_followed() -> None:
    rig = await Rig().open()
    before = rig.topology.map_revision
    old = rig.topology.map
    await rig.put_map(ClusterMap(Epoch(2), old.drives[:2], Scheme(1, 1), open_epochs=(Epoch(1),)))
    await eventually_async(lambda: rig.topology.map.epoch == 2, 10)
    assert rig.topology.map_revision > before
    assert [len(order) for order in rig.topology.candidate_drives_per_map(BLOB)] == [2, 3]
    await rig.close()
