"""CI's `make faults` fails if the test of a promise is left out in any way."""

import pytest

from tests.support import promises

TABLE = """
## Promises

| Promise | Test |
|---|---|
| Durable | `test_listed.py::test_listed` (2 cases) |
"""
TEST = """
import pytest

@pytest.mark.faults
@pytest.mark.parametrize("case", [1, 2])
def test_listed(case): pass
"""
OMISSIONS = {
    "none": {},
    "skipped": {"test_listed": TEST + "pytestmark = pytest.mark.skip"},
    "expected to fail": {"test_listed": TEST + "pytestmark = pytest.mark.xfail(run=False)"},
    "fewer cases": {"test_listed": TEST.replace("[1, 2]", "[1]")},
    "no cases": {"test_listed": TEST.replace("[1, 2]", "[]")},
    "moved": {"test_listed": TEST.replace("faults", "soak")},
    "ignored": {"conftest": "collect_ignore = ['test_listed.py']"},
    "deselected": {"conftest": "def pytest_collection_modifyitems(items): del items[0]"},
}


@pytest.mark.parametrize("omission", OMISSIONS)
def test_run_fails_unless_every_listed_case_passes(pytester, monkeypatch, omission) -> None:
    monkeypatch.setenv("CI", "true")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setattr(promises, "TABLE_PAGE", pytester.path / "table.md")
    promises.TABLE_PAGE.write_text(TABLE)
    pytester.makeini("[pytest]\nmarkers =\n faults\n soak")
    files = {"test_listed": TEST, "test_other": TEST} | OMISSIONS[omission]
    pytester.makepyfile(**{f"tests/{name}": source for name, source in files.items()})
    result = pytester.runpytest_inprocess(
        "-m", "faults", "-pno:faulthandler", "tests", plugins=[promises]
    )
    is_reported = "of 2 cases" in result.stdout.str()
    assert (result.ret, is_reported) == ((0, False) if omission == "none" else (1, True))
