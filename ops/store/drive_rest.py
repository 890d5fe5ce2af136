"""Gathers routine work on the drives into the minute after the canary, so that disks spin down."""

import functools

from ops.config.environment import CANARY_SECONDS
from ops.config.intervals import seconds_from_environment
from placement.runtime.clock import Clock

PERIOD_SECONDS_MIN = 600.0
"""A shorter interval of the canary is no use to a disk, and delays no other work."""
AWAKE_SECONDS = 60.0


@functools.cache
def _period_seconds() -> float:
    return seconds_from_environment(CANARY_SECONDS, 0.0, 0.0, 3600.0)


def is_rest_time(clock: Clock) -> bool:
    """Return whether routine work should wait. The time of day makes all machines agree."""
    period = _period_seconds()
    return period >= PERIOD_SECONDS_MIN and clock.machine_ms() / 1000 % period >= AWAKE_SECONDS
