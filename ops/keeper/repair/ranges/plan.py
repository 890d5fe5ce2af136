"""Tracks which of a keeper's partitions need repair, and groups them into repair passes. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence

from ops.keeper.framework.layout import RangeLayout
from ops.keeper.repair.ranges.records import RangeProgress, RangeRequest
from ops.keeper.repair.ranges.suspects import NEVER_REPAIRED

BLOBS_PER_PASS = 512
"""Neighboring partitions are listed and repaired together, up to about this many blobs."""


def partitions_per_pass(blobs_per_partition: float, limit: int) -> int:
    """Return how many partitions hold up to `BLOBS_PER_PASS` blobs: a power of two ≤ `limit`."""
    count = limit
    while count > 1 and count * blobs_per_partition > BLOBS_PER_PASS:
        count //= 2
    return count


class RepairPlan:
    """Tracks which partitions in one keeper's ranges need repair.

    A partition is due if the checksum of its drives' states (its signature) has changed since its
    last repair, or if the shard scan has requested it. A running pass is never restarted, so a
    drive that keeps changing its state cannot starve it. Its partitions become due again when it
    ends.
    """

    def __init__(self, layout: RangeLayout) -> None:
        self._layout = layout
        self._ranges = range(0)
        self._repaired = [NEVER_REPAIRED] * layout.partition_count
        self._current: Mapping[int, int] = {}
        self.pass_size = layout.partition_count
        """The most partitions in one repair pass. It shrinks as listings show the store's size."""
        self._in_pass: dict[int, int] = {}
        """The partitions being repaired, with the checksums of their drive states when planned."""
        self._requested: set[int] = set()
        """The partitions that the shard scan waits for, and whose repair is not planned yet."""
        self._requested_in_pass: set[int] = set()
        self._request_revisions: dict[int, int] = {}
        self._saved: dict[int, RangeProgress] = {}

    def assign_ranges(self, ranges: range, saved: Mapping[int, RangeProgress]) -> None:
        """Reset the plan for a new set of ranges. Added ones start from their `saved` progress."""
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
        """Set the current checksum of each partition's drive states. A change makes it due."""
        self._current = current

    def has_changed(self, signatures: Mapping[int, int]) -> bool:
        return any(self._current[partition] != one for partition, one in signatures.items())

    def add_repair_request(self, number: int, revision: int, request: RangeRequest) -> None:
        """Record a repair request for range `number`, and the partitions to repair for it."""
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
        """Forget that the partitions were repaired, so that they are repaired again."""
        for partition in partitions:
            self._repaired[partition] = NEVER_REPAIRED

    def ranges_with_requested_work(self) -> set[int]:
        size = self._layout.range_size
        return {partition // size for partition in self._requested | self._requested_in_pass}

    def plan_passes(self) -> Sequence[dict[int, int]]:
        """Group the partitions to repair into passes, as {partition: drive state checksum}."""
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
        """Cancel a repair pass, so that its partitions are planned again, `pass_size` at a time."""
        self.pass_size = min(self.pass_size, pass_size)
        self._requested |= self._requested_in_pass.intersection(signatures)
        self._remove_from_pass(signatures)

    def finish(self, signatures: Mapping[int, int]) -> bool:
        """Record the end of a repair pass. Return whether one of its partitions needs another."""
        for partition, signature in signatures.items():
            self._repaired[partition] = signature
        self._remove_from_pass(signatures)
        return self.has_changed(signatures) or not self._requested.isdisjoint(signatures)

    def _remove_from_pass(self, partitions: Collection[int]) -> None:
        self._requested_in_pass.difference_update(partitions)
        for partition in partitions:
            del self._in_pass[partition]

    @property
    def partitions_left(self) -> int:
        return len(self._in_pass)

    def progress_of(self, number: int, failed: Collection[int] = ()) -> RangeProgress:
        """Return a range's progress, in which the next leader finds the `failed` partitions due."""
        signatures = tuple(
            NEVER_REPAIRED
            if partition in self._requested or partition in failed
            else self._repaired[partition]
            for partition in self._layout.partitions_of(number)
        )
        revision = self._request_revisions[number]
        return RangeProgress(
            signatures=signatures, request_revision=revision, pass_size=self.pass_size
        )

    def unsaved_progress(self, failed: Collection[int]) -> dict[int, RangeProgress]:
        progress = {number: self.progress_of(number, failed) for number in self._ranges}
        return {number: one for number, one in progress.items() if one != self._saved.get(number)}

    def mark_saved(self, progress: Mapping[int, RangeProgress]) -> None:
        self._saved.update(progress)
