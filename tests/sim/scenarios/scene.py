"""The registry of scenarios, and the helpers that scenarios use to control the cluster.

A scenario scripts an interleaving that a seed reaches only by chance. It uses the same clients,
drives, metadata and checks as the seeds. It must pass on unmodified code, and fail with each
mutation that it names.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeVar
from unittest import mock

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, encode
from gateway.metadata.snapshots import RebuiltRecord
from gateway.metadata.store import Metadata
from gateway.objects.topology import Topology
from placement.cluster_map import MapDrive
from placement.ids import BlobId, DriveId
from placement.map_changes import drain, remove
from placement.membership.leadership import NO_TERM
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from placement.schemes import Scheme
from storage_node.drive.drive import Drive
from storage_node.formats.segment_record import HEADER_SIZE_BYTES, parse_shard_key, shard_key
from storage_node.index.index import IndexEntry, decode_entry, encode_entry
from storage_node.interface import ShardId
from tests.sim.client import Answer, etag_of
from tests.sim.drive_faults import DriveFaults
from tests.sim.etcd import Ambush, EtcdClient
from tests.sim.ledger import refs_in
from tests.sim.model import Wrong
from tests.sim.nemesis import Nemesis
from tests.sim.network import Late
from tests.sim.truth import all_entries, held_shards
from tests.sim.workload import BUCKET, LONG_KEY, LONG_SIZE_BYTES, Client
from tests.sim.world import PARTITIONS, STRIPE_SIZE_BYTES, Shape

T = TypeVar("T")

if TYPE_CHECKING:
    from tests.sim.members import GatewayLife
    from tests.sim.world import World

SPRING_SECONDS = 60.0
"""The default time limit for an expected event, such as a trap being triggered."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """A script, the cluster that it runs on, and the mutations that it must detect.

    With `sweeps`, the keepers sweep every few seconds. With `settles`, the cluster must settle
    after the script. `window_seconds` sets the interval between write windows, and makes garbage
    entries expire as soon as their windows are closed.
    """

    name: str
    rules: tuple[str, ...]
    act: "Callable[[Scene], Awaitable[None]]"
    nodes: int
    scheme: Scheme
    keys: int
    keepers: int
    sweeps: bool
    rests: bool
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
    *rules: str,
    nodes: int = 4,
    k: int = 2,
    m: int = 1,
    keys: int = 2,
    keepers: int = 1,
    sweeps: bool = True,
    rests: bool = False,
    window_seconds: float | None = None,
    garbage_seconds: float = 1.0,
    partitions: int = PARTITIONS,
) -> "Callable[[Callable[[Scene], Awaitable[None]]], Callable[[Scene], Awaitable[None]]]":
    """Return a decorator that registers a scenario that must detect each of the named mutations."""

    def register(
        act: "Callable[[Scene], Awaitable[None]]",
    ) -> "Callable[[Scene], Awaitable[None]]":
        name: str = act.__name__
        scheme = Scheme(k, m, STRIPE_SIZE_BYTES)
        SCENARIOS[name] = Scenario(
            name=name,
            rules=rules,
            act=act,
            nodes=nodes,
            scheme=scheme,
            keys=keys,
            keepers=keepers,
            sweeps=sweeps,
            rests=rests,
            window_seconds=window_seconds,
            garbage_seconds=garbage_seconds,
            partitions=partitions,
        )
        return act

    return register


class Scene:
    """A scenario's handle on the simulated cluster."""

    def __init__(self, world: "World") -> None:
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
            client.goes_to = {f"gateway{gateway}"}.__contains__
        return client

    def gateway(self, number: int) -> "GatewayLife":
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

    def begin(self, work: Awaitable[T]) -> "asyncio.Future[T]":
        """Run `work` in the background."""
        return asyncio.ensure_future(work)

    async def send(
        self, client: Client, method: str, path: str, headers: dict[str, str] | None = None
    ) -> Answer:
        """Send a request for `path` within the default bucket."""
        return await client.send(method, f"/{BUCKET}/{path}", headers=headers)

    async def put_long(self, client: Client) -> None:
        """Write an object that is large enough to be read in several chunks."""
        body = client.body()[:100] + client.random.randbytes(LONG_SIZE_BYTES)
        self.world.bodies[etag_of(body)] = body
        await client.send("PUT", f"/{BUCKET}/{LONG_KEY}", body)

    async def read_long(self, client: Client, pace: float) -> None:
        """Read and verify the large object, pausing `pace` seconds after each chunk."""
        answer = await client.send("GET", f"/{BUCKET}/{LONG_KEY}", pace=pace)
        if self.world.bodies.get(answer.etag) != answer.body:
            raise Wrong(f"{LONG_KEY}: {answer.status}, {len(answer.body)} bytes that nobody wrote")

    async def parts(self) -> list[BlobRef]:
        """Return the blobs of the parts of all uploads."""
        return await self.blobs_of(keys.PARTS)

    async def forget_today(self) -> None:
        """Simulate an unconfirmed restore of the metadata from before the first object."""
        record = RebuiltRecord(running=False, incarnation=1)
        objects = DeleteRange(keys.OBJECTS, prefix_end(keys.OBJECTS))
        await self.world.etcd.store.txn(Txn((), (objects, Put(keys.REBUILT, encode(record)))))
        self.world.history.acts.clear()

    async def confirm(self) -> None:
        """Confirm the restored metadata, as an operator would."""
        await self.world.etcd.store.txn(Txn((), (DeleteRange(keys.REBUILT),)))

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
        for host, life in self.world.nodes.items():
            if life.node is not None and drive in life.node._drives:
                return host
        raise Wrong(f"drive {drive.hex()} is not mounted on any host")

    async def written_back(self) -> None:
        """Write back the in-memory index entries of all drives."""
        for life in self.world.nodes.values():
            if life.node is not None and life.process.alive:
                for drive in list(life.node._drives.values()):
                    await drive.index_writer.write_back()

    def of_rank(self, rank: int) -> MapDrive:
        """Return the drive at position `rank` in the write order. Requires a single partition."""
        assert self.world.partitions == 1
        width = self.world.shape.nodes
        return self.world.observer.topology.write_order(BlobId(bytes(16)), width)[rank]

    async def drive_of_some_shard(self) -> DriveId:
        """Return the drive that holds shard 0 of the blob with the lowest ID."""
        await self.written_back()
        _, shards = min(held_shards(self.world).items())
        return shards[0][0]

    async def decay(self, ref: BlobRef, index: int) -> None:
        """Flip a bit in a shard's data."""
        drive, entry = await self.entry_of(ref, index)
        at = entry.length // 2
        if entry.segment:
            at += entry.offset + HEADER_SIZE_BYTES + entry.envelope_length
        self._flip(drive, ref, index, at)

    async def garble_owner(self, ref: BlobRef, index: int) -> None:
        """Flip a bit in the owner key in a shard's envelope."""
        drive, entry = await self.entry_of(ref, index)
        assert entry.segment
        disk, path = (
            self.world.disks[drive.root.strip("/")],
            drive.reader.path_of(_shard(ref, index), entry),
        )
        at = bytes(disk._find(path).data).index(b"k0", entry.offset)
        self._flip(drive, ref, index, at)

    async def mislead(self, ref: BlobRef, other: BlobRef, index: int) -> None:
        """Point a shard's index entry at the corresponding shard of another blob."""
        drive, _ = await self.entry_of(ref, index)
        beside, entry = await self.entry_of(other, index)
        assert drive is beside
        drive.index.move(shard_key(ref.blob, index), encode_entry(*entry))

    async def entry_of(self, ref: BlobRef, index: int) -> tuple[Drive, IndexEntry]:
        """Return the drive and the index entry of a shard."""
        await self.written_back()
        for life in self.world.nodes.values():
            assert life.node is not None
            for drive in life.node._drives.values():
                for key, data in all_entries(drive):
                    if parse_shard_key(key) == _shard(ref, index):
                        return drive, decode_entry(data)
        raise Wrong(f"shard {index} is not on any drive")

    def _flip(self, drive: Drive, ref: BlobRef, index: int, at: int) -> None:
        found = drive.find(shard_key(ref.blob, index))
        assert found is not None
        self.world.disks[drive.root.strip("/")].decay(
            drive.reader.path_of(_shard(ref, index), found), at
        )

    def cut(self, one: str, other: str) -> None:
        """Disconnect two processes from each other."""
        self.world.network.cut.add(frozenset((one, other)))

    async def heal(self) -> None:
        """End all network partitions, and give the processes time to reconnect."""
        self.world.network.cut.clear()
        await self.pause(5.0)

    async def drain(self, drive: DriveId) -> None:
        """Start draining a drive, as an operator would."""
        if not await self.faults.change(lambda now, new: drain(now, [drive])):
            raise Wrong("the drive could not be drained")

    async def remove(self, drive: DriveId) -> bool:
        """Try to remove a drive from the map. If that succeeds, check that the drive is not
        needed.
        """
        if not await self.faults.change(lambda now, new: remove(now, [drive])):
            return False
        self.look_alone(drive)
        return True

    def look_alone(self, drive: DriveId) -> None:
        """Check that a removed drive holds no shard's only copy, since it may be unplugged at any
        time.
        """
        if alone := self.world.ledger.only_on(drive):
            raise Wrong(f"removed drive {drive.hex()} holds the only copy of: {', '.join(alone)}")

    # -- keepers -----------------------------------------------------------------------------------

    async def leader(self) -> int:
        """Wait until a keeper leads the repair, and return its number."""

        def leading() -> list[int]:
            keepers = enumerate(self.world.keepers)
            return [
                n for n, life in keepers if life.duties and life.duties.repair_term() != NO_TERM
            ]

        await self.until("a keeper leads", lambda: bool(leading()))
        return leading()[0]

    def blind(self, keeper: int) -> None:
        """Stop a keeper from receiving newer cluster maps."""
        topology = self._topology_of(keeper)
        following = topology._tasks[0]
        following.cancel()
        topology.refresh = _nothing_new  # type: ignore[method-assign]

    def without_polls(self, keeper: int) -> AbstractContextManager[object]:
        """Return a context in which a keeper does not poll nodes for drive reports."""
        return mock.patch.object(self._topology_of(keeper), "poll", _nothing_new)

    def _topology_of(self, keeper: int) -> Topology:
        duties = self.world.keepers[keeper].duties
        assert duties is not None
        return duties._clients.topology

    # -- interleavings ---------------------------------------------------------------------------

    def late(self, verb: int, whose: str) -> Late:
        """Hold back the next RPC call with `verb` from the named process."""
        late = Late(verb, whose)
        self.world.network.late.append(late)
        return late

    def ambush(
        self, label: str, fate: str, seconds: float = 0.0, *, whose: str = "gateway0"
    ) -> Ambush:
        """Set a trap for an etcd request. `Trap` describes the effects."""
        laid = Ambush(label, fate, seconds, whose)
        self.world.etcd.ambushes.append(laid)
        return laid

    async def sprung(self, laid: Ambush) -> None:
        """Wait until a request has triggered the trap."""
        await self.until(f"the trap for {laid.label} is triggered", lambda: bool(laid.sprung))

    async def until(
        self, what: str, test: Callable[[], bool], seconds: float = SPRING_SECONDS
    ) -> None:
        """Wait until `test` returns True, and fail the run if that takes more than `seconds`."""
        end = self.world.loop.time() + seconds
        while not test():
            if self.world.loop.time() > end:
                raise Wrong(f"timed out after {seconds:.0f} s waiting until {what}")
            await asyncio.sleep(0.05)

    async def nothing_waits(self) -> None:
        """Wait until the keeper has emptied the queue of reduced-width objects."""
        space = self.world.etcd.store._space
        queue = keys.REDUCED_WIDTH, prefix_end(keys.REDUCED_WIDTH)
        await self.until("nothing is queued for re-encoding", lambda: not space.count(*queue))

    async def pause(self, seconds: float) -> None:
        """Let `seconds` of virtual time pass."""
        await asyncio.sleep(seconds)


def _shard(ref: BlobRef, index: int) -> ShardId:
    return ShardId(BlobId(ref.blob), index)


async def _nothing_new() -> None:
    """Do nothing. Replaces a topology method that fetches updates."""
