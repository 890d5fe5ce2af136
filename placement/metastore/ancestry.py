"""Decides whether the metadata still contains a commit that was recorded outside it. No I/O.

The counters of two branches cannot be compared. A commit is therefore identified by the random id
of the *run* that made it, and its position in that run. A *lineage* lists where each run ended.
`serve`, the nodes of a cluster and the PostgreSQL writer all use this rule. See decision 0052.
"""

from collections.abc import Mapping
from typing import NamedTuple

REMEMBERED_NODE_STARTS_MAX = 16
"""The number of node starts that a drive of a cluster remembers."""


def history_has_commit[Run, Position: (int, tuple[int, int])](
    run_ends: Mapping[Run, Position],
    run: Run,
    position: Position,
    *,
    trusted_until: Position | None = None,
) -> bool:
    """Return whether the metadata contains the commit that process start `run` made at `position`.

    `run_ends` gives the last position of each start that the metadata knows. An unknown start
    belongs to diverged metadata, unless the caller has forgotten the starts up to `trusted_until`
    and accepts the commits before that position.
    """
    end = run_ends.get(run, trusted_until)
    return end is not None and position <= end


class RollbackStamp(NamedTuple):
    """A marker that a node commits to the metadata and then writes to a drive, to detect rollbacks.

    `number` increases with each stamp. At the commit, the metadata had all changes up to
    `as_of_ms`.
    """

    number: int
    run: bytes
    incarnation: int
    as_of_ms: int


DriveLineage = tuple[RollbackStamp, ...]
"""A drive's rollback markers: the last one of each recent start of its node, oldest first."""


def is_rolled_back(recorded: DriveLineage, on_drive: DriveLineage, incarnation: int) -> bool:
    """Return whether the metadata was rolled back to before the newest marker on a drive.

    Rebuilt metadata does not count: it has a later `incarnation`, no stamps, and suspends deletion
    anyway.
    """
    if not on_drive or (not recorded and on_drive[-1].incarnation < incarnation):
        return False
    run_ends = {stamp.run: stamp.number for stamp in recorded}
    return not history_has_commit(run_ends, on_drive[-1].run, on_drive[-1].number)


def find_divergence_ms(recorded: DriveLineage, on_drive: DriveLineage) -> int:
    """Return a time up to which the metadata and a drive still agreed, or 0 if none is known."""
    shared = [min(one, other) for one in recorded for other in on_drive if one.run == other.run]
    return max(shared).as_of_ms if shared else 0


def add_rollback_stamp(
    recorded: DriveLineage, on_drive: DriveLineage, run: bytes, incarnation: int, as_of_ms: int
) -> DriveLineage:
    """Return a drive's rollback markers (stamps), plus a new one for the node start `run`.

    The result always contains the drive's newest stamp, because the drive may never receive the new
    one. If the metadata had lost that stamp, deletion must already be on hold.
    """
    number = 1 + max((stamp.number for stamp in (*recorded, *on_drive)), default=0)
    by_run = {stamp.run: stamp for stamp in recorded}
    for stamp in (*on_drive[-1:], RollbackStamp(number, run, incarnation, as_of_ms)):
        by_run[stamp.run] = max(stamp, by_run.pop(stamp.run, stamp))
    return tuple(by_run.values())[-REMEMBERED_NODE_STARTS_MAX:]
