"""Selects the cases of a test matrix that is too large to run whole."""

import os
import random
from collections.abc import Sequence


def sample_cases[Case](cases: Sequence[Case], count: int) -> list[Case]:
    """Return `count` of the cases in their original order, or all of them if ALL_CASES is set.

    CASES_SEED selects another sample. The choice depends on nothing else, because all workers of
    a parallel run must collect the same tests.
    """
    if os.environ.get("ALL_CASES") or count >= len(cases):
        return list(cases)
    chosen = random.Random(os.environ.get("CASES_SEED", "0")).sample(range(len(cases)), count)
    return [cases[index] for index in sorted(chosen)]
