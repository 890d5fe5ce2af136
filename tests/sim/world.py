"""A whole simulated cluster in one process, built from a seed."""

import asyncio
import collections
import gc
import logging
import random
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import gateway.blobs.content.compressed
import gateway.blobs.drives.health
import gateway.blobs.store
import ops.keeper.gc.garbage
import ops.keeper.gc.orphan_rules
import ops.keeper.gc.sweep_plan
import placement.balance_tuning  # noqa: F401 - imports numpy once, before the seeds are forked
import storage_node.drive.supervisor
from gateway.metadata import keys
from gateway.metadata.limit_records import StoreSettings
from gateway.metadata.records import AccountRecord, encode
from ops.store.clients import Clients
from ops.store.map_store import MapStore
from placement.cluster_map import EXTENDED_OBJECTS_FORMAT
from placement.ids import DriveId
from placement.map_changes import first_map
from placement.membership.records import CLUSTER, DRIVES, DriveRecord, decode
from placement.metastore.interface import Put, Range, Txn, prefix_end
from placement.schemes import Scheme
from tests.sim.buckets import Version, make_bucket, make_versioned
from tests.sim.client import Response
from tests.sim.disks import Disk
from tests.sim.etcd import Etcd, EtcdClient
from tests.sim.ledger import Ledger
from tests.sim.loop import InlineExecutor, Process, VirtualLoop
from tests.sim.members import OWNER, SimGateway, SimKeeper, SimNode, connect
from tests.sim.model import History, InvariantViolation
from tests.sim.network import Network
from tests.sim.profiles import PROFILES, profile_of
from tests.sim.quotas import make_limited
from tests.sim.uploads import Upload
from tests.sim.workload import Client, pause

PARTITIONS = 16
STRIPE_SIZE_BYTES = 64 << 10
CHECK_OPERATIONS = 60
POLL_SECONDS = 2.0
TICK_SECONDS = 0.5
"""The interval of the drives' write-back tick. Ticks and polls dominate the cost of idle time."""
FAULTS_MIN = 22
"""Clients keep working until at least this many faults have been injected."""


class HostShape(NamedTuple):
    """A node's number of drives and where it runs."""

    drives: int
    zone: str = ""
    machine: str = ""


@dataclass(frozen=True, slots=True)
class Shape:
    """The size of the cluster and of its workload."""

    nodes: int
    drives_per_node: int
    scheme: Scheme
    gateways: int
    clients: int
    keys: int
    operations: int
    hosts: tuple[HostShape, ...] = ()
    """A description of each node, if they are not all alike."""


def shape_of(seed: int, operations: int) -> Shape:
    """Choose a cluster shape from the seed."""
    chosen = random.Random(f"shape {seed}")
    nodes, drives, k, m = chosen.choice(
        [(4, 1, 2, 1), (4, 1, 2, 2), (5, 1, 2, 2), (6, 1, 4, 2), (3, 2, 2, 1), (4, 2, 3, 2)]
    )
    fewest, most = profile_of(seed).keys
    return Shape(
        nodes=nodes,
        drives_per_node=drives,
        scheme=Scheme(k, m, STRIPE_SIZE_BYTES),
        gateways=chosen.randint(2, 3),
        clients=chosen.randint(3, 6),
        keys=chosen.randint(fewest, most),
        operations=operations,
    )


def compresses(seed: int) -> bool:
    """Return whether a seed's store compresses objects."""
    return random.Random(f"compression {seed}").random() < 0.4


class World:
    """A simulated cluster: its processes, disks and network, and the history that clients
    observed.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        directory: Path,
        seed: int,
        operations: int,
        shape: Shape | None = None,
    ) -> None:
        self.loop = loop
        self.seed = seed
        self.shape = shape or shape_of(seed, operations)
        self.profile = profile_of(seed)
        self.partitions = PARTITIONS
        self.random = random.Random(f"world {seed}")
        self.network = Network(loop)
        self.etcd = Etcd(self.process("etcd"), self.network)
        self.ledger = Ledger(self)
        self.etcd.on_applied = self.ledger.check_transaction
        self.directory = directory
        self.disks: dict[str, Disk] = {}
        self.mounts: dict[str, list[str]] = {}
        """The names of the disks on each host."""
        hosts = self.shape.hosts or [HostShape(self.shape.drives_per_node)] * self.shape.nodes
        self.hosts = {f"node{number}": one for number, one in enumerate(hosts)}
        self.boots: collections.Counter[str] = collections.Counter()
        self.nodes: dict[str, SimNode] = {}
        self.gateways: list[SimGateway] = []
        self.keepers: list[SimKeeper] = []
        self.keeper_count = random.Random(f"keepers {seed}").choice([2, 3, 4])
        self.observer: Clients
        """The clients of a process that no fault affects. Checks use them to inspect the
        cluster.
        """
        self.grace_seconds = 40.0
        self.waits_for_tombstones = seed // len(PROFILES) % 5 == 0
        """Whether the run also waits for garbage entries to expire, which doubles its duration."""
        self.assumes_new_keys = seed // len(PROFILES) % 4 == 2
        """Whether gateways assume that every key is new, so that writes start without a lookup."""
        self.compresses = False
        """Whether compression is the store's default."""
        self.settle_seconds = 0.0
        """The time limit for the cluster to settle."""
        self.sweep_seconds = self.profile.sweep_seconds
        self.keys = [f"k{number}" for number in range(self.shape.keys)]
        self.bodies: dict[str, bytes] = {}
        self.history = History()
        self.uploads: list[Upload] = []
        """The uploads that several clients share."""
        self.versions: list[Version] = []
        self.gateway_starts: list[float] = []
        self.uncertain_quota_writes: list[tuple[float, int]] = []
        """The time and size of each write under a quota whose outcome is unknown."""
        self.remaking = False
        self.remade_at: list[float] = []
        """The times at which the bucket was deleted and recreated."""
        self.operations = 0
        self.status_counts: collections.Counter[int] = collections.Counter()
        self.faults: collections.Counter[str] = collections.Counter()
        self.problems: list[str] = []
        self.journal: list[str] = []
        if shape is None and seed // len(PROFILES) % 3 == 0:
            self.etcd.separate_membership(self.process("membership"), self.problems.append)

    def process(self, name: str) -> Process:
        return Process(self.seed, name, self.loop)

    def log_event(self, text: str) -> None:
        self.journal.append(f"{self.loop.time():9.3f} {text}")

    def record_response(self, method: str, path: str, response: Response) -> None:
        self.status_counts[response.status] += 1
        if response.status >= 500 and (response.status != 503 or response.is_lost):
            self.problems.append(f"{method} {path} returned {response.status} {response.code}")

    # -- setup -----------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start the nodes, write the first map, start gateways and keepers, and create the
        buckets.
        """
        shape = self.shape
        for host, own in self.hosts.items():
            self.mounts[host] = []
            for _ in range(own.drives):
                self.add_disk(host)
            self.start_node(host)
        for node in self.nodes.values():
            await node.ready
        client = EtcdClient(self.etcd, self.process("operator"))
        if self.etcd.membership is not self.etcd:
            (cluster,) = await self.etcd.membership.store.get_many([CLUSTER])
            assert cluster is not None
            await client.txn(Txn((), (Put(CLUSTER, cluster.value),)))
        new = first_map(await self.registered_drives(), shape.scheme, self.partitions)
        assert await MapStore(client).replace(new, 0)
        if self.compresses:
            await MapStore(client).raise_stored_format(EXTENDED_OBJECTS_FORMAT)
            settings = StoreSettings(default_compression="on")
            await client.txn(Txn((), (Put(keys.STORE_SETTINGS, encode(settings)),)))
        await client.txn(Txn((), (Put(keys.account(OWNER.account_id), encode(_account())),)))
        for number in range(shape.gateways):
            self.gateways.append(self.start_gateway(number))
        for number in range(self.keeper_count):
            self.keepers.append(self.start_keeper(number))
        for instance in self.gateways:
            await instance.ready
        self.observer = await connect(self.process("observer"), self.network, self.etcd)
        self.observer.topology.health._tasks[0].cancel()  # the observer does not poll nodes
        maker = Client(self, self.process("maker"))
        await make_bucket(maker)
        await make_versioned(maker)
        await make_limited(maker)

    async def registered_drives(self) -> list[DriveRecord]:
        found = await self.etcd.membership.store.range(Range(DRIVES, prefix_end(DRIVES)))
        return [decode(DriveRecord, kv.value) for kv in found.kvs]

    def add_disk(self, host: str) -> str:
        name = f"drive{len(self.disks)}"
        self.disks[name] = Disk(self.directory, self.random.randrange(1 << 40), name)
        self.mounts[host].append(name)
        return name

    def start_node(self, host: str) -> None:
        """Start a new node process on `host`. The boot ID changes only after a power cut."""
        run = f"{host} run {self.random.randrange(1 << 30)}".encode()
        place = self.hosts.get(host, HostShape(0))
        self.nodes[host] = SimNode(
            self.process(host),
            self.network,
            self.etcd,
            {name: self.disks[name] for name in self.mounts[host]},
            host=host,
            boot_id=f"{host} boot {self.boots[host]}",
            record_run=run,
            ledger=self.ledger,
            zone=place.zone,
            machine=place.machine,
        )

    def start_gateway(self, number: int) -> SimGateway:
        process = self.process(f"gateway{number}")
        self.gateway_starts.append(self.loop.time())
        return SimGateway(process, self.network, self.etcd, assumes_new_keys=self.assumes_new_keys)

    def start_keeper(self, number: int) -> SimKeeper:
        process = self.process(f"keeper{number}")
        return SimKeeper(
            process,
            self.network,
            self.etcd,
            grace_seconds=self.grace_seconds,
            sweep_seconds=self.sweep_seconds,
        )

    def disk_of(self, drive: DriveId) -> Disk | None:
        for instance in self.nodes.values():
            if instance.node is not None and drive in instance.node._drives:
                return self.disks[instance.node._drives[drive].root.strip("/")]
        return None

    # -- workload --------------------------------------------------------------------------------

    async def work(self, check: Callable[[World], None]) -> None:
        """Run clients until there were enough requests and faults, and call `check`
        periodically.
        """

        self.checked_at = 0

        async def client(number: int) -> None:
            process = self.process(f"client{number}")
            caller = Client(self, process)
            while self.operations < self.shape.operations or sum(self.faults.values()) < FAULTS_MIN:
                await caller.make_random_call()
                if self.operations >= self.checked_at + CHECK_OPERATIONS:
                    self.checked_at = self.operations
                    check(self)
                await pause(process, 0.8)

        async with asyncio.TaskGroup() as group:
            for number in range(self.shape.clients):
                group.create_task(client(number))

    async def wait_until(self, what: str, test: object, seconds: float) -> None:
        """Poll `test` until it returns None, and fail with its last reason after `seconds`."""
        end = self.loop.time() + seconds
        while (reason := await test()) is not None:  # type: ignore[operator]
            if self.loop.time() > end:
                raise InvariantViolation(
                    f"timed out after {seconds:.0f} s waiting until {what}: {reason}"
                )
            await asyncio.sleep(2.0)


def _account() -> AccountRecord:
    return AccountRecord(
        account_id=OWNER.account_id,
        canonical_id=OWNER.canonical_id,
        name=OWNER.name,
        email=OWNER.email,
        created_ms=0,
    )


class _FailOnLoggedException(logging.Handler):
    """A log handler that fails the run for every exception that is logged as an error."""

    def __init__(self, world: World) -> None:
        super().__init__(logging.ERROR)
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info and record.exc_info[1] is not None:
            text = logging.Formatter().formatException(record.exc_info)
            self._world.problems.append(f"{record.getMessage()}\n{text}")


def prepare(world: World) -> None:
    """Patch thread pools, intervals and logging for the simulation. Call this before
    `World.start`.
    """
    gc.disable()  # the process exits after the seed
    gateway.blobs.store.ThreadPoolExecutor = InlineExecutor  # type: ignore[attr-defined,assignment]
    gateway.blobs.content.compressed.FRAME_SIZE_BYTES = (
        30_000  # so small objects have several frames
    )
    gateway.blobs.drives.health.POLL_SECONDS = POLL_SECONDS
    ops.keeper.gc.garbage.GRACE_SECONDS = world.profile.garbage_seconds
    ops.keeper.gc.orphan_rules.RETENTION_HOURS = 0.0  # the hardest case for slow commits
    ops.keeper.gc.sweep_plan.SMALL_STORE_SHARDS_PER_DRIVE = 0  # sweep as in a large store
    storage_node.drive.supervisor.WRITE_BACK_TICK_SECONDS = TICK_SECONDS
    storage_node.drive.supervisor.TICKS_PER_MAINTENANCE_ROUND = 2
    root = logging.getLogger()
    root.handlers[:] = [_FailOnLoggedException(world)]
    root.setLevel(logging.ERROR)
