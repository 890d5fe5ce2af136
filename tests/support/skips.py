"""A pytest plugin that keeps a run from passing by leaving tests out.

CI, `make faults`, `make soak` and `make kube-test` are strict runs: a skipped test fails, and an etcd
with known bugs is refused. Only a test without the marker `faults` may still skip, and only with a
`MachineLimit` as its reason. Every run ends by listing why tests were skipped.
"""

import os
import re
from collections import Counter
from collections.abc import Generator
from enum import StrEnum
from pathlib import Path

import pytest

from placement.metastore.etcd.versions import worst_known_bug
from tests.support.programs import etcd_version, find_etcd, find_program
from tests.tools.cache import InstallFailed, Tool

Report = pytest.TestReport | pytest.CollectReport
_SELECTS_LONG_TESTS = re.compile(r"(?<!not )\b(faults|soak|kube)\b")


class MachineLimit(StrEnum):
    """Reasons for a skip that no installation can remove. Pass one to `skip` or `skipif`."""

    NO_AIO = "this machine's kernel has no AIO"
    NO_IPV6 = "this machine has no IPv6 loopback address"
    NO_SHA_INSTRUCTIONS = "this machine's processor has no SHA instructions"
    NO_UNCACHED_READS = "this machine's filesystem does not report which pages are in memory"


def require_program(name: str) -> str:
    """Return the path of a program, or skip the test if it is not installed."""
    return find_program(name) or pytest.skip(f"{name} is not installed")


def require_tool(tool: Tool) -> Path:
    """Return the directory of a tool that can be installed quickly and without root.

    Install the tool at first use, and skip the test if that fails.
    """
    try:
        return tool.install()
    except InstallFailed as error:
        pytest.skip(f"{tool.name} cannot be installed: {error}")


def is_ci() -> bool:
    return os.environ.get("CI", "").lower() in ("true", "1")


def _is_strict(config: pytest.Config) -> bool:
    return is_ci() or _SELECTS_LONG_TESTS.search(config.option.markexpr) is not None


def _find_etcd_problem() -> str:
    """Describe why the etcd of this run is unsupported, or return "" if it is supported."""
    etcd = find_etcd()
    if etcd is None:
        return "etcd is not installed. Run `make tools`."
    version = etcd_version(etcd)
    if bug := worst_known_bug(version):
        return (
            f"The tests use etcd {version} ({etcd}), which {bug}."
            " Run `make tools`, or set ETCD to the path of a supported version."
        )
    return ""


def _reason_of(report: Report) -> str:
    assert isinstance(report.longrepr, tuple)
    return report.longrepr[2].removeprefix("Skipped: ")


def _turn_into_failure(report: Report) -> None:
    report.longrepr = (
        f"Skipped: {_reason_of(report)}\n"
        "This run allows no skips. It needs root and the programs that `make tools` installs."
    )
    report.outcome = "failed"


def pytest_sessionstart(session: pytest.Session) -> None:
    """Refuse a strict run with an unsupported etcd."""
    config = session.config
    if _is_strict(config) and not config.option.collectonly and (problem := _find_etcd_problem()):
        raise pytest.UsageError(problem)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail a skipped test in a strict run. pytest also reports an expected failure as skipped."""
    report = yield
    if report.skipped and not hasattr(report, "wasxfail") and _is_strict(item.config):
        is_unavoidable = _reason_of(report) in tuple(MachineLimit)
        if not is_unavoidable or item.get_closest_marker("faults"):
            _turn_into_failure(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Fail a file that skips itself while it is imported in a strict run."""
    report = yield
    if report.skipped and _is_strict(collector.config):
        _turn_into_failure(report)
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """List the reasons for skips, and say if etcd is unsupported."""
    skips = Counter(map(_reason_of, terminalreporter.stats.get("skipped", ())))
    lines = [f"{count} skipped: {reason}" for reason, count in skips.most_common()]
    if problem := _find_etcd_problem():
        lines.append(problem)
    if lines:
        terminalreporter.section("not fully tested", yellow=True)
        terminalreporter.line("\n".join(lines))
