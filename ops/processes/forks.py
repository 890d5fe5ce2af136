"""Starts processes by fork(2): quick, and sharing the memory of loaded modules."""

import contextlib
import ctypes
import gc
import os
import signal
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NoReturn

from ops.processes.output import print_crash, print_error

_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15
STOP = signal.SIGUSR2
"""A parent's word to its child that it shall end. SIGTERM may come from anybody, to the whole group."""
_HANDLED = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD, STOP)
_LOOK_SECONDS = 0.02
_OFFERED_SOONER = 100
"""Thousandths of the memory that there is: by so much a child counts as larger to who looks for victims."""


class Fork:
    """A child process, with the part of `subprocess.Popen`'s interface that supervision needs."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """The exit status, negative for the signal that ended it; None while it runs."""
        if self.returncode is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid:
                self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode

    def wait(self, timeout_seconds: float) -> bool:
        """Whether it has ended within that time."""
        deadline = time.monotonic() + timeout_seconds
        while self.poll() is None:
            if time.monotonic() >= deadline:
                return False
            time.sleep(_LOOK_SECONDS)
        return True

    def send_signal(self, number: int) -> None:
        """Nothing happens to one that has ended: its id may be another's by now."""
        if self.poll() is None:
            os.kill(self.pid, number)


def fork(program: Callable[[], int], name: str, closing: Iterable[int]) -> Fork:
    """Run `program` in a child that is called `name` in lists of processes; it returns the exit status.

    The child has all the parent's descriptors but `closing` and standard input, and dies with it. The
    parent must have no other threads, and no running event loop. Raises OSError.
    """
    gc.freeze()  # else the child's first collection would touch, and so copy, all that is loaded
    _flush_output()
    parent = os.getpid()
    # A signal for the child that came before it had let go of the parent's handlers would be lost.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _HANDLED)
    try:
        pid = os.fork()
        if pid == 0:
            _be_child(program, name, closing, parent, mask)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return Fork(pid)


def _be_child(
    program: Callable[[], int],
    name: str,
    closing: Iterable[int],
    parent: int,
    mask: Iterable[signal.Signals | int],
) -> NoReturn:
    """Never return: the frames above are the parent's, and so is what they would clean up."""
    status = 1
    try:
        die_with(parent)
        _let_go(closing)
        call_itself(name)
        _offer_itself()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        status = program()
    except SystemExit as error:
        print_error(str(error))
    except BaseException as error:  # as the interpreter does with what nobody caught
        print_crash(error)
    finally:
        try:
            _flush_output()
        finally:
            os._exit(status)


def _flush_output() -> None:
    """As far as somebody takes it: a disk may be full, a reader gone."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError):
            stream.flush()


def die_with(parent: int) -> None:
    """From now on, or at once if it has died already."""
    ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:  # it died before the request took effect
        os._exit(1)


def _let_go(closing: Iterable[int]) -> None:
    """Of what is the parent's alone: its handlers, its descriptors, the terminal's input."""
    signal.set_wakeup_fd(-1)
    for number in (STOP, signal.SIGCHLD):
        signal.signal(number, signal.SIG_DFL)
    # A terminal tells the whole process group that it hangs up, or that Ctrl-C was pressed; so do systemd
    # and timeout(1) with SIGTERM. What that means is the parent's decision: it ends its children one
    # after another.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    for descriptor in closing:
        os.close(descriptor)
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)


def call_itself(name: str) -> None:
    """In `top`, and in `ps` and `pkill -f`, which go by the arguments that the parent was started with:
    these are written over, so that who stops the parent by them does not hit the children."""
    ctypes.CDLL(None).prctl(_PR_SET_NAME, name.encode()[:15])
    with contextlib.suppress(OSError, ValueError):  # not all kernels and emulators tell where
        fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
        start, end = (int(field) for field in fields[45:47])  # arg_start, arg_end: proc_pid_stat(5)
        if size_bytes := end - start:
            text = name.encode()[: size_bytes - 1].ljust(size_bytes, b"\0")
            ctypes.memmove(start, text, size_bytes)


def _offer_itself() -> None:
    """Where memory runs out, the kernel shall take a child, which can be replaced, and not the parent,
    with which all of them would end: what they share counts for each."""
    with contextlib.suppress(OSError, ValueError):
        score = Path("/proc/self/oom_score_adj")
        score.write_text(str(min(int(score.read_text()) + _OFFERED_SOONER, 1000)))
