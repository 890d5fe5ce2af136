"""The registry of scenarios, and the helpers that scenarios use to control the cluster.

A scenario scripts an interleaving that a seed reaches only by chance. It uses the same clients,
drives, metadata and checks as the seeds. It must pass on unmodified code, and fail with each
mutation that it names.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar
from unittest import mock

from gateway.blobs.topology import Topology
from gateway.metadata import keys
from gateway.metadata.records import BlobRef, encode
from gateway.metadata.snapshots import MetadataRebuiltRecord
from gateway.metadata.store import Metadata
from placement.cluster_map import MapDrive
from placement.ids import BlobId, DriveId
from placement.map_changes import drain, remove
from placement.membership.leadership import NO_TERM
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from placement.schemes import Scheme
from storage_node.drive.drive import Drive
from storage_node.formats.segment_record import HEADER_SIZE_BYTES, parse_shard_key, shard_key
from storage_node.index.index import IndexEntry, decode_entry, encode_entry
from storage_node.interface import BLOB_IDS_END, ShardId
from tests.sim.checks import all_entries, held_shards
from tests.sim.client import Response, etag_of
from tests.sim.drive_faults import DriveFaults
from tests.sim.etcd import EtcdClient, Trap
from tests.sim.ledger import refs_in
from tests.sim.model import InvariantViolation
from tests.sim.nemesis import Nemesis
from tests.sim.network import DelayedCall
from tests.sim.workload import BUCKET, LONG_KEY, LONG_SIZE_BYTES, Client
from tests.sim.world import PARTITIONS, STRIPE_SIZE_BYTES, Shape

T = TypeVar("T")

if TYPE_CHECKING:
    from tests.sim.members import SimGateway
    from tests.sim.world import World

WAIT_SECONDS = 60.0
"""The default time limit for an expected event, such as a trap being triggered."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """A script, the cluster that it runs on, and the mutations that it must detect.

    With `sweeps`, the keepers sweep every few seconds. With `settles`, the cluster must settle
    after the script. `window_seconds` sets the interval between write windows, and makes garbage
    entries expire as soon as their windows are closed.
    """

    name: str
    mutations: tuple[str, ...]
    script: Callable[[ScenarioContext], Awaitable[None]]
    nodes: int
    scheme: Scheme
    keys: int
    keepers: int
    sweeps: bool
    settles: bool
    window_seconds: float | None
    garbage_seconds: float
    partitions: int

    @property
    def shape(self) -> Shape:
        """The size of the scenario's cluster."""
        return Shape(
            nodes=self.nodes,
            drives_per_node=1,
            scheme=self.scheme,
            gateways=2,
            clients=0,
            keys=self.keys,
            operations=0,
        )


SCENARIOS: dict[str, Scenario] = {}
"""All scenarios, by function name."""


def scenario(
    *mutations: str,
    nodes: int = 4,
    k: int = 2,
    m: int = 1,
    keys: int = 2,
    keepers: int = 1,
    sweeps: bool = True,
    settles: bool = False,
    window_seconds: float | None = None,
    garbage_seconds: float = 1.0,
    partitions: int = PARTITIONS,
) -> Callable[
    [Callable[[ScenarioContext], Awaitable[None]]], Callable[[ScenarioContext], Awaitable[None]]
]:
    """Return a decorator that registers a scenario that must detect each of the named mutations."""

    def register(
        script: Callable[[ScenarioContext], Awaitable[None]],
    ) -> Callable[[ScenarioContext], Awaitable[None]]:
        name: str = script.__name__
        scheme = Scheme(k, m, STRIPE_SIZE_BYTES)
        SCENARIOS[name] = Scenario(
            name=name,
            mutations=mutations,
            script=script,
            nodes=nodes,
            scheme=scheme,
            keys=keys,
            keepers=keepers,
            sweeps=sweeps,
            settles=settles,
            window_seconds=window_seconds,
            garbage_seconds=garbage_seconds,
            partitions=partitions,
        )
        return script

    return register


class ScenarioContext:
    """A scenario's handle on the simulated cluster."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.operator = EtcdClient(world.etcd, world.process("operator"))
        self._clients = 0
        self._nemesis: Nemesis | None = None

    # -- clients ---------------------------------------------------------------------------------

    def client(self, gateway: int | None = None) -> Client:
        """Create a client. If `gateway` is given, the client uses only that gateway."""
        self._clients += 1
        client = Client(self.world, self.world.process(f"client{self._clients}"))
        if gateway is not None:
            client.uses_gateway = {f"gateway{gateway}"}.__contains__
        return client

    def gateway(self, number: int) -> SimGateway:
        """Return the current instance of a gateway."""
        return self.world.gateways[number]

    def hold_bodies(self, client: Client) -> asyncio.Event:
        """Hold back the client's request bodies until the returned event is set."""
        client._connection.gate = gate = asyncio.Event()
        return gate

    def metadata(self, number: int) -> Metadata:
        """Return a gateway's metadata client."""
        clients = self.gateway(number).clients
        assert clients is not None
        return clients.metadata

    def start(self, work: Awaitable[T]) -> asyncio.Future[T]:
        """Run `work` in the background."""
        return asyncio.ensure_future(work)

    async def send(
        self, client: Client, method: str, path: str, headers: dict[str, str] | None = None
    ) -> Response:
        """Send a request for `path` within the default bucket."""
        return await client.send(method, f"/{BUCKET}/{path}", headers=headers)

    async def put_long(self, client: Client) -> None:
        """Write an object that is large enough to be read in several chunks."""
        body = client.body()[:100] + client.random.randbytes(LONG_SIZE_BYTES)
        self.world.bodies[etag_of(body)] = body
        await client.send("PUT", f"/{BUCKET}/{LONG_KEY}", body)

    async def read_long(self, client: Client, pace: float) -> None:
        """Read and verify the large object, pausing `pace` seconds after each chunk."""
        response = await client.send("GET", f"/{BUCKET}/{LONG_KEY}", pace=pace)
        if self.world.bodies.get(response.etag) != response.body:
            raise InvariantViolation(
                f"{LONG_KEY}: {response.status}, {len(response.body)} bytes that nobody wrote"
            )

    async def parts(self) -> list[BlobRef]:
        """Return the blobs of the parts of all uploads."""
        return await self.blobs_of(keys.PARTS)

    async def restore_empty_metadata(self) -> None:
        """Simulate an unconfirmed restore of the metadata from before the first object."""
        record = MetadataRebuiltRecord(running=False, incarnation=1)
        objects = DeleteRange(keys.OBJECTS, prefix_end(keys.OBJECTS))
        await self.world.etcd.store.txn(
            Txn((), (objects, Put(keys.METADATA_REBUILT, encode(record))))
        )
        self.world.history.operations.clear()

    async def confirm(self) -> None:
        """Confirm the restored metadata, as an operator would."""
        await self.world.etcd.store.txn(Txn((), (DeleteRange(keys.METADATA_REBUILT),)))

    # -- drives ----------------------------------------------------------------------------------

    @property
    def faults(self) -> DriveFaults:
        """The drive faults and map changes that a scenario can apply."""
        if self._nemesis is None:
            self._nemesis = Nemesis(self.world)
        return self._nemesis.drives

    @property
    def nemesis(self) -> Nemesis:
        """A nemesis that injects only the faults that the scenario calls."""
        assert self.faults is not None
        assert self._nemesis is not None
        return self._nemesis

    async def blobs_of(self, prefix: bytes = keys.OBJECTS) -> list[BlobRef]:
        """Return the blobs that the records under `prefix` refer to directly."""
        found = await self.world.etcd.store.range(Range(prefix, prefix_end(prefix)))
        return [ref for kv in found.kvs for ref in refs_in(kv.key, kv.value)]

    def drives_of(self, blob: bytes) -> dict[int, list[DriveId]]:
        """Return the drives that hold intact shards of a blob, by shard index."""
        return held_shards(self.world).get(blob, {})

    def host_of(self, drive: DriveId) -> str:
        """Return the host on which a drive is mounted."""
        for host, instance in self.world.nodes.items():
            if instance.node is not None and drive in instance.node._drives:
                return host
        raise InvariantViolation(f"drive {drive.hex()} is not mounted on any host")

    async def write_back_indexes(self) -> None:
        """Write back the in-memory index entries of all drives."""
        for instance in self.world.nodes.values():
            if instance.node is not None and instance.process.alive:
                for drive in list(instance.node._drives.values()):
                    await drive.index_writer.write_back()

    def of_rank(self, rank: int) -> MapDrive:
        """Return the drive at position `rank` in the write order. Requires a single partition."""
        assert self.world.partitions == 1
        width = self.world.shape.nodes
        return self.world.observer.topology.write_order(BlobId(bytes(16)), width)[rank]

    async def drive_of_some_shard(self) -> DriveId:
        """Return the drive that holds shard 0 of the lowest blob whose shard 0 is stored."""
        await self.write_back_indexes()
        _, shards = min(item for item in held_shards(self.world).items() if 0 in item[1])
        return shards[0][0]

    async def corrupt(self, ref: BlobRef, index: int) -> None:
        """Flip a bit in a shard's data."""
        drive, entry = await self.entry_of(ref, index)
        at = entry.length // 2
        if entry.segment:
            at += entry.offset + HEADER_SIZE_BYTES + entry.envelope_length
        self._flip(drive, ref, index, at)

    async def corrupt_owner(self, ref: BlobRef, index: int) -> None:
        """Flip a bit in the owner key in a shard's envelope."""
        drive, entry = await self.entry_of(ref, index)
        assert entry.segment
        disk, path = (
            self.world.disks[drive.root.strip("/")],
            drive.reader.path_of(_shard(ref, index), entry),
        )
        at = bytes(disk._find(path).data).index(b"k0", entry.offset)
        self._flip(drive, ref, index, at)

    async def misdirect_index(self, ref: BlobRef, other: BlobRef, index: int) -> None:
        """Point a shard's index entry at the corresponding shard of another blob."""
        drive, _ = await self.entry_of(ref, index)
        beside, entry = await self.entry_of(other, index)
        assert drive is beside
        drive.index.move(shard_key(ref.blob, index), encode_entry(*entry))

    async def entry_of(self, ref: BlobRef, index: int) -> tuple[Drive, IndexEntry]:
        """Return the drive and the index entry of a shard."""
        await self.write_back_indexes()
        for instance in self.world.nodes.values():
            assert instance.node is not None
            for drive in instance.node._drives.values():
                for key, data in all_entries(drive):
                    if parse_shard_key(key) == _shard(ref, index):
                        return drive, decode_entry(data)
        raise InvariantViolation(f"shard {index} is not on any drive")

    def _flip(self, drive: Drive, ref: BlobRef, index: int, at: int) -> None:
        found = drive.find(shard_key(ref.blob, index))
        assert found is not None
        self.world.disks[drive.root.strip("/")].corrupt(
            drive.reader.path_of(_shard(ref, index), found), at
        )

    def cut(self, one: str, other: str) -> None:
        """Disconnect two processes from each other."""
        self.world.network.cut.add(frozenset((one, other)))

    async def heal(self) -> None:
        """End all network partitions, and give the processes time to reconnect."""
        self.world.network.cut.clear()
        await self.sleep(5.0)

    async def drain(self, drive: DriveId) -> None:
        """Start draining a drive, as an operator would."""
        if not await self.faults.change_map(lambda current, new: drain(current, [drive])):
            raise InvariantViolation("the drive could not be drained")

    async def remove(self, drive: DriveId) -> bool:
        """Try to remove a drive from the map. If that succeeds, check that the drive is not
        needed.
        """
        if not await self.faults.change_map(lambda current, new: remove(current, [drive])):
            return False
        self.require_drive_unneeded(drive)
        return True

    def require_drive_unneeded(self, drive: DriveId) -> None:
        """Check that a removed drive holds no shard's only copy, since it may be unplugged at any
        time.
        """
        if alone := self.world.ledger.shards_only_on(drive):
            raise InvariantViolation(
                f"removed drive {drive.hex()} holds the only copy of: {', '.join(alone)}"
            )

    # -- keepers -----------------------------------------------------------------------------------

    async def leader(self) -> int:
        """Wait until a keeper leads the repair, and return its number."""

        def leading() -> list[int]:
            keepers = enumerate(self.world.keepers)
            return [
                n
                for n, instance in keepers
                if instance.jobs and instance.jobs._leadership.term("repair") != NO_TERM
            ]

        await self.wait_until("a keeper leads", lambda: bool(leading()))
        return leading()[0]

    async def shards_on(self, drive: DriveId) -> set[tuple[BlobId, int]]:
        node = self.world.nodes[self.host_of(drive)].node
        assert node is not None
        listed = await node.shard_keys(b"", BLOB_IDS_END, 4096)
        return {shard for keys in listed if keys.drive == drive for shard in keys.shards()}

    def repair_of(self, keeper: int) -> Any:
        jobs = self.world.keepers[keeper].jobs
        assert jobs is not None
        return jobs.duties.repair

    def freeze_map(self, keeper: int) -> None:
        """Stop a keeper from receiving newer cluster maps."""
        topology = self._topology_of(keeper)
        assert topology._watch is not None
        topology._watch.cancel()
        topology._load_cluster_maps = _nothing_new  # type: ignore[method-assign,assignment]

    def without_polls(self, keeper: int) -> AbstractContextManager[object]:
        """Return a context in which a keeper does not poll nodes for drive reports."""
        return mock.patch.object(self._topology_of(keeper).health, "_poll_node", mock.AsyncMock())

    def _topology_of(self, keeper: int) -> Topology:
        jobs = self.world.keepers[keeper].jobs
        assert jobs is not None
        return jobs._clients.topology

    # -- interleavings ---------------------------------------------------------------------------

    def delay_call(self, verb: int, process_prefix: str) -> DelayedCall:
        """Hold back the next RPC call with `verb` from the named process."""
        late = DelayedCall(verb, process_prefix)
        self.world.network.delayed_calls.append(late)
        return late

    def set_trap(
        self, label: str, effect: str, seconds: float = 0.0, *, process_prefix: str = "gateway0"
    ) -> Trap:
        """Set a trap for an etcd request. `Trap` describes the effects."""
        trap = Trap(label, effect, seconds, process_prefix)
        self.world.etcd.traps.append(trap)
        return trap

    async def wait_for_trap(self, trap: Trap) -> None:
        """Wait until a request has triggered the trap."""
        await self.wait_until(
            f"the trap for {trap.label} is triggered", lambda: bool(trap.triggered_by)
        )

    async def wait_until(
        self, what: str, test: Callable[[], bool], seconds: float = WAIT_SECONDS
    ) -> None:
        """Wait until `test` returns True, and fail the run if that takes more than `seconds`."""
        end = self.world.loop.time() + seconds
        while not test():
            if self.world.loop.time() > end:
                raise InvariantViolation(f"timed out after {seconds:.0f} s waiting until {what}")
            await asyncio.sleep(0.05)

    async def wait_for_width_restoration(self) -> None:
        """Wait until the keeper has emptied the queue of reduced-width objects."""
        space = self.world.etcd.store._space
        queue = keys.REDUCED_WIDTH, prefix_end(keys.REDUCED_WIDTH)
        await self.wait_until("nothing is queued for re-encoding", lambda: not space.count(*queue))

    async def sleep(self, seconds: float) -> None:
        """Let `seconds` of virtual time pass."""
        await asyncio.sleep(seconds)


def _shard(ref: BlobRef, index: int) -> ShardId:
    return ShardId(BlobId(ref.blob), index)


async def _nothing_new() -> None:
    """Do nothing. Replaces a topology method that fetches updates."""
