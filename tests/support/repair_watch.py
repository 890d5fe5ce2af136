"""Tells from outside when a store has repaired what had befallen it."""

import time
from collections.abc import Mapping
from typing import Any

from tests.functional.damaged_store import TOLERANCE, status_of
from tests.support.health_oracle import check_health
from tests.support.store_process import StoreProcess

PASSES = 2
"""So many must end after the last damage was found: the first may have begun before it was done."""


class RepairWatch:
    """Takes one status after another."""

    def __init__(self) -> None:
        self._number = 0
        self._damaged = -1
        self._ended = 0

    def lacking(self, status: Mapping[str, Any]) -> str:
        """What it still waits for; "" once all is repaired that had happened before the first status."""
        scrub = status["duties"]["scrub"]
        number, damaged = scrub["number"], scrub["damaged"]
        # A keeper that was started again tells of pass 0 at first, and counts damage anew; where the metadata
        # was read from the drives passes begin at 1.
        if damaged != self._damaged or number < self._number or not self._number:
            self._ended = 0
        else:
            self._ended += number - self._number
        self._number, self._damaged = number, damaged
        if (status["state"], status["repairs_pending"]) != ("ok", 0):
            return f"{status['state']}, {status['repairs_pending']} to repair"
        if status["tolerance"] != TOLERANCE:
            return f"a tolerance of {status['tolerance']}"
        if self._ended < PASSES:
            return f"{self._ended} passes of the scrub without damage"
        return ""


def wait_repaired(store: StoreProcess, seconds: float) -> None:
    """Until nothing is damaged or left to repair; AssertionError that says where it stands otherwise."""
    end = time.monotonic() + seconds
    watch = RepairWatch()
    while lacking := watch.lacking(status := status_of(store)):
        assert time.monotonic() < end, f"not repaired after {seconds:.0f} s: {lacking}; {status}"
        time.sleep(0.2)
    check_health(store)
