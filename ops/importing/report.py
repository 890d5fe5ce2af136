"""Counts what an import does, and passes on the entries that the user should see.

Only the final verification, or a dry run, decides what is left behind. A failure while copying
supplies the reason.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Final

from ops.importing.entries import Entry, Outcome

VERSION_ENTRY_KIND: Final = "version"
CONTENT_ENTRY_KIND: Final = "bucket content"
_REMEMBERED_ENTRIES_MAX: Final = 10_000
"""The number of failures and notes that are remembered, which bounds memory."""
_EARLY_WARNINGS_MAX: Final = 10
_VERSION_COST_BYTES: Final = 256 << 10
"""The request overhead of copying one version, as an equivalent number of bytes transferred."""


class Phase(Enum):
    """The passes of an import. PLAN changes nothing."""

    PLAN = "Planning"
    COPY = "Copying"
    VERIFY = "Verifying"


@dataclass(slots=True)
class BucketCounts:
    """Numbers of versions and delete markers in one bucket."""

    copied: int = 0
    copied_bytes: int = 0
    updated: int = 0
    deleted: int = 0
    identical: int = 0
    only_in_ostraka: int = 0
    left_behind: int = 0


@dataclass(slots=True)
class Progress:
    """The work of the current phase. The totals are None until both stores have been listed."""

    phase: Phase = Phase.PLAN
    subject: str = ""
    compared: int = 0
    copied: int = 0
    failed: int = 0
    transferred_bytes: int = 0
    total: int | None = None
    total_bytes: int | None = None

    def seconds_remaining(self, elapsed_seconds: float) -> float | None:
        """Estimate the rest of the phase from the rate at which it has advanced so far."""
        if self.total is None:
            return None
        if self.total_bytes is None:
            done, total = self.compared, self.total
        else:
            done = self.transferred_bytes + (self.copied + self.failed) * _VERSION_COST_BYTES
            total = self.total_bytes + self.total * _VERSION_COST_BYTES
        return max(0, total - done) * elapsed_seconds / done if done else None


@dataclass(slots=True)
class SpaceEstimate:
    """The space on Ostraka's drives that a dry run would fill, with parity, and what is free."""

    needed_bytes: int
    free_bytes: int


class Report:
    """The result of an import. `on_entry` gets each final entry, and `on_failure` early warnings."""

    def __init__(
        self, on_entry: Callable[[Entry], None], on_failure: Callable[[Entry], None]
    ) -> None:
        self.progress = Progress()
        self.buckets: defaultdict[str, BucketCounts] = defaultdict(BucketCounts)
        self.items: defaultdict[str, Counter[Outcome]] = defaultdict(Counter)
        """The outcomes of all items other than versions, by kind."""
        self.missing = 0
        self.unverified = 0
        self.limits = 0
        """The number of unverified items that do not make the command fail."""
        self.excluded: list[str] = []
        """The parts of the source that are not compared, mostly because the user left them out."""
        self.space: SpaceEstimate | None = None
        self.is_from_minio = False
        self._tallies: dict[tuple[Outcome, str], tuple[int, str, str]] = {}
        self._keys_left_behind: set[str] = set()
        self._on_entry = on_entry
        self._on_failure = on_failure
        self._failures: dict[tuple[str, str], str] = {}
        self._notes: set[Entry] = set()
        self._failure_count = 0

    @property
    def phase(self) -> Phase:
        return self.progress.phase

    @property
    def left_behind(self) -> int:
        """The number of items that make the command fail, because they are or may be missing."""
        return self.missing + self.unverified - self.limits

    @property
    def deleted(self) -> int:
        """The number of deleted versions."""
        return sum(counts.deleted for counts in self.buckets.values())

    def is_reported_as_not_imported(self, path: str) -> bool:
        """Return whether a version of BUCKET/KEY is known to have been reported as not imported."""
        return path in self._keys_left_behind

    def begin(self, phase: Phase) -> None:
        """Start a phase. The verification will compare about as many versions as the copy did."""
        total = self.progress.compared if phase is Phase.VERIFY else None
        self.progress = Progress(phase, total=total)

    def add(self, entry: Entry) -> None:
        """Record an outcome of the current phase."""
        if entry.outcome is Outcome.NOTE:
            self._add_note(entry)
            return
        if self.phase is Phase.COPY:
            if entry.outcome is Outcome.LEFT_BEHIND:
                self._remember_failure(entry)
            if entry.outcome in (Outcome.LEFT_BEHIND, Outcome.UNCHANGED, Outcome.UNVERIFIED):
                return
        if entry.outcome is Outcome.UNVERIFIED:
            self.unverified += 1
        if entry.outcome is Outcome.LEFT_BEHIND:
            self.missing += 1
            entry = entry._replace(reason=self._failures.get(entry[:2], entry.reason))
            if len(self._keys_left_behind) < _REMEMBERED_ENTRIES_MAX:
                self._keys_left_behind.add(entry.name.partition("?versionId=")[0])
        if entry.kind != VERSION_ENTRY_KIND:
            self.items[entry.kind][entry.outcome] += 1
        if entry.outcome is not Outcome.UNCHANGED:
            self._on_entry(entry)

    def add_unverifiable_item(self, kind: str, name: str, reason: str) -> None:
        """Report an item that an import normally cannot verify, without failing the command."""
        if self.phase is not Phase.COPY:
            self.add(Entry(kind, name, Outcome.UNVERIFIED, reason))
            self.limits += 1

    def count_for_summary(self, outcome: Outcome, subject: str, reason: str, key: str) -> None:
        """Count a version toward a summary entry for its bucket, which `add_summaries` reports."""
        count, reason, first_key = self._tallies.get((outcome, subject), (0, reason, key))
        self._tallies[outcome, subject] = count + 1, reason, min(first_key, key)

    def add_summaries(self, bucket: str) -> None:
        for (outcome, subject), (count, reason, key) in self._tallies.items():
            scope = f"This concerns {key!r}" + (f" and {count - 1:,} more" if count > 1 else "")
            self.add(
                Entry(CONTENT_ENTRY_KIND, f"{bucket}: {subject}", outcome, f"{scope}. {reason}")
            )
        self._tallies.clear()

    def _add_note(self, entry: Entry) -> None:
        if entry not in self._notes:
            if len(self._notes) < _REMEMBERED_ENTRIES_MAX:
                self._notes.add(entry)
            self._on_entry(entry)

    def _remember_failure(self, entry: Entry) -> None:
        self._failure_count += 1
        if self._failure_count <= _REMEMBERED_ENTRIES_MAX:
            self._failures[entry[:2]] = entry.reason
        if not _EARLY_WARNINGS_MAX < self._failure_count <= _REMEMBERED_ENTRIES_MAX:
            self._on_failure(entry)
