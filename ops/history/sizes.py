"""How full drives and buckets were: samples that thin out with their age, growth, and when the drives
will be full. Pure."""

from collections.abc import Sequence
from itertools import combinations
from statistics import quantiles
from typing import Final

from gateway.metadata.records import Record, RecordError, decode
from placement.metastore.interface import KeyValue

DAY_SECONDS: Final = 86_400
MONTH_SECONDS: Final = 30 * DAY_SECONDS
STEP_SECONDS: Final = 3 * 3600
"""Between samples of the last two days; older ones are kept one a day."""
FORECAST_FACTOR: Final = 6
"""So many times as far as one can look back, a forecast looks ahead."""
UNSTEADY_FACTOR: Final = 3
"""Of the paces that are seen, the half in the middle may differ so much from the median."""
FORECAST_SECONDS_MAX: Final = 2 * 365 * DAY_SECONDS


class Sample(Record, frozen=True, kw_only=True):
    """Bytes in use at a time; of drives also how many they have."""

    at_seconds: int
    size_bytes: int
    capacity_bytes: int = 0


class SizeHistory(Record, frozen=True, kw_only=True):
    """Of one bucket, or of all drives together, the oldest sample first. A size held until the next."""

    samples: tuple[Sample, ...] = ()


def samples_in(found: KeyValue | None) -> tuple[Sample, ...]:
    """What was noted there."""
    try:
        return () if found is None else decode(SizeHistory, found.value).samples
    except RecordError:  # of a later version
        return ()


def thinned(samples: Sequence[Sample], now_seconds: int) -> tuple[Sample, ...]:
    """Those to be kept: of each step the first one, later of each day, and of what is older than a month
    the newest, which says how it was then."""
    kept: list[Sample] = []
    for sample in samples:
        age = now_seconds - sample.at_seconds
        if age >= MONTH_SECONDS + DAY_SECONDS:
            kept = [sample]
            continue
        step = STEP_SECONDS if age < 2 * DAY_SECONDS else DAY_SECONDS
        if not kept or sample.at_seconds // step > kept[-1].at_seconds // step:
            kept.append(sample)
    return tuple(kept)


def is_due(last_seconds: int, now_seconds: int) -> bool:
    """Whether it is time for another sample after one at that time. Once a clock was set back, too."""
    return last_seconds // STEP_SECONDS != now_seconds // STEP_SECONDS


def size_at(samples: Sequence[Sample], created_seconds: float, at_seconds: float) -> int | None:
    """What a bucket held then that was made at that time; None when it was not counted yet."""
    if at_seconds < created_seconds:
        return 0
    known = [sample for sample in samples if sample.at_seconds <= at_seconds]
    return known[-1].size_bytes if known else None


def full_in_seconds(samples: Sequence[Sample]) -> float | None:
    """When the drives will be full if they fill as they did; None where that cannot be said: they do not
    fill, or by fits and starts, or it is too far away for what is known.

    The pace is the median of those between any two samples that lie a third of the time apart, or more: so
    nightly backups are steady, and what was stored or deleted once does not change it much.
    """
    if len(samples) < 3:
        return None
    last = samples[-1]
    looked_back = last.at_seconds - samples[0].at_seconds
    paces = [
        (later.size_bytes - before.size_bytes) / (later.at_seconds - before.at_seconds)
        for before, later in combinations(samples, 2)
        if later.at_seconds - before.at_seconds >= max(looked_back / 3, 1)
    ]
    if len(paces) < 2:
        return None
    slow, pace, fast = quantiles(paces, n=4)
    if pace <= 0 or slow < pace / UNSTEADY_FACTOR or fast > pace * UNSTEADY_FACTOR:
        return None
    seconds = max(last.capacity_bytes - last.size_bytes, 0) / pace
    return seconds if seconds <= min(FORECAST_FACTOR * looked_back, FORECAST_SECONDS_MAX) else None
