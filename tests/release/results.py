"""Decides from the recorded attempts which steps a commit has passed, and formats the table."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from tests.release.steps import Step

SHORT_COMMIT_LENGTH = 8
FAILED_BEFORE_RESUMING = "Failed earlier on the same source"
"""`--resume` prints this for each test that failed before, also in an attempt that was interrupted."""


class Attempt(NamedTuple):
    """The outcome of a step that counts for `commit`."""

    step: str
    commit: str
    tested_commit: str
    """The commit on which the step ran. It differs from `commit` if the result was kept."""
    has_passed: bool
    seconds: float
    summary: str


def last_attempt(attempts: Sequence[Attempt], step: str, commit: str) -> Attempt | None:
    return next((a for a in reversed(attempts) if (a.step, a.commit) == (step, commit)), None)


def has_passed(attempts: Sequence[Attempt], step: str, commit: str) -> bool:
    attempt = last_attempt(attempts, step, commit)
    return attempt is not None and attempt.has_passed


def keep_result(attempts: Sequence[Attempt], step: str, history: Sequence[str]) -> Attempt:
    """Return a step's latest result as one for the newest commit in `history`, which is the first.

    Raises LookupError unless that result is a pass, so that a later failure is never hidden.
    """
    attempt = next(filter(None, (last_attempt(attempts, step, each) for each in history)), None)
    if attempt is None or not attempt.has_passed:
        raise LookupError(f"{step} has no passing result to keep. Run it instead.")
    return attempt._replace(commit=history[0])


def evaluate_output(step: Step, exit_code: int, output: str) -> tuple[bool, str]:
    """Return whether a step has passed, and a summary of its output."""
    if step.incomplete_pattern and (gap := re.search(f".*({step.incomplete_pattern}).*", output)):
        return False, gap[0]
    if not step.summary_pattern:
        return exit_code == 0, f"see {step.name}.log"
    summaries = re.findall(step.summary_pattern, output, re.MULTILINE)
    if not summaries:
        return False, f"exit code {exit_code}, and no summary in the output"
    if unreliable := output.count(FAILED_BEFORE_RESUMING):
        return exit_code == 0, f"{summaries[-1]}; {unreliable} of them failed earlier"
    return exit_code == 0, summaries[-1]


def format_table(attempts: Sequence[Attempt], steps: Sequence[Step], commit: str) -> str:
    """Return a Markdown table with the last result of each step for a commit."""
    lines = ["| Step | Result | Commit | Minutes | Details |", "|---|---|---|---|---|"]
    for step in steps:
        cells = [step.name, "not run", "", "", ""]
        if attempt := last_attempt(attempts, step.name, commit):
            cells[1:] = (
                _describe_outcome(attempts, attempt),
                attempt.tested_commit[:SHORT_COMMIT_LENGTH],
                f"{attempt.seconds / 60:.0f}",
                attempt.summary.replace("|", r"\|"),
            )
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def _describe_outcome(attempts: Sequence[Attempt], last: Attempt) -> str:
    """Name earlier failures on the same commit, so that a repetition cannot hide an unreliable test."""
    if not last.has_passed:
        return "failed"
    failures = sum(
        (each.step, each.tested_commit, each.has_passed) == (last.step, last.tested_commit, False)
        for each in attempts
    )
    words = "passed" if last.commit == last.tested_commit else "passed on an earlier commit"
    return f"{words} (failed attempts: {failures})" if failures else words
