"""A simulated cluster of production nodes and keepers on timed hardware, which loses one drive."""

import asyncio
import contextlib
import os
import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

from gateway.domain.storage.ranges import StripeGeometry
from gateway.metadata import keys
from gateway.metadata.records import BlobRef, BucketRecord, ObjectRecord, encode
from ops.keeper.framework.layout import RangeLayout
from ops.keeper.jobs import BackgroundJobs
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.ranges.records import RangeProgress, save_progress
from ops.keeper.repair.ranges.suspects import PartitionSignatures
from ops.processes.node.drives import UNASSIGNED_SLOT
from ops.store.map_store import MapStore
from placement.codec import checksum_bytes
from placement.hashing import Placement
from placement.ids import BlobId, BucketId, DriveId, Partition
from placement.map_changes import first_map
from placement.membership.records import DRIVES, DriveRecord, decode
from placement.metastore.interface import Put, Range, Txn, prefix_end
from placement.runtime.cpu_pressure import no_cpu_pressure
from placement.schemes import Scheme
from storage_node.drive.drive import Drive
from storage_node.drive.supervisor import DriveConfig, NodeConfig
from storage_node.formats.layout import shard_file_directory, shard_file_path
from storage_node.formats.segment_record import shard_key
from storage_node.formats.shard import ShardEnvelope, encode_footer, make_envelope_encoder
from storage_node.index.index import encode_entry
from storage_node.interface import ShardId
from storage_node.node import Node
from tests.sim import members
from tests.sim.etcd import Etcd, EtcdClient
from tests.sim.loop import Process, VirtualLoop
from tests.sim.members import OWNER, SimKeeper, SimNode
from tests.sim.model import InvariantViolation
from tests.sim.rebuild.hardware import (
    LINK_BYTES_PER_SECOND,
    Access,
    Endpoint,
    MeteredLink,
    MeteredNetwork,
    Resource,
    TimedDisk,
    TimedFlusher,
    TimedOffload,
    UncachedFiles,
)

SCHEME = Scheme(4, 2)
BUCKET_ID = BucketId(b"bucket00")
CPU_SECONDS_PER_MESSAGE = 0.0001
SETTLE_SECONDS = 4.0
"""The time that the keepers get to share out their work before the drive fails."""
STALL_SECONDS = 60.0
OMITTED_JOBS = ("repair", "census", "scrub", "sweep", "snapshot")
"""These jobs read the whole store, which is not simulated. "repair" is the scan of all records,
which only verifies what the range leaders have rebuilt.
"""


@dataclass(frozen=True, slots=True)
class Setup:
    """The cluster to simulate. Each machine runs a node and a keeper, with one core each.

    `shards` is the number of shards on the drive that fails. `cpu_ms_per_mb` is the CPU time that
    the keepers spend for each rebuilt MB. The nodes spend the same again.
    """

    machines: int
    disks_per_machine: int
    partitions: int
    object_bytes: int
    shards: int
    cpu_ms_per_mb: float
    seed: int


@dataclass(frozen=True, slots=True)
class Rebuild:
    """The result of a run. The busy times are those of the busiest disk, core and link."""

    partitions: int
    """The number of partitions that had a shard on the lost drive."""
    shard_bytes: int
    seconds: float
    """The time from the failure until the last lost shard was stored again."""
    seeks: float
    disks_used: int
    busy_seconds: dict[str, float]


class _TimedNode(SimNode):
    accesses: list[Access]

    async def _open(self, cluster_id: bytes, incarnation: int) -> Node:  # type: ignore[override]
        self.files = UncachedFiles(self.process, self.files.disks)
        drives = [DriveConfig(UNASSIGNED_SLOT, f"/{n}", may_adopt=False) for n in self.files.disks]
        offload = TimedOffload(self.accesses)
        return await Node.open(
            NodeConfig(cluster_id, incarnation, tuple(drives), reserve_file_size_bytes=8 << 10),
            self.files,
            self.process,
            self.process,
            flusher=TimedFlusher(self.files, offload),
            offload=offload,
            boot_id=self.host,
            cpu_pressure=no_cpu_pressure,
        )


class RebuildCluster:
    """Holds objects full of zeros, and only in the partitions that the lost drive belongs to."""

    def __init__(self, loop: VirtualLoop, directory: Path, setup: Setup) -> None:
        self._loop = loop
        self._directory = directory
        self._setup = setup
        self._random = random.Random(setup.seed)
        self._network = MeteredNetwork(loop)
        self._etcd = Etcd(self._process("etcd"), self._network)
        self._body = _shard_of_zeros(setup.object_bytes)
        self._disks: dict[DriveId, TimedDisk] = {}
        self._drives: dict[DriveId, Drive] = {}
        self._resources: dict[str, list[Resource]] = {"keeper": [], "node": [], "link": []}
        self._missing: set[str] = set()
        """The file names of the lost shards that have not been stored again."""
        self._last_stored_at = 0.0

    async def run(self) -> Rebuild:
        """Fill the cluster, fail a drive, and wait until all its shards are on other drives."""
        await self._start_nodes()
        placement = await self._write_first_map()
        lost = self._random.choice(placement.map.drives).drive_id
        partitions = await self._fill(placement, lost)
        await self._mark_as_repaired(placement)
        with _patched_keepers():
            for number in range(self._setup.machines):
                process = self._process(f"keeper{number}")
                SimKeeper(process, self._network, self._etcd, grace_seconds=600, sweep_seconds=1e6)
            await asyncio.sleep(SETTLE_SECONDS)
            return await self._rebuild(lost, partitions)

    def _process(self, name: str) -> Process:
        return Process(self._setup.seed, name, self._loop)

    async def _start_nodes(self) -> None:
        accesses: list[Access] = []
        nodes = []
        for number in range(self._setup.machines):
            self._add_machine(number)
            host = f"node{number}"
            names = [f"{host}-drive{n}" for n in range(self._setup.disks_per_machine)]
            node = _TimedNode(
                self._process(host),
                self._network,
                self._etcd,
                {name: TimedDisk(self._directory, name, self._body, accesses) for name in names},
                host=host,
                boot_id=host,
                record_run=host.encode(),
                ledger=None,  # type: ignore[arg-type]
            )
            node.accesses = accesses
            nodes.append(node)
        for node in nodes:
            await node.ready
            assert node.node is not None
            for drive in node.node._drives.values():
                disk = node.files.disks[drive.root.strip("/")]
                assert isinstance(disk, TimedDisk)
                disk.on_shard_stored = self._record_stored_shard
                self._drives[drive.id], self._disks[drive.id] = drive, disk

    def _add_machine(self, number: int) -> None:
        link = [Resource(0.0, 1 / LINK_BYTES_PER_SECOND) for _ in range(2)]
        self._resources["link"] += link
        # For each rebuilt byte, k bytes are read and one is written.
        cpu_seconds_per_byte = self._setup.cpu_ms_per_mb / 1e9 / (SCHEME.k + 1)
        for kind in ("keeper", "node"):
            core = Resource(
                CPU_SECONDS_PER_MESSAGE * bool(cpu_seconds_per_byte), cpu_seconds_per_byte
            )
            self._resources[kind].append(core)
            self._network.endpoints[f"{kind}{number}"] = Endpoint(core, *link)

    async def _write_first_map(self) -> Placement:
        found = await self._etcd.store.range(Range(DRIVES, prefix_end(DRIVES)))
        records = [decode(DriveRecord, kv.value) for kv in found.kvs]
        assert len(records) == len(self._drives)
        cluster_map = first_map(records, SCHEME, self._setup.partitions)
        client = EtcdClient(self._etcd, self._process("operator"))
        assert await MapStore(client).replace(cluster_map, 0)
        return Placement(cluster_map)

    async def _fill(self, placement: Placement, lost: DriveId) -> int:
        """Spread the objects evenly over the lost drive's partitions, and return their number."""
        affected = []
        for partition in range(self._setup.partitions):
            homes = placement.preferred_drives(Partition(partition), SCHEME.width)
            if lost in (drives := [home.drive_id for home in homes]):
                affected.append((partition, drives))
        bucket = BucketRecord(bucket_id=BUCKET_ID, owner=OWNER.account_id, region="", created_ms=0)
        await self._etcd.store.txn(Txn((), (Put(keys.bucket("objects"), encode(bucket)),)))
        ids_per_partition = (1 << 128) // self._setup.partitions
        for number in range(self._setup.shards):
            partition, drives = affected[number % len(affected)]
            blob_number = partition * ids_per_partition + self._random.randrange(ids_per_partition)
            blob = BlobId(blob_number.to_bytes(16))
            await self._add_object(blob, drives)
            self._missing.add(
                os.path.basename(shard_file_path("", ShardId(blob, drives.index(lost))))
            )
        await asyncio.gather(*[drive.index_writer.write_back() for drive in self._drives.values()])
        return len(affected)

    async def _add_object(self, blob: BlobId, drives: list[DriveId]) -> None:
        size, stripe_size = self._setup.object_bytes, SCHEME.stripe_size_bytes
        key = keys.current_object_key(BUCKET_ID, self._random.randbytes(8).hex().encode())
        record = encode(
            ObjectRecord(
                owner=OWNER.account_id,
                group=blob,
                size_bytes=size,
                etag=bytes(16),
                modified_ms=0,
                commit_id=blob[8:],
                data=BlobRef(
                    blob=blob,
                    k=SCHEME.k,
                    m=SCHEME.m,
                    stripe_size_bytes=stripe_size,
                    size_bytes=size,
                ),
            )
        )
        await self._etcd.store.txn(Txn((), (Put(key, record),)))
        envelope_of = make_envelope_encoder(
            ShardEnvelope(blob, blob, 0, SCHEME.k, SCHEME.m, stripe_size, size, key, record)
        )
        for index, drive_id in enumerate(drives):
            drive, disk = self._drives[drive_id], self._disks[drive_id]
            shard, envelope = ShardId(blob, index), envelope_of(index)
            with contextlib.suppress(FileExistsError):
                disk.mkdir(directory := shard_file_directory(drive.root, shard))
                drive.directories._durable.add(directory)
            footer = encode_footer(shard, envelope, len(self._body))
            disk.add_shard_file(shard_file_path(drive.root, shard), footer)
            entry = encode_entry(0, 0, len(envelope), len(self._body), 0, 0)
            drive.index.put(shard_key(blob, index), entry)

    async def _mark_as_repaired(self, placement: Placement) -> None:
        """Store the progress of a healthy, full cluster, which lists each partition separately."""
        layout = RangeLayout(self._setup.partitions)
        signatures = PartitionSignatures(PlacementView(placement, frozenset(self._drives)))
        progress = {
            number: RangeProgress(
                signatures=tuple(signatures.of(Partition(p)) for p in layout.partitions_of(number)),
                pass_size=1,
            )
            for number in range(layout.range_count)
        }
        await save_progress(self._etcd.store, progress)

    def _record_stored_shard(self, path: str) -> None:
        if (name := os.path.basename(path)) in self._missing:
            self._missing.remove(name)
            self._last_stored_at = self._loop.time()

    async def _rebuild(self, lost: DriveId, partitions: int) -> Rebuild:
        failed_at = self._last_stored_at = self._loop.time()
        self._disks.pop(lost).remove_tree(self._drives[lost].root)
        usage_before = {drive: disk.model.usage for drive, disk in self._disks.items()}
        busy_before = self._busy_seconds()
        while self._missing:
            if self._loop.time() > self._last_stored_at + STALL_SECONDS:
                raise InvariantViolation(
                    f"the rebuild stalled with {len(self._missing)} shards left"
                )
            await asyncio.sleep(0.05)
        usage = [disk.model.usage.since(usage_before[d]) for d, disk in self._disks.items()]
        busiest = {"disk": max(disk.busy_seconds for disk in usage)}
        for (kind, _), seconds in (self._busy_seconds() - busy_before).items():
            busiest[kind] = max(busiest.get(kind, 0.0), seconds)
        return Rebuild(
            partitions=partitions,
            shard_bytes=len(self._body),
            seconds=self._last_stored_at - failed_at,
            seeks=sum(disk.seeks for disk in usage),
            disks_used=sum(disk.read_bytes + disk.written_bytes > 0 for disk in usage),
            busy_seconds=busiest,
        )

    def _busy_seconds(self) -> Counter[tuple[str, int]]:
        return Counter(
            {
                (kind, number): resource.busy_seconds
                for kind, resources in self._resources.items()
                for number, resource in enumerate(resources)
            }
        )


@contextlib.contextmanager
def _patched_keepers() -> Iterator[None]:
    """Give keepers metered connections, and none of the `OMITTED_JOBS`."""
    all_jobs = BackgroundJobs.jobs
    with (
        mock.patch.object(members, "Link", MeteredLink),
        mock.patch.object(
            BackgroundJobs,
            "jobs",
            lambda self: [job for job in all_jobs(self) if job.name not in OMITTED_JOBS],
        ),
    ):
        yield


def _shard_of_zeros(object_bytes: int) -> bytes:
    """Return every shard of an object of zeros, with checksums that are bound to no position."""
    geometry = StripeGeometry(SCHEME.k, SCHEME.stripe_size_bytes, object_bytes)
    fragments = [bytes(geometry.fragment_bytes(stripe)) for stripe in range(geometry.stripes)]
    return b"".join(checksum_bytes(fragment) + fragment for fragment in fragments)
