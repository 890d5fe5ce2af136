"""Counts a bucket's changes by requester and time, to show when unwanted changes began. No I/O."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from gateway.metadata.history_format.history_records import Change, ChangeKind

BURST_GAP_US: Final = 60_000_000
"""Changes by one requester that are this far apart are reported as separate bursts of activity."""


@dataclass(slots=True)
class Burst:
    """Changes that one requester made from `first_us` to `last_us`.

    `requester` is empty if an earlier release recorded them. `updated` counts changes to tags, ACLs
    and locks, and `settings` names the bucket's settings that changed. `first_loss_us` is the time
    of the first delete or overwrite. An append is neither. `owner` is the ARN of the access key's
    latest owner, if that is known.
    """

    requester: str
    first_us: int
    last_us: int
    created: int = 0
    overwritten: int = 0
    deleted: int = 0
    deleted_versions: int = 0
    updated: int = 0
    settings: tuple[str, ...] = ()
    first_loss_us: int | None = None
    appended: int = 0
    owner: str = ""

    @property
    def losses(self) -> int:
        return self.overwritten + self.deleted + self.deleted_versions

    def add(self, other: Burst) -> None:
        self.first_us = min(self.first_us, other.first_us)
        self.last_us = max(self.last_us, other.last_us)
        self.created += other.created
        self.overwritten += other.overwritten
        self.deleted += other.deleted
        self.deleted_versions += other.deleted_versions
        self.updated += other.updated
        self.appended += other.appended
        if other.first_loss_us is not None:
            self.first_loss_us = min(self.first_loss_us or other.first_loss_us, other.first_loss_us)
        if other.settings:
            self.settings = tuple(sorted({*self.settings, *other.settings}))


@dataclass(frozen=True, slots=True)
class ActivityPage:
    """One `Burst` for each requester and time slot. If `next` is set, pass it as `cursor`.

    The next page may have more of the same slots.
    """

    slots: list[Burst]
    next: str | None


def count_changes(
    slots: dict[tuple[int, str], Burst], changes: Iterable[Change], slot_us: int
) -> None:
    """Add changes to the totals in `slots`, which is keyed by (time interval number, requester)."""
    for change in changes:
        counted = Burst(change.requester, change.time_us, change.time_us, settings=change.settings)
        match change.kind:
            case kind if change.is_append:
                counted.appended = int(kind is ChangeKind.PUT)
            case ChangeKind.PUT if change.retained_bytes is None:
                counted.created = 1
            case ChangeKind.PUT:
                counted.overwritten = 1
            case ChangeKind.DELETE:
                counted.deleted = 1
            case ChangeKind.DELETE_VERSION:
                counted.deleted_versions = 1
            case _:
                counted.updated = 0 if change.settings else 1
        if counted.losses:
            counted.first_loss_us = change.time_us
        slot = slots.setdefault((change.time_us // slot_us, change.requester), counted)
        if slot is not counted:
            slot.add(counted)


def find_bursts(slots: Iterable[Burst]) -> list[Burst]:
    """Merge each requester's time intervals into bursts of activity, split at pauses and surges.

    A surge in overwrites or deletes separates the misuse of an access key from its normal use.
    """
    bursts: list[Burst] = []
    latest: dict[str, tuple[Burst, int]] = {}
    for slot in slots:
        burst, peak = latest.get(slot.requester, (None, 0))
        if (
            burst is None
            or slot.first_us - burst.last_us > BURST_GAP_US
            or _is_data_loss_surge(slot, burst, peak)
        ):
            bursts.append(burst := replace(slot))
            peak = 0
        else:
            burst.add(slot)
        latest[slot.requester] = burst, max(peak, slot.losses)
    return sorted(bursts, key=lambda burst: burst.first_us)


def _is_data_loss_surge(slot: Burst, burst: Burst, peak: int) -> bool:
    is_established = burst.last_us - burst.first_us > 5 * BURST_GAP_US
    return is_established and slot.losses >= 10 * (peak + 1)
