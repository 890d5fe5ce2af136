"""Chooses the snapshot parts that give the newest metadata. Pure.

Every part links to its predecessor. This distinguishes committed parts from abandoned ones, and
reveals lost parts. See `gateway.metadata.snapshots`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from gateway.metadata.snapshots import PART_KIND_CHANGES, MetadataRebuiltRecord, SnapshotPart


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """The parts to apply, in order: a snapshot from its first part, then the later changes.

    The first `required_parts` parts give complete metadata. Each further part makes it more recent.
    """

    parts: tuple[SnapshotPart, ...]
    required_parts: int

    def drop_parts_from(self, unreadable: int) -> RestorePlan | None:
        """Drop the parts from index `unreadable` on. Return None if one of them is required."""
        return (
            RestorePlan(self.parts[:unreadable], self.required_parts)
            if unreadable >= self.required_parts
            else None
        )

    @property
    def end(self) -> SnapshotPart:
        """The last part, which determines how recent the restored metadata is."""
        return self.parts[-1]

    def describe_rebuild(self, incarnation: int) -> MetadataRebuiltRecord:
        """Return the record which says that the metadata was rebuilt with this plan."""
        return MetadataRebuiltRecord(
            running=False,
            incarnation=incarnation,
            number=self.parts[0].number,
            revision=self.end.last_revision,
            as_of_ms=self.end.as_of_ms,
        )


def candidate_plans(found: Iterable[SnapshotPart]) -> Iterator[RestorePlan]:
    """Yield every restore plan that can be built from these snapshot parts, best first.

    Plans that reach the most recent change come first, and among those the plan with the newest
    snapshot.
    """
    by_blob = {part.data.blob: part for part in found}
    named = {part.before for part in by_blob.values()}
    tails = [part for blob, part in by_blob.items() if blob not in named]
    for tail in sorted(tails, key=_recency_sort_key, reverse=True):
        path = _part_chain_ending_at(tail, by_blob)
        for number in sorted({part.number for part in path}, reverse=True):
            plan = _plan_from_snapshot(number, path)
            if plan is not None:
                yield plan


def diverged_snapshot_parts(found: Iterable[SnapshotPart], plan: RestorePlan) -> list[SnapshotPart]:
    """Return the snapshot parts that are not ancestors of the plan's last part, oldest first."""
    by_blob = {part.data.blob: part for part in found}
    own = {part.data.blob for part in _part_chain_ending_at(plan.end, by_blob)}
    return sorted(
        (part for blob, part in by_blob.items() if blob not in own), key=_recency_sort_key
    )


def _recency_sort_key(part: SnapshotPart) -> tuple[int, int, int, int]:
    return part.incarnation, part.number, part.part, part.last_revision


def _part_chain_ending_at(
    tail: SnapshotPart, by_blob: Mapping[bytes, SnapshotPart]
) -> list[SnapshotPart]:
    """Return the chain of snapshot parts that leads to `tail`, oldest first.

    If a part's predecessor is lost, the chain skips to the previous part that holds changes,
    because those changes can still be applied to an earlier snapshot.
    """
    path: list[SnapshotPart] = []
    part: SnapshotPart | None = tail
    while part is not None and len(path) < len(by_blob):
        path.append(part)
        part = by_blob.get(part.before) or by_blob.get(part.changes_before)
    path.reverse()
    return path


def _plan_from_snapshot(number: int, path: Sequence[SnapshotPart]) -> RestorePlan | None:
    """Return the plan that applies snapshot `number` and all later changes in `path`.

    Return None if that snapshot was never completed or lacks a part.
    """
    own = [part for part in path if part.number == number]
    if [part.part for part in own] != list(range(len(own))):
        return None
    whole = next((count for count, part in enumerate(own, 1) if part.whole), 0)
    if not whole:
        return None
    later = [part for part in path if part.number > number and part.kind == PART_KIND_CHANGES]
    return RestorePlan((*own, *later), whole)
