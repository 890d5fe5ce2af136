"""Every promise of the manual is listed in contributing.md, with a test that `make faults` runs."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "ops" / "docs"
NOT_PROCEDURES = {"What you need", "Machines of `ostraka up`"}
"""The headings on the recovery pages that only introduce procedures."""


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


def promises_of_the_manual() -> dict[str, list[str]]:
    """Return the promises that each page makes, in the words of that page."""

    def first_cells(text: str) -> list[str]:
        return [row[0] for row in table_rows(text)]

    def bold_leads(text: str) -> list[str]:
        return re.findall(r"^(?:-|\d+\.) \*\*(.+?)\.\*\*", text, re.MULTILINE)

    def procedures(page: str) -> list[str]:
        headings = re.findall(r"^##+ (.+)", (DOCS / page).read_text(), re.MULTILINE)
        return [heading for heading in headings if heading not in NOT_PROCEDURES]

    formats = first_cells(section(DOCS / "upgrade.md", "Stored formats"))
    return {
        "README.md": bold_leads((ROOT / "README.md").read_text()),
        "architecture.md": bold_leads(section(DOCS / "architecture.md", "Invariants")),
        "failures.md": first_cells((DOCS / "failures.md").read_text()),
        "postgresql.md": first_cells(section(DOCS / "postgresql.md", "Failures")),
        "rebuild.md": procedures("rebuild.md"),
        "postgresql-recovery.md": procedures("postgresql-recovery.md"),
        "upgrade.md": [f"Format {cell.split()[0]}" for cell in formats],
    }


def listed_promises() -> dict[tuple[str, str], list[str]]:
    """Return the tests that the table names, by page and promise.

    A row that has no test and links to a page starts the promises of that page.
    """
    listed, page = {}, ""
    for promise, tests in table_rows(section(DOCS / "contributing.md", "Promises")):
        if link := re.fullmatch(r"\*\*\[.+\]\((?:\.\./)*([\w.-]+).*\)\*\*", promise):
            page = link[1]
        else:
            listed[page, promise] = [f"tests/{test}" for test in re.findall(r"`(.+?)`", tests)]
    return listed


def test_every_promise_of_the_manual_is_listed_with_a_test() -> None:
    listed = listed_promises()
    for page, promises in promises_of_the_manual().items():
        assert promises, f"found no promises in {page}"
        assert [promise for promise in promises if (page, promise) not in listed] == [], page
    assert [promise for promise, tests in listed.items() if not tests] == []


@pytest.mark.slow
def test_make_faults_runs_every_listed_test() -> None:
    named = {test for tests in listed_promises().values() for test in tests}
    files = sorted({test.partition("::")[0] for test in named})
    collected = subprocess.run(
        [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "faults", *files],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert collected.returncode == 0, collected.stdout + collected.stderr
    tests = collected.stdout.splitlines()
    assert named - {*tests, *(test.partition("[")[0] for test in tests)} == set()
