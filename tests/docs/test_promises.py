"""Every promise of the manual is listed in promises.md, with a test that `make faults` runs."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.promises import find_missing_tests, listed_promises, section, table_rows
from tests.support.skips import require_program

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "ops" / "docs"
NOT_PROCEDURES = {"What you need", "Machines of `ostraka up`", "With PostgreSQL"}
"""The headings on the recovery page that only introduce procedures."""
PROMISES_IN_PROSE = {
    ("README.md", "Regular scrubs"),
    ("README.md", "Drives and machines can be added and removed while the store runs"),
    ("README.md", "`aws s3 sync` works while a machine is killed"),
    ("architecture.md", "Shards of other machines cross the network"),
    ("architecture.md", "The rules behind the invariants, simulated"),
    ("postgresql.md", "Move an existing cluster"),
    ("etcd.md", "No majority"),
    ("upgrade.md", "Machines of `ostraka up`"),
    ("upgrade.md", "A manually configured cluster"),
    ("upgrade.md", "A cluster from 0.1.0"),
    ("upgrade.md", "Programs written for an earlier release keep working"),
    ("from-one-machine.md", "From one machine to a cluster"),
    ("from-one-machine.md", "Migrating into your own etcd"),
    ("drive-classes.md", "A drive class never lowers redundancy"),
    ("sizing.md", "Memory for downloads"),
    ("testing.md", "A sandbox leaves nothing behind"),
    ("testing.md", "A reset restores a bucket exactly"),
    ("testing.md", "Only a sandbox has test controls"),
    ("behind-a-proxy.md", "The shipped HAProxy and nginx configurations"),
}
"""The required rows that cannot be derived from a list, a table or the headings of a page."""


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
        "upgrade.md": [f"Format {cell.split()[0]}" for cell in formats],
    }


def test_every_promise_of_the_manual_is_listed_with_a_test() -> None:
    listed = listed_promises()
    for page, promises in promises_of_the_manual().items():
        assert promises, f"found no promises in {page}"
        assert [promise for promise in promises if (page, promise) not in listed] == [], page
    assert [promise for promise, tests in listed.items() if not tests] == []
    assert PROMISES_IN_PROSE - listed.keys() == set()


def test_no_listed_test_is_replaced_by_a_later_definition() -> None:
    for test in {test for tests in listed_promises().values() for test in tests}:
        file, name = test.partition("[")[0].split("::")
        definition = rf"^\s*(?:(?:async )?def {name}\(|{name} =)"
        assert len(re.findall(definition, (ROOT / file).read_text(), re.MULTILINE)) == 1, test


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
    assert find_missing_tests(collected.stdout.splitlines()) == []


@pytest.mark.parametrize("status", [0, 1])
def test_ci_runs_the_whole_suite_and_fails_with_it(tmp_path: Path, status: int) -> None:
    """Run copies of the CI script and the Makefile with programs that only record their calls."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    shutil.copy(ROOT / "Makefile", tmp_path)
    programs = tmp_path / ".venv" / "bin"
    programs.mkdir(parents=True)
    recorder = f'echo "CI=$CI $*" >>calls; case "$*" in *"-m faults"*) exit {status};; esac'
    scripts = dict.fromkeys(("python", "python3", "ruff", "mypy", "lint-imports"), recorder)
    ready = "--old-file=.venv/.ready-test --old-file=.venv/.ready-docs DOCS_PYTHON=python"
    scripts["make"] = f'exec {require_program("make")} {ready} "$@"'
    for name, script in scripts.items():
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
    environment = {"PATH": f"{programs}:{os.environ['PATH']}"}
    done = subprocess.run(
        [tmp_path / ".ci" / "run"], env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == status, done.stdout + done.stderr
    # With this command, `tests.support.promises` checks the results.
    options = r"-n \d+ --dist loadfile --no-loadscope-reorder --durations \d+"
    calls = (tmp_path / "calls").read_text()
    assert re.search(rf"^CI=true -m pytest -m faults {options} tests$", calls, re.MULTILINE), calls
    assert re.search(r"^CI=true -m sphinx .*--fail-on-warning", calls, re.MULTILINE), calls
