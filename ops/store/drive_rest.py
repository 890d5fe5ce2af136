"""Limits routine drive I/O to the minute after each periodic self-test, so disks can spin down."""

import functools

from ops.config.environment import CANARY_SECONDS
from ops.config.intervals import seconds_from_environment
from placement.runtime.clock import Clock

CANARY_INTERVAL_SECONDS_MIN = 600.0
"""The shortest self-test interval that lets disks spin down. Below it, no work is postponed."""
AWAKE_SECONDS = 60.0


@functools.cache
def _canary_interval_seconds() -> float:
    return seconds_from_environment(CANARY_SECONDS, 0.0, 0.0, 3600.0)


def should_let_drives_idle(clock: Clock) -> bool:
    """Return whether routine work should wait so disks can spin down. All machines agree on it."""
    period = _canary_interval_seconds()
    return (
        period >= CANARY_INTERVAL_SECONDS_MIN
        and clock.machine_ms() / 1000 % period >= AWAKE_SECONDS
    )
