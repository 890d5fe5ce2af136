"""The command that runs ceph/s3-tests accepts only a complete run without new failures."""

from pathlib import Path

import pytest

from tests.conformance.s3_tests.outcomes import (
    Outcome,
    compare,
    parse_known_failures,
    parse_reports,
)
from tests.conformance.s3_tests.suite import SuiteUnusable, adapt_sts_cases, find_checkout

OUTCOMES = {"a": Outcome.PASSED, "b": Outcome.PASSED, "c": Outcome.FAILED, "d": Outcome.SKIPPED}


def test_a_run_with_only_known_failures_is_accepted_and_names_outdated_entries():
    comparison = compare(OUTCOMES, OUTCOMES, {"b", "c", "gone"}, passed_min=2)
    assert comparison.is_acceptable
    assert comparison.summarize() == "2 passed, 1 known failures, 0 new failures, 1 skipped"
    assert comparison.describe() == [
        "Skipped: d",
        "Listed, but passed: b",
        "Listed, but not part of the run: gone",
    ]


def test_a_failure_that_is_not_listed_is_new():
    comparison = compare(OUTCOMES, OUTCOMES, set(), passed_min=2)
    assert not comparison.is_acceptable
    assert "New failure: c" in comparison.describe()


def test_the_list_does_not_excuse_an_internal_error():
    comparison = compare(OUTCOMES, {**OUTCOMES, "c": Outcome.BROKEN}, {"c"}, passed_min=2)
    assert not comparison.is_acceptable
    assert (comparison.new_failures, comparison.known_failures) == (["c"], [])


def test_a_case_without_an_outcome_fails_the_run():
    comparison = compare([*OUTCOMES, "e"], OUTCOMES, {"c", "e"}, passed_min=2)
    assert not comparison.is_acceptable
    assert "Did not finish: e" in comparison.describe()
    assert comparison.summarize().endswith("1 did not finish")


def test_too_few_passed_cases_fail_the_run():
    comparison = compare(OUTCOMES, OUTCOMES, {"c"}, passed_min=3)
    assert not comparison.is_acceptable
    assert comparison.summarize().startswith("2 passed (at least 3 must)")


def test_the_worst_outcome_in_the_reports_counts():
    first = """<testsuites><testsuite>
        <testcase name="passes[x-1]"><system-out>InternalError</system-out></testcase>
        <testcase name="skips"><skipped message="no region"/></testcase>
        <testcase name="fails"><failure message="assert 400 == 403"/></testcase>
        <testcase name="leaks"><error message="failed on teardown"/></testcase>
        <testcase name="leaks"/>
        <testcase time="0.000"/>
    </testsuite></testsuites>"""
    second = """<testsuites><testsuite>
        <testcase name="crashes"><failure message="An error occurred (InternalError)"/></testcase>
        <testcase name="gets_500"><failure message="assert 500 == 403"/></testcase>
        <testcase name="hangs"><failure message="Failed: Timeout (&gt;600.0s)"/></testcase>
    </testsuite></testsuites>"""
    assert parse_reports([first, second]) == {
        "passes[x-1]": Outcome.PASSED,
        "skips": Outcome.SKIPPED,
        **dict.fromkeys(("fails", "leaks"), Outcome.FAILED),
        **dict.fromkeys(("crashes", "gets_500", "hangs"), Outcome.BROKEN),
    }


def test_each_known_failure_is_listed_once_with_a_reason():
    assert parse_known_failures("# note\n\na[x-1]  why\nb why not\n") == {"a[x-1]", "b"}
    for text in ("a\n", "a why\na why\n"):
        with pytest.raises(ValueError, match="a must be listed once"):
            parse_known_failures(text)
    assert parse_known_failures(Path(__file__).with_name("known_failures.txt").read_text())


def test_an_unusable_checkout_is_reported(tmp_path):
    with pytest.raises(SuiteUnusable, match="S3_TESTS is not set"):
        find_checkout({})
    with pytest.raises(SuiteUnusable, match=r"has no s3tests/.* Set S3_TESTS to"):
        find_checkout({"S3_TESTS": str(tmp_path)})


def test_the_sts_cases_may_name_only_our_provider():
    arguments = ("123456789012", "http://127.0.0.1:4711/idp", "app")
    adapted = adapt_sts_cases("http://localhost:8080/auth/realms/idp", *arguments)
    assert adapted == "http://127.0.0.1:4711/idp"
    with pytest.raises(SuiteUnusable, match="unknown server"):
        adapt_sts_cases("http://localhost:8080/elsewhere", *arguments)
