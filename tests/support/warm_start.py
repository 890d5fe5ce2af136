"""Starts `ostraka` commands by forking a process that has already imported their modules.

That takes a tenth of the time of a new interpreter, which matters because the tests start hundreds
of commands. The commands are killed when the process that started them exits.
"""

import atexit
import contextlib
import functools
import gc
import importlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import weakref
from collections.abc import Mapping, Sequence
from typing import NoReturn

REQUEST_SIZE_BYTES_MAX = 128 << 10
LOADED_LATE = (
    "anyio._backends._asyncio",
    "caio.linux_aio",
    "ops.admin.backend.serve",
    "ops.machine.children",
    "placement.balance_tuning",
    "placement.metastore.sqlite.wal_repair",
    "pydantic.v1",
    "typer._adapters",
    "uvicorn.lifespan.off",
)
"""Modules that are imported lazily, but that nearly every process needs."""


class WarmProcess:
    """A forked command, with the subset of the `subprocess.Popen` interface that tests use."""

    def __init__(self, arguments: Sequence[str], pid: int, status: int) -> None:
        self.args = ("ostraka", *arguments)
        self.pid = pid
        self.returncode: int | None = None
        self._status = status
        self._lock = threading.Lock()
        weakref.finalize(self, os.close, status)

    def poll(self) -> int | None:
        return self.returncode if self._has_ended(0) else None

    def wait(self, timeout: float | None = None) -> int:
        end = None if timeout is None else time.monotonic() + timeout
        while not self._has_ended(None if end is None else max(0.0, end - time.monotonic())):
            if end is not None and time.monotonic() >= end:
                raise subprocess.TimeoutExpired(self.args, timeout or 0.0)
        assert self.returncode is not None
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal unless the process has exited, since its pid may have been reused."""
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def _has_ended(self, seconds: float | None) -> bool:
        waiting = select.poll()
        waiting.register(self._status, select.POLLIN)
        if self.returncode is None and waiting.poll(None if seconds is None else seconds * 1000):
            with self._lock:
                if self.returncode is None:
                    status = os.read(self._status, 4)  # empty if the fork server was killed
                    self.returncode = int.from_bytes(status, signed=True) or (0 if status else -9)
        return self.returncode is not None


class _ForkServer:
    """The client of the fork server, which has all modules imported."""

    def __init__(self, preload: str) -> None:
        """Start the server. `preload` is its LD_PRELOAD, which a fork cannot change."""
        self._door, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            number = theirs.fileno()
            self._process = subprocess.Popen(
                [sys.executable, "-P", __file__, str(number)],
                stdin=subprocess.DEVNULL,
                pass_fds=[number],
                start_new_session=True,
                # numpy must not start threads in a process that forks.
                env={**os.environ, "OPENBLAS_NUM_THREADS": "1", "LD_PRELOAD": preload},
            )
        self._lock = threading.Lock()
        atexit.register(self.close)

    def start(
        self,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        output: int,
        errors: int,
        constants: Mapping[str, float],
    ) -> WarmProcess:
        request = json.dumps([list(arguments), dict(environment), dict(constants)]).encode()
        assert len(request) <= REQUEST_SIZE_BYTES_MAX, "the command line is too long"
        status, theirs = os.pipe()
        try:
            with self._lock:
                socket.send_fds(self._door, [request], [output, errors, theirs])
                pid = int.from_bytes(self._door.recv(4))
        finally:
            os.close(theirs)
        assert pid, "the fork server has exited"
        return WarmProcess(arguments, pid, status)

    def close(self) -> None:
        """Stop the fork server and the commands that it started."""
        self._door.close()
        self._process.wait()


_parent = functools.cache(_ForkServer)


def start(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    output: int,
    errors: int,
    constants: Mapping[str, float] | None = None,
) -> WarmProcess:
    """Start `ostraka ARGUMENTS` in a new session, with an empty standard input.

    `constants` overrides module constants such as `ops.keeper.gc.garbage.GRACE_SECONDS`, to shorten
    waits.
    """
    server = _parent(environment.get("LD_PRELOAD", ""))
    return server.start(arguments, environment, output, errors, constants or {})


def run(
    arguments: Sequence[str], environment: Mapping[str, str], timeout_seconds: float
) -> subprocess.CompletedProcess[str]:
    """Run `ostraka ARGUMENTS` to completion. Raise subprocess.TimeoutExpired after the timeout."""
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
        started = start(arguments, environment, output.fileno(), errors.fileno())
        try:
            code = started.wait(timeout_seconds)
        finally:
            started.kill()
        output.seek(0)
        errors.seek(0)
        return subprocess.CompletedProcess(started.args, code, output.read(), errors.read())


# The rest of this file runs in the fork server.


def _load() -> None:
    import ops.cli.admin.main
    import ops.cli.cluster
    import ops.processes.console_command
    import ops.processes.gateway_command
    import ops.processes.keeper_command
    import ops.processes.node.process
    import ops.processes.serve  # noqa: F401
    from gateway.metadata.sealing import SealingKey
    from ops.build import build_id
    from ops.cli.main import build_cli_parser
    from ops.processes.roles import load_role
    from ops.text.language import languages
    from placement.codec import codec_for
    from placement.runtime.clock import SystemRandomness

    for role in ("storage", "worker", "keeper", "admin", "console"):
        load_role(role)
    for late in LOADED_LATE:
        importlib.import_module(late)
    build_cli_parser(with_admin=True, only="")
    for command in ("serve", "up", "node", "gateway", "keeper"):
        build_cli_parser(with_admin=False, only=command)
    build_id()
    languages()
    codec_for(4, 2)  # opens ISA-L
    SealingKey(bytes(32)).seal(b"", b"", SystemRandomness())  # makes OpenSSL load its algorithms


def _await_fork(door: socket.socket) -> None:
    """Fork for each request. The function returns only in the children, which then run their
    command.
    """
    statuses: dict[int, int] = {}
    wake, waker = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(waker)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    waiting = select.poll()
    waiting.register(wake, select.POLLIN)
    waiting.register(door, select.POLLIN)
    parent = os.getpid()
    while True:
        ready = [number for number, _ in waiting.poll()]
        if wake in ready:
            os.read(wake, 4096)
            _reap(statuses)
        if door.fileno() not in ready:
            continue
        request, descriptors, _, _ = socket.recv_fds(door, REQUEST_SIZE_BYTES_MAX, 3)
        if not request:
            os._exit(0)
        pid = os.fork()
        if pid == 0:
            door.detach()
            arguments, environment, constants = json.loads(request)
            _become(arguments, environment, descriptors, parent)
            _set(constants)
            return
        output, errors, statuses[pid] = descriptors
        os.close(output)
        os.close(errors)
        door.send(pid.to_bytes(4))


def _reap(statuses: dict[int, int]) -> None:
    with contextlib.suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            status = statuses.pop(ended[0])
            with contextlib.suppress(BrokenPipeError):
                os.write(status, os.waitstatus_to_exitcode(ended[1]).to_bytes(4, signed=True))
            os.close(status)


def _become(
    arguments: list[str], environment: dict[str, str], descriptors: list[int], parent: int
) -> None:
    from ops.processes.forks import set_process_title
    from placement.runtime.system_calls import die_with_parent

    die_with_parent(parent)
    os.setsid()
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for number, descriptor in enumerate(descriptors[:2], 1):
        os.dup2(descriptor, number)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    set_process_title(f"ostraka {arguments[0]}")
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = ["ostraka", *arguments]


def _end(status: int) -> NoReturn:
    """Exit without finalizing the interpreter, which would touch and therefore copy all shared
    pages.
    """
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError):
            stream.flush()
    os._exit(status)


def _set(constants: dict[str, float]) -> None:
    for path, value in constants.items():
        module_name, _, name = path.rpartition(".")
        module = importlib.import_module(module_name)
        assert isinstance(getattr(module, name), int | float), path
        setattr(module, name, value)


if __name__ == "__main__":
    _load()
    gc.freeze()  # otherwise each child's first collection would copy all shared pages
    _await_fork(socket.socket(fileno=int(sys.argv[1])))
    from ops.cli.main import main

    try:
        main()
    except SystemExit as ended:
        _end(int(ended.code or 0))
