"""The option `--resume`, with which a long run continues where it was interrupted or failed.

Each outcome is appended to a record in pytest's cache. The next run leaves out the test files that
passed completely, but only if the source and the selection of tests are still the same. Files are
the unit, because the tests of one file may share a store, but a test with the marker `resumed_alone`
is a unit of its own. A run that passes deletes its record, so that the next run starts from the
beginning. Failures are printed at once, not only at the end.
"""

import hashlib
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.release.results import FAILED_BEFORE_RESUMING

SELECTING_VARIABLES = ("ALL_CASES", "CASES_SEED", "CONTEXT")
_PASSED = "passed_earlier"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--resume",
        action="store_true",
        help="leave out the files that passed in an unfinished run of the same source",
    )


def pytest_configure(config: pytest.Config) -> None:
    if not config.getoption("resume"):
        return
    if worker_input := getattr(config, "workerinput", None):
        config.pluginmanager.register(_Selection(set(worker_input.get(_PASSED, ()))))
    elif name := _record_name(config):
        progress = _Progress(config, config.cache.mkdir("resume") / name)
        config.pluginmanager.register(progress)
        config.pluginmanager.register(_Selection(progress.passed_earlier))


def _record_name(config: pytest.Config) -> str:
    """Return a digest of the source and the selection of tests, or "" outside a git checkout."""
    root = config.rootpath

    def git(*words: str) -> bytes:
        return subprocess.run(["git", *words], cwd=root, capture_output=True, check=True).stdout

    try:
        digest = hashlib.sha256(git("rev-parse", "HEAD^{tree}") + git("diff", "--binary", "HEAD"))
        untracked = git("ls-files", "-z", "--others", "--exclude-standard", "*.py").split(b"\0")
    except FileNotFoundError, subprocess.CalledProcessError:
        return ""
    for name in filter(None, untracked):
        digest.update(name + (root / os.fsdecode(name)).read_bytes())
    filters = (config.option.keyword, config.option.markexpr)
    selection = [*config.args, *filters, *map(os.environ.get, SELECTING_VARIABLES)]
    digest.update(repr(selection).encode())
    return digest.hexdigest()[:32]


def _unit(item: pytest.Item) -> str:
    return item.nodeid if item.get_closest_marker("resumed_alone") else str(item.path)


class _Selection:
    """Deselects the units whose tests have all passed."""

    def __init__(self, passed: set[str]) -> None:
        self._passed = passed

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> None:
        unfinished = {_unit(item) for item in items if item.nodeid not in self._passed}
        if unfinished:  # otherwise a passing run was interrupted after its last test
            config.hook.pytest_deselected(items=[i for i in items if _unit(i) not in unfinished])
            items[:] = [item for item in items if _unit(item) in unfinished]


class _Progress:
    """Records the outcome of each test. It runs in the main process, not in the workers."""

    def __init__(self, config: pytest.Config, record: Path) -> None:
        self._config = config
        self._record = record
        self._failed: set[str] = set()
        lines = record.read_text().splitlines() if record.exists() else []
        outcomes = [(test, outcome) for outcome, _, test in (row.partition(" ") for row in lines)]
        self.passed_earlier = {test for test, last in dict(outcomes).items() if last == "passed"}
        self._failed_earlier = {test for test, outcome in outcomes if outcome == "failed"}

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        """Give every worker the same tests, including a worker that replaces a crashed one."""
        node.workerinput[_PASSED] = sorted(self.passed_earlier)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self._failed.add(report.nodeid)
        if report.failed:
            terminal = self._config.get_terminal_writer()
            terminal.line()
            terminal.sep("_", report.nodeid)
            terminal.line(f"{report.longreprtext}\n{report.capstdout}")
            terminal.flush()
        if not report.passed or (report.when == "teardown" and report.nodeid not in self._failed):
            with self._record.open("a") as record:
                print(report.outcome, report.nodeid, file=record)

    def pytest_sessionfinish(self, exitstatus: int) -> None:
        if exitstatus == pytest.ExitCode.OK:
            self._record.unlink(missing_ok=True)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Name the earlier failures, so that resuming does not hide an unreliable test."""
        if count := len(self.passed_earlier):
            terminalreporter.line(f"This run resumed one in which {count} tests had passed.")
        for test in sorted(self._failed_earlier - self._failed):
            terminalreporter.line(f"{FAILED_BEFORE_RESUMING}, so find the cause: {test}")
