"""Writes small blobs, which are encoded in memory and sent in one message per node."""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from gateway.blobs.topology import Topology
from gateway.blobs.write.staging import StagedBytes
from gateway.domain.storage.write_plan import replacement_drives
from placement.buffer import Buffer
from placement.cluster_map import MapDrive
from placement.codec import checksum_bytes, codec_for
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from placement.runtime.batch_delay import BatchSendTimer
from placement.runtime.cpu_pressure import CpuPressure
from storage_node.interface import CHECKSUM_SIZE_BYTES, NodeInterface, PutShardRequest, ShardOutcome

SEND_ATTEMPTS_MAX = 4
"""The maximum number of times that shards are sent to other drives after their drives failed."""
MESSAGE_SIZE_BYTES_MAX = 120 << 10
"""Size limit for batching small writes into one RPC, so that it is not a bulk transfer."""
BATCHED_WRITE_SIZE_BYTES_MAX = MESSAGE_SIZE_BYTES_MAX // 8
"""Writes larger than this per node are not delayed for batching, as few would fit in a message."""

Message = tuple[list[PutShardRequest], list[Buffer]]
"""A put request to one node: the shard descriptors and the buffers that hold their data."""


async def store_small_blob_shards(
    staged: StagedBytes,
    envelope: Callable[[int], bytes],
    batcher: ShardBatcher,
    topology: Topology,
) -> set[int]:
    """Store a small blob's shards and return the indices that are durable.

    Failed shards are retried on other writable drives while any are left.
    """
    plan = staged.plan
    shards = _EncodedSmallBlob(staged, envelope)
    targets = dict(enumerate(plan.targets))
    results = await batcher.put(_messages_by_node(targets, shards))
    if list(results.values()).count(ShardOutcome.STORED) == len(targets):
        staged.stored = targets
        return set(targets)
    tried: set[DriveId] = set()
    staged.failed_slots = tuple(
        drive.slot for index, drive in targets.items() if results[index] is not ShardOutcome.STORED
    )
    for _ in range(SEND_ATTEMPTS_MAX):
        failed = _record_outcomes(results, targets, staged, topology)
        tried.update(drive.drive_id for drive in targets.values())
        order = topology.write_order(BlobId(staged.ref.blob))
        targets = replacement_drives(plan, failed, order, topology.health.writable, tried)
        if not targets:
            break
        results = await batcher.put(_messages_by_node(targets, shards))
    else:
        _record_outcomes(results, targets, staged, topology)
    return set(staged.stored)


def single_node_message(staged: StagedBytes, envelope: Callable[[int], bytes]) -> Message:
    """Return the message with all of a blob's shards, for a plan whose drives are on one node."""
    plan = staged.plan
    return _EncodedSmallBlob(staged, envelope).message(range(plan.scheme.width), plan.targets)


def _record_outcomes(
    results: Mapping[int, ShardOutcome],
    targets: Mapping[int, MapDrive],
    staged: StagedBytes,
    topology: Topology,
) -> set[int]:
    """Record the stored shards, report failures to the topology, and return the failed indices."""
    failed = set()
    for index, outcome in results.items():
        drive = targets[index]
        if outcome is ShardOutcome.STORED:
            staged.stored[index] = drive
        else:
            topology.health.record_outcome(drive.drive_id, outcome)
            failed.add(index)
    return failed


class _EncodedSmallBlob:
    """A small blob's encoded fragments, from which the messages to nodes are built."""

    def __init__(self, staged: StagedBytes, envelope: Callable[[int], bytes]) -> None:
        scheme = staged.plan.scheme
        self._blob = BlobId(staged.ref.blob)
        self._envelope = envelope
        self._copy: list[Buffer] | None = None
        self._fragments: Sequence[Buffer] = ()
        if scheme.k == 1:
            data = staged.data
            self._copy = [checksum_bytes(data), data] if data else []
        else:
            self._fragments = codec_for(scheme.k, scheme.m).encode(staged.data)

    def message(self, indices: Iterable[int], drives: Iterable[MapDrive]) -> Message:
        """Build the message that stores these shards on one node, sending copies only once."""
        blob, envelope, targets = self._blob, self._envelope, zip(indices, drives, strict=True)
        if self._copy is not None:
            length = sum(map(len, self._copy))
            return [
                PutShardRequest(drive.drive_id, blob, index, envelope(index), 0, length)
                for index, drive in targets
            ], self._copy
        puts: list[PutShardRequest] = []
        payload: list[Buffer] = []
        offset = 0
        for index, drive in targets:
            fragment = self._fragments[index]
            length = CHECKSUM_SIZE_BYTES + len(fragment)
            payload += (checksum_bytes(fragment), fragment)
            puts.append(
                PutShardRequest(drive.drive_id, blob, index, envelope(index), offset, length)
            )
            offset += length
        return puts, payload


def _messages_by_node(
    targets: Mapping[int, MapDrive], shards: _EncodedSmallBlob
) -> dict[str, Message]:
    by_node: dict[str, list[int]] = {}
    for index, drive in targets.items():
        by_node.setdefault(drive.node, []).append(index)
    return {
        name: shards.message(indices, [targets[index] for index in indices])
        for name, indices in by_node.items()
    }


def _message_bytes(message: Message) -> int:
    puts, payload = message
    return sum([len(put.envelope) for put in puts]) + sum(map(len, payload))


class _PendingBlobWrite(msgspec.Struct):
    """The outcomes of one blob's shards by index, and the future that receives them all."""

    unanswered_nodes: int
    outcomes: dict[int, ShardOutcome]
    future: asyncio.Future[dict[int, ShardOutcome]]


class _BatchedPut:
    """One put request to a node, which batches the shards of several small writes."""

    def __init__(self) -> None:
        self.puts: list[PutShardRequest] = []
        self.payload: list[Buffer] = []
        self.size_bytes = 0
        self._payload_bytes = 0
        self._writes: list[tuple[_PendingBlobWrite, int]] = []
        """Each write, and the position in `puts` at which its shards end."""

    def add(self, write: _PendingBlobWrite, message: Message, size_bytes: int) -> None:
        puts, payload = message
        start = self._payload_bytes
        self.puts += [msgspec.structs.replace(put, offset=start + put.offset) for put in puts]
        self.payload += payload
        self.size_bytes += size_bytes
        self._payload_bytes += sum(map(len, payload))
        self._writes.append((write, len(self.puts)))

    def deliver_outcomes(self, outcomes: Sequence[ShardOutcome]) -> None:
        start = 0
        for write, end in self._writes:
            for position in range(start, end):
                write.outcomes[self.puts[position].index] = outcomes[position]
            start = end
            write.unanswered_nodes -= 1
            if not write.unanswered_nodes and not write.future.done():
                write.future.set_result(write.outcomes)

    def fail(self, error: Exception) -> None:
        for write, _ in self._writes:
            if not write.future.done():
                write.future.set_exception(error)


class ShardBatcher:
    """Collects concurrent small writes briefly, and sends each node their shards in one message.

    A write is durable only when all its nodes have flushed. If each node formed its own groups, their
    boundaries would differ, and a write would wait for the longest of their delays. A write never
    waits for a node that only the other writes use.
    """

    def __init__(
        self, nodes: Mapping[str, NodeInterface], topology: Topology, cpu_pressure: CpuPressure
    ) -> None:
        self._nodes = nodes
        self._topology = topology
        self._delay = BatchSendTimer(self._send_soon, cpu_pressure)
        self._waiting: list[tuple[_PendingBlobWrite, Mapping[str, Message]]] = []
        self._is_scheduled = False
        self._tasks: set[asyncio.Task[None]] = set()

    def put(self, messages: Mapping[str, Message]) -> asyncio.Future[dict[int, ShardOutcome]]:
        """Store one blob's shards, given by node, and return their outcomes by index.

        If a node is unreachable, all its shards count as failed.
        """
        write = _PendingBlobWrite(len(messages), {}, asyncio.get_running_loop().create_future())
        self._waiting.append((write, messages))
        if max(map(_message_bytes, messages.values())) > BATCHED_WRITE_SIZE_BYTES_MAX:
            self._send_soon()
        else:
            self._delay.schedule(len(self._waiting))
        return write.future

    def _send_soon(self) -> None:
        """Send the queued shards after this event loop iteration, so that more writes can join."""
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._send_queued_shards)

    def _send_queued_shards(self) -> None:
        waiting, self._waiting, self._is_scheduled = self._waiting, [], False
        self._delay.record_sent(len(waiting))
        newest: dict[str, _BatchedPut] = {}
        for write, messages in waiting:
            if write.future.cancelled():
                continue
            for name, message in messages.items():
                shared, size = newest.get(name), _message_bytes(message)
                if shared is None or shared.size_bytes + size > MESSAGE_SIZE_BYTES_MAX:
                    shared = newest[name] = _BatchedPut()
                    # The task starts only after this method has filled the message.
                    task = asyncio.create_task(self._send(name, shared))
                    self._tasks.add(task)
                    task.add_done_callback(self._tasks.discard)
                shared.add(write, message, size)

    async def _send(self, name: str, message: _BatchedPut) -> None:
        outcomes: Sequence[ShardOutcome] = [ShardOutcome.DRIVE_FAILED] * len(message.puts)
        try:
            if (node := self._nodes.get(name)) is not None:
                outcomes = await node.put(message.puts, message.payload)
        except PeerUnavailable:
            self._topology.health.record_unreachable(name)
        except Exception as error:
            message.fail(error)
        finally:
            message.deliver_outcomes(outcomes)
