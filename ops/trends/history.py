"""The trend of an account's bucket history, and a forecast of when it reaches a limit. Pure."""

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from gateway.metadata.records import Record
from ops.trends.sizes import DAY_SECONDS, STEP_SECONDS

_STEPS_PER_DAY: Final = DAY_SECONDS // STEP_SECONDS
_SAMPLES_MAX: Final = 33 * _STEPS_PER_DAY


class HistoryTrend(Record, frozen=True, kw_only=True):
    """An account's history at intervals of `STEP_SECONDS`, of which the last has number `step`."""

    step: int = 0
    changes: tuple[int, ...] = ()
    sizes_bytes: tuple[int, ...] = ()

    def with_sample(self, step: int, changes: int, size_bytes: int) -> HistoryTrend:
        """Add a step's first sample. Missed steps show no growth, and a clock jump resets it."""
        elapsed = step - self.step
        if not elapsed and self.changes:
            return self

        def extend(known: tuple[int, ...], new: int) -> tuple[int, ...]:
            if not 0 < elapsed < _SAMPLES_MAX:
                return (new,)
            return (*known, *known[-1:] * (elapsed - 1), new)[-_SAMPLES_MAX:]

        return HistoryTrend(
            step=step,
            changes=extend(self.changes, changes),
            sizes_bytes=extend(self.sizes_bytes, size_bytes),
        )


class Growth(NamedTuple):
    """How fast a history grows, and how far it will rise above `level` before it levels off."""

    level: int = 0
    per_day: float = 0.0
    remaining: float = 0.0

    def seconds_until(self, limit: float, current: int) -> float:
        """Return when the history will reach `limit`, or infinity if it stays below."""
        if self.per_day <= 0 or min(self.level, current) + self.remaining < limit:
            return math.inf
        return max(limit - current, 0) / self.per_day * DAY_SECONDS


def estimate_growth(levels: Sequence[int], keep_seconds: float) -> Growth:
    """Estimate the growth of a history from one series of a `HistoryTrend`.

    After the write rate rises, a history grows for its keep time, and then expiry catches up.
    Growth that has lasted longer comes from a rate that keeps rising, and has no end.
    """
    days_ago = levels[::-_STEPS_PER_DAY]
    daily = [later - earlier for later, earlier in pairwise(days_ago)]
    if not daily or (per_day := _sustained_daily_growth(levels)) <= 0:
        return Growth()
    keep_days = keep_seconds / DAY_SECONDS
    days = math.ceil(keep_days)
    if len(daily) >= days + 2 and min(daily[: days + 2]) >= per_day / 2:
        return Growth(levels[-1], per_day, math.inf)
    # A burst counts for one day at most. Growth before the first sample is presumed steady.
    earlier = min(days_ago[-1], levels[0] + per_day, per_day * max(keep_days - len(daily), 0))
    grown = earlier + sum(min(max(each, 0), per_day) for each in daily[:days])
    return Growth(levels[-1], per_day, per_day * keep_days - grown)


def _sustained_daily_growth(levels: Sequence[int]) -> int:
    """Return the growth that held in every step of the last day, or on each of two days.

    The two days are a step apart, so that one burst cannot count in both.
    """
    day = _STEPS_PER_DAY
    steady = day * min(later - earlier for earlier, later in pairwise(levels[-day - 1 :]))
    if len(levels) < 2 * day + 2:
        return steady
    return max(steady, min(levels[-1] - levels[-day - 1], levels[-day - 2] - levels[-2 * day - 2]))
