"""Derives the default limit on an account's changes from the room of the metadata. No I/O."""

from typing import Final

from ops.store.metadata_room import MetadataRoom

CHANGE_SIZE_BYTES: Final = 900
"""The metadata size of one overwrite or delete in bucket history, for keys of about 40 bytes."""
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
    free = room.free_bytes / CHANGE_SIZE_BYTES

    def limit_at(share: float) -> int:
        return round(share * min(free + largest, free / (1 - share)))

    limit = limit_at(_ROOM_SHARE)
    if room.store == "disk":
        limit = max(limit_at(_DISK_SHARE), min(limit, FALLBACK_CHANGES_MAX))
    return max(limit, _CHANGES_MAX_MIN)


def adjust_limit(old: int, room: MetadataRoom, largest: int) -> int:
    """Return the limit that should follow `old`, where 0 stands for the fallback.

    Small differences are ignored. The fallback stays while an account depends on it, so that an
    upgrade stops nobody.
    """
    fitting = changes_that_fit(room, largest)
    if not old and fitting < FALLBACK_CHANGES_MAX and largest >= NEAR_LIMIT_SHARE * fitting:
        return old
    return fitting if abs(fitting - old) > _IGNORED_DIFFERENCE * old else old
