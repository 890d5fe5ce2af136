"""Turns the samples of all rounds into the rows of a table."""

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from tests.bench.__main__ import Row
from tests.bench.comparison.scenarios import MIB, Sample, Scenario

OWN_NAME = "Ostraka"
Rounds = Mapping[str, Sequence[Sample]]
"""The samples of one case by store, in the order of the rounds."""


@dataclass(frozen=True)
class Case:
    machines: int
    scenario: Scenario
    is_in_memory: bool
    """Whether the drives are on a memory filesystem."""

    @property
    def title(self) -> str:
        return self.scenario.title + (", tmpfs" if self.is_in_memory else "")


def rows_of(results: Mapping[Case, Rounds]) -> list[Row]:
    """Return one row per case, and one for the peak memory of each number of machines."""
    rows = []
    for machines in dict.fromkeys(case.machines for case in results):
        cases = {case: rounds for case, rounds in results.items() if case.machines == machines}
        rows += [_row(case, rounds) for case, rounds in cases.items()]
        if on_disk := [rounds for case, rounds in cases.items() if not case.is_in_memory]:
            rows.append(_memory_row(machines, on_disk))
    return rows


def _row(case: Case, rounds: Rounds) -> Row:
    rate = statistics.median(sample.rate for sample in rounds[OWN_NAME])
    cpu_ms = statistics.median(sample.cpu_ms for sample in rounds[OWN_NAME])
    size = case.scenario.size
    return {
        "machines": case.machines,
        "case": case.title,
        OWN_NAME: f"{rate * size / MIB:,.0f} MiB/s" if size >= MIB else f"{rate:,.0f} /s",
        **_ratios(rounds, "/ {}", lambda sample: sample.rate),
        "CPU": f"{cpu_ms:,.0f} ms" if cpu_ms >= 100 else f"{cpu_ms:.3g} ms",
        **_ratios(rounds, "CPU / {}", lambda sample: sample.cpu_ms),
    }


def _memory_row(machines: int, cases: Sequence[Rounds]) -> Row:
    peaks = {
        store: [
            max(samples, key=lambda sample: sample.memory_bytes)
            for samples in zip(*(rounds[store] for rounds in cases), strict=True)
        ]
        for store in cases[0]
    }
    own = statistics.median(sample.memory_bytes for sample in peaks[OWN_NAME])
    return {
        "machines": machines,
        "case": "Peak memory",
        OWN_NAME: f"{own / MIB:,.0f} MiB",
        **_ratios(peaks, "/ {}", lambda sample: sample.memory_bytes),
    }


def _ratios(rounds: Rounds, column: str, value: Callable[[Sample], float]) -> Row:
    """Divide Ostraka's value by each other store's, round by round: median (lowest-highest)."""
    cells: Row = {}
    for store, samples in rounds.items():
        if store != OWN_NAME:
            pairs = zip(rounds[OWN_NAME], samples, strict=True)
            ratios = [value(own) / value(other) for own, other in pairs]
            cells[column.format(store)] = (
                f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"
            )
    return cells
