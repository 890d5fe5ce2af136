"""Reads blobs, using data shards first and spares for failed or slow ones.

Every fragment is verified. A blob is read in steps, each of which fetches a batch of whole stripes.
The output consists of views of the buffers that the drives returned, and only missing data
fragments are decoded. A read holds at most two steps in memory: while one is being sent, the
shards of the next that are on disks or on other hosts are already requested.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence

import msgspec

from gateway.blobs.counters import DegradedBlobCounts
from gateway.blobs.errors import BlobDamaged, BlobUnavailable
from gateway.blobs.read.read_latency import ReadLatency
from gateway.blobs.topology import Topology
from gateway.blobs.write.staging import geometry_of
from gateway.domain.storage.drive_load import DriveLoads
from gateway.domain.storage.ranges import CHECKSUM_SIZE_BYTES, ReadStep, StripeGeometry
from gateway.domain.storage.read_plan import ReadPlan, ShardSource, choose_copy_to_read
from gateway.metadata.records import BlobRef
from placement.buffer import Buffer
from placement.cluster_map import MapDrive
from placement.codec import codec_for
from placement.errors import PeerUnavailable
from placement.fragment_binding import matches_checksum, shard_checksum_seed
from placement.ids import BlobId
from placement.rpc.frames import ResponseTimeout
from storage_node.interface import GetShardRequest, NodeInterface, ShardId, ShardOutcome

STEP_SIZE_BYTES = 2 << 20
DEADLINE_SECONDS = 30.0
SEPARATE_REQUEST_SIZE_BYTES_MIN = 128 << 10
"""Shard reads of at least this size get one request each, so that drives respond independently and
are timed separately.
"""

_Request = asyncio.Task[Sequence[Buffer | ShardOutcome]]


class ReadContext(msgspec.Struct, frozen=True):
    """The state that all blob readers of a process share.

    `report` is called for each missing or damaged shard, normally once the blob has been read
    without it.
    """

    nodes: Mapping[str, NodeInterface]
    topology: Topology
    latency: ReadLatency
    report: Callable[[ShardSource, BlobId], None]
    counts: DegradedBlobCounts


class BlobReader:
    """Reads one blob a few stripes at a time, remembering which shard locations worked."""

    def __init__(self, ref: BlobRef, context: ReadContext) -> None:
        self.geometry = geometry_of(ref)
        self._ref = ref
        self.blob = BlobId(ref.blob)
        self._context = context
        topology = context.topology
        orders = topology.candidate_drives_per_map(self.blob, ref.k + ref.m)
        loads, first = topology.health.loads, None
        if ref.k == 1:
            first = choose_copy_to_read(orders[0][: 1 + ref.m], topology.health.unhealthy, loads)
        local = local_shard_indices(orders[0][: ref.k + ref.m], context.nodes)
        self._plan = ReadPlan(
            ref.k, ref.m, orders, topology.health.unhealthy, loads.loaded, first or 0, local
        )
        self._failed: set[ShardSource] = set()
        """The failures while fetching the current batch of stripes. Earlier ones are forgotten,
        because a long read outlives node restarts and shard moves.
        """
        self._bad: list[tuple[ShardSource, ShardOutcome]] = []
        self._degraded = False
        self._offline_indices = {
            i
            for i, drive in enumerate(orders[0][: ref.k])
            if topology.health.is_offline(drive.drive_id)
        }
        self._read_ahead: dict[ShardSource, _Request] = {}
        self._next_step: ReadStep | None = None

    @property
    def read_ahead_bytes(self) -> int:
        """The number of bytes being prefetched for the next batch of stripes."""
        step = self._next_step
        return 0 if step is None else len(self._read_ahead) * self.shard_bytes(step)

    def shard_bytes(self, step: ReadStep) -> int:
        """Return how many bytes must be read from each shard for a batch of stripes."""
        return _shard_range(self.geometry, step)[1]

    async def read(self, step: ReadStep, next_step: ReadStep | None) -> list[Buffer]:
        """Read one batch of stripes and return its decoded data as a list of buffers.

        This also starts to fetch `next_step`. The caller must read again or call `close`.

        Raises `BlobDamaged` if fewer than k shards are readable, or its subclass `BlobUnavailable`
        if offline drives may hold enough. Missing shards are not reported then, because the blob
        may have been deleted.
        """
        if self._read_ahead and step != self._next_step:
            self.close()
        self._next_step = next_step
        self._failed.clear()
        fetch = _StripeFetch(self, step)
        try:
            fragments = await fetch.run()
        finally:
            self.close()
        if next_step is not None and fetch.awaited_sources:
            await self._start_read_ahead(next_step, fetch.awaited_sources)
        for location, outcome in self._bad:
            if not (
                outcome is ShardOutcome.MISSING
                and self._context.topology.health.is_slow(location.drive)
            ):
                self._context.report(location, self.blob)
        self._bad.clear()
        if not self._degraded and (self._failed or self._lacks_data_shards(step, fragments)):
            self._degraded = True
            self._context.counts.degraded_reads += 1
        return decode_stripes(self.geometry, self._ref.m, step, fragments)

    def close(self) -> None:
        """Cancel the read-ahead requests that have not been used."""
        while self._read_ahead:
            self._read_ahead.popitem()[1].cancel()

    def take_read_ahead(self, location: ShardSource) -> _Request | None:
        """Return the prefetch request for the current stripes at a shard location, if any.

        A request that has failed is discarded, because the failure may be long over.
        """
        task = self._read_ahead.pop(location, None)
        if task is None or not task.done():
            return task
        has_failed = task.exception() is not None or isinstance(task.result()[0], ShardOutcome)
        return None if has_failed else task

    async def _start_read_ahead(self, step: ReadStep, locations: Sequence[ShardSource]) -> None:
        offset, length = _shard_range(self.geometry, step)
        if length < SEPARATE_REQUEST_SIZE_BYTES_MIN or len(step.indices) < self._ref.k:
            return
        loads = self._context.topology.health.loads
        for location in locations:
            if (node := self._context.nodes.get(location.node)) is not None:
                shard = ShardId(self.blob, location.index)
                reads = [GetShardRequest(location.drive, shard, offset, length)]
                self._read_ahead[location] = asyncio.create_task(
                    read_and_track_load(node, reads, loads)
                )
        # The tasks start in the next loop iteration, and their requests leave in the one after it.
        # The nodes then work while this process decodes and sends the current step.
        await asyncio.sleep(0)
        await asyncio.sleep(0)

    def _lacks_data_shards(self, step: ReadStep, fragments: Mapping[int, memoryview]) -> bool:
        """Return whether data must be decoded because of an offline drive, and not by choice."""
        offline = self._offline_indices
        return self._ref.k > 1 and any(i in offline and i not in fragments for i in step.indices)

    def record_failure(self, location: ShardSource, outcome: ShardOutcome) -> None:
        """Record that a shard is missing or damaged at a location, or that its drive failed."""
        self._plan.record_failure(location)
        self._failed.add(location)
        if outcome is ShardOutcome.DRIVE_FAILED:
            health = self._context.topology.health
            if location.drive not in health.recovering:  # such a drive still takes writes
                health.record_outcome(location.drive, outcome)
        else:
            self._bad.append((location, outcome))
            # Report this even if the read fails, so that status knows. With several stripes, the
            # quarantine would take the shard's intact stripes from a blob that needs them.
            if outcome is ShardOutcome.DAMAGED and self.geometry.stripes == 1:
                self._context.report(location, self.blob)
            node = self._context.nodes.get(location.node)
            if node is not None and node.local_reader is not None:
                node.local_reader.forget(location.drive, ShardId(self.blob, location.index))

    def record_timeout(self, location: ShardSource) -> None:
        """Record that a shard read timed out.

        The drive is only marked slow. It may just be busy, and its node reports whether it is
        writable.
        """
        self._plan.record_failure(location)
        self._failed.add(location)
        self._context.topology.health.record_slow(location.drive)

    def unreadable_error(self, good_count: int) -> BlobDamaged:
        """Return the error for a blob of which only `good_count` shards could be read."""
        text = f"only {good_count} of the {self.geometry.k} required shards can be read"
        offline = {location.drive for location in self._failed} - {
            location.drive for location, _ in self._bad
        }
        offline |= self._context.topology.offline
        if good_count + len(offline) >= self.geometry.k:
            return BlobUnavailable(f"{text}; offline drives: {len(offline)}")
        return BlobDamaged(text)

    async def search(self) -> None:
        """Search all drives of all nodes for the blob's shards."""
        locations: list[ShardSource] = []
        for name, node in self._context.nodes.items():
            try:
                (found,) = await node.locate([self.blob])
            except PeerUnavailable:
                self._context.topology.health.record_unreachable(name)
                continue
            locations += (ShardSource(info.shard.index, info.drive, name) for info in found)
        self._plan.add_search_results(locations, self._failed)


class _StripeFetch:
    """Fetches the fragments of one batch of stripes, using spare shards where needed."""

    def __init__(self, reader: BlobReader, step: ReadStep) -> None:
        self._reader = reader
        self._plan = reader._plan  # noqa: SLF001 — this class is part of BlobReader
        self._context = reader._context  # noqa: SLF001
        self._blob = reader.blob
        self._step = step
        self._offset, self._length = _shard_range(reader.geometry, step)
        self._fragments: dict[int, memoryview] = {}
        self._pending: dict[_Request, tuple[ShardSource, ...]] = {}
        self._resent: set[ShardSource] = set()
        self._started_early = False
        self.awaited_sources: list[ShardSource] = []
        """The locations that delivered their shard in time, but not from this host's page cache."""

    async def run(self) -> dict[int, memoryview]:
        """Return verified data by shard index, for the wanted data shards or for any k shards."""
        plan = self._plan
        plan.begin(self._step.indices)
        loop = asyncio.get_running_loop()
        started = loop.time()
        deadline = started + DEADLINE_SECONDS
        try:
            while True:
                locations = plan.next_reads()
                self._request_shards(locations)
                if plan.done:
                    break
                if plan.outstanding:  # `_pending` may also hold abandoned requests
                    await self._wait_for_responses(deadline)
                elif locations:
                    continue  # all completed synchronously, some failing: try spares
                elif plan.needs_search_of_all_nodes:
                    await self._reader.search()
                    deadline = loop.time() + DEADLINE_SECONDS
                else:
                    raise self._reader.unreadable_error(plan.verified_shard_count)
        finally:
            plan.abandon()
            for task in self._pending:
                task.cancel()
            # A canceled task keeps its frames, which would keep this object and its data alive.
            self._pending.clear()
        if not self._started_early:
            self._context.latency.add(loop.time() - started)
        return self._fragments

    def _request_shards(self, locations: Sequence[ShardSource]) -> None:
        if self._length >= SEPARATE_REQUEST_SIZE_BYTES_MIN:
            for location in locations:
                if (task := self._reader.take_read_ahead(location)) is None:
                    self._request_shards_from_node(location.node, (location,))
                else:
                    self._pending[task], self._started_early = (location,), True
            return
        by_node: dict[str, list[ShardSource]] = {}
        for location in locations:
            by_node.setdefault(location.node, []).append(location)
        for node, group in by_node.items():
            self._request_shards_from_node(node, tuple(group))

    def _request_shards_from_node(self, node: str, locations: tuple[ShardSource, ...]) -> None:
        client = self._context.nodes.get(node)
        if client is None:
            for location in locations:
                self._reader.record_failure(location, ShardOutcome.DRIVE_FAILED)
            return
        reads = self._build_requests(locations)
        if client.local_reader is not None and not self._resent:
            got = map(client.local_reader.try_get_sync, reads)
            rest = []
            for location, data in zip(locations, got, strict=True):
                if data is None:
                    rest.append(location)
                else:
                    self._handle_response(location, data)
            if not rest:
                return
            locations = tuple(rest)
            reads = self._build_requests(locations)
        task = asyncio.ensure_future(
            read_and_track_load(client, reads, self._context.topology.health.loads)
        )
        self._pending[task] = locations

    def _build_requests(self, locations: Sequence[ShardSource]) -> list[GetShardRequest]:
        return [
            GetShardRequest(
                location.drive, ShardId(self._blob, location.index), self._offset, self._length
            )
            for location in locations
        ]

    async def _wait_for_responses(self, deadline: float) -> None:
        loop = asyncio.get_running_loop()
        fresh = any(
            location not in self._resent
            for locations in self._pending.values()
            for location in locations
        )
        left = max(deadline - loop.time(), 0.001)
        timeout = min(self._context.latency.hedge_delay_seconds, left) if fresh else left
        done, _ = await asyncio.wait(
            self._pending, timeout=timeout, return_when=asyncio.FIRST_COMPLETED
        )
        for task in done:
            locations = self._pending.pop(task)
            try:
                responses = task.result()
            except ResponseTimeout:  # raised at the deadline, or later for an abandoned read
                for location in locations:
                    if location in self._plan.outstanding:
                        self._reader.record_timeout(location)
                continue
            except PeerUnavailable:
                self._context.topology.health.record_unreachable(locations[0].node)
                for location in locations:
                    self._reader.record_failure(location, ShardOutcome.DRIVE_FAILED)
                continue
            for location, response in zip(locations, responses, strict=True):
                if self._handle_response(location, response) and location not in self._resent:
                    self.awaited_sources.append(location)
        if not done:
            if fresh:
                self._request_spare_shards()
            else:
                for location in self._plan.outstanding:
                    self._reader.record_timeout(location)

    def _request_spare_shards(self) -> None:
        """Request spare shards because the outstanding reads are taking too long.

        Slow reads that shared a request are resent separately, so that one slow drive does not
        delay the others.
        """
        for locations in list(self._pending.values()):
            for location in locations:
                if location in self._resent:
                    continue
                self._resent.add(location)
                self._plan.record_slow_read(location)
                if len(locations) > 1:
                    self._request_shards_from_node(location.node, (location,))

    def _handle_response(self, location: ShardSource, response: Buffer | ShardOutcome) -> bool:
        """Verify and keep a shard's data, and return whether it was wanted and intact."""
        if location not in self._plan.outstanding:
            return False
        if isinstance(response, ShardOutcome):
            self._reader.record_failure(location, response)
            return False
        view = memoryview(response)
        place = shard_checksum_seed(self._reader.blob, location.index, self._reader.geometry.k)
        if not has_valid_checksums(self._reader.geometry, self._step, view, place):
            self._reader.record_failure(location, ShardOutcome.DAMAGED)
            return False
        self._fragments[location.index] = view
        self._plan.record_success(location)
        if self._resent and location not in self._resent:
            for other in self._plan.outstanding:
                if other in self._resent:
                    self._context.topology.health.record_slow(other.drive)
        return True


def _shard_range(geometry: StripeGeometry, step: ReadStep) -> tuple[int, int]:
    """Return the offset and length that a batch of stripes occupies in each shard."""
    offset = geometry.shard_offset(step.first)
    return offset, geometry.shard_offset(step.last) - offset


async def read_and_track_load(
    node: NodeInterface, reads: Sequence[GetShardRequest], loads: DriveLoads
) -> Sequence[Buffer | ShardOutcome]:
    """Read shards from a node, and record the load and latency of each drive."""
    loop = asyncio.get_running_loop()
    for read in reads:
        loads.record_read_start(read.drive, read.length)
    began, completed = loop.time(), False
    try:
        responses = await node.get(reads)
        completed = True
        return responses
    finally:
        seconds = loop.time() - began
        for read in reads:
            loads.record_read_end(read.drive, read.length, seconds, completed=completed)


def local_shard_indices(order: Sequence[MapDrive], nodes: Mapping[str, NodeInterface]) -> list[int]:
    """Return the positions in `order` of the drives whose node runs on this host."""
    return [
        index
        for index, drive in enumerate(order)
        if drive.node in nodes and nodes[drive.node].local_reader
    ]


def has_valid_checksums(
    geometry: StripeGeometry, step: ReadStep, run: memoryview, place: int
) -> bool:
    """Return whether a shard's data for a batch of stripes is complete and matches its checksums.

    `place` binds the checksums to the shard (`placement.fragment_binding`).
    """
    of_many = geometry.stripes > 1
    position = 0
    for stripe in range(step.first, step.last):
        start = position + CHECKSUM_SIZE_BYTES
        end = start + geometry.fragment_bytes(stripe)
        if len(run) < end:
            return False
        expected = int.from_bytes(run[position:start], "little")
        if not matches_checksum(run[start:end], expected, place, stripe, is_multi_stripe=of_many):
            return False
        position = end
    return len(run) == position


def decode_stripes(
    geometry: StripeGeometry, m: int, step: ReadStep, fragments: Mapping[int, memoryview]
) -> list[Buffer]:
    """Return a batch of stripes from verified shards, decoding only the missing data fragments."""
    k = geometry.k
    if k == 1:
        fragments = {0: next(iter(fragments.values()))}
    buffers: list[Buffer] = []
    position = 0
    skip, left = step.skip, step.take
    for stripe in range(step.first, step.last):
        start = position + CHECKSUM_SIZE_BYTES
        size = geometry.fragment_bytes(stripe)
        position = start + size
        plain = geometry.stripe_bytes(stripe)
        stop = min(plain, skip + left)
        needed = range(skip // size, (stop - 1) // size + 1)
        missing = [index for index in needed if index not in fragments]
        rebuilt: Mapping[int, Buffer] = {}
        if missing:
            present = {i: run[start:position] for i, run in fragments.items()}
            rebuilt = codec_for(k, m).reconstruct(present, missing, plain)
        for index in needed:
            low = max(skip - index * size, 0)
            high = min(stop - index * size, size)
            if index in rebuilt:
                buffers.append(memoryview(rebuilt[index])[low:high])
            else:
                buffers.append(fragments[index][start + low : start + high])
        left -= stop - skip
        skip = 0
    assert left == 0
    return buffers


class BlobStream:
    """A response body that streams blob data, whose first chunk has already been read."""

    is_paced = False

    def __init__(
        self, size_bytes: int, first: Sequence[Buffer], rest: AsyncIterator[Sequence[Buffer]]
    ) -> None:
        self.size_bytes = size_bytes
        self._first = first
        self._rest = rest

    @classmethod
    def of(cls, data: bytes) -> BlobStream:
        return cls(len(data), (data,), _empty_stream())

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        """Yield groups of buffers in order. Raises `BlobDamaged` if the rest cannot be read."""
        first, self._first = self._first, ()
        yield first
        del first
        async for group in self._rest:
            yield group


async def _empty_stream() -> AsyncIterator[Sequence[Buffer]]:
    none: tuple[Sequence[Buffer], ...] = ()
    for group in none:
        yield group
