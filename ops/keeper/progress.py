"""Measures the rate of each background job and estimates when it will finish.

Rates are sampled only when a caller asks for them.
"""

import math
from typing import TypeVar

import msgspec

from ops.keeper.job_status import JobRateStatus
from placement.runtime.clock import Clock

SMOOTHING_SECONDS = 30.0
"""The time constant of the moving average of a job's rate."""
SAMPLE_SECONDS_MIN = 1.0

_Status = TypeVar("_Status", bound=JobRateStatus)


class _JobRateState(msgspec.Struct):
    at: float
    done: float
    per_second: float = 0.0
    peak_backlog: float = 0.0
    """The largest backlog since the job last had nothing left."""

    def done_fraction(self, left: float | None) -> float | None:
        """Return the completed fraction of the largest backlog, or None if there is no backlog."""
        if not left:
            self.peak_backlog = 0.0
            return None
        self.peak_backlog = max(self.peak_backlog, left)
        return round(1 - left / self.peak_backlog, 3)

    def sample(self, now: float, done: float) -> float:
        """Record the work done so far, and return the smoothed rate per second."""
        seconds = now - self.at
        if done < self.done:  # the counter was reset
            self.at, self.done = now, done
        elif seconds >= SAMPLE_SECONDS_MIN:
            weight = 1.0 - math.exp(-seconds / SMOOTHING_SECONDS)
            self.per_second += ((done - self.done) / seconds - self.per_second) * weight
            self.at, self.done = now, done
        return self.per_second


class ProgressEstimates:
    """Tracks the rate of each background job in this process."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._paces: dict[str, _JobRateState] = {}

    def estimate(self, name: str, done: float, left: float | None = None) -> JobRateStatus:
        """Sample a job's work, and return its rate and the time until it finishes.

        `done` is the work since the process started, and `left` is None if it is unknown.
        """
        now = self._clock.monotonic()
        pace = self._paces.setdefault(name, _JobRateState(now, done))
        rate = pace.sample(now, done)
        return JobRateStatus(
            per_second=round(rate, 3),
            left=left,
            part=pace.done_fraction(left),
            eta_seconds=_eta_seconds(left, rate),
        )

    def with_rate(
        self, status: _Status, unit: str, done: float, left: float | None = None
    ) -> _Status:
        """Return a copy of a job's status with its estimate. The status's type identifies the job.

        A job that runs on a fixed schedule provides its own `eta_seconds`, which is kept.
        """
        rate = self.estimate(type(status).__name__, done, left)
        rate.unit = unit
        if status.eta_seconds is not None:
            rate.eta_seconds = round(status.eta_seconds, 1)
        return msgspec.structs.replace(status, **msgspec.structs.asdict(rate))


def _eta_seconds(left: float | None, per_second: float) -> float | None:
    if left is None:
        return None
    if left <= 0:
        return 0.0
    return round(left / per_second, 1) if left < per_second * 1e9 else None
