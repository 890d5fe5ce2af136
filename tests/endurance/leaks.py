"""The rule that decides whether a process's memory or number of open files has leveled off."""

from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

SAMPLES_MIN = 12
MEMORY_TOLERANCE_BYTES = 8 << 20
ETCD_MEMORY_TOLERANCE_BYTES = 2 * MEMORY_TOLERANCE_BYTES
"""Go lets a heap grow to twice its live data, so this allows the same growth of that data."""
OPEN_FILES_TOLERANCE = 8


class Levels(NamedTuple):
    """The medians of the second, third and last quarter of a series of samples.

    The first quarter is the warm-up. Medians ignore the bursts of large requests and of repairs.
    """

    early: float
    middle: float
    late: float

    @classmethod
    def of(cls, samples: Sequence[float]) -> Levels:
        """Summarize samples that were taken at equal intervals."""
        count = len(samples)
        if count < SAMPLES_MIN:
            raise ValueError(f"{count} samples are too few to show a trend")
        return cls(*(median(samples[count * n // 4 : count * (n + 1) // 4]) for n in (1, 2, 3)))

    @property
    def growth(self) -> float:
        return self.late - self.early

    def is_leaking(self, tolerance: float) -> bool:
        """Return whether the level rose by more than `tolerance`, and did so in both steps.

        A steady leak rises equally in both. A cache that has filled up, or a process that has taken
        over a job, rises mostly in one.
        """
        smaller_step = min(self.middle - self.early, self.late - self.middle)
        return self.growth > tolerance and smaller_step > min(self.growth / 4, tolerance)
