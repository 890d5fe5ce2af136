"""Rebuilds and moves the shards of individual blobs, many blobs at a time.

Storing a shard is always safe, so any keeper may do it. Deleting one is reserved for the leader of
the blob's range, which passes in a `DeleteSurplus` function. A copy is deleted only right after
another copy of the shard was stored or verified.
"""

import asyncio
import logging
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from functools import partial

import msgspec

from gateway.metadata import keys
from ops.keeper.blob_usage import BlobUsage, blob_ref_from_envelope, look_up_blob_usage
from ops.keeper.repair.blob_envelopes import StoredShard, read_blob_envelopes, read_stored_shard
from ops.keeper.repair.drive_listing import ShardLocations
from ops.keeper.repair.placement_view import (
    PlacementView,
    choose_destination,
    drive_order,
    movable_targets,
    rebuildable_shards,
    shards_needing_spare_drive,
    target_drives,
)
from ops.keeper.repair.shard_rebuild import (
    RebuildDestination,
    RebuildSource,
    ShardRebuildError,
    rebuild_shard,
    shard_read_order,
)
from ops.keeper.repair.shard_scan import LocatedBlob, ShardLocation
from placement.cluster_map import MapDrive
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.ids import BlobId, DriveId, Epoch
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock
from placement.runtime.priority_limiter import PriorityLimiter
from placement.runtime.supervised_tasks import gather_all
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.interface import MOVE_PRIORITY, READABLE, NodeInterface, ShardId, ShardInfo

BLOBS_AT_ONCE = 192
"""The most blobs that one keeper repairs at once. The nodes limit the load on each drive."""
MEMORY_BYTES_MAX = 256 << 20
"""The most shard data that one keeper's rebuilds hold in memory."""
REPAIR_ERRORS = (ShardRebuildError, PeerUnavailable, MetastoreUnavailable)
"""The errors after which a later attempt to repair a blob may succeed."""

DeleteSurplus = Callable[[Epoch, ShardLocation, Sequence[ShardId]], Awaitable[None]]
"""A function that deletes extra copies of shards if the map's epoch is still current. It raises
one of `REPAIR_ERRORS` otherwise.
"""

log = logging.getLogger("ostraka.keeper.repair")


@dataclass(slots=True)
class RepairCounts:
    """The number and size of the shards that this keeper has rebuilt and moved since it started."""

    rebuilt: int = 0
    rebuilt_bytes: int = 0
    moved: int = 0
    moved_bytes: int = 0

    def add(self, size_bytes: int, *, is_move: bool) -> None:
        if is_move:
            self.moved += 1
            self.moved_bytes += size_bytes
        else:
            self.rebuilt += 1
            self.rebuilt_bytes += size_bytes


class BlobRepairs:
    """The limits and counters that all blob repairs of one keeper share."""

    def __init__(self, metastore: Metastore, clock: Clock) -> None:
        self.metastore = metastore
        self._clock = clock
        self._slots = PriorityLimiter(BLOBS_AT_ONCE)
        self._in_repair: dict[BlobId, asyncio.Event] = {}
        self.memory = PriorityLimiter(MEMORY_BYTES_MAX)
        self.counts = RepairCounts()
        self.batch_size = 1
        """How many blobs the next batch of small blobs takes. It adapts to the blobs' sizes."""

    async def start(
        self, group: asyncio.TaskGroup, priority: int, repair: Callable[[], Awaitable[None]]
    ) -> None:
        """Wait until fewer than `BLOBS_AT_ONCE` repairs are running, and start one in `group`."""

        async def run() -> None:
            await repair()

        await self._slots.acquire(1, priority)
        try:
            group.create_task(run()).add_done_callback(lambda _: self._slots.release(1))
        except RuntimeError:  # the group is shutting down
            self._slots.release(1)
            raise

    @asynccontextmanager
    async def lock_blob(self, blob: BlobId) -> AsyncIterator[None]:
        """Lock a blob against this keeper's other repair tasks.

        Two tasks could otherwise each verify a different copy of a shard and delete the other.
        """
        while blob in self._in_repair:
            await self._in_repair[blob].wait()
        self._in_repair[blob] = asyncio.Event()
        try:
            yield
        finally:
            self._in_repair.pop(blob).set()

    @contextmanager
    def lock_free_blobs(self, blobs: Iterable[BlobId]) -> Iterator[list[BlobId]]:
        """Lock those of the blobs that no other task has locked, and return them."""
        free, unlocked = [blob for blob in blobs if blob not in self._in_repair], asyncio.Event()
        self._in_repair |= dict.fromkeys(free, unlocked)
        try:
            yield free
        finally:
            for blob in free:
                del self._in_repair[blob]
            unlocked.set()

    async def identify_used_blob(
        self,
        nodes: Mapping[str, NodeInterface],
        blob: BlobId,
        shards: ShardLocations,
        priority: int,
    ) -> ShardEnvelope | None:
        """Return a blob's envelope (shard header), or None if no metadata refers to the blob."""
        envelope = await _read_agreed_envelope(nodes, blob, shards, priority)
        usage = BlobUsage.ORPHAN if envelope is None else await self._look_up_usage(envelope)
        if usage is BlobUsage.ORPHAN:  # the shards that were read may name the wrong owner
            return await self.find_used_envelope(nodes, blob)
        return envelope if usage is BlobUsage.USED else None

    async def find_used_envelope(
        self, nodes: Mapping[str, NodeInterface], blob: BlobId
    ) -> ShardEnvelope | None:
        """Return the blob's most common shard header whose owner still uses the blob, or None."""
        for group in (await read_blob_envelopes(nodes, blob)).by_owner:
            envelope = group[0].envelope
            if group[0].belongs_to(blob_ref_from_envelope(envelope)) and (
                await self._look_up_usage(envelope) is BlobUsage.USED
            ):
                return envelope
        return None

    async def _look_up_usage(self, envelope: ShardEnvelope) -> BlobUsage:
        return await look_up_blob_usage(self.metastore, envelope, now_ms=self._clock.now_ms())


async def _read_agreed_envelope(
    nodes: Mapping[str, NodeInterface], blob: BlobId, shards: ShardLocations, priority: int
) -> ShardEnvelope | None:
    """Return the envelope on which a blob's first two readable shards agree, or None.

    If only one shard is readable, its envelope is returned.
    """
    held_indexes = [index for index, held in shards.items() if held]
    unread = [(index, shards[index][0]) for index in shard_read_order(blob, held_indexes)]
    found: list[StoredShard] = []
    while unread and len(found) < 2:
        count = 2 - len(found)
        some, unread = unread[:count], unread[count:]
        results = await gather_all(
            read_stored_shard(nodes[at.node].at_priority(priority), at.drive, ShardId(blob, index))
            for index, at in some
        )
        found += [
            held
            for held in results
            if held is not None
            and (held.envelope.blob, held.envelope.index) == (blob, held.shard.index)
        ]
    return found[0].envelope if found and found[0].owner == found[-1].owner else None


class BlobRepair:
    """One attempt to repair one blob. It updates `blob` as it stores and deletes shards.

    `nodes` must include every node in the blob's locations. `envelope` saves reading one again.
    """

    def __init__(
        self,
        repairs: BlobRepairs,
        nodes: Mapping[str, NodeInterface],
        view: PlacementView,
        blob: LocatedBlob,
        envelope: ShardEnvelope | None = None,
    ) -> None:
        self._repairs = repairs
        self._nodes = nodes
        self._view = view
        self._blob = blob
        self._id = BlobId(blob.ref.blob)
        self._envelope = envelope
        self._has_failed = False

    async def rebuild_missing(self) -> bool:
        """Rebuild the shards that no drive holds, and return False if a retry is needed."""
        if self._envelope is not None and self._envelope.owner_key.startswith(keys.CANARY):
            return True  # a canary deletes its shards before its record
        for index in rebuildable_shards(self._view, self._blob):
            await self._try_step(self.rebuild(index))
        return not self._has_failed

    async def repair(self, delete: DeleteSurplus) -> bool:
        """Rebuild missing shards and move misplaced ones, and return False if a retry is needed."""
        view, blob = self._view, self._blob
        order = drive_order(view, blob)
        if blob.is_correctly_placed(order):
            return True
        await self.rebuild_missing()
        targets = target_drives(view, blob, order)
        moving = movable_targets(blob, targets)
        await self._try_step(self._move_to_targets(moving, delete))
        for index in shards_needing_spare_drive(view, blob, targets, moving):
            await self._try_step(self._move_to_spare(index, delete))
        return not self._has_failed

    async def _try_step(self, step: Awaitable[None]) -> None:
        try:
            await step
        except REPAIR_ERRORS as error:
            self._has_failed = True
            log.debug("blob %s was not fully repaired: %s", self._id.hex(), error)

    async def rebuild(self, index: int) -> None:
        """Rebuild a missing shard on a drive without shards of the blob. Raises `REPAIR_ERRORS`."""
        await self._store(index, self._choose_drive(index))

    async def _move_to_targets(
        self, targets: Mapping[int, MapDrive], delete: DeleteSurplus
    ) -> None:
        """Store the shards on their target drives, and only then delete their other copies.

        A copy that is already on its target drive is verified first. That happens when a drive that
        was marked out returns after its shards were rebuilt.
        """
        for index, drive in targets.items():
            held = self._blob.shards[index]
            kept = next((h for h in held if h.drive == drive.drive_id), None)
            if kept is None:
                await self._store(index, drive)
            elif len(held) > 1 and not await self._is_intact(index, kept):
                raise ShardRebuildError(f"shard {index} on its preferred drive failed verification")
        for index, drive in targets.items():
            await self._delete_other_copies(index, drive.drive_id, delete)

    async def _move_to_spare(self, index: int, delete: DeleteSurplus) -> None:
        drive = self._choose_drive(index)
        await self._store(index, drive)
        await self._delete_other_copies(index, drive.drive_id, delete)

    async def _is_intact(self, index: int, location: ShardLocation) -> bool:
        """Return whether a shard is intact and its drive is fully readable at this moment.

        A drive that is rebuilding its index also lists deleted shards, and the view may be slightly
        out of date.
        """
        node = self._nodes[location.node].at_priority(MOVE_PRIORITY)
        conditions = {report.drive: report.condition for report in await node.reports()}
        if conditions.get(location.drive) not in READABLE:
            return False
        (info,) = await node.stat([(location.drive, ShardId(self._id, index))], verify=True)
        return isinstance(info, ShardInfo)

    async def _delete_other_copies(self, index: int, kept: DriveId, delete: DeleteSurplus) -> None:
        held = self._blob.shards[index]
        for location in [location for location in held if location.drive != kept]:
            await delete(self._view.placement.map.epoch, location, [ShardId(self._id, index)])
            held.remove(location)

    def _choose_drive(self, index: int) -> MapDrive:
        drive = choose_destination(self._view, self._blob.ref, index, self._blob.drives)
        if drive is None:
            raise ShardRebuildError("no drive is available for the shard")
        return drive

    async def _store(self, index: int, drive: MapDrive) -> None:
        """Store a shard on `drive`, by copying it or by computing it from the other shards."""
        blob = self._blob
        is_move = bool(blob.shards.get(index))
        priority = MOVE_PRIORITY if is_move else max(blob.tolerance, 0)
        sources = {
            i: RebuildSource(self._nodes[held[0].node].at_priority(priority), held[0].drive, i)
            for i, held in blob.shards.items()
            if held
        }
        if len(sources) < blob.ref.k:
            raise ShardRebuildError(
                f"only {len(sources)} of the {blob.ref.k} required shards are left"
            )
        if drive.node not in self._nodes:
            raise ShardRebuildError(f"node {drive.node} is offline")
        envelope = msgspec.structs.replace(await self._find_envelope(priority), index=index)
        destination = RebuildDestination(
            self._nodes[drive.node].at_priority(priority),
            drive.drive_id,
            index,
            encode_envelope(envelope),
        )
        reserve = partial(self._repairs.memory.acquire_reservation, priority=priority)
        size_bytes = await rebuild_shard(blob.ref, sources, destination, reserve)
        blob.shards.setdefault(index, []).append(ShardLocation(drive.node, drive.drive_id))
        self._repairs.counts.add(size_bytes, is_move=is_move)

    async def _find_envelope(self, priority: int) -> ShardEnvelope:
        """Return an envelope of the blob to copy into a new shard.

        Two shards that agree, or a single remaining one, are enough. Otherwise all shards and the
        metadata are consulted.
        """
        ref, envelope = self._blob.ref, self._envelope
        if envelope is None:
            envelope = await _read_agreed_envelope(
                self._nodes, self._id, self._blob.shards, priority
            )
        if envelope is None or blob_ref_from_envelope(envelope) != ref:
            envelope = await self._repairs.find_used_envelope(self._nodes, self._id)
        if envelope is None or blob_ref_from_envelope(envelope) != ref:
            raise ShardRebuildError(
                "cannot rebuild the shard's header: the headers of the blob's other shards are "
                "missing or inconsistent"
            )
        self._envelope = envelope
        return envelope
