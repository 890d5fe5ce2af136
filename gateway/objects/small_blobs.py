"""Writes small blobs, which are encoded in memory and sent in one message per node."""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence

from gateway.domain.storage.write_plan import replacement_drives
from gateway.objects.staging import StagedBytes
from gateway.objects.topology import Topology
from placement.buffer import Buffer
from placement.cluster_map import MapDrive
from placement.codec import checksum_bytes, codec_for
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from storage_node.interface import CHECKSUM_SIZE_BYTES, NodeInterface, PutShardRequest, ShardOutcome

ROUNDS_MAX = 4
"""The maximum number of times that shards are sent to other drives after their drives failed."""


async def store_small_blob_shards(
    staged: StagedBytes,
    envelope: Callable[[int], bytes],
    nodes: Mapping[str, NodeInterface],
    topology: Topology,
) -> set[int]:
    """Store a small blob's shards and return the indices that are durable.

    Failed shards are retried on other writable drives while any are left.
    """
    plan = staged.plan
    shards = _EncodedSmallBlob(staged, envelope)
    targets = dict(enumerate(plan.targets))
    results = await _send_shards_to_nodes(targets, shards, nodes, topology)
    if list(results.values()).count(ShardOutcome.STORED) == len(targets):
        staged.stored = targets
        return set(targets)
    tried: set[DriveId] = set()
    staged.failed_slots = tuple(
        drive.slot for index, drive in targets.items() if results[index] is not ShardOutcome.STORED
    )
    for _ in range(ROUNDS_MAX):
        failed = _record_outcomes(results, targets, staged, topology)
        tried.update(drive.drive_id for drive in targets.values())
        order = topology.write_order(BlobId(staged.ref.blob))
        targets = replacement_drives(plan, failed, order, topology.writable, tried)
        if not targets:
            break
        results = await _send_shards_to_nodes(targets, shards, nodes, topology)
    else:
        _record_outcomes(results, targets, staged, topology)
    return set(staged.stored)


def single_node_message(staged: StagedBytes, envelope: Callable[[int], bytes]) -> "Message":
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
            topology.record_outcome(drive.drive_id, outcome)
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

    def message(self, indices: Iterable[int], drives: Iterable[MapDrive]) -> "Message":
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


Message = tuple[list[PutShardRequest], list[Buffer]]
"""A put request to one node: the shard descriptors and the buffers that hold their data."""


async def _send_shards_to_nodes(
    targets: Mapping[int, MapDrive],
    shards: _EncodedSmallBlob,
    nodes: Mapping[str, NodeInterface],
    topology: Topology,
) -> dict[int, ShardOutcome]:
    """Send the shards concurrently, in one message per node, and return the outcomes by index."""
    by_node: dict[str, list[int]] = {}
    for index, drive in targets.items():
        by_node.setdefault(drive.node, []).append(index)
    results: dict[int, ShardOutcome] = {}

    async def on_node(name: str, indices: list[int]) -> None:
        message = shards.message(indices, [targets[index] for index in indices])
        outcomes = await _send_message_to_node(name, message, nodes, topology)
        results.update(zip(indices, outcomes, strict=True))

    (own_name, own_indices), *others = by_node.items()
    async with asyncio.TaskGroup() as group:
        for name, indices in others:
            group.create_task(on_node(name, indices))
        await on_node(own_name, own_indices)  # saves creating a task
    return results


async def _send_message_to_node(
    name: str, message: Message, nodes: Mapping[str, NodeInterface], topology: Topology
) -> Sequence[ShardOutcome]:
    """Send one message to a node. If the node is unreachable, all its shards count as failed."""
    puts, payload = message
    node = nodes.get(name)
    if node is not None:
        try:
            return await node.put(puts, payload)
        except PeerUnavailable:
            topology.record_unreachable(name)
    return [ShardOutcome.DRIVE_FAILED] * len(puts)
