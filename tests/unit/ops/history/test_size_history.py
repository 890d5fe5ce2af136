"""Sizes of drives and buckets over time: which samples are kept, growth, and when drives will be full."""

import random
from collections.abc import Callable
from itertools import pairwise

import pytest

from ops.history.sizes import (
    DAY_SECONDS,
    SizeSample,
    full_in_seconds,
    is_due,
    size_at,
    thin_samples,
)

NOW = 1_700_000_000
TB = 10**12


def samples(
    days: float, used: Callable[[float], float], capacity: int = 100 * TB
) -> list[SizeSample]:
    """As the keeper notes them."""
    kept: tuple[SizeSample, ...] = ()
    begun = NOW - int(days * DAY_SECONDS)
    for at in range(begun, NOW + 1, 3600):
        if kept and not is_due(kept[-1].at_seconds, at):
            continue
        size = int(used((at - begun) / DAY_SECONDS))
        kept = thin_samples(
            (*kept, SizeSample(at_seconds=at, size_bytes=size, capacity_bytes=capacity)), at
        )
    return list(kept)


def test_a_year_of_samples_fits_in_a_small_record() -> None:
    kept = samples(365, lambda day: day)
    assert len(kept) < 60
    assert kept[0].at_seconds <= NOW - 30 * DAY_SECONDS
    steps = [later.at_seconds - before.at_seconds for before, later in pairwise(kept)]
    assert max(steps[-8:]) <= 4 * 3600
    assert max(steps) <= 2 * DAY_SECONDS


@pytest.mark.parametrize(
    ("days", "used", "wanted_days"),
    [
        (30, lambda day: 40 * TB + day * TB, 30),  # every day the same
        (30, lambda day: 40 * TB + int(day) * TB, 30),  # a backup every night
        (30, lambda day: 40 * TB + day * TB - 2 * TB * (day > 6), 33),  # something was deleted once
        (30, lambda day: 40 * TB + day * TB - 20 * TB * (day > 11), None),  # much was deleted once
        (30, lambda day: 40 * TB, None),  # nothing grows
        (30, lambda day: 70 * TB - day * TB, None),
        (30, lambda day: 10 * TB + 40 * TB * (day > 12), None),  # one import, and nothing else
        (30, lambda day: 1 * TB + day * TB / 1000, None),  # some day
        (0.5, lambda day: 98 * TB + day * 2 * TB, 0.5),  # soon
        (0.5, lambda day: 40 * TB + day * TB, None),  # too far for half a day
        (0.1, lambda day: 98 * TB + day * TB, None),
    ],
)
def test_when_drives_will_be_full(
    days: float, used: Callable[[float], float], wanted_days: float | None
) -> None:
    told = full_in_seconds(samples(days, used))
    if wanted_days is None:
        assert told is None
    else:
        assert told is not None
        assert told / DAY_SECONDS == pytest.approx(wanted_days, rel=0.15, abs=0.3)


def test_what_goes_up_and_down_is_not_forecast() -> None:
    chance = random.Random(4)
    assert full_in_seconds(samples(30, lambda _: chance.uniform(20, 80) * TB)) is None


def test_the_size_of_a_bucket_at_a_time() -> None:
    made = NOW - 10 * DAY_SECONDS
    known = (SizeSample(at_seconds=NOW - 2 * DAY_SECONDS, size_bytes=5),)
    assert size_at(known, made, NOW - DAY_SECONDS) == 5
    assert size_at(known, made, NOW - 3 * DAY_SECONDS) is None, "not counted yet"
    assert size_at(known, made, NOW - 30 * DAY_SECONDS) == 0, "not made yet"
