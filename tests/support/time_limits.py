"""A limit that ends any test, also one that is stuck in C code, holds the GIL or blocks signals.

pytest-timeout fails a test at its limit, but needs the interpreter to do so. Half as long again after
that, a thread in C prints where all threads stand and ends the process. With xdist the run goes on in a
new worker, and the test counts as failed.
"""

import faulthandler
import os
from collections.abc import Iterator

import pytest

EXCESS = 1.5
END_SECONDS = 60.0
"""For the process to end after its last test."""

_stderr: list[int] = []


def pytest_configure() -> None:
    """Keep standard error as it is outside tests: within them it is captured."""
    _stderr.append(os.dup(2))


def pytest_unconfigure() -> None:
    """The interpreter waits for threads that a test has left behind."""
    _limit(END_SECONDS)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> Iterator[None]:
    """Each phase has its own limit: pytest cancels the running one after a failure."""
    yield from _limited(item)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    """As set-up."""
    yield from _limited(item)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """As set-up."""
    yield from _limited(item)


def _limited(item: pytest.Item) -> Iterator[None]:
    if seconds := _timeout_seconds(item):
        _limit(EXCESS * seconds)
    try:
        yield
    finally:
        faulthandler.cancel_dump_traceback_later()


def _limit(seconds: float) -> None:
    faulthandler.dump_traceback_later(seconds, exit=True, file=_stderr[-1])


def _timeout_seconds(item: pytest.Item) -> float:
    """What pytest-timeout goes by; 0 for no limit."""
    if marker := item.get_closest_marker("timeout"):
        return float(marker.args[0] if marker.args else marker.kwargs["timeout"])
    given = item.config.getoption("timeout")
    return float(item.config.getini("timeout") or 0 if given is None else given)
