"""Repairs many small blobs with one request per node for each step, as they are written.

A batch takes only the plain cases: a record uses the blob, the envelope agrees with that record or with
a second envelope, and each missing or misplaced shard has a free drive to go to. It leaves all other blobs, and any for which a step
fails, to `BlobRepair`, which also reports damage.
"""

import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple, TypeVar

import msgspec

from gateway.blobs.write.staging import geometry_of
from gateway.metadata import keys
from gateway.metadata.content import SingleBlob, content_of
from gateway.metadata.records import BlobRef, ObjectRecord
from gateway.metadata.transactions.blob_groups import find_used_groups
from ops.keeper.batches import chunks
from ops.keeper.blob_usage import blob_ref_from_envelope
from ops.keeper.repair.blob_envelopes import owner_fields
from ops.keeper.repair.blob_repair import REPAIR_ERRORS, BlobRepairs, DeleteSurplus
from ops.keeper.repair.drive_listing import ShardLocations
from ops.keeper.repair.placement_view import PlacementView, plan_plain_repair
from ops.keeper.repair.shard_rebuild import reconstruct_shard, shard_read_order, verified_fragments
from ops.keeper.repair.shard_scan import LocatedBlob, ShardLocation
from ops.keeper.tolerant_reads import try_decode
from placement.buffer import Buffer
from placement.cluster_map import MapDrive
from placement.drive_classes import drive_class_of
from placement.ids import BlobId, DriveId
from placement.metastore.pages import get_all
from placement.runtime.supervised_tasks import gather_all
from storage_node.formats.shard import (
    ShardEnvelope,
    decode_envelope,
    encode_envelope,
    shard_size_bytes,
)
from storage_node.interface import (
    GetShardRequest,
    NodeInterface,
    PutShardRequest,
    ShardId,
    ShardInfo,
    ShardOutcome,
)

SHARD_SIZE_BYTES_MAX = 32 << 10
"""Larger shards are repaired one by one, because their bytes cost more than their requests."""
BATCH_BLOBS_MIN = 4
BATCH_BLOBS_MAX = 256
SHARDS_PER_STAT = 128
"""The most envelopes in one response. They usually take 300 bytes, but can be far larger."""
PUT_SIZE_BYTES_MAX = 512 << 10

T = TypeVar("T")
R = TypeVar("R")
log = logging.getLogger("ostraka.keeper.repair")


class _Task(NamedTuple):
    """A blob, the drives that receive some of its shards, and the indexes to read for that."""

    blob: LocatedBlob
    envelope: ShardEnvelope
    targets: Mapping[int, MapDrive]
    sources: Sequence[int]


class _NewShard(NamedTuple):
    task: _Task
    number: int
    envelope: bytes
    body: Buffer


def next_batch_size(size: int, batch: int, left: int) -> int:
    """Return the next batch's size. It shrinks while batches only delay the repair of large blobs."""
    return min(2 * size, BATCH_BLOBS_MAX) if 2 * left <= batch else max(size // 2, BATCH_BLOBS_MIN)


class SmallBlobBatch:
    """One attempt to repair some blobs. It updates their locations as it stores and deletes shards."""

    def __init__(
        self,
        repairs: BlobRepairs,
        nodes: Mapping[str, NodeInterface],
        view: PlacementView,
        priority: int,
        delete: DeleteSurplus,
    ) -> None:
        self._repairs = repairs
        self._nodes = {name: node.at_priority(priority) for name, node in nodes.items()}
        self._view = view
        self._priority = priority
        self._delete = delete

    async def repair(
        self, blobs: Mapping[BlobId, ShardLocations]
    ) -> dict[BlobId, ShardEnvelope | None]:
        """Return the blobs that still need repair, with their envelopes if they are known to be used."""
        left: dict[BlobId, ShardEnvelope | None] = dict.fromkeys(blobs)
        with self._repairs.lock_free_blobs(blobs) as locked:
            try:
                used = await self._identify_used({blob: blobs[blob] for blob in locked})
                left |= used
                for blob in await self._repair_plain_cases(list(self._plan(blobs, used))):
                    del left[blob]
            except REPAIR_ERRORS as error:
                log.debug("%d blobs were not repaired together: %s", len(blobs), error)
        return left

    async def _identify_used(
        self, blobs: Mapping[BlobId, ShardLocations]
    ) -> dict[BlobId, ShardEnvelope]:
        """Return the verified envelopes of the blobs that an object is known to use."""
        first = await self._read_envelopes(blobs, 0)
        owners = (keys.OBJECTS, keys.VERSIONS)  # parts need `look_up_blob_usage`
        own = {blob: one for blob, one in first.items() if one.owner_key.startswith(owners)}
        records = await get_all(self._repairs.metastore, [one.owner_key for one in own.values()])
        used = {
            blob: one
            for (blob, one), kv in zip(own.items(), records, strict=True)
            if _is_described_by(one, try_decode(ObjectRecord, kv))
        }
        second = await self._read_envelopes({b: blobs[b] for b in own if b not in used}, 1)
        agreed = {
            b: own[b] for b, one in second.items() if owner_fields(one) == owner_fields(own[b])
        }
        return used | await self._select_used(agreed)

    async def _read_envelopes(
        self, blobs: Mapping[BlobId, ShardLocations], rank: int
    ) -> dict[BlobId, ShardEnvelope]:
        """Return the envelope of each blob's shard at position `rank` of the order for reading."""
        wanted = [
            (shards[index][0], ShardId(blob, index))
            for blob, shards in blobs.items()
            for index in shard_read_order(blob, [i for i in shards if shards[i]])[rank : rank + 1]
        ]

        async def stat(
            node: NodeInterface, some: Sequence[tuple[DriveId, ShardId]]
        ) -> list[ShardInfo | ShardOutcome]:
            return [one for part in chunks(some, SHARDS_PER_STAT) for one in await node.stat(part)]

        results = await self._call_nodes([(at.node, (at.drive, s)) for at, s in wanted], stat)
        found = [_decode(shard, one) for (_, shard), one in zip(wanted, results, strict=True)]
        return {BlobId(envelope.blob): envelope for envelope in found if envelope is not None}

    async def _select_used(
        self, own: Mapping[BlobId, ShardEnvelope]
    ) -> dict[BlobId, ShardEnvelope]:
        """Return the blobs whose groups are in use, for example by a copy or an older version."""
        metastore = self._repairs.metastore
        groups = await find_used_groups(metastore, {e.group: e.owner_key for e in own.values()})
        # A blob can be queued as garbage apart from its group.
        members = [blob for blob, one in own.items() if one.group != blob]
        queued = await get_all(metastore, [keys.garbage(blob) for blob in members])
        unused = {blob for blob, kv in zip(members, queued, strict=True) if kv is not None}
        return {b: one for b, one in own.items() if one.group in groups and b not in unused}

    def _plan(
        self, blobs: Mapping[BlobId, ShardLocations], used: Mapping[BlobId, ShardEnvelope]
    ) -> Iterator[_Task]:
        # Blobs of one partition nearly always have their shards on the same drives.
        plans: dict[object, Mapping[int, MapDrive] | None] = {}
        for name, envelope in used.items():
            blob = LocatedBlob(ref := blob_ref_from_envelope(envelope), blobs[name])
            if not ref.stripe_size_bytes or _shard_size_bytes(ref) > SHARD_SIZE_BYTES_MAX:
                continue
            held = tuple([(index, *at) for index, at in blob.shards.items()])
            layout = self._view.placement.partition(name), drive_class_of(name), ref.k, ref.m, held
            if layout not in plans:
                plans[layout] = plan_plain_repair(self._view, blob)
            targets = plans[layout]
            if targets is not None and all(drive.node in self._nodes for drive in targets.values()):
                yield _Task(blob, envelope, targets, _choose_sources(blob, targets))

    async def _repair_plain_cases(self, tasks: Sequence[_Task]) -> list[BlobId]:
        """Store the new shards, delete the copies that have moved, and return the finished blobs."""
        size_bytes = sum(
            _shard_size_bytes(task.blob.ref) * (len(task.sources) + len(task.targets))
            for task in tasks
        )
        async with self._repairs.memory.acquire_reservation(size_bytes, self._priority):
            shards = await self._build_shards(tasks)
            await self._store(shards)
        stored = [
            task
            for task in tasks
            if all(_is_on(task.blob, index, drive) for index, drive in task.targets.items())
        ]
        await self._delete_old_copies(stored)
        return [
            BlobId(task.blob.ref.blob)
            for task in stored
            if all(len(task.blob.shards[index]) == 1 for index in task.targets)
        ]

    async def _build_shards(self, tasks: Sequence[_Task]) -> list[_NewShard]:
        """Read the tasks' sources, and return the new shards of the tasks whose sources are intact."""
        reads = [
            (at.node, GetShardRequest(at.drive, ShardId(BlobId(ref.blob), index), 0, length))
            for task in tasks
            for ref, length in [(task.blob.ref, _shard_size_bytes(task.blob.ref))]
            for index in task.sources
            for at in task.blob.shards[index]
        ]
        results = iter(await self._call_nodes(reads, lambda node, some: node.get(some)))
        shards: list[_NewShard] = []
        for task in tasks:
            bodies = _bodies_of(task, {index: next(results) for index in task.sources})
            for index, body in bodies.items():
                envelope = encode_envelope(msgspec.structs.replace(task.envelope, index=index))
                shards.append(_NewShard(task, index, envelope, body))
        return shards

    async def _store(self, shards: Sequence[_NewShard]) -> None:
        by_drive: dict[DriveId, list[list[_NewShard]]] = {}
        sizes: dict[DriveId, int] = {}
        for shard in shards:
            drive, size = (
                shard.task.targets[shard.number].drive_id,
                len(shard.envelope) + len(shard.body),
            )
            if drive not in sizes or sizes[drive] + size > PUT_SIZE_BYTES_MAX:
                by_drive.setdefault(drive, []).append([])
                sizes[drive] = 0
            by_drive[drive][-1].append(shard)
            sizes[drive] += size
        await gather_all([self._put(some) for puts in by_drive.values() for some in puts])

    async def _put(self, shards: Sequence[_NewShard]) -> None:
        """Store shards on one drive, and add those that it has accepted to their blobs' locations."""
        drive, counts = shards[0].task.targets[shards[0].number], self._repairs.counts
        puts, offset = [], 0
        for task, index, envelope, body in shards:
            blob = BlobId(task.blob.ref.blob)
            puts.append(PutShardRequest(drive.drive_id, blob, index, envelope, offset, len(body)))
            offset += len(body)
        payload = [b"".join([shard.body for shard in shards])]
        outcomes = await self._nodes[drive.node].put(puts, payload, background=True)
        location = ShardLocation(drive.node, drive.drive_id)
        for (task, index, _, body), outcome in zip(shards, outcomes, strict=True):
            if outcome is ShardOutcome.STORED:
                counts.add(len(body), is_move=index in task.blob.shards)
                task.blob.shards.setdefault(index, []).append(location)

    async def _delete_old_copies(self, tasks: Sequence[_Task]) -> None:
        moved: dict[ShardLocation, list[tuple[LocatedBlob, int]]] = {}
        for task in tasks:
            for index in task.targets:
                if len(held := task.blob.shards[index]) > 1:
                    moved.setdefault(held[0], []).append((task.blob, index))

        async def delete_from(old: ShardLocation) -> None:
            shards = [ShardId(BlobId(blob.ref.blob), index) for blob, index in moved[old]]
            # A blob whose old copy stays is finished by `BlobRepair`, which meets the error again.
            with suppress(*REPAIR_ERRORS):
                await self._delete(self._view.placement.map.epoch, old, shards)
                for blob, index in moved[old]:
                    blob.shards[index].remove(old)

        await gather_all(map(delete_from, moved))

    async def _call_nodes(
        self,
        requests: Sequence[tuple[str, T]],
        call: Callable[[NodeInterface, Sequence[T]], Awaitable[Sequence[R]]],
    ) -> list[R]:
        """Send each node its requests in one call, and return the results in request order."""
        by_node: dict[str, list[T]] = {}
        for name, request in requests:
            by_node.setdefault(name, []).append(request)
        responses = await gather_all([call(self._nodes[n], some) for n, some in by_node.items()])
        results = dict(zip(by_node, map(iter, responses), strict=True))
        return [next(results[name]) for name, _ in requests]


def _decode(shard: ShardId, result: ShardInfo | ShardOutcome) -> ShardEnvelope | None:
    """Return a shard's envelope, or None if it is unreadable or describes another shard."""
    try:
        envelope = decode_envelope(b"" if isinstance(result, ShardOutcome) else result.envelope)
    except ValueError:
        return None
    return envelope if envelope.blob == shard.blob and envelope.index == shard.index else None


def _is_described_by(envelope: ShardEnvelope, record: ObjectRecord | None) -> bool:
    """Return whether the record under an envelope's owner key has that envelope's blob as its data."""
    ref = blob_ref_from_envelope(envelope)
    if record is None or not isinstance(content := content_of(record), SingleBlob):
        return False
    return content.data == ref and record.group == envelope.group


def _shard_size_bytes(ref: BlobRef) -> int:
    return shard_size_bytes(ref.size_bytes, ref.k, ref.stripe_size_bytes)


def _is_on(blob: LocatedBlob, index: int, drive: MapDrive) -> bool:
    return index in blob.shards and blob.shards[index][-1].drive == drive.drive_id


def _choose_sources(blob: LocatedBlob, targets: Mapping[int, MapDrive]) -> list[int]:
    """Return the shards that move, and as many others as it takes to compute the missing ones."""
    moving = [index for index in targets if index in blob.shards]
    if not blob.ref.size_bytes:
        return []
    if len(moving) == len(targets):
        return moving
    others = [
        index for index in shard_read_order(blob.ref.blob, blob.shards) if index not in moving
    ]
    return moving + others[: max(blob.ref.k - len(moving), 0)]


def _bodies_of(task: _Task, read: Mapping[int, Buffer | ShardOutcome]) -> dict[int, Buffer]:
    """Return the contents of a task's new shards, or nothing if a source fails its checksum."""
    ref = task.blob.ref
    if not ref.size_bytes:
        return dict.fromkeys(task.targets, b"")
    geometry = geometry_of(ref)
    bodies: dict[int, Buffer] = {}
    fragments: dict[int, list[memoryview]] = {}
    for index, body in read.items():
        shard = ShardId(BlobId(ref.blob), index)
        if isinstance(body, ShardOutcome) or not (
            verified := verified_fragments(geometry, body, 0, geometry.stripes, shard)
        ):
            return {}
        bodies[index], fragments[index] = body, verified
    return {
        index: bodies[index]
        if index in bodies
        else reconstruct_shard(ref, geometry, bodies, fragments, index, 0)
        for index in task.targets
    }
