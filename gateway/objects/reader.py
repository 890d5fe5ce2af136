"""Reads blobs, using data shards first and spares for failed or late ones.

Every fragment is verified. A blob is read in steps of whole stripes. The output consists of views
of the buffers that the drives returned, and only missing data fragments are decoded. A read holds
one step (about `STEP_SIZE_BYTES`) in memory, and one more while that is being sent.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass

from gateway.domain.storage.ranges import CHECKSUM_SIZE_BYTES, Geometry, Step, steps_of
from gateway.domain.storage.read_plan import Ask, ReadPlan, copy_to_ask
from gateway.metadata.records import BlobRef
from gateway.objects.counters import BlobCounts
from gateway.objects.errors import BlobDamaged, BlobOutOfReach
from gateway.objects.read_latency import ReadLatency
from gateway.objects.staging import geometry_of
from gateway.objects.topology import Topology
from placement.codec import codec_for
from placement.errors import PeerUnavailable
from placement.fragment_binding import matches_checksum, shard_seed
from placement.ids import BlobId
from placement.rpc.frames import ResponseTimeout
from storage_node.interface import Buffer, GetShard, NodeInterface, Outcome, ShardId

STEP_SIZE_BYTES = 2 << 20
DEADLINE_SECONDS = 30.0
ALONE_SIZE_BYTES_MIN = 128 << 10
"""Shard reads of at least this size get one request each, so that drives respond independently and
are timed separately.
"""


@dataclass(frozen=True, slots=True)
class Surroundings:
    """The state that all blob readers of a process share.

    `report` is called for each missing or damaged shard, once the blob has been read without it.
    """

    nodes: Mapping[str, NodeInterface]
    topology: Topology
    latency: ReadLatency
    report: Callable[[Ask, BlobId], None]
    counts: BlobCounts


class BlobReader:
    """Reads one blob step by step, remembering which shard locations worked."""

    def __init__(self, ref: BlobRef, surroundings: Surroundings) -> None:
        self.geometry = geometry_of(ref)
        self._ref = ref
        self.blob = BlobId(ref.blob)
        self._around = surroundings
        topology = surroundings.topology
        orders = topology.read_orders(self.blob, ref.k + ref.m)
        loads, first = topology.loads, None
        if ref.k == 1:
            first = copy_to_ask(orders[0][: 1 + ref.m], topology.unwell, loads)
        self._plan = ReadPlan(ref.k, ref.m, orders, topology.unwell, loads.loaded, first or 0)
        self._failed: set[Ask] = set()
        """Failures of the current step only, because a long read outlives node restarts and shard
        moves.
        """
        self._bad: list[Ask] = []
        self._degraded = False

    async def read(self, step: Step) -> list[Buffer]:
        """Read one step and return its decoded data as a list of buffers.

        Raises `BlobDamaged` if fewer than k shards are readable, or its subclass `BlobUnavailable`
        if offline drives may hold enough. Missing shards are not reported then, because the blob
        may have been deleted.
        """
        self._failed.clear()
        fragments = await _Fetch(self, step).run()
        for ask in self._bad:
            self._around.report(ask, self.blob)
        self._bad.clear()
        if not self._degraded and (self._failed or self._rebuilds(step, fragments)):
            self._degraded = True
            self._around.counts.degraded_reads += 1
        return plain_views(self.geometry, self._ref.m, step, fragments)

    def _rebuilds(self, step: Step, fragments: Mapping[int, memoryview]) -> bool:
        return self._ref.k > 1 and any(index not in fragments for index in step.indices)

    def gone(self, ask: Ask, outcome: Outcome) -> None:
        """Record that a shard is missing or damaged at a location, or that its drive failed."""
        self._plan.failed(ask)
        self._failed.add(ask)
        if outcome is Outcome.DRIVE_FAILED:
            self._around.topology.note(ask.drive, outcome)
        else:
            self._bad.append(ask)
            forget = getattr(self._around.nodes.get(ask.node), "forget", None)
            if forget is not None:  # only clients of local nodes cache locations
                forget(ask.drive, ShardId(self.blob, ask.index))

    def late(self, ask: Ask) -> None:
        """Record that a shard read timed out.

        The drive is only marked slow. It may just be busy, and its node reports whether it is
        writable.
        """
        self._plan.failed(ask)
        self._failed.add(ask)
        self._around.topology.note_slow(ask.drive)

    def unreadable(self, good_count: int) -> BlobDamaged:
        """Return the error for a blob with only `good_count` readable shards after every
        attempt.
        """
        text = f"only {good_count} of the {self.geometry.k} required shards can be read"
        away = {ask.drive for ask in self._failed} - {ask.drive for ask in self._bad}
        away |= self._around.topology.away
        if good_count + len(away) >= self.geometry.k:
            return BlobOutOfReach(f"{text}; offline drives: {len(away)}")
        return BlobDamaged(text)

    async def search(self) -> None:
        """Search all drives of all nodes for the blob's shards."""
        places: list[Ask] = []
        for name, node in self._around.nodes.items():
            try:
                (found,) = await node.locate([self.blob])
            except PeerUnavailable:
                self._around.topology.note_node(name)
                continue
            places += (Ask(info.shard.index, info.drive, name) for info in found)
        self._plan.found(places, self._failed)


class _Fetch:
    """Fetches the fragments for one step of a `BlobReader`, using spare shards where needed."""

    def __init__(self, reader: BlobReader, step: Step) -> None:
        self._reader = reader
        self._plan = reader._plan  # noqa: SLF001 — this class is part of BlobReader
        self._around = reader._around  # noqa: SLF001
        self._blob = reader.blob
        geometry = reader.geometry
        self._step = step
        self._offset = geometry.shard_offset(step.first)
        self._length = geometry.shard_offset(step.last) - self._offset
        self._fragments: dict[int, memoryview] = {}
        self._pending: dict[asyncio.Task[Sequence[Buffer | Outcome]], tuple[Ask, ...]] = {}
        self._resent: set[Ask] = set()

    async def run(self) -> dict[int, memoryview]:
        """Return verified data by shard index, for the step's data shards or for any k shards."""
        plan = self._plan
        plan.begin(self._step.indices)
        loop = asyncio.get_running_loop()
        started = loop.time()
        deadline = started + DEADLINE_SECONDS
        try:
            while True:
                asks = plan.next_asks()
                self._send(asks)
                if plan.done:
                    break
                if plan.outstanding:  # `_pending` may also hold abandoned requests
                    await self._wait(deadline)
                elif asks:
                    continue  # all completed synchronously, some failing: try spares
                elif plan.wants_search:
                    await self._reader.search()
                    deadline = loop.time() + DEADLINE_SECONDS
                else:
                    raise self._reader.unreadable(plan.good_count)
        finally:
            plan.abandon()
            for task in self._pending:
                task.cancel()
            # A canceled task keeps its frames, which would keep this object and its data alive.
            self._pending.clear()
        self._around.latency.add(loop.time() - started)
        return self._fragments

    def _send(self, asks: Sequence[Ask]) -> None:
        if self._length >= ALONE_SIZE_BYTES_MIN:
            for ask in asks:
                self._send_to(ask.node, (ask,))
            return
        by_node: dict[str, list[Ask]] = {}
        for ask in asks:
            by_node.setdefault(ask.node, []).append(ask)
        for node, group in by_node.items():
            self._send_to(node, tuple(group))

    def _send_to(self, node: str, asks: tuple[Ask, ...]) -> None:
        port = self._around.nodes.get(node)
        if port is None:
            for ask in asks:
                self._reader.gone(ask, Outcome.DRIVE_FAILED)
            return
        reads = self._reads(asks)
        now = getattr(port, "get_now", None)
        if now is not None and not self._resent:
            got = now(reads)
            rest = []
            for ask, data in zip(asks, got, strict=True):
                if data is None:
                    rest.append(ask)
                else:
                    self._take(ask, data)
            if not rest:
                return
            asks = tuple(rest)
            reads = self._reads(asks)
        task = asyncio.ensure_future(self._timed(port, reads))
        self._pending[task] = asks

    async def _timed(
        self, port: NodeInterface, reads: Sequence[GetShard]
    ) -> Sequence[Buffer | Outcome]:
        """Read shards from a node, and record the load and latency of each drive."""
        loads, loop = self._around.topology.loads, asyncio.get_running_loop()
        for read in reads:
            loads.begun(read.drive, read.length)
        began, answered = loop.time(), False
        try:
            answers = await port.get(reads)
            answered = True
            return answers
        finally:
            seconds = loop.time() - began
            for read in reads:
                loads.ended(read.drive, read.length, seconds, answered=answered)

    def _reads(self, asks: Sequence[Ask]) -> list[GetShard]:
        return [
            GetShard(ask.drive, ShardId(self._blob, ask.index), self._offset, self._length)
            for ask in asks
        ]

    async def _wait(self, deadline: float) -> None:
        loop = asyncio.get_running_loop()
        fresh = any(ask not in self._resent for asks in self._pending.values() for ask in asks)
        left = max(deadline - loop.time(), 0.001)
        timeout = min(self._around.latency.late_after_seconds, left) if fresh else left
        done, _ = await asyncio.wait(
            self._pending, timeout=timeout, return_when=asyncio.FIRST_COMPLETED
        )
        for task in done:
            asks = self._pending.pop(task)
            try:
                answers = task.result()
            except (
                ResponseTimeout
            ):  # raised at the deadline, or later for an abandoned read
                for ask in asks:
                    if ask in self._plan.outstanding:
                        self._reader.late(ask)
                continue
            except PeerUnavailable:
                self._around.topology.note_node(asks[0].node)
                for ask in asks:
                    self._reader.gone(ask, Outcome.DRIVE_FAILED)
                continue
            for ask, answer in zip(asks, answers, strict=True):
                self._take(ask, answer)
        if not done:
            if fresh:
                self._hedge()
            else:
                for ask in self._plan.outstanding:
                    self._reader.late(ask)

    def _hedge(self) -> None:
        """Mark the outstanding reads as late, so that spare shards are requested.

        Late reads that shared a request are resent separately, so that one slow drive does not
        delay the others.
        """
        for asks in list(self._pending.values()):
            for ask in asks:
                if ask in self._resent:
                    continue
                self._resent.add(ask)
                self._plan.overdue(ask)
                if len(asks) > 1:
                    self._send_to(ask.node, (ask,))

    def _take(self, ask: Ask, answer: Buffer | Outcome) -> None:
        if ask not in self._plan.outstanding:
            return
        if isinstance(answer, Outcome):
            self._reader.gone(ask, answer)
            return
        view = memoryview(answer)
        place = shard_seed(self._reader.blob, ask.index, self._reader.geometry.k)
        if verified(self._reader.geometry, self._step, view, place):
            self._fragments[ask.index] = view
            self._plan.succeeded(ask)
            if ask in self._resent:
                return
            for other in self._plan.outstanding:
                if other in self._resent:
                    self._around.topology.note_slow(other.drive)
        else:
            self._reader.gone(ask, Outcome.DAMAGED)


def verified(geometry: Geometry, step: Step, run: memoryview, place: int) -> bool:
    """Return whether a shard's data for a step is complete and matches its checksums.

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


def plain_views(
    geometry: Geometry, m: int, step: Step, fragments: Mapping[int, memoryview]
) -> list[Buffer]:
    """Return a step's data from verified shards, decoding only the missing data fragments."""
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
        rebuilt: Mapping[int, bytes] = {}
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

    def __init__(
        self, size_bytes: int, first: Sequence[Buffer], rest: AsyncIterator[Sequence[Buffer]]
    ) -> None:
        self.size_bytes = size_bytes
        self._first = first
        self._rest = rest

    @classmethod
    def of(cls, data: bytes) -> "BlobStream":
        """Return a stream over bytes in memory."""
        return cls(len(data), (data,), _nothing())

    async def chunks(self) -> AsyncIterator[Sequence[Buffer]]:
        """Yield groups of buffers in order. Raises `BlobDamaged` if the rest cannot be read."""
        first, self._first = self._first, ()
        yield first
        del first
        async for group in self._rest:
            yield group


async def groups_of(
    pieces: Sequence[tuple[BlobRef, int, int]], surroundings: Surroundings
) -> AsyncIterator[Sequence[Buffer]]:
    """Yield the data of (blob, offset, length) ranges, one read step at a time."""
    for ref, offset, length in pieces:
        if length == 0:
            continue
        reader = BlobReader(ref, surroundings)
        for step in steps_of(reader.geometry, offset, length, STEP_SIZE_BYTES):
            yield await reader.read(step)


async def _nothing() -> AsyncIterator[Sequence[Buffer]]:
    none: tuple[Sequence[Buffer], ...] = ()
    for group in none:
        yield group
