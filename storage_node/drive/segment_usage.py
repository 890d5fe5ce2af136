"""Accounts for the live and dead bytes in a drive's segments, for compaction and the index."""

import msgspec

from storage_node.formats.segment_record import SEGMENT_HEADER_SIZE_BYTES
from storage_node.index.index import PENDING_REMOVAL, SegmentStats

_EMPTY_STATS = SegmentStats(0, 0)


class SnapshotCoveredRevision(msgspec.Struct):
    """The newest metadata revision in a snapshot. Metadata log records before it can be dropped.

    Older log records are dead. `covered` is None on a cluster's node, which has no log.
    """

    covered: int | None = None


class SegmentUsage:
    """Tracks the indexed and dead bytes of a drive's segments, and which changes are unsaved."""

    def __init__(
        self, stats: dict[int, SegmentStats], snapshot_covered_revision: SnapshotCoveredRevision
    ) -> None:
        self.stats = stats
        self.snapshot_covered_revision = snapshot_covered_revision
        self.changed: set[int] = set()
        self._dropped: list[int] = []
        self._log_records: dict[int, tuple[int, int]] = {}
        """The total size and last revision of the metadata log records appended, by segment."""
        self._copied_tombstones: dict[int, tuple[int, int]] = {}
        """The size and newest target segment of the tombstones that compaction copied."""

    def update(self, segment: int, scanned: int = 0, dead: int = 0) -> None:
        old_scanned, old_dead = self.stats.get(segment, _EMPTY_STATS)
        self.stats[segment] = SegmentStats(max(old_scanned, scanned), old_dead + dead)
        self.changed.add(segment)

    def add_log_record(self, segment: int, size_bytes: int, revision: int) -> None:
        """Count a metadata log record's bytes as live until a snapshot includes `revision`."""
        size, last_revision = self._log_records.get(segment, (0, 0))
        self._log_records[segment] = size + size_bytes, max(last_revision, revision)

    def add_copied_tombstone(self, segment: int, size_bytes: int, target_segment: int) -> None:
        """Count a copied delete record as needed while a segment up to `target_segment` exists."""
        size, newest = self._copied_tombstones.get(segment, (0, 0))
        self._copied_tombstones[segment] = size + size_bytes, max(newest, target_segment)

    def reclaimable_bytes(self, segment: int) -> int:
        """Return the number of bytes that compacting a segment would free.

        Log records and copied tombstones count only once they are obsolete. Otherwise compaction
        would copy them over and over.
        """
        dead = self.stats[segment].dead_bytes
        tombstone_bytes, newest_target = self._copied_tombstones.get(segment, (0, 0))
        if tombstone_bytes and min(self.stats) <= newest_target:
            dead -= tombstone_bytes
        log_bytes, revision = self._log_records.get(segment, (0, 0))
        covered = self.snapshot_covered_revision.covered
        return dead if covered is None or revision < covered else dead - log_bytes

    def acknowledged_end(self, segment: int) -> int:
        return max(self.stats.get(segment, _EMPTY_STATS).scanned, SEGMENT_HEADER_SIZE_BYTES)

    def mark_for_removal(self, segment: int) -> None:
        """Record that compaction has copied a segment, so that a restart after a crash removes
        it.
        """
        self.stats[segment] = SegmentStats(self.stats[segment].scanned, PENDING_REMOVAL)
        self.changed.add(segment)

    def drop(self, segment: int) -> None:
        self._log_records.pop(segment, None)
        self._copied_tombstones.pop(segment, None)
        self.stats.pop(segment, None)
        self.changed.discard(segment)
        self._dropped.append(segment)

    def take_changes(self) -> tuple[dict[int, SegmentStats], list[int]]:
        changes = {s: self.stats[s] for s in self.changed if s in self.stats}, self._dropped
        self.changed, self._dropped = set(), []
        return changes

    def restore_changes(self, stats: dict[int, SegmentStats], dropped: list[int]) -> None:
        self.changed.update(stats)
        self._dropped = dropped + self._dropped
