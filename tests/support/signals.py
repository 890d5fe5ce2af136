"""Sends signals to the processes of a test.

SIGSTOP is asynchronous: the kernel gives it to one thread, and the other threads keep running until
that thread is scheduled or returns from a flush. These functions wait until every thread has stopped.
"""

import contextlib
import os
import signal
from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.support.waiting import eventually

STOP_SECONDS = 60


def suspend(*pids: int) -> None:
    """Stop processes, which must exist, until they receive SIGCONT."""
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    _await_stopped(pids)


@contextlib.contextmanager
def suspended(*pids: int) -> Iterator[None]:
    """Stop processes, which must exist, for the duration of the block."""
    suspend(*pids)
    try:
        yield
    finally:
        signal_all(pids, signal.SIGCONT)


def signal_all(pids: Iterable[int], number: int) -> None:
    """Send a signal to each of the processes that still exists."""
    signaled = []
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
            signaled.append(pid)
    if number == signal.SIGSTOP:
        _await_stopped(signaled)


def signal_group(group: int, number: int) -> None:
    """Send a signal to a process group."""
    os.killpg(group, number)
    if number == signal.SIGSTOP:
        _await_stopped(_members_of(group))


def _members_of(group: int) -> Iterator[int]:
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(ProcessLookupError):
            if entry.name.isdigit() and os.getpgid(int(entry.name)) == group:
                yield int(entry.name)


def _await_stopped(pids: Iterable[int]) -> None:
    waiting = list(pids)
    eventually(lambda: all(map(_is_stopped, waiting)), STOP_SECONDS, f"{waiting} did not stop")


def _is_stopped(pid: int) -> bool:
    """Return whether every thread of the process has stopped or exited."""
    threads = Path(f"/proc/{pid}/task")
    try:
        records = [(thread / "stat").read_text() for thread in threads.iterdir()]
    except FileNotFoundError, ProcessLookupError:
        return not threads.exists()
    return all(record.rpartition(") ")[2][0] in "TZX" for record in records)
