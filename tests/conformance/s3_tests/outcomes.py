"""Compares the outcome of a run of ceph/s3-tests with the list of known failures."""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from xml.etree import ElementTree


class Outcome(IntEnum):
    """The result of a case, from best to worst."""

    PASSED = 0
    SKIPPED = 1
    FAILED = 2
    BROKEN = 3
    """The case got an internal error or no response. No entry in the list excuses that."""


_SIGNS_OF_BREAKAGE = re.compile(r"InternalError|\(500\)|assert 500 ==|Timeout|Connection\w*Error")


def parse_known_failures(text: str) -> set[str]:
    """Return the names in a list that has one case and its reason on each line."""
    names: set[str] = set()
    for line in text.splitlines():
        if line.strip() and not line.startswith("#"):
            name, *reason = line.split()
            if not reason or name in names:
                raise ValueError(f"{name} must be listed once, with a reason.")
            names.add(name)
    return names


def _outcome_of(element: ElementTree.Element) -> Outcome:
    if element.tag not in ("failure", "error"):
        return Outcome.SKIPPED if element.tag == "skipped" else Outcome.PASSED
    is_broken = _SIGNS_OF_BREAKAGE.search(element.get("message", ""))
    return Outcome.BROKEN if is_broken else Outcome.FAILED


def parse_reports(reports: Iterable[str]) -> dict[str, Outcome]:
    """Return the outcome of each case in pytest's JUnit reports.

    A case appears twice if its clean-up fails too. The worse outcome counts. An interrupted case
    has no name.
    """
    outcomes: dict[str, Outcome] = {}
    for report in reports:
        for case in ElementTree.fromstring(report).iterfind(".//testcase[@name]"):
            name = case.attrib["name"]
            outcomes[name] = max([outcomes.get(name, Outcome.PASSED), *map(_outcome_of, case)])
    return outcomes


@dataclass(frozen=True)
class Comparison:
    """The cases of a run, sorted by what their outcomes mean for a release."""

    passed: list[str]
    known_failures: list[str]
    new_failures: list[str]
    skipped: list[str]
    unfinished: list[str]
    listed_but_passed: list[str]
    listed_but_absent: list[str]
    passed_min: int

    @property
    def is_acceptable(self) -> bool:
        return not (self.new_failures or self.unfinished) and len(self.passed) >= self.passed_min

    def describe(self) -> list[str]:
        """Return lines that name each case that needs attention."""
        sections = {
            "Skipped": self.skipped,
            "Listed, but passed": self.listed_but_passed,
            "Listed, but not part of the run": self.listed_but_absent,
            "Did not finish": self.unfinished,
            "New failure": self.new_failures,
        }
        return [f"{title}: {name}" for title, names in sections.items() for name in names]

    def summarize(self) -> str:
        """Return the counts on one line."""
        counts = [
            f"{len(self.passed)} passed",
            f"{len(self.known_failures)} known failures",
            f"{len(self.new_failures)} new failures",
            f"{len(self.skipped)} skipped",
        ]
        if len(self.passed) < self.passed_min:
            counts[0] += f" (at least {self.passed_min} must)"
        if self.unfinished:
            counts.append(f"{len(self.unfinished)} did not finish")
        return ", ".join(counts)


def compare(
    selected: Collection[str], outcomes: Mapping[str, Outcome], listed: set[str], passed_min: int
) -> Comparison:
    """Judge a run of the `selected` cases, of which those in `listed` may fail."""

    def having(outcome: Outcome) -> set[str]:
        return {name for name in outcomes if outcomes[name] is outcome}

    return Comparison(
        passed=sorted(having(Outcome.PASSED)),
        known_failures=sorted(having(Outcome.FAILED) & listed),
        new_failures=sorted((having(Outcome.FAILED) - listed) | having(Outcome.BROKEN)),
        skipped=sorted(having(Outcome.SKIPPED)),
        unfinished=sorted(set(selected) - set(outcomes)),
        listed_but_passed=sorted(having(Outcome.PASSED) & listed),
        listed_but_absent=sorted(listed - set(selected)),
        passed_min=passed_min,
    )
