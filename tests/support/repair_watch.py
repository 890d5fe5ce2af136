"""Detects from a store's status when it has repaired all damage."""

import time
from collections.abc import Mapping
from typing import Any

from tests.functional.damaged_store import TOLERANCE, status_of
from tests.support.health_oracle import check_health
from tests.support.store_process import StoreProcess

PASSES = 2
"""Scrub passes that must finish after the last damage was found. The first may have started too
early.
"""


class RepairWatch:
    """Follows the progress of a repair through successive status documents."""

    def __init__(self) -> None:
        self._number = 0
        self._damaged = -1
        self._ended = 0

    def lacking(self, status: Mapping[str, Any]) -> str:
        """Describe what is still outstanding, or return "" once all earlier damage is repaired."""
        scrub = status["duties"]["scrub"]
        number, damaged = scrub["number"], scrub["damaged"]
        # A restarted keeper first reports pass 0 and resets its damage count. After the metadata
        # was rebuilt from the drives, passes start at 1.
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
    """Wait until no damage remains and no repair is pending, or fail with the current status."""
    began = time.monotonic()
    watch = RepairWatch()
    while True:
        waited_seconds = time.monotonic() - began
        lacking = watch.lacking(status := status_of(store))
        # The drives' passes are not aligned, so the count of passes alone proves too little.
        if not lacking and status["duties"]["scrub"]["oldest_age_seconds"] < waited_seconds:
            break
        assert waited_seconds < seconds, f"not repaired after {seconds:.0f} s: {lacking}; {status}"
        time.sleep(0.2)
    check_health(store)
