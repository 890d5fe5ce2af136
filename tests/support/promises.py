"""Reads the table of promises, and fails CI's `make faults` unless every listed test has passed.

This module is a pytest plugin. It looks at results, so it does not matter how a test was left out.
"""

import re
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.support.skips import is_ci

TABLE_PAGE = Path(__file__).parents[2] / "ops" / "docs" / "promises.md"


def section(page: Path, heading: str) -> str:
    """Return the text under a heading, up to the next heading of any level."""
    _, found, rest = page.read_text().partition(f"# {heading}\n")
    assert found, f"{page.name} has no section {heading}"
    return re.split(r"^##+ ", rest, flags=re.MULTILINE)[0]


def table_rows(text: str) -> list[list[str]]:
    """Return the cells of every row of every table, without the header rows."""
    tables = re.findall(r"(?:^\|.*\n)+", text, re.MULTILINE)
    lines = [line for table in tables for line in table.splitlines()[2:]]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


def listed_promises() -> dict[tuple[str, str], dict[str, int]]:
    """Return the tests that the table names and their numbers of cases, by page and promise.

    A row that has no test and links to a page starts the promises of that page.
    """
    listed, page = {}, ""
    for promise, cell in table_rows(section(TABLE_PAGE, "Promises")):
        if link := re.fullmatch(r"\*\*\[.+\]\((?:\.\./)*([\w.-]+).*\)\*\*", promise):
            page = link[1]
        else:
            assert (page, promise) not in listed, f"{promise} has two rows"
            tests = re.findall(r"`(.+?)`(?: \((\d+) cases\))?", cell)
            listed[page, promise] = {f"tests/{test}": int(cases or 1) for test, cases in tests}
    return listed


def find_missing_tests(node_ids: Iterable[str]) -> list[str]:
    """Describe each listed test that has fewer cases among `node_ids` than the table requires."""
    found = Counter(name for each in set(node_ids) for name in {each, each.partition("[")[0]})
    return [
        f"{test}: {found[test]} of {cases} cases"
        for tests in listed_promises().values()
        for test, cases in tests.items()
        if found[test] < cases
    ]


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fail an otherwise successful run of the whole suite if it has left out a listed test."""
    config = session.config
    is_whole_suite = config.option.markexpr == "faults" and config.args == ["tests"]
    if not (is_ci() and is_whole_suite) or hasattr(config, "workerinput") or session.exitstatus:
        return
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    assert isinstance(reporter, pytest.TerminalReporter)
    if missing := find_missing_tests(report.nodeid for report in reporter.stats.get("passed", ())):
        reporter.line(f"\nThese tests of the promises in {TABLE_PAGE.name} did not pass:", red=True)
        reporter.line("\n".join(missing))
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
