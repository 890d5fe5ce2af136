"""Finds orphans among listed blobs, and deletes an orphan once the sweep decides to.

A deletion first claims the blob (`gateway.metadata.transactions.blob_groups.claim`), so that a slow
upload and the sweep cannot both win.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from enum import Enum
from typing import TypeVar

from gateway.metadata import keys
from gateway.metadata.multipart import uploads
from gateway.metadata.transactions.blob_groups import claim, confirm_garbage_claims
from ops.keeper.batches import chunks
from ops.keeper.blob_usage import BlobUsage, claim_snapshot_part, look_up_blob_usage
from ops.keeper.gc.orphan_candidates import KEYS_PER_READ, OrphanPrefilter
from ops.keeper.gc.orphan_shards import ListedBlobs, ListedShard, delete_shards, read_envelopes
from ops.keeper.part_tables import PartTableCache
from ops.keeper.repair.blob_envelopes import BlobEnvelopes, correct_envelopes
from ops.keeper.repair.shard_rebuild import ShardRebuildError
from placement.ids import BlobId
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all
from storage_node.formats.shard import ShardEnvelope
from storage_node.interface import NodeInterface

CONCURRENT_QUERIES_MAX = 16

_Item = TypeVar("_Item")
_Result = TypeVar("_Result")

log = logging.getLogger("ostraka.keeper.sweep")


class NotOrphanReason(Enum):
    """Why a blob is not treated as an orphan."""

    SETTLED = "settled"
    """The blob is in use, queued as garbage, or already deleted."""
    UNDECIDED = "undecided"
    """The blob is too young, or its shards are unreadable or disagree. It is checked again."""


class OrphanSearch:
    """Identifies and deletes orphans in one sweep, by checking shard headers against metadata."""

    def __init__(
        self,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
        tables: PartTableCache | None,
    ) -> None:
        """Without the part list cache `tables`, all parts of large multipart objects are kept."""
        self._metastore = metastore
        self._part_table_check = None if tables is None else tables.lists_blob
        self._nodes = nodes
        self._clock = clock
        self._claimed: set[bytes] = set()
        """The blob groups that this pass is deleting. No record can start to use them."""
        self._filter = OrphanPrefilter(metastore, self._part_table_check, self._claimed)
        self._queries = asyncio.Semaphore(CONCURRENT_QUERIES_MAX)
        self.corrected = 0
        """The number of shards rewritten because their envelope named the wrong owning record."""
        self.disputed: list[str] = []
        """The blobs whose shards disagree on the owning record, with no majority."""

    async def find_candidates(self, shards: Iterable[ListedShard]) -> list[BlobId]:
        """Read the envelopes of these shards, and return the blobs that need to be examined."""
        candidates: list[bytes] = []
        envelopes: list[ShardEnvelope] = []
        for blob, found in (await read_envelopes(self._nodes, shards)).items():
            if (envelope := _undisputed_envelope(found)) is None:
                candidates.append(blob)
            else:
                envelopes.append(envelope)
        batches = list(chunks(envelopes, KEYS_PER_READ))
        for left in await self._map_concurrently(self._filter.possible_orphans, batches):
            candidates += [envelope.blob for envelope in left]
        return sorted(map(BlobId, candidates))

    async def find_probably_unused(self, blobs: ListedBlobs) -> set[BlobId]:
        """Return the blobs that seem unused, judging by one shard each. Too weak for deletion."""
        read = await read_envelopes(self._nodes, [shards[0] for shards in blobs.values()])
        envelopes = [e for found in read.values() if (e := _undisputed_envelope(found)) is not None]
        usages = await self._map_concurrently(self._usage, envelopes)
        return {
            BlobId(envelope.blob)
            for envelope, usage in zip(envelopes, usages, strict=True)
            if usage is BlobUsage.ORPHAN
        }

    async def verify_orphans(
        self, blobs: ListedBlobs, min_age_seconds: float
    ) -> dict[BlobId, BlobEnvelopes | NotOrphanReason]:
        """Return the shards of each blob if all of them show that it is an orphan.

        `blobs` must list all shards. Blobs that no longer exist are left out. Shards that name
        another owner than the rest are corrected.
        """
        read = await read_envelopes(self._nodes, [s for shards in blobs.values() for s in shards])
        verdicts = await self._map_concurrently(
            lambda found: self._classify_blob(found, min_age_seconds), read.values()
        )
        return dict(zip(read, verdicts, strict=True))

    async def _classify_blob(
        self, found: BlobEnvelopes, min_age_seconds: float
    ) -> BlobEnvelopes | NotOrphanReason:
        usages = [await self._usage(group[0].envelope) for group in found.by_owner]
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
        others = {held.envelope.record: held.envelope for held in found.shards}
        del others[found.shards[0].envelope.record]
        for envelope in others.values():
            if await self._usage(envelope) is not BlobUsage.ORPHAN:
                return NotOrphanReason.SETTLED
        return found

    async def delete(self, orphans: Iterable[BlobEnvelopes]) -> dict[BlobId, int]:
        """Block reuse of orphans and delete them. Return the number of shards deleted, by blob."""
        deleted: dict[BlobId, int] = {}
        by_group: dict[bytes, list[BlobEnvelopes]] = {}
        for orphan in orphans:
            by_group.setdefault(orphan.shards[0].envelope.group, []).append(orphan)
        if not by_group or await self._is_deletion_held():
            return deleted

        async def delete_group(group: list[BlobEnvelopes]) -> None:
            for orphan in group:  # concurrent claims of one group would conflict
                first = orphan.shards[0]
                if await self._claim_for_deletion(first.envelope):
                    await delete_shards(orphan.shards)
                    deleted[first.shard.blob] = len(orphan.shards)
                    log.info("orphan blob %s removed", first.shard.blob.hex())

        await self._map_concurrently(delete_group, by_group.values())
        return deleted

    async def _is_deletion_held(self) -> bool:
        """Return whether deletion is on hold. Call this after listing the shards to delete.

        A node with newer data than the metadata sets the hold before it registers, so the check
        before a step does not cover the shards of a node that returns during the step.
        """
        (hold,) = await self._metastore.get_many([keys.METADATA_REBUILT])
        return hold is not None

    async def _map_concurrently(
        self, query: Callable[[_Item], Awaitable[_Result]], items: Iterable[_Item]
    ) -> list[_Result]:
        """Run `query` for all items, with a limit on concurrency that all callers share."""

        async def run(item: _Item) -> _Result:
            async with self._queries:
                return await query(item)

        return await gather_all(map(run, items))

    async def _claim_for_deletion(self, envelope: ShardEnvelope) -> bool:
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
        """Fix shard headers that disagree with most on the owning record. Prefer records in use."""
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
            corrected = await correct_envelopes(first[0].envelope, found.shards)
        except ShardRebuildError as error:
            log.info("cannot correct the owner in the shard headers of blob %s: %s", blob, error)
        else:
            self.corrected += corrected

    async def _usage(self, envelope: ShardEnvelope) -> BlobUsage:
        """Look up whether the metadata record named in a shard's header still uses the blob."""
        if envelope.group in self._claimed:
            return BlobUsage.ORPHAN
        return await look_up_blob_usage(
            self._metastore,
            envelope,
            now_ms=self._clock.now_ms(),
            table_names=self._part_table_check,
        )


def _undisputed_envelope(found: BlobEnvelopes) -> ShardEnvelope | None:
    """Return a blob's shard header if all are readable and name the same owning record, or None."""
    if found.unread or (len(found.shards) > 1 and len(found.by_owner) > 1):
        return None
    shard, envelope = found.shards[0].shard, found.shards[0].envelope
    return envelope if (envelope.blob, envelope.index) == (shard.blob, shard.index) else None
