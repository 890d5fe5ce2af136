"""The endurance test's rule for memory and open files that level off."""

import math
import random
from collections.abc import Callable

import pytest

from tests.endurance.leaks import Levels

TOLERANCE = 8


def count_leaking(level_at: Callable[[float], float]) -> int:
    """Judge 20 noisy series with bursts. `level_at` takes the elapsed fraction of the run."""

    def is_leaking(chance: random.Random) -> bool:
        samples = [
            100 + level_at(n / 600) + chance.uniform(0, 6) + 80 * (chance.random() < 0.1)
            for n in range(600)
        ]
        return Levels.of(samples).is_leaking(TOLERANCE)

    return sum(is_leaking(random.Random(seed)) for seed in range(20))


def test_steady_growth_is_a_leak() -> None:
    cases: dict[str, Callable[[float], float]] = {
        "slow": lambda t: 20 * t,
        "fast": lambda t: 5000 * t,
        "a step at each fault": lambda t: 3 * int(10 * t),
        "behind a warm-up": lambda t: min(2000 * t, 300) + 20 * t,
        "beside one large step": lambda t: 200 * (t > 0.5) + 40 * t,
        "under a sawtooth": lambda t: 30 * (40 * t % 1) + 40 * t,
    }
    for name, level_at in cases.items():
        assert count_leaking(level_at) == 20, name


def test_bounded_growth_is_not_a_leak() -> None:
    cases: dict[str, Callable[[float], float]] = {
        "flat": lambda _: 0,
        "a warm-up": lambda t: 200 * (1 - math.exp(-12 * t)),
        "a cache that is full at half time": lambda t: 100 * min(t, 0.5),
        "one late step": lambda t: 50 * (t > 0.7),
        "a sawtooth": lambda t: 30 * (40 * t % 1),
        "growth within the tolerance": lambda t: 10 * t,
        "a decline": lambda t: -50 * t,
    }
    for name, level_at in cases.items():
        assert count_leaking(level_at) == 0, name


def test_too_few_samples_are_rejected() -> None:
    with pytest.raises(ValueError, match="too few"):
        Levels.of([1, 2, 3])
