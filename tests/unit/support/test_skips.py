"""CI, `make faults` and `make soak` fail instead of skipping tests or using a faulty etcd."""

from pathlib import Path

import pytest

from tests.support import skips

TESTS = """
import pytest
from tests.support.skips import MachineLimit, require_program

@pytest.fixture
def peer():
    require_program("no-such-peer")

@pytest.mark.{marker}
class TestAll:
    def test_passes(self): pass

    @pytest.mark.skipif(True, reason="needs root")
    def test_marked(self): pass

    def test_fixture(self, peer): pass

    def test_body(self): pytest.skip("no history")

    def test_limit(self): pytest.skip(MachineLimit.NO_IPV6)

    @pytest.mark.xfail
    def test_expected_failure(self): assert False
"""


@pytest.fixture
def run(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    """A function that runs pytest with the plugin, and with an etcd that reports a given version."""

    def run(source: str, selection: str, *, ci: str = "", etcd: str = "3.6.18") -> pytest.RunResult:
        program = tmp_path / f"etcd-{etcd}"
        program.write_text(f"#!/bin/sh\necho 'etcd Version: {etcd}'\n")
        program.chmod(0o755)
        monkeypatch.setenv("ETCD", str(program))
        monkeypatch.setenv("CI", ci)
        monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
        pytester.makeini("[pytest]\nmarkers =\n slow\n faults\n soak")
        pytester.makepyfile(source)
        return pytester.runpytest_inprocess("-m", selection, "-pno:faulthandler", plugins=[skips])

    return run


def test_make_test_lists_its_skips_and_names_a_faulty_etcd(run) -> None:
    result = run(TESTS.format(marker="slow"), "not faults and not soak", etcd="3.5.1")
    assert result.ret == pytest.ExitCode.OK
    result.assert_outcomes(passed=1, skipped=4, xfailed=1)
    assert "1 skipped: no-such-peer is not installed" in result.outlines
    result.stdout.fnmatch_lines("The tests use etcd 3.5.1 * may lose acknowledged *`make tools`*")


@pytest.mark.parametrize(
    ("marker", "selection", "ci"),
    [("slow", "not faults and not soak", "true"), ("soak", "soak", "")],
)
def test_only_a_limit_of_the_machine_may_skip_in_ci_and_soak(run, marker, selection, ci) -> None:
    result = run(TESTS.format(marker=marker), selection, ci=ci)
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    result.assert_outcomes(passed=1, errors=2, failed=1, skipped=1, xfailed=1)
    for reason in ("needs root", "no-such-peer is not installed", "no history"):
        result.stdout.fnmatch_lines([f"Skipped: {reason}", "*`make tools`*"], consecutive=True)
    assert f"1 skipped: {skips.MachineLimit.NO_IPV6}" in result.outlines


def test_a_test_of_a_promise_may_not_skip_for_any_reason(run) -> None:
    result = run(TESTS.format(marker="faults"), "faults")
    result.assert_outcomes(passed=1, errors=2, failed=2, xfailed=1)


def test_a_file_may_not_skip_itself_in_ci(run) -> None:
    source = "import pytest\npytest.importorskip('no_such_module')"
    run(source, "").assert_outcomes(skipped=1)
    run(source, "", ci="true").assert_outcomes(errors=1)


@pytest.mark.parametrize(("selection", "ci"), [("", "true"), ("faults", ""), ("soak", "")])
def test_a_strict_run_refuses_a_faulty_etcd(run, selection, ci) -> None:
    result = run(TESTS.format(marker="slow"), selection, ci=ci, etcd="3.5.1")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines("*etcd 3.5.1*`make tools`*")
