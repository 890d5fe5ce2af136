"""The levels of the setting that trades client latency against the speed of background work."""

from enum import StrEnum
from typing import Final


class RecoverySpeed(StrEnum):
    """How much of a drive's time background work may take while clients use the drive."""

    LOW = "low"
    NORMAL = "normal"
    HIGH = "high"
    MAX = "max"

    @property
    def share(self) -> float:
        """The fraction of the drive's time that background work gets."""
        return _LIMITS_BY_SPEED[self][0]

    @property
    def step_bytes(self) -> int:
        """The largest background read or write that a client may have to wait for."""
        return _LIMITS_BY_SPEED[self][1]


DEFAULT_RECOVERY_SPEED: Final = RecoverySpeed.NORMAL

_CHECKSUM_ROOM_BYTES = 4096
"""Extra bytes per background read or write, so that a round amount of data fits with checksums."""
_LIMITS_BY_SPEED: Final = {
    RecoverySpeed.LOW: (0.1, (256 << 10) + _CHECKSUM_ROOM_BYTES),
    RecoverySpeed.NORMAL: (0.25, (512 << 10) + _CHECKSUM_ROOM_BYTES),
    RecoverySpeed.HIGH: (0.6, (2 << 20) + _CHECKSUM_ROOM_BYTES),
    RecoverySpeed.MAX: (1.0, 8 << 20),
}


def parse_recovery_speed(stored: str) -> RecoverySpeed:
    """Return the stored level, or the default if none is set or a later release added it."""
    try:
        return RecoverySpeed(stored)
    except ValueError:
        return DEFAULT_RECOVERY_SPEED
