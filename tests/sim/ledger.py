"""Checks invariants at every drive acknowledgment and every metadata transaction.

The ledger is invisible to the code under test. It records a violation as a problem of the run at
the moment when the violation happens.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from gateway.metadata import keys
from gateway.metadata.content import content_of, direct_blobs
from gateway.metadata.history_format.history_records import NO_OBJECT
from gateway.metadata.records import BlobRef, ObjectRecord, PartRecord, UploadRecord, decode
from placement.cluster_map import ClusterMap, DriveState
from placement.hashing import partition_of
from placement.ids import BlobId, DriveId, Partition, UploadId
from placement.metastore.interface import Put, Txn, prefix_end
from storage_node.formats.segment_record import shard_key
from storage_node.interface import (
    CommitShardRequest,
    PutShardRequest,
    ShardId,
    ShardOutcome,
    StagedShard,
)
from storage_node.node import Node
from tests.sim.etcd import writes_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.sim.world import World

_MAP_EPOCHS = b"m/epoch/"
_KINDS = (
    (keys.OBJECTS, ObjectRecord),
    (keys.VERSIONS, ObjectRecord),
    (keys.HISTORY_RECORD_PREFIXES, ObjectRecord),
    (keys.APPEND_BASES, ObjectRecord),
    (keys.PARTS, PartRecord),
    (keys.UPLOADS, UploadRecord),
)


def refs_in(key: bytes, value: bytes) -> Iterator[BlobRef]:
    """Yield the blobs that a record refers to directly. Other kinds of keys yield nothing."""
    for prefix, kind in _KINDS:
        if not key.startswith(prefix) or value == NO_OBJECT:
            continue
        record = decode(kind, value)
        match record:
            case PartRecord():
                yield record.data
            case ObjectRecord():
                yield from direct_blobs(content_of(record))
            case UploadRecord():
                if record.manifest is not None:
                    yield record.manifest


class Ledger:
    """Tracks the shards that drives have acknowledged and the blobs that have been committed."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._held: dict[tuple[bytes, int], set[DriveId]] = {}
        self._ever: dict[bytes, dict[int, DriveId]] = {}
        self._committed: set[bytes] = set()
        self._out: frozenset[DriveId] = frozenset()
        self.may_go_out: set[DriveId] = set()
        """Drives that may be marked out, because only their host was offline for the grace
        period.
        """

    # -- drives ----------------------------------------------------------------------------------

    def record_stored(self, drive: DriveId, blob: bytes, index: int) -> None:
        """Record that a drive acknowledged a shard as durable."""
        self._held.setdefault((blob, index), set()).add(drive)
        self._ever.setdefault(blob, {})[index] = drive

    def record_lost_drive(self, drive: DriveId) -> None:
        """Record that a drive was destroyed."""
        for holders in self._held.values():
            holders.discard(drive)

    def shards_only_on(self, drive: DriveId) -> list[str]:
        """Describe the shards in use that exist only on `drive` and that no damage mark covers."""
        in_use = self.blobs_in_use()
        return [
            f"shard {index} of {blob.hex()}"
            for (blob, index), holders in self._held.items()
            if holders == {drive}
            and blob in in_use
            and not self._is_elsewhere(drive, ShardId(BlobId(blob), index))
            and not self._is_marked(in_use[blob], drive)
        ]

    def _is_marked(self, ref: BlobRef, drive: DriveId) -> bool:
        """Return whether the blob has k + 1 shards on other drives and a damage mark.

        That is the state after a commit that skipped `drive` because it was being drained.
        """
        others = {
            holder
            for index in range(ref.k + ref.m)
            for holder in self._held.get((ref.blob, index), set()) - {drive}
        }
        return len(others) >= min(ref.k + ref.m, ref.k + 1) and self._marks(ref) > 0

    def _marks(self, ref: BlobRef) -> int:
        partition = Partition(partition_of(BlobId(ref.blob), self._world.partitions))
        marks = keys.DAMAGE_MARKS + partition.to_bytes(2, "big")
        return self._world.etcd.store._space.count(marks, prefix_end(marks))

    def record_deletes(self, shards: Sequence[tuple[DriveId, ShardId]]) -> None:
        """Record a delete request, and report a violation if it removes the only copy of a used
        shard.
        """
        in_use = self.blobs_in_use()
        for drive, shard in shards:
            holders = self._held.get((shard.blob, shard.index), set())
            if drive not in holders:
                continue
            holders.discard(drive)
            if not holders and shard.blob in in_use and not self._is_elsewhere(drive, shard):
                self._world.problems.append(
                    f"the only copy of shard {shard.index} of blob {shard.blob.hex()}, which is "
                    "in use, is being deleted"
                )

    def _is_elsewhere(self, drive: DriveId, shard: ShardId) -> bool:
        """Return whether another drive has the shard, for example from an unacknowledged write."""
        key = shard_key(shard.blob, shard.index)
        return any(
            other.id != drive and other.find(key) is not None
            for instance in self._world.nodes.values()
            if instance.node is not None and instance.process.alive
            for other in instance.node._drives.values()
        )

    def blobs_in_use(self) -> dict[bytes, BlobRef]:
        """Return the blobs in use, by ID. The parts of an ended upload only await deletion."""
        space = self._world.etcd.store._space
        found: dict[bytes, BlobRef] = {}
        records = (keys.OBJECTS, keys.VERSIONS, keys.APPEND_BASES, *keys.HISTORY_RECORD_PREFIXES)
        for prefix in (*records, keys.UPLOADS):
            for kv in space.scan(prefix, prefix_end(prefix), 0):
                found.update({ref.blob: ref for ref in refs_in(kv.key, kv.value)})
        for upload in space.scan(keys.UPLOADS, prefix_end(keys.UPLOADS), 0):
            parts = keys.upload_parts_prefix(UploadId(upload.key[-16:]))
            for kv in space.scan(parts, prefix_end(parts), 0):
                found.update({ref.blob: ref for ref in refs_in(kv.key, kv.value)})
        return found

    # -- metadata --------------------------------------------------------------------------------

    def check_transaction(self, txn: Txn) -> None:
        """Check a transaction that has just succeeded."""
        for write in writes_of(txn):
            if not isinstance(write, Put):
                continue
            if write.key.startswith(_MAP_EPOCHS):
                self._check_new_map(ClusterMap.decode(write.value))
            for ref in refs_in(write.key, write.value):
                if ref.blob not in self._committed:
                    self._committed.add(ref.blob)
                    self._check_first_commit(write.key, ref)

    def _check_first_commit(self, key: bytes, ref: BlobRef) -> None:
        """Check that a new blob has all its shards stored, or k + 1 and a damage mark."""
        stored = self._ever.get(ref.blob, {})
        drives, width = len(set(stored.values())), ref.k + ref.m
        what = f"{key!r} was committed with {len(stored)} of {width} shards on {drives} drives"
        if drives < min(width, ref.k + 1):
            self._world.problems.append(what)
        elif len(stored) < width and not self._marks(ref):
            self._world.problems.append(f"{what}, and has no damage mark")

    def _check_new_map(self, new: ClusterMap) -> None:
        out = frozenset(d.drive_id for d in new.drives if d.state is DriveState.OUT)
        for drive in out - self._out - self.may_go_out:
            self._world.problems.append(
                f"epoch {new.epoch}: drive {drive.hex()} was marked out, but its host was not the "
                "only one offline for a full grace period with etcd available"
            )
        self._out = out


class WatchedNode(Node):
    """A node that reports its acknowledgments and deletes to the ledger."""

    ledger: Ledger

    def put(
        self,
        shards: Sequence[PutShardRequest],
        payload: memoryview,
        done: Callable[[list[ShardOutcome]], None],
    ) -> None:
        def record_outcomes(outcomes: list[ShardOutcome]) -> None:
            for shard, outcome in zip(shards, outcomes, strict=True):
                if outcome is ShardOutcome.STORED:
                    self.ledger.record_stored(shard.drive, shard.blob, shard.index)
            done(outcomes)

        super().put(shards, payload, record_outcomes)

    async def open_shards(
        self, shards: Sequence[tuple[DriveId, ShardId]]
    ) -> tuple[StagedShard | ShardOutcome, ...]:
        opened = await super().open_shards(shards)
        for staged in opened:
            if isinstance(staged, StagedShard):
                self._opened()[staged.token] = staged
        return opened

    async def commit(self, shards: Sequence[CommitShardRequest]) -> tuple[ShardOutcome, ...]:
        claimed = [self._opened().pop(shard.token, None) for shard in shards]
        outcomes = await super().commit(shards)
        for staged, outcome in zip(claimed, outcomes, strict=True):
            if staged is not None and outcome is ShardOutcome.STORED:
                self.ledger.record_stored(staged.drive, staged.shard.blob, staged.shard.index)
        return outcomes

    async def delete(self, shards: Sequence[tuple[DriveId, ShardId]]) -> tuple[ShardOutcome, ...]:
        drives = self._drives
        good = [
            (drive, shard)
            for drive, shard in shards
            if drive in drives
            and drives[drive].find(shard_key(shard.blob, shard.index)) is not None
        ]
        self.ledger.record_deletes(good)
        return await super().delete(shards)

    def _opened(self) -> dict[int, StagedShard]:
        found: dict[int, StagedShard] = self.__dict__.setdefault("_opened_by_token", {})
        return found
