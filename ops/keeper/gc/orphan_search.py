"""Finds orphans among the shards of a drive, and deletes an orphan once the sweep decides to.

A deletion first claims the blob (`gateway.metadata.transactions.blob_groups.claim`), so that a slow
upload and the sweep cannot both win.
"""

import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum

from gateway.metadata import keys
from gateway.metadata.multipart import uploads
from gateway.metadata.records import ObjectRecord, RecordError, decode
from gateway.metadata.snapshots import SnapshotPart
from gateway.metadata.transactions.blob_groups import blobs_of, claim, confirm_garbage_claims
from gateway.objects.interface import Objects
from ops.keeper.blob_usage import (
    BlobUsage,
    blob_ref_from_envelope,
    claim_snapshot_part,
    look_up_blob_usage,
)
from ops.keeper.gc.garbage import delete_blobs
from ops.keeper.part_tables import PartTableCache
from ops.keeper.repair.blob_envelopes import BlobEnvelopes, correct_envelopes, read_blob_envelopes
from ops.keeper.repair.shard_rebuild import ShardRebuildError
from placement.ids import BlobId
from placement.metastore.interface import KeyValue, Metastore
from placement.runtime.clock import Clock
from storage_node.formats.shard import ShardEnvelope, decode_envelope
from storage_node.interface import NodeInterface, ShardInfo

KEYS_PER_READ = 120

log = logging.getLogger("ostraka.keeper.sweep")


class NotOrphanReason(Enum):
    """Why a blob is not treated as an orphan."""

    SETTLED = "settled"
    """The blob is in use, queued as garbage, or already deleted."""
    UNDECIDED = "undecided"
    """The blob is too young, or its shards are unreadable or disagree. It is checked again."""


@dataclass(frozen=True, slots=True)
class SuspectShard:
    """A shard whose blob may be an orphan. `envelope` is None if it describes another shard."""

    info: ShardInfo
    envelope: ShardEnvelope | None


class OrphanSearch:
    """The metadata queries and deletions of one pass of the sweep."""

    def __init__(
        self,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
        objects: Objects | None,
    ) -> None:
        """Without `objects`, part tables are not read and all their parts count as used."""
        self._metastore = metastore
        self._tables = None if objects is None else PartTableCache(objects)
        self._nodes = nodes
        self._clock = clock
        self._claimed: set[bytes] = set()
        """Groups that this pass has claimed. No record can start to use them."""
        self.corrected = 0
        """Shards that named the wrong owner and were rewritten."""
        self.disputed: list[str] = []
        """Blobs whose shards name different owners, with no majority."""

    async def suspects(self, node: NodeInterface, page: Iterable[ShardInfo]) -> list[SuspectShard]:
        """Return the shards that their owner's record does not use, and report damaged ones."""
        mislabeled: list[SuspectShard] = []
        candidates: dict[ShardEnvelope, ShardInfo] = {}
        for info in page:
            try:
                envelope = decode_envelope(info.envelope)
            except ValueError as error:
                log.warning(
                    "shard %d of blob %s has a damaged header: %s",
                    info.shard.index,
                    info.shard.blob.hex(),
                    error,
                )
                await node.report_damage(info.drive, info.shard)
                continue
            if (envelope.blob, envelope.index) == (info.shard.blob, info.shard.index):
                candidates[envelope] = info
            else:
                mislabeled.append(SuspectShard(info, None))
        unclear = await self._filter_candidates(list(candidates))
        return [
            *mislabeled,
            *(SuspectShard(candidates[envelope], envelope) for envelope in unclear),
        ]

    async def examine(
        self, blob: BlobId, min_age_seconds: float
    ) -> BlobEnvelopes | NotOrphanReason:
        """Return the shards of a blob if all of them show that it is an orphan.

        Shards that name another owner than the rest are corrected.
        """
        found = await read_blob_envelopes(self._nodes, blob)
        if not found.shards:
            return NotOrphanReason.UNDECIDED if found.unread else NotOrphanReason.SETTLED
        usages = [await self.usage(group[0].envelope) for group in found.by_owner]
        if BlobUsage.QUEUED in usages:
            return NotOrphanReason.SETTLED
        if len(usages) > 1:
            await self._correct_minority_envelopes(found, usages)
            return NotOrphanReason.UNDECIDED
        if BlobUsage.USED in usages:
            return NotOrphanReason.SETTLED
        if found.unread or found.age_seconds < min_age_seconds:
            return NotOrphanReason.UNDECIDED
        # Envelopes may name different records of the same owner, of which one may be in use.
        each = {held.envelope.record: held.envelope for held in found.shards}
        for envelope in each.values():
            if await self.usage(envelope) is not BlobUsage.ORPHAN:
                return NotOrphanReason.SETTLED
        return found

    async def delete(self, envelope: ShardEnvelope) -> int:
        """Claim an orphan and delete its shards. Return their number, or 0 if the claim failed."""
        if not await self._claim(envelope):
            return 0
        deleted = await delete_blobs(self._nodes, [blob_ref_from_envelope(envelope)])
        log.info("orphan blob %s removed", envelope.blob.hex())
        return deleted

    async def _claim(self, envelope: ShardEnvelope) -> bool:
        if envelope.owner_key.startswith(keys.SNAPSHOT_PARTS):
            return await claim_snapshot_part(self._metastore, envelope)
        if envelope.owner_key.startswith(keys.UPLOADS):
            claimed = await uploads.claim_blob_for_deletion(
                self._metastore,
                envelope.owner_key,
                envelope.blob,
                now_ms=self._clock.now_ms(),
                record=envelope.record,
                table_names=self._part_table_check,
            )
            if claimed:
                await confirm_garbage_claims(self._metastore, [keys.garbage(envelope.blob)])
            return claimed
        if envelope.group not in self._claimed:
            txn = await claim(
                self._metastore, envelope.group, envelope.owner_key, now_ms=self._clock.now_ms()
            )
            if txn is None or not (await self._metastore.txn(txn)).succeeded:
                return False
            await confirm_garbage_claims(self._metastore, [keys.garbage(envelope.group)])
            self._claimed.add(envelope.group)
        return True

    async def _correct_minority_envelopes(
        self, found: BlobEnvelopes, usages: Sequence[BlobUsage]
    ) -> None:
        """Rewrite shards that disagree with the majority, preferring owners that use the blob."""
        groups = found.by_owner
        used = [
            group for group, usage in zip(groups, usages, strict=True) if usage is BlobUsage.USED
        ]
        first, *others = used or groups
        blob = first[0].shard.blob.hex()
        if len(first) <= sum(map(len, others)):
            log.error(
                "the shards of blob %s name different owners, with no majority: the blob is left "
                "unchanged",
                blob,
            )
            self.disputed.append(blob)
            return
        try:
            self.corrected += await correct_envelopes(first[0].envelope, found.shards)
        except ShardRebuildError as error:
            log.info("cannot correct the owner in the shard headers of blob %s: %s", blob, error)

    async def _filter_candidates(self, envelopes: list[ShardEnvelope]) -> list[ShardEnvelope]:
        """Return the envelopes that are neither clearly in use nor queued as garbage.

        Batched reads of the owner records rule out most envelopes.
        """
        unclear: list[ShardEnvelope] = []
        for start in range(0, len(envelopes), KEYS_PER_READ):
            some = envelopes[start : start + KEYS_PER_READ]
            found = await self._metastore.get_many([_likely_owner_key(each) for each in some])
            for envelope, kv in zip(some, found, strict=True):
                if kv is None or not await self._refers_to_blob(kv, envelope):
                    unclear.append(envelope)
        return await self._filter_unqueued(unclear)

    async def _refers_to_blob(self, owner: KeyValue, envelope: ShardEnvelope) -> bool:
        """Return whether the owner's record directly refers to the envelope's blob and group."""
        blob = envelope.blob
        try:
            if owner.key.startswith(keys.SNAPSHOT_PARTS):
                return decode(SnapshotPart, owner.value).data.blob == blob
            if not owner.key.startswith((keys.OBJECTS, keys.VERSIONS)):
                return False
            record = decode(ObjectRecord, owner.value)
        except RecordError:
            return False
        if record.group != envelope.group:
            return False
        table = record.manifest
        if table is None:
            return any(ref.blob == blob for ref in blobs_of(record))
        return table.blob == blob or (
            self._tables is not None and await self._tables.lists_blob(table, blob)
        )

    async def _filter_unqueued(self, envelopes: list[ShardEnvelope]) -> list[ShardEnvelope]:
        """Return the envelopes whose blob and group are not in the garbage queue.

        The garbage collector deletes queued blobs. Claims made by this pass do not count as queued.
        """
        queues = {
            e: {keys.garbage(name) for name in (e.blob, e.group) if name not in self._claimed}
            for e in envelopes
        }
        queue_keys = sorted(set().union(*queues.values()))
        queued: set[bytes] = set()
        for start in range(0, len(queue_keys), KEYS_PER_READ):
            some = queue_keys[start : start + KEYS_PER_READ]
            found = await self._metastore.get_many(some)
            queued.update(kv.key for kv in found if kv is not None)
        return [envelope for envelope in envelopes if queues[envelope].isdisjoint(queued)]

    async def usage(self, envelope: ShardEnvelope) -> BlobUsage:
        """Look up whether the owner named in the envelope uses the blob."""
        if envelope.group in self._claimed:
            return BlobUsage.ORPHAN
        return await look_up_blob_usage(
            self._metastore,
            envelope,
            now_ms=self._clock.now_ms(),
            table_names=self._part_table_check,
        )

    @property
    def _part_table_check(self) -> uploads.PartTableCheck | None:
        return None if self._tables is None else self._tables.lists_blob


def _likely_owner_key(envelope: ShardEnvelope) -> bytes:
    """Return the key of the record that most likely refers to the envelope's blob."""
    owner_key = envelope.owner_key
    return keys.object_key_of_upload(owner_key) if owner_key.startswith(keys.UPLOADS) else owner_key
