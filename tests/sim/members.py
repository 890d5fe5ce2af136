"""Builds the simulated node, gateway and keeper from the production code."""

import asyncio
import logging
from typing import Any

from gateway.app import Gateway
from gateway.blobs.topology import Topology
from gateway.context import Context
from gateway.domain.storage.new_key_prediction import NewKeyPrediction
from gateway.http.message import HttpRequest
from gateway.metrics import RequestCounts
from gateway.operations.registry import OPERATIONS
from gateway.s3.authentication import SignatureClaim
from gateway.s3.message import Principal, S3Request
from gateway.s3.signature import UNSIGNED_PAYLOAD, VerifiedSignature
from ops.keeper.speeds import monitor as speeds
from ops.processes.keeper_command import ClusterJobs
from ops.processes.node.drives import UNASSIGNED_SLOT
from ops.processes.node.process import _drive_records, _publish_drives_until
from ops.store.clients import (
    Clients,
    ClusterMembership,
    _build_clients,
    _wait_for_nodes,
)
from ops.store.metadata_wait import wait_for_metadata
from placement.errors import MetastoreUnavailable
from placement.key_chain import KeyChain
from placement.membership.leadership import Leadership
from placement.membership.records import NodeRecord, join_cluster
from placement.membership.registrar import NodeRegistrar
from placement.membership.view import MembershipView
from placement.runtime.cpu_pressure import no_cpu_pressure
from storage_node.drive.supervisor import DriveConfig, NodeConfig
from storage_node.formats.identity import read_identity
from storage_node.rpc.client import RemoteNodeClient
from storage_node.rpc.node_directory import NodeDirectory
from storage_node.rpc.server import build_node_rpc_handlers
from tests.sim.disks import DelayedFlusher, DelayedOffload, Disk, MountedFiles
from tests.sim.etcd import Etcd, EtcdClient
from tests.sim.ledger import Ledger, WatchedNode
from tests.sim.loop import Process
from tests.sim.network import Link, Network, Server

CLUSTER_KEY = b"k" * 32
OWNER = Principal(
    account_id="000000000001", canonical_id="c" * 64, name="sim", email="", access_key="AK"
)
SEGMENT_SIZE_BYTES = 64 << 10
PREWRITE_SIZE_BYTES = 32 << 10

log = logging.getLogger("sim.members")


async def retry_while_unavailable(work: Any, pause_seconds: float = 0.5) -> Any:
    """Call `work` and return its result, retrying while the metadata store is unavailable."""
    while True:
        try:
            return await work()
        except MetastoreUnavailable:
            await asyncio.sleep(pause_seconds)


class SimNode:
    """One run of a node process, on the disks that are mounted on its host."""

    def __init__(
        self,
        process: Process,
        network: Network,
        etcd: Etcd,
        disks: dict[str, Disk],
        *,
        host: str,
        boot_id: str,
        record_run: bytes,
        ledger: Ledger,
        zone: str = "",
        machine: str = "",
    ) -> None:
        self.process = process
        self.host = host
        self._zone, self._machine = zone, machine
        self.files = MountedFiles(process, dict(disks))
        self.node: WatchedNode | None = None
        self._ledger = ledger
        self._network = network
        self._etcd = etcd
        self._boot_id = boot_id
        self._run = record_run
        self._stop = asyncio.Event()
        self._dead = False
        self.open_errors: list[str] = []
        self.ended = process.start(self._live())
        self.ready = process.loop.create_future()

    async def _live(self) -> None:
        process = self.process
        membership = EtcdClient(self._etcd.membership, process)
        cluster = await retry_while_unavailable(
            lambda: join_cluster(membership, CLUSTER_KEY, process)
        )
        node = await self._open_with_retries(cluster.cluster_id, cluster.incarnation)
        self.node = node
        server = Server(self._network, process, self.host, build_node_rpc_handlers(node))
        record = NodeRecord(
            name=self.host,
            address=self.host,
            host=self.host,
            zone=self._zone,
            machine=self._machine,
            run=self._run,
            started_ms=process.now_ms(),
        )
        registrar = NodeRegistrar(membership, record, process)
        await wait_for_metadata(lambda: registrar.start(_drive_records(record, node.reports(), {})))
        if not self.ready.done():
            self.ready.set_result(None)
        stopping = asyncio.create_task(self._stop.wait())
        await _publish_drives_until(stopping, registrar, record, node)
        await registrar.close()
        server.close()
        await node.close()

    async def _open_with_retries(self, cluster_id: bytes, incarnation: int) -> WatchedNode:
        """Open the node, retrying after drive errors as a process supervisor would."""
        while True:
            try:
                return await self._open(cluster_id, incarnation)
            except OSError as error:
                self.open_errors.append(str(error))
                await asyncio.sleep(1.0)

    async def _open(self, cluster_id: bytes, incarnation: int) -> WatchedNode:
        drives = []
        for name in sorted(self.files.disks):
            path = f"/{name}"
            identity = read_identity(self.files, path)
            slot = UNASSIGNED_SLOT if identity is None else identity.slot
            expected = None if identity is None else identity.drive
            drives.append(DriveConfig(slot, path, may_adopt=False, expected=expected))
        config = NodeConfig(
            cluster_id,
            incarnation,
            tuple(drives),
            segment_size_bytes=SEGMENT_SIZE_BYTES,
            prewrite_size_bytes=PREWRITE_SIZE_BYTES,
            reserve_file_size_bytes=8 << 10,
        )
        node = await WatchedNode.open(
            config,
            self.files,
            self.process,
            self.process,
            flusher=DelayedFlusher(self.files, self.process),
            offload=DelayedOffload(self.process),
            boot_id=self._boot_id,
            cpu_pressure=no_cpu_pressure,
        )
        assert isinstance(node, WatchedNode)
        node.ledger = self._ledger
        return node

    async def shut_down(self) -> None:
        """Shut the node down cleanly, as on SIGTERM."""
        self._stop.set()
        await asyncio.wait([self.ended])

    def kill(self, *, power: bool, loses_all: bool = False) -> None:
        """Kill the node. With `power`, its disks also lose unflushed data."""
        if self._dead:
            return
        self._dead = True
        self.process.kill()
        if self.node is not None:
            for slot in self.node._supervisor._drive_slots:
                if slot.drive is not None:
                    slot.drive.index.abandon()
        for disk in self.files.disks.values():
            if power:
                disk.lose_power(loses_all=loses_all)
            else:
                disk.forget_descriptors()


async def connect(
    process: Process, network: Network, etcd: Etcd, *, background: bool = False
) -> Clients:
    """Connect to the cluster like `ops.store.clients.connect_cluster`, over the simulated
    network.
    """
    metastore = EtcdClient(etcd, process)
    membership = metastore if etcd.membership is etcd else EtcdClient(etcd.membership, process)
    record = await retry_while_unavailable(lambda: join_cluster(membership, CLUSTER_KEY, process))
    view = MembershipView(membership, process)
    await wait_for_metadata(view.start, patient=True)

    def dial(node: NodeRecord) -> RemoteNodeClient:
        client = RemoteNodeClient(Link(network, process, node.address))  # type: ignore[arg-type]
        client.background = background
        return client

    nodes = NodeDirectory(view, dial)
    topology = Topology(nodes, metastore, process, view=view)
    await wait_for_metadata(topology.start, patient=True)
    await _wait_for_nodes(topology, view)
    return _build_clients(
        KeyChain(CLUSTER_KEY),
        2,
        clock=process,
        randomness=process,
        metastore=metastore,
        membership=membership,
        nodes=nodes,
        live_nodes=nodes.live,
        topology=topology,
        member=ClusterMembership(record, view),
        closers=[nodes.close, view.close, metastore.close],
    )


class _UnauthenticatedGateway(Gateway):
    """A gateway that skips signature checks and treats every caller as the owner."""

    def _authenticate(
        self, request: S3Request, http: HttpRequest
    ) -> VerifiedSignature | SignatureClaim | None:
        http.access_key = OWNER.access_key
        request.principal = OWNER
        return VerifiedSignature(UNSIGNED_PAYLOAD)


class SimGateway:
    """One run of a gateway worker process."""

    def __init__(
        self, process: Process, network: Network, etcd: Etcd, *, assumes_new_keys: bool = False
    ) -> None:
        self.process = process
        self.app: Gateway | None = None
        self.clients: Clients | None = None
        self.cut_bodies: list[str] = []
        self.counts = RequestCounts(instance=b"g" * 8)
        self._network, self._etcd, self._assumes_new_keys = network, etcd, assumes_new_keys
        self.ready = process.start(self._live())

    async def _live(self) -> None:
        self.clients = clients = await connect(self.process, self._network, self._etcd)
        if self._assumes_new_keys:
            clients.metadata.new_key_prediction = NewKeyPrediction(threshold=0)
        context = Context(
            metadata=clients.metadata,
            objects=clients.objects,
            clock=clients.clock,
            randomness=clients.randomness,
            region="us-east-1",
        )
        self.app = _UnauthenticatedGateway(context, OPERATIONS, domains=(), counts=self.counts)


class SimKeeper:
    """One run of a keeper process."""

    def __init__(
        self,
        process: Process,
        network: Network,
        etcd: Etcd,
        *,
        grace_seconds: float,
        sweep_seconds: float,
    ) -> None:
        self.process = process
        self.jobs: ClusterJobs | None = None
        self._network, self._etcd, self._grace_seconds = network, etcd, grace_seconds
        self._sweep_seconds = sweep_seconds
        process.start(self._live())

    async def _live(self) -> None:
        clients = await connect(self.process, self._network, self._etcd, background=True)
        leadership = Leadership(clients.membership, self.process.name, self.process)
        leadership.start()
        self.jobs = ClusterJobs(clients, leadership, self._grace_seconds)
        sweep = self.jobs.duties.sweep
        sweep.every_seconds = min(sweep.every_seconds, self._sweep_seconds)
        keeper = self.jobs.keeper
        self._speed_check = keeper.jobs.pop(speeds.NAME)
        for job in (steps.job for steps in keeper.jobs.values()):
            job.every_seconds = min(job.every_seconds, self._sweep_seconds)
            job.first_after_seconds = min(job.first_after_seconds, 5.0)
        await keeper.run()

    def start_speed_check(self) -> None:
        """Start the job that finds slow hardware, which only scenarios keep slow for long enough."""
        assert self.jobs is not None
        self.process.start(self.jobs.keeper._run_job_loop(self._speed_check))
