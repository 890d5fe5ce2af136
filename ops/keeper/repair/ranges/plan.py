"""Tracks which of a keeper's partitions need a pass, and groups them into passes. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence

from ops.keeper.repair.ranges.layout import RangeLayout
from ops.keeper.repair.ranges.records import RangeProgress, RangeRequest
from ops.keeper.repair.ranges.suspects import NEVER_REPAIRED

BLOBS_PER_PASS = 512
"""The number of blobs up to which neighboring partitions share a pass, and so their listings."""


def partitions_per_pass(blobs_per_partition: float, limit: int) -> int:
    """Return the power of two, up to `limit`, of partitions that hold `BLOBS_PER_PASS` blobs."""
    count = limit
    while count > 1 and count * blobs_per_partition > BLOBS_PER_PASS:
        count //= 2
    return count


class RepairPlan:
    """The state of repair in one keeper's ranges.

    A partition is due if its signature has changed since its last pass, or if a request is waiting
    for it. A running pass is never restarted, so a drive that keeps changing its state cannot starve
    it. Its partitions become due again when it ends.
    """

    def __init__(self, layout: RangeLayout) -> None:
        self._layout = layout
        self._ranges = range(0)
        self._repaired = [NEVER_REPAIRED] * layout.partition_count
        self._current: Mapping[int, int] = {}
        self.pass_size = layout.partition_count
        """The most partitions in one pass. It shrinks as listings show how large the store is."""
        self._in_pass: dict[int, int] = {}
        """The partitions of the running passes, with the signatures that they were planned with."""
        self._requested: set[int] = set()
        """The partitions for which a request waits, and whose pass has not been planned yet."""
        self._requested_in_pass: set[int] = set()
        self._request_revisions: dict[int, int] = {}
        self._saved: dict[int, RangeProgress] = {}

    def lead(self, ranges: range, saved: Mapping[int, RangeProgress]) -> None:
        """Begin a term without passes. Ranges that this keeper did not lead start from `saved`."""
        for number in ranges:
            progress = self.progress_of(number) if number in self._ranges else saved.get(number)
            if progress is None or len(progress.signatures) != self._layout.range_size:
                progress = RangeProgress(signatures=(NEVER_REPAIRED,) * self._layout.range_size)
            partitions = self._layout.partitions_of(number)
            self._repaired[partitions.start : partitions.stop] = progress.signatures
            self._request_revisions[number] = progress.request_revision
            self.pass_size = max(min(self.pass_size, progress.pass_size), 1)
        self._ranges, self._saved, self._current = ranges, dict(saved), {}
        self._in_pass, self._requested, self._requested_in_pass = {}, set(), set()

    def set_signatures(self, current: Mapping[int, int]) -> None:
        """Set the current signature of every partition in the ranges."""
        self._current = current

    def has_changed(self, signatures: Mapping[int, int]) -> bool:
        return any(self._current[partition] != one for partition, one in signatures.items())

    def accept(self, number: int, revision: int, request: RangeRequest) -> None:
        """Make a range's request wait for its own partitions, and for those that are due anyway."""
        partitions = self._layout.partitions_of(number)
        if self._request_revisions[number] != revision:  # otherwise an earlier leader has begun it
            self._request_revisions[number] = revision
            named = partitions if request.everything else request.partitions
            self._requested.update(partition for partition in named if partition in partitions)
        for partition in partitions:
            if self._in_pass.get(partition) == self._current[partition]:
                self._requested_in_pass.add(partition)
            elif self._repaired[partition] != self._current[partition]:
                self._requested.add(partition)

    def forget(self, partitions: Iterable[int]) -> None:
        """Make the partitions due."""
        for partition in partitions:
            self._repaired[partition] = NEVER_REPAIRED

    def ranges_with_requested_work(self) -> set[int]:
        size = self._layout.range_size
        return {partition // size for partition in self._requested | self._requested_in_pass}

    def plan_passes(self) -> Sequence[dict[int, int]]:
        """Return the due partitions with their signatures, grouped into new passes."""
        groups: dict[int, dict[int, int]] = {}
        for partition, signature in self._current.items():
            is_due = self._repaired[partition] != signature or partition in self._requested
            if is_due and partition not in self._in_pass:
                groups.setdefault(partition // self.pass_size, {})[partition] = signature
        for group in groups.values():
            self._in_pass |= group
            self._requested_in_pass |= self._requested.intersection(group)
            self._requested.difference_update(group)
            self.forget(group)  # in case the progress is saved before the pass ends
        return list(groups.values())

    def split(self, signatures: Mapping[int, int], pass_size: int) -> None:
        """Give up a pass, so that its partitions are planned again in shorter passes."""
        self.pass_size = min(self.pass_size, pass_size)
        self._requested |= self._requested_in_pass.intersection(signatures)
        self._end(signatures)

    def finish(self, signatures: Mapping[int, int]) -> bool:
        """Record the end of a pass, and return whether one of its partitions is due again."""
        for partition, signature in signatures.items():
            self._repaired[partition] = signature
        self._end(signatures)
        return self.has_changed(signatures) or not self._requested.isdisjoint(signatures)

    def _end(self, partitions: Collection[int]) -> None:
        self._requested_in_pass.difference_update(partitions)
        for partition in partitions:
            del self._in_pass[partition]

    @property
    def partitions_left(self) -> int:
        return len(self._in_pass)

    def progress_of(self, number: int) -> RangeProgress:
        signatures = tuple(
            NEVER_REPAIRED if partition in self._requested else self._repaired[partition]
            for partition in self._layout.partitions_of(number)
        )
        revision = self._request_revisions[number]
        return RangeProgress(
            signatures=signatures, request_revision=revision, pass_size=self.pass_size
        )

    def unsaved_progress(self) -> dict[int, RangeProgress]:
        progress = {number: self.progress_of(number) for number in self._ranges}
        return {number: one for number, one in progress.items() if one != self._saved.get(number)}

    def mark_saved(self, progress: Mapping[int, RangeProgress]) -> None:
        self._saved.update(progress)
