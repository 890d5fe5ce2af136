"""Checks whether the shards that a map change moves fit on the drives that receive them.

Placement, not free space, decides where a shard goes. Weights and failure domains can send most of
a drained drive's shards to a few neighbors, so each filesystem is checked separately.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass

from ops.admin.errors import Notice, notice
from ops.store.drive_reports import RESERVED_BYTES
from ops.text.units import size_text


@dataclass(frozen=True, slots=True)
class DriveSpace:
    """A drive's free space and the net bytes that a change adds to it, negative if it loses shards.

    Drives with the same `filesystem` share their free space.
    """

    name: str
    filesystem: Hashable
    free_bytes: int
    added_bytes: int


@dataclass(frozen=True, slots=True)
class SpaceShortfall:
    """A filesystem that would receive more than it has room for."""

    name: str
    added_bytes: int
    usable_bytes: int

    @property
    def missing_bytes(self) -> int:
        return self.added_bytes - self.usable_bytes


def find_shortfalls(drives: Sequence[DriveSpace]) -> list[SpaceShortfall]:
    """Return the filesystems that would run full, the worst first."""
    filesystems: dict[Hashable, list[DriveSpace]] = {}
    for drive in drives:
        filesystems.setdefault(drive.filesystem, []).append(drive)
    shortfalls = []
    for group in filesystems.values():
        added = sum(drive.added_bytes for drive in group)
        usable = max(0, min(drive.free_bytes for drive in group) - RESERVED_BYTES)
        if added > usable:
            name = max(group, key=lambda drive: drive.added_bytes).name
            shortfalls.append(SpaceShortfall(name, added, usable))
    return sorted(shortfalls, key=lambda shortfall: -shortfall.missing_bytes)


def shortfall_notice(shortfalls: Sequence[SpaceShortfall]) -> Notice:
    """Explain which drives lack space for a change, and what to do about it."""
    worst, count = shortfalls[0], len(shortfalls)
    missing = sum(shortfall.missing_bytes for shortfall in shortfalls)
    message = (
        f"there is not enough free space for the shards that move: drive {worst.name} would receive"
        f" about {size_text(worst.added_bytes)} and has room for {size_text(worst.usable_bytes)}"
        f" ({size_text(missing)} missing on {count} drive{'' if count == 1 else 's'}); add a drive"
        " with `ostraka admin drive add`, or delete objects"
    )
    return notice(
        "not_enough_space",
        message,
        name=worst.name,
        added_bytes=worst.added_bytes,
        usable_bytes=worst.usable_bytes,
        missing_bytes=missing,
        drives=count,
    )
