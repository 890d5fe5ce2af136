"""Runs simulations for pytest, each in a fork of one low-priority process.

A simulation patches modules and never frees its tasks, so it needs its own process, with a fixed
hash seed. Forking saves the seconds that the imports take. The low priority keeps simulations,
which only compute, from delaying the tests of real processes that run at the same time.
"""

import gc
import importlib
import os
import pickle
import resource
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Callable
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NoReturn, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

CPU_SECONDS_MAX = 300
"""The CPU time after which a simulation counts as stuck. Unlike wall time, it ignores the load."""
TIMEOUT_SECONDS = 3600
"""The time limit for tests that use the worker. A busy machine can starve it for many minutes."""


class SimulationFailed(AssertionError):
    """A simulation raised an exception, or its process died."""


class Worker:
    """The test's end of the worker process, which is started on first use."""

    def __init__(self) -> None:
        self._running: tuple[subprocess.Popen[bytes], Connection] | None = None

    def run(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a module-level function in a new process, and return its result."""
        _, connection = self._running = self._running or _start()
        try:
            connection.send((function, args, kwargs))
            result: T
            result, error = connection.recv()
        except BaseException:  # after a timeout, the next call would get this call's result
            self.close()
            raise
        if error:
            raise SimulationFailed(f"{function.__name__}{args}: {error}")
        return result

    def close(self) -> None:
        """Kill the worker process and its running simulation."""
        if self._running is not None:
            (process, connection), self._running = self._running, None
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            connection.close()


def _start() -> tuple[subprocess.Popen[bytes], Connection]:
    ours, theirs = socket.socketpair()
    with theirs:
        process = subprocess.Popen(
            ["nice", "-n", "19", sys.executable, "-m", __name__, str(theirs.fileno())],
            cwd=Path(__file__).parents[2],
            env={**os.environ, "PYTHONHASHSEED": "0"},
            stdin=subprocess.DEVNULL,
            pass_fds=[theirs.fileno()],
            process_group=0,
        )
    return process, Connection(ours.detach())


def _serve(connection: Connection) -> None:
    """Respond to each request from a new child process, until the tests close the connection."""
    importlib.import_module("tests.sim.detection")
    gc.freeze()
    while True:
        try:
            request = connection.recv_bytes()
        except EOFError:
            return
        pickle.loads(request)  # imports the function's module once for all children
        if not (child := os.fork()):
            _respond(connection, request)
        if status := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
            is_stuck = status == -signal.SIGXCPU
            cause = f"used {CPU_SECONDS_MAX} s of CPU" if is_stuck else f"exited with {status}"
            connection.send((None, f"the simulation {cause}"))


def _respond(connection: Connection, request: bytes) -> NoReturn:
    try:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        resource.setrlimit(resource.RLIMIT_CPU, (CPU_SECONDS_MAX, CPU_SECONDS_MAX + 5))
        function, args, kwargs = pickle.loads(request)
        try:
            connection.send((function(*args, **kwargs), ""))
        except Exception:  # reported to the test
            connection.send((None, traceback.format_exc()))
        os._exit(0)
    finally:
        os._exit(1)


if __name__ == "__main__":
    _serve(Connection(int(sys.argv[1])))
