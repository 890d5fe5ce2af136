"""Derives the default limit on an account's changes from the room of the metadata. No I/O."""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from gateway.metadata.limit_records import HistoryLimitRecord
from ops.store.metadata_room import MetadataRoom

CHANGE_SIZE_BYTES: Final = 900
"""The metadata size of one overwrite or delete in bucket history, for keys of about 40 bytes."""
_ETCD_CHANGE_SIZE_BYTES: Final = 1330
"""The size of one change in etcd before defragmentation, including partly empty pages."""
FALLBACK_CHANGES_MAX: Final = 5_000_000
"""The limit until the room has been measured. Earlier releases always use it."""
POSTGRES_CHANGES_MAX: Final = 50_000_000
"""The limit with PostgreSQL, whose free space is unknown."""
NEAR_LIMIT_SHARE: Final = 0.8
RAISE_AFTER_SECONDS: Final = 600.0
"""How long more room must last before the limit rises. It spans two compactions of etcd."""
_CHANGES_MAX_MIN: Final = 10_000
"""The lowest limit. A smaller history is not what fills the metadata."""
_ROOM_SHARE: Final = 0.8
_ETCD_SHARE: Final = 0.9
"""The share in etcd, which regains a third of it by defragmenting at its write limit."""
_DISK_SHARE: Final = 0.5
"""The share on a large disk of `serve`, which also holds a log, and perhaps the drives."""
_IGNORED_DIFFERENCE: Final = 0.1


def changes_that_fit(room: MetadataRoom, largest: int) -> int:
    """Return the limit that the room allows. `largest` is the most changes that any account has.

    The largest history counts as room, so that its own growth does not lower the limit. The limit
    still approaches zero with the free space, which stops floods of unusually large changes, and
    floods in several accounts.
    """
    if room.store == "postgresql":
        return POSTGRES_CHANGES_MAX
    free = room.free_bytes / (
        CHANGE_SIZE_BYTES if room.store == "disk" else _ETCD_CHANGE_SIZE_BYTES
    )

    def limit_at(share: float) -> int:
        return round(share * min(free + largest, free / (1 - share)))

    if room.store == "disk":
        limit = max(limit_at(_DISK_SHARE), min(limit_at(_ROOM_SHARE), FALLBACK_CHANGES_MAX))
    else:
        limit = limit_at(_ETCD_SHARE)
    return max(limit, _CHANGES_MAX_MIN)


def adjust_limits(
    old: HistoryLimitRecord,
    room: MetadataRoom,
    changes: Mapping[str, int],
    earlier: Mapping[str, int],
) -> HistoryLimitRecord:
    """Return the next limits, given each account's changes now and at an earlier measurement.

    A store that has history before its first limit keeps at least the fallback, so that an upgrade
    stops nobody. A falling limit stops only the account that grows fastest. The others keep as
    much of their former limit as leaves them at `NEAR_LIMIT_SHARE`.
    """
    largest, former = max(changes.values(), default=0), old.changes_max
    least = FALLBACK_CHANGES_MAX if largest and not former else old.changes_min
    limit = max(changes_that_fit(room, largest), least)
    if abs(limit - former) <= _IGNORED_DIFFERENCE * former:
        limit = former
    allowances = dict(old.allowances)
    if limit < former:
        growths = {account: count - earlier.get(account, 0) for account, count in changes.items()}
        fastest = max([1, *growths.values()])
        allowances = {
            account: min(allowances.get(account, former), int(count / NEAR_LIMIT_SHARE))
            for account, count in changes.items()
            if growths[account] < fastest
        }
    needed = [
        (account, allowance)
        for account, allowance in sorted(allowances.items())
        if allowance > limit and changes.get(account, 0) >= NEAR_LIMIT_SHARE * limit
    ]
    return replace(old, changes_max=limit, changes_min=least, allowances=tuple(needed))
