"""Collects what one pass of the sweep finds out about possible and quarantined orphans."""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from ops.keeper.blob_usage import blob_ref_from_envelope
from ops.keeper.gc import orphan_rules
from ops.keeper.gc.listing_coverage import drives_online_since, mark_readable_drives
from ops.keeper.gc.orphan_ledger import OrphanLedger, SuspectRecord
from ops.keeper.gc.orphan_rules import OrphanCount, has_too_few_shards_to_recover, was_seen_in_use
from ops.keeper.gc.orphan_search import NotOrphanReason, OrphanSearch
from ops.keeper.gc.orphan_shards import ListedBlobs, ListedShard, locate_shards
from ops.keeper.repair.blob_envelopes import BlobEnvelopes
from ops.keeper.repair.placement_view import PlacementView
from placement.ids import BlobId, DriveId
from storage_node.interface import NodeInterface


class OrphanSummary(NamedTuple):
    """Where an orphan's shards are, and how much space they take."""

    size_bytes: int
    drives: tuple[DriveId, ...]


class Examination(NamedTuple):
    """The listed shards of some blobs, and the verdict on whether each blob is an orphan."""

    located: ListedBlobs
    verdicts: Mapping[BlobId, BlobEnvelopes | NotOrphanReason]
    unseen_drives: int
    """The number of drives that the listing may have missed, and that may hold shards."""

    @property
    def orphans(self) -> list[BlobEnvelopes]:
        """The shards of the blobs that are orphans."""
        return [found for found in self.verdicts.values() if isinstance(found, BlobEnvelopes)]


class OrphanFindings:
    """The possible, new and quarantined orphans of one sweep pass.

    It holds at most `QUARANTINED_BLOBS_MAX` possible orphans, and as many quarantined ones.
    """

    def __init__(
        self,
        ledger: OrphanLedger,
        search: OrphanSearch,
        nodes: Mapping[str, NodeInterface],
        view: Callable[[], PlacementView],
        min_age_seconds: Callable[[], float | None],
    ) -> None:
        """`min_age_seconds` returns the minimum age of an orphan, or None if ages are unknown."""
        self._ledger = ledger
        self._search = search
        self._nodes = nodes
        self._view = view
        self._min_age_seconds = min_age_seconds
        self.count = OrphanCount(len(view().placement.map.drives))
        self.suspects = dict(ledger.suspects)
        self.new: dict[BlobId, OrphanSummary] = {}
        """The blobs that this pass found to be orphans, and that are not quarantined yet."""
        self.from_failed_writes: set[BlobId] = set()
        """The new orphans that were written recently, and so probably come from failed writes."""
        self.quarantined: dict[BlobId, OrphanSummary] = {}
        """The quarantined blobs that are still orphans."""
        self.overflow = 0
        """The number of possible orphans that were not recorded, because the list was full."""
        self.removed_shards = 0

    async def add_candidates(self, blobs: Sequence[BlobId], record: SuspectRecord) -> None:
        """Examine blobs that seem unused, and remember each possible orphan with `record`."""
        for blob in blobs:
            if record.has_arrived and (known := self.suspects.get(blob)) is not None:
                self.suspects[blob] = SuspectRecord(
                    checked_until_ms=known.checked_until_ms, has_arrived=True
                )
        known_blobs = (self.suspects, self._ledger.quarantined)
        await self._classify({b: record for b in blobs if not any(b in k for k in known_blobs)})

    async def review_suspects(self, blobs: Sequence[BlobId]) -> None:
        """Examine the possible orphans of earlier passes again."""
        await self._classify({blob: self.suspects.pop(blob) for blob in blobs})

    async def review_quarantined(self, blobs: Sequence[BlobId]) -> None:
        """Record which of these quarantined blobs still exist and are still unused."""
        located = await locate_shards(self._nodes, blobs)
        unused = await self._search.find_probably_unused(located)
        verdicts = await self._verify_orphans({b: s for b, s in located.items() if b not in unused})
        for blob, shards in located.items():
            verdict = verdicts.get(blob, NotOrphanReason.SETTLED)
            if blob in unused or verdict is not NotOrphanReason.SETTLED:
                self.quarantined[blob] = _summarize(shards)

    async def examine(self, blobs: Sequence[BlobId]) -> Examination:
        """List the shards of the blobs, and decide which blobs are orphans now."""
        nodes = dict(self._nodes)  # A node that leaves for a moment must not be skipped.
        cursors = await mark_readable_drives(nodes, self._view().placement.map)
        located = await locate_shards(nodes, blobs)
        covered = await drives_online_since(nodes, cursors)
        verdicts = await self._verify_orphans(located)
        unseen = self._view().drives_in_use - covered
        return Examination(located, verdicts, len(unseen))

    async def delete(self, orphans: Sequence[BlobEnvelopes]) -> list[BlobId]:
        """Delete the orphans that no record has started to use, and return their ids."""
        deleted = await self._search.delete(orphans)
        self.removed_shards += sum(deleted.values())
        return sorted(deleted)

    async def _classify(self, records: Mapping[BlobId, SuspectRecord]) -> None:
        """Examine blobs: count the orphans, delete unreadable ones, and remember undecided ones."""
        if not records:
            return
        located, verdicts, unseen = await self.examine(list(records))
        remnants: list[BlobEnvelopes] = []
        for blob, found in verdicts.items():
            record = records[blob]
            if found is NotOrphanReason.UNDECIDED:
                self._remember_suspect(blob, record)
            if isinstance(found, NotOrphanReason):
                continue
            envelope, shards = found.shards[0].envelope, len({s.shard.index for s in found.shards})
            if has_too_few_shards_to_recover(blob_ref_from_envelope(envelope), shards, unseen):
                remnants.append(found)
                continue
            self.count.add(envelope, shards, record.checked_until_ms)
            if self._remember_suspect(blob, record):
                self.new[blob] = _summarize(located[blob])
                if record.has_arrived and not was_seen_in_use(envelope, record.checked_until_ms):
                    self.from_failed_writes.add(blob)
        await self.delete(remnants)

    def _remember_suspect(self, blob: BlobId, record: SuspectRecord) -> bool:
        if len(self.suspects) >= orphan_rules.QUARANTINED_BLOBS_MAX:
            self.overflow += 1
            return False
        self.suspects[blob] = record
        return True

    async def _verify_orphans(
        self, located: ListedBlobs
    ) -> dict[BlobId, BlobEnvelopes | NotOrphanReason]:
        min_age_seconds = self._min_age_seconds()
        verdicts = await self._search.verify_orphans(located, min_age_seconds or 0.0)
        if min_age_seconds is not None:
            return verdicts
        return {
            blob: NotOrphanReason.UNDECIDED if isinstance(found, BlobEnvelopes) else found
            for blob, found in verdicts.items()
        }


def _summarize(shards: Sequence[ListedShard]) -> OrphanSummary:
    return OrphanSummary(sum(s.length for s in shards), tuple(s.drive for s in shards))
