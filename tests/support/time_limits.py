"""A hard time limit for tests that are stuck in C code, hold the GIL or block signals.

pytest-timeout needs a responsive interpreter. At 1.5 times its limit, faulthandler prints the
stacks of all threads and ends the process. With xdist, the test counts as failed and the run
continues in a new worker.
"""

import faulthandler
import os
from collections.abc import Iterator

import pytest

EXCESS = 1.5
END_SECONDS = 60.0
"""The time that the process may take to exit after its last test."""

_stderr: list[int] = []


def pytest_configure() -> None:
    """Save the real standard error, because pytest captures it during tests."""
    _stderr.append(os.dup(2))


def pytest_unconfigure() -> None:
    """Limit the time that the interpreter waits for threads that a test left running."""
    _limit(END_SECONDS)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    _limit_test(item)
    try:
        return (yield)
    finally:
        faulthandler.cancel_dump_traceback_later()


@pytest.hookimpl(trylast=True)
def pytest_exception_interact(node: pytest.Item | pytest.Collector) -> None:
    """Limit the teardown of a failed test, because pytest has just canceled the timer."""
    if isinstance(node, pytest.Item):
        _limit_test(node)


def _limit_test(item: pytest.Item) -> None:
    if seconds := _timeout_seconds(item):
        _limit(EXCESS * seconds)


def _limit(seconds: float) -> None:
    faulthandler.dump_traceback_later(seconds, exit=True, file=_stderr[-1])


def _timeout_seconds(item: pytest.Item) -> float:
    """Return the limit that pytest-timeout applies to a test, or 0 if there is none."""
    if marker := item.get_closest_marker("timeout"):
        return float(marker.args[0] if marker.args else marker.kwargs["timeout"])
    given = item.config.getoption("timeout")
    return float(item.config.getini("timeout") or 0 if given is None else given)
