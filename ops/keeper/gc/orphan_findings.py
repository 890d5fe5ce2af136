"""Collects what one pass of the sweep learns about suspects and quarantined blobs."""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from ops.keeper.blob_usage import blob_ref_from_envelope
from ops.keeper.gc import orphan_rules
from ops.keeper.gc.orphan_ledger import OrphanLedger, SuspectRecord
from ops.keeper.gc.orphan_rules import OrphanCount, is_old, is_unreadable_remnant
from ops.keeper.gc.orphan_search import NotOrphanReason, OrphanSearch
from ops.keeper.gc.orphan_shards import ListedBlobs, ListedShard, locate_shards
from ops.keeper.repair.blob_envelopes import BlobEnvelopes
from ops.keeper.repair.placement_view import PlacementView
from placement.cluster_map import DriveState
from placement.ids import BlobId, DriveId
from storage_node.interface import NodeInterface


class OrphanSummary(NamedTuple):
    """Where an orphan's shards are, and how much space they take."""

    size_bytes: int
    drives: tuple[DriveId, ...]


class OrphanFindings:
    """The orphans of one pass. Their number is bounded by the size of the ledger."""

    def __init__(
        self,
        ledger: OrphanLedger,
        search: OrphanSearch,
        nodes: Mapping[str, NodeInterface],
        view: Callable[[], PlacementView],
        min_age_seconds: Callable[[], float | None],
    ) -> None:
        """`min_age_seconds` returns None as long as no shard is known to be old enough."""
        self._ledger = ledger
        self._search = search
        self._nodes = nodes
        self._view = view
        self._min_age_seconds = min_age_seconds
        self.count = OrphanCount(len(view().placement.map.drives))
        self.suspects = dict(ledger.suspects)
        self.new: dict[BlobId, OrphanSummary] = {}
        """The suspects that are orphans."""
        self.from_failed_writes: set[BlobId] = set()
        """The blobs of `new` that were written recently and listed by an arrival journal."""
        self.quarantined: dict[BlobId, OrphanSummary] = {}
        """The blobs in the ledger that are still orphans."""
        self.overflow = 0
        """The suspects for which there was no room."""
        self.removed_shards = 0

    async def add_candidates(self, blobs: Sequence[BlobId], record: SuspectRecord) -> None:
        """Examine blobs that no record seems to use. Those that remain suspects get `record`."""
        for blob in blobs:
            if record.has_arrived and (known := self.suspects.get(blob)) is not None:
                self.suspects[blob] = SuspectRecord(
                    checked_until_ms=known.checked_until_ms, has_arrived=True
                )
        known_blobs = (self.suspects, self._ledger.quarantined)
        await self._classify({b: record for b in blobs if not any(b in k for k in known_blobs)})

    async def review_suspects(self, blobs: Sequence[BlobId]) -> None:
        """Examine the suspects of earlier passes again."""
        await self._classify({blob: self.suspects.pop(blob) for blob in blobs})

    async def review_quarantined(self, blobs: Sequence[BlobId]) -> None:
        """Find out which blobs of the ledger still exist and are not in use again."""
        located = await locate_shards(self._nodes, blobs)
        unused = await self._search.still_unused(located)
        verdicts = await self._examine({b: s for b, s in located.items() if b not in unused})
        for blob, shards in located.items():
            verdict = verdicts.get(blob, NotOrphanReason.SETTLED)
            if blob in unused or verdict is not NotOrphanReason.SETTLED:
                self.quarantined[blob] = _summarize(shards)

    async def confirm(self, blobs: Sequence[BlobId]) -> list[BlobEnvelopes]:
        """Return the shards of the blobs that are still orphans now."""
        verdicts = await self._examine(await locate_shards(self._nodes, blobs))
        return [found for found in verdicts.values() if isinstance(found, BlobEnvelopes)]

    async def delete(self, orphans: Sequence[BlobEnvelopes]) -> list[BlobId]:
        """Delete the orphans that can be claimed, and return them."""
        deleted = await self._search.delete(orphans)
        self.removed_shards += sum(deleted.values())
        return sorted(deleted)

    async def _classify(self, records: Mapping[BlobId, SuspectRecord]) -> None:
        """Count the orphans, delete unreadable remnants, and remember the other suspects."""
        if not records:
            return
        unseen = self._count_unlistable_drives()
        located = await locate_shards(self._nodes, list(records))
        verdicts = await self._examine(located)
        unseen = max(unseen, self._count_unlistable_drives())
        remnants: list[BlobEnvelopes] = []
        for blob, found in verdicts.items():
            record = records[blob]
            if found is NotOrphanReason.UNDECIDED:
                self._remember(blob, record)
            if isinstance(found, NotOrphanReason):
                continue
            envelope, shards = found.shards[0].envelope, len({s.shard.index for s in found.shards})
            if is_unreadable_remnant(blob_ref_from_envelope(envelope), shards, unseen):
                remnants.append(found)
                continue
            self.count.add(envelope, shards, record.checked_until_ms)
            if self._remember(blob, record):
                self.new[blob] = _summarize(located[blob])
                if record.has_arrived and not is_old(envelope, record.checked_until_ms):
                    self.from_failed_writes.add(blob)
        await self.delete(remnants)

    def _remember(self, blob: BlobId, record: SuspectRecord) -> bool:
        if len(self.suspects) >= orphan_rules.SET_ASIDE_MAX:
            self.overflow += 1
            return False
        self.suspects[blob] = record
        return True

    async def _examine(self, located: ListedBlobs) -> dict[BlobId, BlobEnvelopes | NotOrphanReason]:
        min_age_seconds = self._min_age_seconds()
        verdicts = await self._search.examine(located, min_age_seconds or 0.0)
        if min_age_seconds is not None:
            return verdicts
        return {
            blob: NotOrphanReason.UNDECIDED if isinstance(found, BlobEnvelopes) else found
            for blob, found in verdicts.items()
        }

    def _count_unlistable_drives(self) -> int:
        """Return how many drives may hold shards that cannot be listed now."""
        view = self._view()
        return sum(
            drive.state is not DriveState.OUT and drive.drive_id not in view.live
            for drive in view.placement.map.drives
        )


def _summarize(shards: Sequence[ListedShard]) -> OrphanSummary:
    return OrphanSummary(sum(s.length for s in shards), tuple(s.drive for s in shards))
