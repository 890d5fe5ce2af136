"""Runs the checks of a release on a fresh clone of HEAD, and prints a table of the results.

The same command continues with the steps that this commit has not passed. It uses only the standard
library, because it runs before any environment is set up.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.release.results import Attempt, evaluate_output, format_table, has_passed, keep_result
from tests.release.steps import SET_UP, STEPS, Step
from tests.support.programs import search_path
from tests.tools.cache import CACHE

_NARROWING_VARIABLES = frozenset(
    {"ARGS", "DIR", "LAYOUT", "MAKEFLAGS", "MAKELEVEL", "SCENARIO", "SET", "TESTS"}
    | {"GNUMAKEFLAGS", "MAKEFILES", "PYTEST_ADDOPTS", "PYTEST_ARGS", "PYTHONPATH"}
    | {"CHANGES_OBJECTS", "FLIPS", "FLIPS_AT_ONCE", "KILLS", "LEADER_KILLS", "MISTAKES_COUNT"}
    | {"SIZED_OBJECTS", "SYNC_FILES"}
)
"""These variables would make a step test less, or test another checkout."""


class ReleaseDirectory:
    """Holds the clone of one commit, and the logs and results of all commits."""

    def __init__(self, path: Path, commit: str) -> None:
        self.commit = commit
        self.logs = path / "logs" / commit
        self._clone = path / "clone"
        self._results = path / "results.jsonl"
        self.logs.mkdir(parents=True, exist_ok=True)

    def read_attempts(self) -> list[Attempt]:
        lines = self._results.read_text().splitlines() if self._results.exists() else []
        return [Attempt(**json.loads(line)) for line in lines]

    def record(self, attempt: Attempt) -> None:
        with self._results.open("a") as results:
            print(json.dumps(attempt._asdict()), file=results)

    def prepare_clone(self, checkout: Path, set_up: Sequence[str]) -> None:
        """Clone the commit, unless that has been done: the clone holds the progress of long steps."""
        is_current = (self._clone / ".git").is_dir() and _has_clean_commit(self._clone, self.commit)
        if not is_current:
            if self._clone.exists():
                shutil.rmtree(self._clone)
            _git(checkout, "clone", "--quiet", "--no-checkout", ".", str(self._clone))
            _git(self._clone, "checkout", "--quiet", "--detach", self.commit)
        exit_code, output = self._run("set-up", set_up)
        if exit_code:
            sys.exit(f"{output}\nThe set-up failed with exit code {exit_code}.")

    def run_step(self, step: Step) -> Attempt:
        began = time.monotonic()
        passed, summary = evaluate_output(step, *self._run(step.name, step.command))
        seconds = time.monotonic() - began
        if not _has_clean_commit(self._clone, self.commit):
            passed, summary = False, "the step changed files of the commit"
        return Attempt(step.name, self.commit, self.commit, passed, seconds, summary)

    def _run(self, name: str, command: Sequence[str]) -> tuple[int, str]:
        """Run a command in the clone, append its output to a log, and return its exit code and output."""
        environment = {k: v for k, v in os.environ.items() if k not in _NARROWING_VARIABLES}
        # With CI set, a skipped test fails (tests/support/skips.py).
        environment |= {"CI": "true", "PATH": search_path(), "PYTHONUNBUFFERED": "1"}
        path = self.logs / f"{name}.log"
        print(f"{time.strftime('%H:%M')} {name}: {path}", flush=True)
        with path.open("ab") as log:
            start = log.tell()
            done = subprocess.run(
                command,
                cwd=self._clone,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                check=False,
            )
        return done.returncode, path.read_bytes()[start:].decode(errors="replace")


def _git(checkout: Path, *words: str) -> str:
    return subprocess.check_output(["git", *words], cwd=checkout, text=True).strip()


def _has_clean_commit(checkout: Path, commit: str) -> bool:
    changes = _git(checkout, "status", "--porcelain", "--untracked-files=no")
    return not changes and _git(checkout, "rev-parse", "HEAD") == commit


def _parse_arguments(arguments: Sequence[str], names: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make release", description=__doc__)
    parser.add_argument(
        "steps", nargs="*", metavar="STEP", help=f"run only these steps: {', '.join(names)}"
    )
    parser.add_argument(
        "--keep",
        nargs="+",
        default=[],
        metavar="STEP",
        help="accept an earlier commit's results, if the changes since then cannot affect them",
    )
    parser.add_argument("--show", action="store_true", help="print the table, and run nothing")
    parser.add_argument("--directory", type=Path, default=CACHE.with_name("ostraka-release"))
    options = parser.parse_args(arguments)
    if unknown := sorted({*options.steps, *options.keep} - set(names)):
        parser.error(f"there is no step named {', '.join(unknown)}")
    return options


def main(
    arguments: Sequence[str], checkout: Path, set_up: Sequence[str], steps: Sequence[Step]
) -> int:
    """Return 0 if the commit has passed all steps, or all that were named."""
    names = [step.name for step in steps]
    options = _parse_arguments(arguments, names)
    history = _git(checkout, "rev-list", "--topo-order", "HEAD").split()
    commit = history[0]
    if not options.show and not _has_clean_commit(checkout, commit):
        sys.exit("The checkout has uncommitted changes, which would not be tested. Commit them.")
    directory = ReleaseDirectory(options.directory.absolute(), commit)
    for name in options.keep:
        try:
            directory.record(keep_result(directory.read_attempts(), name, history))
        except LookupError as error:
            sys.exit(str(error))

    def unfinished_steps() -> list[Step]:
        attempts, wanted = directory.read_attempts(), options.steps or names
        return [s for s in steps if s.name in wanted and not has_passed(attempts, s.name, commit)]

    try:
        if not options.show:
            for step in unfinished_steps():
                directory.prepare_clone(checkout, set_up)
                directory.record(attempt := directory.run_step(step))
                print(f"      {'passed' if attempt.has_passed else 'failed'}: {attempt.summary}")
    except KeyboardInterrupt:
        print("\nInterrupted. The same command continues from here.")
    print(f"\nCommit {commit}\n\n{format_table(directory.read_attempts(), steps, commit)}")
    return 1 if unfinished_steps() else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], Path(__file__).parents[2], SET_UP, STEPS))
