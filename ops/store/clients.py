"""The metadata and node clients that gateway workers and the keeper use."""

import asyncio
import logging
import os
import ssl
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from gateway.blobs.store import ObjectStore
from gateway.blobs.topology import Topology
from gateway.context import Context, KeyServices
from gateway.kms.interface import KeyService
from gateway.kms.ring import KeyRing
from gateway.kms.vault import VaultTransit
from gateway.metadata.sealing import SealingKey
from gateway.metadata.store import Metadata
from ops.build import COMMAND_ROLE, DATABASE_ROLE_SUFFIX, process_name_for_nodes, role_on_machine
from ops.config.environment import MACHINE
from ops.config.errors import ConfigError
from ops.config.process_settings import NODE, ClusterSettings, EncryptionSettings, ProcessSettings
from ops.errors import OperationFailed, convert_errors
from ops.runtime.process_metrics import CommitStats
from ops.store.key_follower import KeyFollower
from ops.store.metadata_wait import wait_for_metadata
from ops.store.time.clock import MachineClocks, StoreClock
from placement.codec import codec_for
from placement.errors import MetastoreUnavailable
from placement.key_chain import KeyChain
from placement.membership.movable_records import EtcdOrPostgresMetastore
from placement.membership.records import ClusterRecord, NodeRecord
from placement.membership.view import MembershipView
from placement.metastore.interface import Metastore
from placement.metastore.relay.link import RelayLinks, connect_relays
from placement.metastore.remote import EmbeddedMetastore
from placement.rpc.client import RpcClient
from placement.rpc.sockets import local_socket_name
from placement.runtime.clock import Clock, Randomness, SystemClock, SystemRandomness
from placement.runtime.cpu_pressure import CpuPressure, CpuPressureMeter, no_cpu_pressure
from storage_node.interface import NodeInterface
from storage_node.rpc.bulk_connection import BulkConnection
from storage_node.rpc.client import RemoteNodeClient
from storage_node.rpc.local_node import LocalNodeClient, SameHostNodeClient
from storage_node.rpc.node_directory import NodeDirectory
from storage_node.rpc.put_and_commit import PutAndCommitClient

if TYPE_CHECKING:
    from ops.store.cluster_settings import ClusterStores
    from placement.metastore.coalesce import RequestCoalescer
    from placement.metastore.etcd import EtcdMetastore

CONNECT_TIMEOUT_SECONDS = 30.0
COMMAND_TIMEOUT_SECONDS = 20.0
"""How long an administrative command waits for etcd."""
KEEPER = "keeper"
"""The process role whose requests have lower priority than client requests."""
NODE_CONNECT_SECONDS = 3.0
SETTINGS_LOAD_WAIT_SECONDS = 5.0


class StorageConnection(msgspec.Struct):
    """The connection from another process of `serve` to its storage process."""

    rpc: RpcClient
    node: LocalNodeClient


class ClusterMembership(msgspec.Struct):
    """The record and the live membership view of the cluster that a process belongs to."""

    record: ClusterRecord
    view: MembershipView


class Clients(msgspec.Struct, kw_only=True):
    """The clients that a process needs to serve objects.

    `machine` is set under `serve`, and `member` in a cluster. `nodes` holds all known nodes, and
    `live_nodes` only the currently registered nodes.
    """

    clock: Clock
    randomness: SystemRandomness
    metastore: Metastore
    """The store of all metadata except the membership keys of `placement.membership.records`."""
    membership: Metastore
    """The registrations of nodes and drives, leaders and their progress. In a cluster it is etcd."""
    nodes: Mapping[str, NodeInterface]
    live_nodes: Mapping[str, NodeInterface]
    topology: Topology
    objects: ObjectStore
    metadata: Metadata
    keys: KeyRing
    key_chain: KeyChain
    machine: StorageConnection | None = None
    member: ClusterMembership | None = None
    relays: RelayLinks | None = None
    """Set in the workers of a gateway that has relays."""
    commits: Callable[[], dict[str, CommitStats]] = dict
    """Returns statistics on the batches that this process sent to etcd. Empty under `serve`."""
    closers: list[Callable[[], Awaitable[None]]] = msgspec.field(default_factory=list)
    """Callbacks that `close` runs last, in this order."""

    @property
    def uses_single_metastore(self) -> bool:
        """Whether metadata and node registrations share a store, as far as this process knows."""
        records = self.metastore
        return records is self.membership or (
            isinstance(records, EtcdOrPostgresMetastore) and records.is_in_etcd
        )

    @property
    def store_clock(self) -> StoreClock:
        assert isinstance(self.clock, StoreClock), "not available in simulations"
        return self.clock

    @property
    def rpc(self) -> RpcClient:
        """The RPC connection to the storage process of `serve`."""
        assert self.machine is not None, "only available under `serve`"
        return self.machine.rpc

    @property
    def node(self) -> LocalNodeClient:
        """The client of the single storage node of `serve`."""
        assert self.machine is not None, "only available under `serve`"
        return self.machine.node

    @property
    def direct_reads(self) -> Mapping[Any, Any]:
        """Per-drive statistics on reads that bypassed the node and went to local drives."""
        return {} if self.machine is None else self.machine.node.direct_reads

    async def close(self) -> None:
        await self.objects.close()
        await self.keys.close()
        await self.metadata.close()
        await self.topology.close()
        for close in self.closers:
            await close()
        if self.relays is not None:
            await self.relays.close()


async def connect(settings: ProcessSettings, *, buffers: int) -> Clients:
    """Connect to the storage process of `serve` or to the cluster, as `settings` specify."""
    if settings.cluster is not None:
        name = f"{settings.role}-{settings.number}"
        relays = None
        if settings.relays and settings.role == "worker":
            reads = settings.relay_socket(settings.number % settings.relays)
            relays = await connect_relays(settings.relay_socket(0), reads, name)
        return await connect_cluster(
            settings.cluster,
            name,
            buffers=buffers,
            background=settings.role == KEEPER,
            relays=relays,
        )
    rpc = await RpcClient.connect(
        settings.storage_socket,
        name=f"{settings.role}-{settings.number}",
        timeout_seconds=CONNECT_TIMEOUT_SECONDS,
    )
    metastore = EmbeddedMetastore(str(Path(settings.directory, "metadata", "metadata.sqlite")), rpc)
    node = LocalNodeClient(rpc)
    node.background = metastore.is_background_client = settings.role == KEEPER
    nodes = {NODE: node}
    clock, randomness = StoreClock(metastore, MachineClocks()), SystemRandomness()
    topology = Topology(nodes, metastore, clock)
    rpc.on_connect.append(partial(topology.health.record_connected, NODE))
    await topology.start()
    await wait_for_metadata(clock.start)
    follower = KeyFollower(metastore, settings.cluster_key, settings.cluster_key_file)
    await follower.start()
    return await _wait_for_settings(
        _build_clients(
            follower.chain,
            buffers,
            clock=clock,
            randomness=randomness,
            metastore=metastore,
            membership=metastore,
            nodes=nodes,
            live_nodes=nodes,
            topology=topology,
            machine=StorageConnection(rpc, node),
            joint=PutAndCommitClient(rpc, NODE, has_drive_processes=node.has_drive_processes),
            closers=[follower.close, clock.close, node.close, metastore.close, rpc.close],
        )
    )


async def connect_cluster(
    settings: ClusterSettings,
    name: str,
    *,
    buffers: int,
    patient: bool = True,
    background: bool = False,
    relays: RelayLinks | None = None,
) -> Clients:
    """Connect to a cluster as a client that stores no data.

    With `background`, nodes give this client's requests lower priority. With `patient`, wait
    indefinitely for etcd and the first cluster map. Raises OperationFailed if the cluster key is
    wrong or the wait times out.
    """
    # `serve` does not need to import gRPC
    from ops.store.cluster_settings import node_tls_context, with_relayed_watches
    from ops.store.database_records import require_no_pending_move

    clock, randomness = SystemClock(), SystemRandomness()
    with convert_errors(ConfigError, to=OperationFailed):
        tls = node_tls_context(settings)
    stores = await join_cluster_stores(settings, clock, randomness, patient=patient, relays=relays)
    membership, metastore, record, follower = stores
    if background:
        await _warn_about_etcd_version(membership)
    name = role_on_machine(name, os.environ.get(MACHINE, ""))
    if patient and settings.database is not None:
        # Wait before connecting to the nodes, which report every connected gateway as serving.
        check = partial(require_no_pending_move, membership, metastore, settings.database)
        try:
            await wait_for_metadata(check)
        except OperationFailed:
            await stores.close()
            raise
        name += DATABASE_ROLE_SUFFIX
    view = MembershipView(with_relayed_watches(membership, relays), clock)
    await wait_for_metadata(view.start, patient=patient)

    def on_connect(node: str) -> None:
        topology.health.record_connected(node)

    nodes = NodeDirectory(
        view,
        node_client_factory(
            follower.chain,
            tls,
            name,
            randomness,
            background=background,
            machine_directory=settings.machine_directory,
            own_node_address=settings.own_node_address,
            on_connect=on_connect,
        ),
    )
    topology = Topology(nodes, metastore, clock, view=view)
    store_clock = StoreClock(metastore, MachineClocks(), partial(_one_node_per_host, view, nodes))
    try:
        await wait_for_metadata(topology.start, patient=patient)
        await _wait_for_nodes(topology, view)
        await wait_for_metadata(store_clock.start, patient=patient)
    except OperationFailed:
        for close in (nodes.close, view.close, stores.close):
            await close()
        raise
    return await _wait_for_settings(
        _build_clients(
            follower.chain,
            buffers,
            cpu_pressure=CpuPressureMeter(),
            clock=store_clock,
            randomness=randomness,
            metastore=metastore,
            membership=membership,
            nodes=nodes,
            live_nodes=nodes.live,
            topology=topology,
            member=ClusterMembership(record, view),
            commits=lambda: _commit_stats(membership),
            relays=relays,
            closers=[store_clock.close, nodes.close, view.close, stores.close],
        )
    )


def _one_node_per_host(view: MembershipView, nodes: NodeDirectory) -> list[NodeInterface]:
    names = {record.host: name for name, record in view.nodes.items()}
    return [nodes[names[host]] for host in sorted(names)]


async def join_cluster_stores(
    settings: ClusterSettings,
    clock: SystemClock,
    randomness: SystemRandomness,
    *,
    patient: bool,
    relays: RelayLinks | None = None,
) -> ClusterStores:
    """Open etcd and the metadata store, waiting forever if `patient`. Raises OperationFailed."""
    from ops.store.cluster_settings import open_cluster

    try:
        async with asyncio.timeout(None if patient else COMMAND_TIMEOUT_SECONDS):
            return await open_cluster(settings, clock, randomness, relays=relays)
    except TimeoutError:
        raise OperationFailed(
            f"etcd does not respond at {', '.join(settings.etcd)}: check the URLs and that etcd "
            "is running"
        ) from None
    except ConfigError as error:
        raise OperationFailed(str(error)) from error


async def _warn_about_etcd_version(metastore: EtcdMetastore) -> None:
    """Log a warning if the running version of etcd has a known bug."""
    from placement.metastore.etcd import RECOMMENDED_VERSIONS, worst_known_bug

    try:
        version = (await metastore.status()).version
    except MetastoreUnavailable:
        return
    if fault := worst_known_bug(version):
        logging.getLogger("ostraka.cluster").warning(
            "etcd %s %s: use %s", version, fault, RECOMMENDED_VERSIONS
        )


def _commit_stats(etcd: EtcdMetastore) -> dict[str, CommitStats]:
    queues: dict[str, RequestCoalescer[Any]] = {"metadata": etcd.writes, "reads": etcd.reads}
    return {name: CommitStats(q.batches, q.members, q.seconds) for name, q in queues.items()}


async def _wait_for_settings(clients: Clients) -> Clients:
    """Wait indefinitely until the store's settings and quotas are loaded, which writes need."""
    while not await clients.metadata.quotas.mirror.wait_loaded(SETTINGS_LOAD_WAIT_SECONDS):
        logging.getLogger("ostraka.cluster").warning(
            "waiting for the store's settings: they cannot be read from the metadata yet"
        )
    return clients


def node_client_factory(
    cluster_key: bytes | KeyChain,
    tls: ssl.SSLContext,
    name: str,
    randomness: Randomness,
    *,
    background: bool = False,
    machine_directory: str = "",
    own_node_address: str = "",
    on_connect: Callable[[str], None] = lambda _: None,
) -> Callable[[NodeRecord], NodeInterface]:
    """Return a factory for node clients.

    The drives of the node at `own_node_address` are used directly. All other shards cross the
    network, even if their node runs on the same host.
    """
    from ops.store.cluster_settings import node_endpoint  # `serve` does not need the etcd client

    name = process_name_for_nodes(name)
    # Rolling restarts compare the nodes' numbers of gateway connections, so only one may count.
    bulk_name = process_name_for_nodes(COMMAND_ROLE)

    def dial(node: NodeRecord) -> NodeInterface:
        is_own = node.address == own_node_address
        local = local_socket_name(machine_directory, node.address) if is_own else ""
        endpoint = node_endpoint(node, cluster_key, tls, local)
        rpc = RpcClient.dial(endpoint, name=name, randomness=randomness)
        rpc.on_connect.append(partial(on_connect, node.name))
        dial_bulk = partial(RpcClient.dial, name=bulk_name, randomness=randomness)
        bulk, plain = BulkConnection(partial(dial_bulk, endpoint)), None
        if node.plain_shard_transfers:
            plain = BulkConnection(partial(dial_bulk, endpoint.without_tls()))
        client = SameHostNodeClient(rpc) if is_own else RemoteNodeClient(rpc, bulk, plain)
        client.background = background
        return client

    return dial


async def _wait_for_nodes(topology: Topology, view: MembershipView) -> None:
    """Wait briefly for connections to the registered nodes.

    A gateway that served before it was connected would fail requests unnecessarily.
    """
    loop = asyncio.get_running_loop()
    end = loop.time() + NODE_CONNECT_SECONDS
    registered = [d.slot for d in topology.map.drives if d.drive_id in view.drives]
    while loop.time() < end and not topology.health.writable.issuperset(registered):
        await asyncio.sleep(0.05)
        await topology.health.poll()


def _build_clients(
    key_chain: KeyChain,
    buffers: int,
    *,
    joint: PutAndCommitClient | None = None,
    cpu_pressure: CpuPressure = no_cpu_pressure,
    **parts: Any,
) -> Clients:
    """Create the clients that are the same under `serve` and in a cluster."""
    topology, clock, randomness = parts["topology"], parts["clock"], parts["randomness"]
    # Load the erasure coding library here, so that the first PUT does not wait for it.
    if topology.map.scheme.k > 1:
        codec_for(topology.map.scheme.k, topology.map.scheme.m)
    sealing_key = SealingKey(key_chain)
    metadata = Metadata(
        parts["metastore"], clock=clock, randomness=randomness, sealing_key=sealing_key
    )
    metadata.start()
    keys = KeyRing(parts["metastore"], clock=clock, randomness=randomness, sealing_key=sealing_key)
    keys.start()
    objects = ObjectStore(
        parts["nodes"],
        topology,
        clock,
        randomness,
        joint=joint,
        buffers=buffers,
        cpu_pressure=cpu_pressure,
    )
    return Clients(metadata=metadata, objects=objects, keys=keys, key_chain=key_chain, **parts)


def build_context(
    clients: Clients, encryption: EncryptionSettings, region: str = "", *, any_region: bool = False
) -> Context:
    """Build the context that this process passes to S3 operations."""
    kms: KeyService = clients.keys
    if encryption.vault is not None:
        kms = vault = VaultTransit(
            encryption.vault, clients.keys, clock=clients.clock, randomness=clients.randomness
        )
        clients.closers.insert(0, vault.close)
    return Context(
        metadata=clients.metadata,
        objects=clients.objects,
        clock=clients.clock,
        randomness=clients.randomness,
        region=region,
        any_region=any_region,
        encryption=KeyServices(
            store_keys=clients.keys,
            kms=kms,
            at_rest=encryption.at_rest,
            customer_keys_over_http=encryption.customer_keys_over_http,
        ),
    )
