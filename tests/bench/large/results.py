"""The figures of the steps, their JSON file and their tables."""

import math
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

from tests.bench.__main__ import Row, table
from tests.bench.large.usage import CpuSeconds

MEMORY_RATIO_MAX = 1.5


class Comparison(msgspec.Struct, tag="comparison"):
    """A figure of the large store against `base`: that of the small store, or another cost."""

    name: str
    base: float
    value: float
    target: float | None = None
    """The highest ratio that meets the target."""
    by_process: dict[str, CpuSeconds] = {}
    """Tables of CPU time by process, in the unit of the figure."""

    @property
    def ratio(self) -> float:
        if not self.base:
            return math.inf if self.value else 1.0
        return self.value / self.base


class Cost(Comparison, tag="cost"):
    """A comparison within the large store."""


class Duration(msgspec.Struct, tag="duration"):
    """The time in which a job or a procedure has processed `count` of `unit`."""

    name: str
    seconds: float
    count: int
    unit: str = "objects"


Figure = Comparison | Cost | Duration


class StepResult(msgspec.Struct):
    """The figures of one step. `peak_mib` has the memory by role, for each size that has run."""

    date: str
    commit: str
    figures: list[Figure] = []
    peak_mib: dict[str, dict[str, float]] = {}
    error: str = ""


Results = dict[str, StepResult]


def find_finished_steps(results: Results, commit: str) -> set[str]:
    """Return the steps that have succeeded on a commit. Uncommitted changes match nothing."""
    if not commit or commit.endswith("-dirty"):
        return set()
    return {name for name, step in results.items() if step.commit == commit and not step.error}


def load_results(file: Path) -> Results:
    return msgspec.json.decode(file.read_bytes(), type=Results) if file.exists() else {}


def save_results(file: Path, results: Results) -> None:
    new = file.with_suffix(".new")
    new.write_bytes(msgspec.json.format(msgspec.json.encode(results), indent=1))
    new.replace(file)


def _round(value: float) -> float:
    return round(value) if abs(value) >= 100 or not value else float(f"{value:.3g}")


def _comparison_row(one: Comparison, title: str, base: str, value: str) -> Row:
    row: Row = {title: one.name, base: _round(one.base), value: _round(one.value)}
    row["ratio"] = round(one.ratio, 2)
    if one.target is None:
        return row
    return row | {"target": one.target, "met": "yes" if one.ratio <= one.target else "NO"}


def _memory_comparisons(results: Results) -> Iterator[Comparison]:
    """Compare each role's peak over all steps that ran on both stores."""
    paired = [step.peak_mib for step in results.values() if len(step.peak_mib) == 2]
    for role in sorted({role for peaks in paired for role in peaks["large"]}):
        small, large = (
            max(one[size].get(role, 0) for one in paired) for size in ("small", "large")
        )
        yield Comparison(f"peak memory of {role}, MiB", small, large, MEMORY_RATIO_MAX)


def _process_row(name: str, used: Mapping[str, float]) -> Row:
    """Leave out supervisors, which only wait."""
    shown = [process for process in used if not any(p.startswith(f"{process}/") for p in used)]
    return {"CPU ms by process": name} | {process: round(used[process], 3) for process in shown}


def format_results(results: Results) -> str:
    figures = [figure for step in results.values() for figure in step.figures]
    compared = [one for one in figures if type(one) is Comparison]
    costs = [one for one in figures if isinstance(one, Cost)]
    tables: list[list[Row]] = [
        [
            _comparison_row(one, "large against small", "small", "large")
            for one in (*compared, *_memory_comparisons(results))
        ],
        [_comparison_row(one, "large store", "against", "value") for one in costs],
        [_process_row(name, used) for one in costs for name, used in one.by_process.items()],
        [
            {
                "run to its end": one.name,
                "seconds": round(one.seconds, 1),
                "count": one.count,
                "of": one.unit,
                "per second": round(one.count / one.seconds),
                "largest process MiB": round(max(step.peak_mib["large"].values(), default=0)),
            }
            for step in results.values()
            for one in step.figures
            if isinstance(one, Duration)
        ],
    ]
    errors = [f"FAILED {name}: {step.error}" for name, step in results.items() if step.error]
    verdicts = [row["met"] for rows in tables for row in rows if "met" in row]
    summary = (
        f"{len(results) - len(errors)} of {len(results)} steps ran to their end,"
        f" and {verdicts.count('yes')} of {len(verdicts)} targets are met"
    )
    return "\n\n".join([*(table(rows) for rows in tables if rows), *errors, summary])
