"""Starts child processes with fork(2), which is fast and shares the memory of imported modules."""

import contextlib
import ctypes
import gc
import os
import signal
import sys
import time
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import NoReturn

from ops.processes.output import print_crash, print_error
from placement.runtime.system_calls import die_with_parent, set_process_name

STOP = signal.SIGUSR2
"""The signal that stops a child. SIGTERM is unsuitable: others send it to the whole group."""
_HANDLED_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD, STOP)
_POLL_SECONDS = 0.02
_OOM_SCORE_INCREASE = 100
"""Added to a child's oom_score_adj. The unit is a thousandth of the available memory."""


class ForkedProcess:
    """A child process, with the part of `subprocess.Popen`'s interface that supervision needs."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Return the exit status (negative for a signal), or None if the child is running."""
        if self.returncode is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid:
                self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode

    def wait(self, timeout_seconds: float) -> bool:
        """Wait for the child to exit, and return whether it did so within the timeout."""
        deadline = time.monotonic() + timeout_seconds
        while self.poll() is None:
            if time.monotonic() >= deadline:
                return False
            time.sleep(_POLL_SECONDS)
        return True

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the child has exited: its process ID may have been reused."""
        if self.poll() is None:
            os.kill(self.pid, number)


def reap_orphans(own_pids: Collection[int]) -> None:
    """Collect the exited orphans that a container's first process inherits."""
    with contextlib.suppress(ChildProcessError):  # there is no child at all
        while exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if exited.si_pid in own_pids:
                return  # the others become visible once `poll` has collected this one
            os.waitpid(exited.si_pid, 0)


def fork(program: Callable[[], int], name: str, closing: Iterable[int]) -> ForkedProcess:
    """Run `program` in a child process titled `name`. The program returns the child's exit status.

    The child inherits all descriptors except `closing` and standard input, and is killed when the
    parent dies. The parent must have no other threads and no running event loop. Raises OSError.
    """
    gc.freeze()  # otherwise the child's first collection would touch and copy all objects
    _flush_output()
    parent = os.getpid()
    # Block signals, or those that reach the child before it resets its handlers would be lost.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _HANDLED_SIGNALS)
    try:
        pid = os.fork()
        if pid == 0:
            _run_child(program, name, closing, parent, mask)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return ForkedProcess(pid)


def _run_child(
    program: Callable[[], int],
    name: str,
    closing: Iterable[int],
    parent: int,
    mask: Iterable[signal.Signals | int],
) -> NoReturn:
    """Run the program and exit. Returning would run the parent's cleanup code."""
    status = 1
    try:
        die_with_parent(parent)
        _detach_from_parent(closing)
        set_process_title(name)
        _raise_oom_score()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        status = program()
    except SystemExit as error:
        print_error(str(error))
    except BaseException as error:  # reported as the interpreter reports an uncaught exception
        print_crash(error)
    finally:
        try:
            _flush_output()
        finally:
            os._exit(status)


def _flush_output() -> None:
    """Flush standard output and standard error, ignoring a full disk or a closed pipe."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError):
            stream.flush()


def _detach_from_parent(closing: Iterable[int]) -> None:
    """Reset the inherited signal handlers, and close standard input and `closing`."""
    signal.set_wakeup_fd(-1)
    for number in (STOP, signal.SIGCHLD):
        signal.signal(number, signal.SIG_DFL)
    # A terminal sends SIGHUP and SIGINT to the whole process group, as systemd and timeout(1) do
    # with SIGTERM. Only the parent reacts, so that it can stop its children in order.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    for descriptor in closing:
        os.close(descriptor)
    with open(os.devnull, "rb") as null:
        os.dup2(null.fileno(), 0)


def set_process_title(name: str) -> None:
    """Set the name of this process in `top`, `ps` and `pkill -f`.

    This overwrites the inherited command line, so a pattern that matches the parent does not match
    its children.
    """
    set_process_name(name)
    with contextlib.suppress(OSError, ValueError):  # some kernels and emulators lack these fields
        fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
        start, end = (int(field) for field in fields[45:47])  # arg_start, arg_end: proc_pid_stat(5)
        if size_bytes := end - start:
            text = name.encode()[: size_bytes - 1].ljust(size_bytes, b"\0")
            ctypes.memmove(start, text, size_bytes)


def _raise_oom_score() -> None:
    """Make the OOM killer prefer this child to its parent, whose death would end all children.

    Shared memory counts for every process, so their scores would otherwise be similar.
    """
    with contextlib.suppress(OSError, ValueError):
        score = Path("/proc/self/oom_score_adj")
        score.write_text(str(min(int(score.read_text()) + _OOM_SCORE_INCREASE, 1000)))
