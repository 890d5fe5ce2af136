"""The object store: keeps blobs as erasure-coded shards on the nodes' drives.

A write stages a blob, commits its shards, then runs a transaction.

staged = await objects.stage(body, size_bytes, digests)   # reads the body to its end
payload.verify(digests)                                   # rejects a body with wrong checksums
record = ...                                              # the ETag comes from the digests
stored = await objects.commit(staged, owner_key, record)  # makes the shards durable
await metadata.txn(... stored.compares ..., stored.puts ...)

After a definite failure at any step, call `objects.discard(staged)`.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from gateway.blobs.counters import DegradedBlobCounts
from gateway.blobs.errors import (
    BlobDamaged,
    DriveClassFull,
    DriveClassUnavailable,
    NotEnoughDrives,
    PlacementChanged,
    StoreFull,
    WriteQuorumMissed,
)
from gateway.blobs.read.damage_reports import DamageReports
from gateway.blobs.read.hot_blobs import HotBlobCache
from gateway.blobs.read.local_small_reads import LocalSmallReader
from gateway.blobs.read.range_reads import BlobRange, raw_blob_ranges, read_ranges
from gateway.blobs.read.read_budget import ReadBudget
from gateway.blobs.read.read_latency import ReadLatency
from gateway.blobs.read.reader import BlobStream, ReadContext
from gateway.blobs.read.remote_small_reads import RemoteSmallReader
from gateway.blobs.read.shard_presence import check_blobs, require_shards
from gateway.blobs.topology import Topology
from gateway.blobs.write.bodies import ReplayingBody, StreamBody
from gateway.blobs.write.buffers import WriteBuffers
from gateway.blobs.write.hashing import Hashing, NoHashing, hash_in_memory_body
from gateway.blobs.write.large_blobs import WriterThreads
from gateway.blobs.write.put_and_commit import ShardsAndCommitSender
from gateway.blobs.write.small_blobs import ShardBatcher, store_small_blob_shards
from gateway.blobs.write.staged_files import ShardFileWriter
from gateway.blobs.write.staging import MEMORY_SIZE_BYTES_MAX, StagedBlob, StagedBytes, StagedFiles
from gateway.domain.imports import DataState
from gateway.domain.storage.write_plan import WritePlan, check_quorum, is_on_retired_class
from gateway.metadata import keys
from gateway.metadata.records import BlobRef
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.s3.message import DecodedBody, ResponseStream
from placement.buffer import Buffer
from placement.errors import PeerUnavailable
from placement.hashing import drive_accepts_writes
from placement.ids import BlobId, DriveId, GroupId
from placement.metastore.interface import Compare, Put, key_exists_condition
from placement.runtime.clock import Clock, Randomness
from placement.runtime.cpu_pressure import CpuPressure, no_cpu_pressure
from placement.runtime.stages import require_task
from placement.schemes import Scheme, StorageClassSchemes
from storage_node.formats.shard import ShardEnvelope, make_envelope_encoder
from storage_node.interface import (
    CHECKSUM_SIZE_BYTES,
    SEGMENT_SHARD_SIZE_BYTES_MAX,
    SNAPSHOT_ID_SUFFIX,
    NodeInterface,
    ShardId,
)
from storage_node.rpc.put_and_commit import PutAndCommitClient

BUFFERS_DEFAULT = 12
CPU_THREADS = 4
"""Number of threads for CPU-bound work: hashing and encoding."""
DISK_THREADS = 64
"""Maximum number of disk I/O threads. They start on demand, and the limit allows for threads that
hang on a stuck drive.
"""
_BLOB_ID_SIZE_BYTES = 16
_IDS_PER_BATCH = 32
BLOB_ID_ATTEMPTS_MAX = 16
"""How many random ids are tried for a new blob, to find one whose placement avoids slow drives."""


class ObjectStore:
    """The blob store. One per process.

    Blobs use the default scheme unless another is given. With too few drives, they use the widest
    scheme with the same m that fits.

    Writes raise `NotEnoughDrives` if too few shards can be stored. Reads raise `BlobUnavailable`
    while drives that may hold the blob are offline, and `BlobDamaged` if fewer than k shards are
    readable with all drives online. Clients get 503 for all three.

    Large writes share the pools of `WriteBuffers`, sized by `buffers`. Each small write holds at
    most 512 KiB. Reads share a `ReadBudget`.
    """

    def __init__(
        self,
        nodes: Mapping[str, NodeInterface],
        topology: Topology,
        clock: Clock,
        randomness: Randomness,
        *,
        joint: PutAndCommitClient | None = None,
        buffers: int = BUFFERS_DEFAULT,
        marks_damage: bool = True,
        cpu_pressure: CpuPressure = no_cpu_pressure,
    ) -> None:
        """Create the store. Pass `marks_damage=False` only if its blobs never need repair."""
        self._marks_damage = marks_damage
        self._nodes = nodes
        self._topology = topology
        self._clock = clock
        self._randomness = randomness
        self._joint = joint
        self._buffers = buffers
        self._memory: WriteBuffers | None = None
        self._threads = ThreadPoolExecutor(CPU_THREADS, thread_name_prefix="blob")
        self._disk_threads = ThreadPoolExecutor(DISK_THREADS, thread_name_prefix="disk")
        self._damage = DamageReports(nodes)
        self.counts = DegradedBlobCounts()
        latency = ReadLatency()
        self._read_context = ReadContext(nodes, topology, latency, self._damage.report, self.counts)
        self.read_budget = ReadBudget()
        self._files = ShardFileWriter(
            nodes, topology, WriterThreads(self._threads, self._disk_threads)
        )
        self._batcher = ShardBatcher(nodes, topology, cpu_pressure)
        self._ids = b""
        self._local_reads = LocalSmallReader(nodes, topology)
        self._remote_reads = RemoteSmallReader(nodes, topology, latency)
        self._cache = HotBlobCache(clock)

    async def close(self) -> None:
        """Wait for threads and damage reports. The caller closes the nodes and the topology."""
        await self._damage.close()
        await asyncio.to_thread(self._threads.shutdown)
        self._disk_threads.shutdown(wait=False)

    @property
    def topology(self) -> Topology:
        """This process's view of the cluster map and of the drives' health."""
        return self._topology

    @property
    def schemes(self) -> StorageClassSchemes:
        """The default scheme and the schemes of storage classes, from the newest cluster map."""
        return self._topology.map.schemes

    # Writing

    async def stage(
        self,
        body: DecodedBody,
        size_bytes: int,
        digests: Hashing,
        *,
        group: GroupId | None = None,
        scheme: Scheme | None = None,
    ) -> StagedBlob:
        """Receive and hash `size_bytes` from the body, using a few buffers from a bounded pool.

        Raises the body's errors and `NotEnoughDrives`.
        """
        blob, plan, map_compare = self._plan_new_blob(size_bytes, scheme)
        ref = _make_blob_ref(blob, plan, size_bytes)
        if not _fits_memory(ref):
            return await self._stage_files(body, size_bytes, digests, group, scheme)
        data = await body.read_all(size_bytes)
        assert len(data) == size_bytes, "a body shorter than its declared size must raise"
        await hash_in_memory_body(digests, data, self._threads)
        return StagedBytes(ref, group or GroupId(blob), plan, map_compare, data, scheme)

    async def stage_unsized_body(
        self,
        body: DecodedBody,
        size_bytes_max: int,
        digests: Hashing,
        *,
        group: GroupId | None = None,
        scheme: Scheme | None = None,
        count_received: Callable[[], int] | None = None,
    ) -> StagedBlob:
        """Receive a body of unknown size, up to `size_bytes_max`. Raises the errors of `stage`.

        If the body is smaller than what the client sends, `count_received` must return how many
        bytes the client has sent, so that the client does not seem slow.
        """
        start = bytearray(min(size_bytes_max, MEMORY_SIZE_BYTES_MAX) + 1)
        count = await body.read_into(memoryview(start))
        if count == len(start):
            whole = ReplayingBody(start, body)
            return await self._stage_files(
                whole,
                size_bytes_max,
                digests,
                group,
                scheme,
                may_end_early=True,
                count_received=count_received,
            )
        data = bytes(memoryview(start)[:count])
        await hash_in_memory_body(digests, data, self._threads)
        return await self.stage_bytes(data, group=group, scheme=scheme)

    async def stage_bytes(
        self, data: bytes, *, group: GroupId | None = None, scheme: Scheme | None = None
    ) -> StagedBlob:
        """Stage a blob from memory, such as a manifest or a small body that is already hashed."""
        blob, plan, map_compare = self._plan_new_blob(len(data), scheme, group)
        ref = _make_blob_ref(blob, plan, len(data))
        if _fits_memory(ref):
            return StagedBytes(ref, group or GroupId(blob), plan, map_compare, data, scheme)
        return await self._stage_files(
            StreamBody(BlobStream.of(data)), len(data), NoHashing(), group, scheme
        )

    async def restage(self, staged: StagedBlob) -> StagedBlob:
        """Copy a staged blob to a new blob on the remaining drives, and discard the old one.

        `commit_blob` calls this after `WriteQuorumMissed` or `PlacementChanged`. Raises
        `NotEnoughDrives`.
        """
        scheme = self._topology.plans.replace_if_retired(staged.requested_scheme)
        if isinstance(staged, StagedBytes):
            fresh = await self.stage_bytes(
                staged.data, group=_blob_group_for_restaging(staged), scheme=scheme
            )
        else:
            try:
                stream = await self.read([(staged.ref, 0, staged.ref.size_bytes)])
                body = StreamBody(stream)
                fresh = await self._stage_files(
                    body,
                    staged.ref.size_bytes,
                    NoHashing(),
                    _blob_group_for_restaging(staged),
                    scheme,
                )
            except BlobDamaged as error:
                raise NotEnoughDrives("too many drives failed during the write") from error
        await self.discard(staged)
        return fresh

    async def commit(self, staged: StagedBlob, owner_key: bytes, record: bytes) -> StoredBlob:
        """Make all shards durable, and request the repair of any drives that were skipped.

        The shards' envelopes hold the group, owner key and record. Raises `WriteQuorumMissed` if
        the blob can be restaged, `NotEnoughDrives` if it is lost, or `MetastoreUnavailable`.
        """
        staged.window = staged.window or self._topology.window_compare
        envelope = self._build_envelope_encoder(staged, owner_key, record)
        if isinstance(staged, StagedBytes):
            stored = await store_small_blob_shards(staged, envelope, self._batcher, self._topology)
        else:
            stored = await self._files.commit(staged, envelope)
        return await self._require_quorum(staged, stored)

    def defer_commit(
        self, staged: StagedBlob, owner_key: bytes, record: bytes
    ) -> StoredBlob | None:
        """Defer storing the shards to `StoredBlob.carrier`, which sends them with the transaction.

        Return None unless the blob is small, one process receives both shards and metadata, and all
        drives are healthy.
        """
        joint = self._joint
        if not (joint and isinstance(staged, StagedBytes) and joint.accepts(len(staged.data))):
            return None
        plan = staged.plan
        if plan.node != joint.node or plan.skipped_slots or plan.avoided_slots or staged.stored:
            return None
        if plan.reduced_width:
            self.counts.degraded_writes += 1
        carrier = ShardsAndCommitSender(
            staged, self._build_envelope_encoder(staged, owner_key, record), joint
        )
        staged.window = self._topology.window_compare
        return StoredBlob(
            staged.ref, (staged.map_compare, staged.window), (), plan.reduced_width, carrier
        )

    async def renew(self, staged: StagedBlob) -> StoredBlob:
        """Return commit conditions under the current map, after a stored blob's old ones failed.

        Raises `PlacementChanged` if the partition's drive order changed or too few shards are where
        readers will look, because a shard must never be acknowledged on a draining or drained
        drive. Also raises it if the time limit for the commit (the write window) has passed,
        because the shards may have been swept, and if its drive class or scheme is retired.
        """
        self._topology.damage_marks.forget(
            [
                keys.damage_mark_key(self._topology.partition(BlobId(staged.ref.blob)), d.slot)
                for d in self._topology.map.drives
            ]
        )
        await self._topology.refresh()
        if staged.window is None or not self._topology.is_open(staged.window):
            raise PlacementChanged("the write took too long")
        preferred = [drive.drive_id for drive in staged.plan.preferred]
        order = self._topology.write_order(BlobId(staged.ref.blob), len(preferred))
        if [drive.drive_id for drive in order[: len(preferred)]] != preferred:
            raise PlacementChanged("the cluster map has moved the blob to other drives")
        if is_on_retired_class(self._topology.map, staged.plan.scheme, staged.requested_scheme):
            raise PlacementChanged("the blob's drive class is no longer used")
        if self._topology.plans.is_retired(staged.plan.scheme):
            raise PlacementChanged("the blob's scheme is no longer used")
        staged.map_compare = self._topology.map_compare
        # Ignore shards on draining drives: the rebalance may already have scanned them.
        eligible = {
            drive.drive_id for drive in self._topology.map.drives if drive_accepts_writes(drive)
        }
        stored = {i for i, drive in staged.stored.items() if drive.drive_id in eligible}
        try:
            return await self._require_quorum(staged, stored, marks_in_commit=True)
        except NotEnoughDrives as error:
            raise PlacementChanged("the cluster map changed during the write") from error

    async def discard(self, staged: StagedBlob) -> None:
        """Delete a blob that no transaction refers to. Unreachable shards are left to the sweep.

        Never call this after an unknown outcome.
        """
        if isinstance(staged, StagedFiles):
            await self._files.abort(staged)
        by_node: dict[str, list[tuple[DriveId, ShardId]]] = {}
        for index, drive in staged.stored.items():
            shard = ShardId(BlobId(staged.ref.blob), index)
            by_node.setdefault(drive.node, []).append((drive.drive_id, shard))
        staged.stored = {}
        for name, shards in by_node.items():
            try:
                await self._nodes[name].delete(shards)
            except PeerUnavailable:
                self._topology.health.record_unreachable(name)

    # Reading

    async def read_bytes(self, ref: BlobRef) -> bytes:
        """Read and verify an entire small blob. Raises `BlobDamaged`."""
        found = self.try_read_sync(ref)
        if found is None:
            found = await self._remote_reads.read(ref)
        if found is not None:
            return found
        parts: list[Buffer] = []
        whole = raw_blob_ranges([(ref, 0, ref.size_bytes)])
        async for group in read_ranges(whole, self._read_context, self.read_budget):
            parts += group
        return b"".join(parts)

    def try_read_sync(self, ref: BlobRef) -> bytes | None:
        """Read a single-stripe blob synchronously. On None, use `read` or `read_bytes`."""
        return self._local_reads.read(ref)

    async def read_small(self, ref: BlobRef) -> bytes | None:
        """Return a verified small blob from the cache or from one round of requests.

        On None, use `read` or `read_bytes`.
        """
        found = self._cache.get(ref.blob)
        if found is None:
            await require_task()
            if (found := await self._remote_reads.read(ref)) is not None:
                self._cache.record_read(ref.blob, found)
        return found

    async def require_shards(self, refs: Sequence[BlobRef]) -> None:
        """Raise `BlobDamaged` if any blob has too few shards left, without reading data."""
        await require_shards(refs, self._nodes, self._topology)

    async def check_blobs(self, refs: Sequence[BlobRef]) -> dict[bytes, DataState]:
        """Return whether each blob has enough shards, by id, without reading data."""
        return await check_blobs(refs, self._nodes, self._topology)

    async def read(self, pieces: Sequence[tuple[BlobRef, int, int]]) -> ResponseStream:
        """Stream the (blob, offset, length) ranges in order, with the first stripes already verified.

        Raises `BlobDamaged`, after which the caller should read the record once more.
        """
        total = sum(length for _, _, length in pieces)
        return await self.read_lazily(lambda: raw_blob_ranges(pieces), total)

    async def read_lazily(
        self, list_ranges: Callable[[], AsyncIterator[BlobRange]], size_bytes: int
    ) -> ResponseStream:
        """Stream blob ranges totaling `size_bytes`, taking them from `list_ranges` on demand."""
        if size_bytes == 0:
            return BlobStream.of(b"")
        groups = read_ranges(list_ranges(), self._read_context, self.read_budget)
        try:
            return BlobStream(size_bytes, await anext(groups), groups)
        except BlobDamaged:
            # Refresh the map before reporting that shards are missing.
            known = self._topology.map_revision
            await self._topology.refresh()
            if self._topology.map_revision == known:
                raise
        groups = read_ranges(list_ranges(), self._read_context, self.read_budget)
        return BlobStream(size_bytes, await anext(groups), groups)

    # Internals

    def _plan_new_blob(
        self, size_bytes: int, scheme: Scheme | None = None, group: GroupId | None = None
    ) -> tuple[BlobId, WritePlan, Compare]:
        """Return a new blob id, its write plan, and the condition that the map is unchanged.

        The commit must use that condition even if a newer map is known by then. An id whose
        partition has no slow drive is best, because its shards never have to move.
        """
        topology, slow = self._topology, self._topology.health.slow_slots
        # The suffix of a metadata snapshot's ids leaves no room for a drive class.
        by_size = group is None or not group.endswith(SNAPSHOT_ID_SUFFIX)
        for _ in range(BLOB_ID_ATTEMPTS_MAX):
            blob = self._random_blob_id(group)
            plan = topology.plans.plan_write(blob, size_bytes, scheme, by_size=by_size)
            if plan is None:
                raise _too_few_drives_error(topology, scheme)
            if not slow or slow.isdisjoint([d.slot for d in (*plan.preferred, *plan.targets)]):
                break
        assert plan is not None
        return topology.plans.bind_blob_id(blob, plan), plan, topology.map_compare

    def _random_blob_id(self, group: GroupId | None) -> BlobId:
        """Return a random id, which ends in `SNAPSHOT_ID_SUFFIX` for a metadata snapshot."""
        if not self._ids:
            # One system call for many ids.
            self._ids = self._randomness.token(_BLOB_ID_SIZE_BYTES * _IDS_PER_BATCH)
        blob = BlobId(self._ids[:_BLOB_ID_SIZE_BYTES])
        self._ids = self._ids[_BLOB_ID_SIZE_BYTES:]
        if group is not None and group.endswith(SNAPSHOT_ID_SUFFIX):
            blob = BlobId(blob[: -len(SNAPSHOT_ID_SUFFIX)] + SNAPSHOT_ID_SUFFIX)
        return blob

    async def _stage_files(
        self,
        body: DecodedBody,
        size_bytes: int,
        digests: Hashing,
        group: GroupId | None,
        scheme: Scheme | None,
        *,
        may_end_early: bool = False,
        count_received: Callable[[], int] | None = None,
    ) -> StagedFiles:
        """Stage a large body in shard files, choosing other drives if a file fails to open."""
        for _ in range(len(self._topology.map.drives) + 1):
            blob, plan, map_compare = self._plan_new_blob(size_bytes, scheme, group)
            ref = _make_blob_ref(blob, plan, size_bytes)
            shards = await self._files.open(ref, plan)
            if shards is not None:
                staged = StagedFiles(ref, group or GroupId(blob), plan, map_compare, shards, scheme)
                memory = self._write_buffers(plan.scheme)
                if body.is_paced:
                    memory = memory.with_own_receive_buffers()
                await self._files.receive(
                    staged,
                    body,
                    digests,
                    memory,
                    may_end_early=may_end_early,
                    count_received=count_received,
                )
                return staged
        raise _too_few_drives_error(self._topology, scheme)

    def _build_envelope_encoder(
        self, blob: StagedBlob, owner_key: bytes, record: bytes
    ) -> Callable[[int], bytes]:
        """Return a function that encodes the metadata stored with the shard of a given index."""
        ref = blob.ref
        envelope = ShardEnvelope(
            blob.group,
            ref.blob,
            0,
            ref.k,
            ref.m,
            ref.stripe_size_bytes,
            ref.size_bytes,
            owner_key,
            record,
            self._clock.now_ms(),
        )
        return make_envelope_encoder(envelope)

    async def _require_quorum(
        self, blob: StagedBlob, stored: Collection[int], *, marks_in_commit: bool = False
    ) -> StoredBlob:
        """Check that enough shards were stored, and return the requirements for the commit.

        For each skipped drive, a repair request (a damage mark) is written here, and the commit
        only checks that it still exists. With `marks_in_commit` the commit writes the requests
        itself, because the keeper keeps removing them.
        """
        plan = blob.plan
        assert blob.window is not None, "commit() sets the write window first"
        displaced = blob.failed_slots if isinstance(blob, StagedBytes) else ()
        compares: tuple[Compare, ...] = (blob.map_compare, blob.window)
        if plan.avoided_slots:
            # A drive's recovery starts a scan, so only a later commit needs a mark.
            compares += (self._topology.slow_hardware_compare,)
            displaced += tuple(
                s for s in plan.avoided_slots if s not in self._topology.health.slow_slots
            )
        if len(stored) == plan.scheme.width and not plan.skipped_slots and not displaced:
            if plan.reduced_width:
                self.counts.degraded_writes += 1
            return StoredBlob(blob.ref, compares, (), plan.reduced_width)
        if not marks_in_commit:
            self.counts.degraded_writes += 1
        quorum = check_quorum(plan, stored)
        if not quorum.can_commit:
            text = f"{len(stored)} of {blob.plan.scheme.width} shards were stored"
            if len(stored) >= blob.ref.k or isinstance(blob, StagedBytes):
                raise WriteQuorumMissed(text)
            raise NotEnoughDrives(text)
        puts: list[Put] = []
        # Also mark a drive whose shard went elsewhere: the shard must move back, and may exist on
        # both.
        slots = tuple(dict.fromkeys((*quorum.marks, *displaced)))
        if slots and self._marks_damage:
            partition = self._topology.partition(BlobId(blob.ref.blob))
            if marks_in_commit:
                puts = [
                    Put(keys.damage_mark_key(partition, slot), keys.DAMAGE_MARK_VALUE)
                    for slot in slots
                ]
            else:
                marks = await self._topology.damage_marks.ensure(partition, slots)
                compares += tuple(map(key_exists_condition, marks))
        return StoredBlob(blob.ref, compares, tuple(puts), plan.reduced_width)

    def _write_buffers(self, scheme: Scheme) -> WriteBuffers:
        """Return the buffer pools for large writes, creating larger ones if `scheme` needs it.

        Writes in progress keep their old pools.
        """
        if self._memory is None or not self._memory.is_large_enough_for(scheme):
            self._memory = WriteBuffers(scheme, self._buffers, self._memory)
        return self._memory


def _blob_group_for_restaging(blob: StagedBlob) -> GroupId | None:
    """Return the group id that a rewritten blob must keep, or None if it is just the blob's id."""
    return None if blob.group == blob.ref.blob else blob.group


def _make_blob_ref(blob: BlobId, plan: WritePlan, size_bytes: int) -> BlobRef:
    scheme = plan.scheme
    return BlobRef(
        blob=blob,
        k=scheme.k,
        m=scheme.m,
        stripe_size_bytes=scheme.stripe_size_bytes,
        size_bytes=size_bytes,
    )


def _fits_memory(ref: BlobRef) -> bool:
    if ref.size_bytes > min(MEMORY_SIZE_BYTES_MAX, ref.stripe_size_bytes):
        return False
    # The blob has one stripe, so a shard is one fragment and its checksum.
    return CHECKSUM_SIZE_BYTES + -(-ref.size_bytes // ref.k) <= SEGMENT_SHARD_SIZE_BYTES_MAX


def _too_few_drives_error(topology: Topology, scheme: Scheme | None) -> NotEnoughDrives:
    wanted = scheme or topology.map.scheme
    is_full = topology.plans.is_blocked_by_full_drives(wanted)
    if name := wanted.drive_class:
        count = topology.plans.writable_count(name)
        return (DriveClassFull if is_full else DriveClassUnavailable)(
            f"{count} {name} drives are writable, which is too few for {wanted}"
        )
    kind = StoreFull if is_full else NotEnoughDrives
    return kind(
        f"{len(topology.health.writable)} drives are writable, which is too few for {wanted}"
    )
