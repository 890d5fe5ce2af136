"""The supervisor of `serve`, `gateway`, `keeper` and `up`: starts, restarts and stops children.

The supervisor does no other work, so that little can make it fail. It keeps the listening sockets
open, so a restarted worker inherits the connections that were queued for its predecessor. A child
whose event loop stops beating is killed and restarted (decision 0027).

A child reports on its status pipe in lines: "busy MESSAGE" any number of times while it starts,
then either "ready" or "failed: MESSAGE".
"""

import gc
import math
import os
import select
import signal
import time
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import msgspec

from ops.build import pin_source
from ops.config.environment import HUNG_SECONDS
from ops.config.intervals import seconds_from_environment
from ops.config.process_settings import STARTUP_PROGRESS_PREFIX
from ops.processes.forks import STOP, ForkedProcess, fork, reap_orphans
from ops.processes.heartbeats import Heartbeat
from ops.processes.output import set_log_role
from ops.text.language import read_language_files

FAILURE_PREFIX = "failed: "
START_TIMEOUT_SECONDS = 120.0
CHECK_INTERVAL_SECONDS = 2.0
STALL_SECONDS = 3.0
"""The time without a heartbeat after which a child's `on_unavailable` is called."""
HUNG_DEFAULT_SECONDS = 30.0
HUNG_SECONDS_MIN = 5.0
HUNG_SECONDS_MAX = 3600.0
DRIVE_OWNER_FACTOR = 2
"""How many times longer than others a process with drives may hang."""
KILL_WAIT_SECONDS = 10.0
"""How long to wait for a killed child before replacing it anyway. A process that is blocked on a
disk in the kernel dies only when the disk responds."""
_BACKOFF_SECONDS_MIN = 0.2
_BACKOFF_SECONDS_MAX = 10.0
_STABLE_UPTIME_SECONDS = 30.0
"""The time that a child must run for its restart back-off to be reset."""


def read_hung_seconds() -> float:
    return seconds_from_environment(
        HUNG_SECONDS, HUNG_DEFAULT_SECONDS, HUNG_SECONDS_MIN, HUNG_SECONDS_MAX
    )


class StartFailed(Exception):
    """A child process did not become ready. The message is for the operator."""


class StartInterrupted(StartFailed):
    """A signal stopped the supervisor before all its children were ready."""


class SupervisorLink(NamedTuple):
    """The channels through which a child process reports to its supervisor."""

    status_fd: int
    heartbeat: Heartbeat
    """The child's heartbeat. A child that never starts it is never considered hung."""
    is_restart: bool


class ChildProcessSpec(msgspec.Struct, frozen=True):
    """Describes a process that a supervisor keeps running."""

    name: str
    program: Callable[[SupervisorLink], int]
    """The function that runs in the forked process and returns its exit status."""
    descriptors: tuple[int, ...] = ()
    """The descriptors that the child inherits. Descriptors that only other children list are
    closed.
    """
    stop_group: int = 0
    """The child's position in the shutdown order. Lower groups stop first, each concurrently."""
    stop_signal: int = STOP
    stop_seconds: float = 30.0
    """The time from the stop signal to SIGKILL."""
    kill_wait_seconds: float = math.inf
    """How long a shutdown waits for the child to die after SIGKILL."""
    owns_drives: bool = False
    """Whether the child holds the drives. If so, its hang timeout is doubled, so that a busy minute
    does not cause a restart, and it is replaced only after it has died and released its locks.
    """
    reopens_logs: bool = False
    """Whether the supervisor forwards SIGHUP to the child, so that it reopens its log files."""
    preload: Callable[[], object] = lambda: None
    """A function that `start` calls before the first fork, so that children share what it loads."""
    on_unavailable: Callable[[], None] = lambda: None
    """A function that the supervisor calls when the child exits, and at each check while it
    hangs.
    """


class _ChildState(msgspec.Struct):
    """The process, status pipe and restart back-off of one child."""

    child: ChildProcessSpec
    process: ForkedProcess | None = None
    heartbeat: Heartbeat | None = None
    status_fd: int = -1
    status_text: bytearray = msgspec.field(default_factory=bytearray)
    started_at: float = 0.0
    killed_at: float | None = None
    restart_at: float = 0.0
    backoff_seconds: float = _BACKOFF_SECONDS_MIN

    def schedule_restart(self, now: float) -> None:
        self.process = self.killed_at = None
        self.restart_at = now + self.backoff_seconds
        self.backoff_seconds = min(self.backoff_seconds * 2, _BACKOFF_SECONDS_MAX)

    def close_status(self) -> None:
        if self.status_fd >= 0:
            os.close(self.status_fd)
            self.status_fd = -1

    def send_signal(self, number: int) -> None:
        if self.process is not None:
            self.process.send_signal(number)


class Supervisor:
    """Keeps a list of child processes running until it receives SIGTERM or SIGINT."""

    def __init__(self, children: Sequence[ChildProcessSpec], report: Callable[[str], None]) -> None:
        self._states = {child.name: _ChildState(child) for child in children}
        self._report = report
        self._hung_seconds = read_hung_seconds()
        self.is_stopping = False
        self._got_sighup = self._outlives_terminal = False
        self._wake_read, self._wake_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._dying: list[ForkedProcess] = []

    def install_signal_handlers(self) -> None:
        """Install handlers for SIGTERM, SIGINT, SIGHUP and SIGCHLD, which also interrupt `wait`."""
        signal.set_wakeup_fd(self._wake_write)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._note_stop_signal)
        self._outlives_terminal = signal.signal(signal.SIGHUP, self._note_sighup) == signal.SIG_IGN
        signal.signal(signal.SIGCHLD, lambda *_: None)

    def start(
        self, timeout_seconds: float = START_TIMEOUT_SECONDS, *, restart_first: bool = False
    ) -> None:
        """Install the signal handlers, start the children and wait until all of them are ready.

        The first child must be ready before the others start. The timeout applies to each child,
        and restarts with each of its progress messages. With `restart_first`, the first child is
        restarted if it fails while the others start. Raises StartFailed.
        """
        self.install_signal_handlers()
        first, *others = self._states.values()
        self._preload()
        self._launch_or_fail(first)
        self._await_ready(first, timeout_seconds)
        for state in others:
            self._launch_or_fail(state)
        for state in others:
            self._await_ready(state, timeout_seconds, first if restart_first else None)

    def _preload(self) -> None:
        """Load the children's code now: a later import would unshare pages of running children."""
        gc.disable()  # imports create many objects and hardly any garbage
        try:
            for state in self._states.values():
                state.child.preload()
            pin_source()
            read_language_files()
            gc.freeze()
        finally:
            gc.enable()

    def run(self) -> None:
        """Restart the children that exit or hang, until a signal requests a stop."""
        while not self.is_stopping:
            self.check_children()
            self.wait(CHECK_INTERVAL_SECONDS)

    def set_children(self, children: Sequence[ChildProcessSpec]) -> None:
        """Change the list of children: stop the omitted ones now; the next check starts new ones."""
        names = {child.name for child in children}
        for name in [name for name in self._states if name not in names]:
            self._stop_group([self._states[name]])
            self._states.pop(name).close_status()
        previous, self._states = self._states, {}
        for child in children:
            self._states[child.name] = previous.get(child.name) or _ChildState(child)
            self._states[child.name].child = child

    def has_child(self, name: str) -> bool:
        """Return whether the child is on the list, even if it is waiting for a restart."""
        return name in self._states

    def is_running(self, name: str) -> bool:
        """Return whether the child had a process at the last check."""
        return name in self._states and self._states[name].process is not None

    def send_signal(self, name: str, number: int) -> None:
        self._states[name].send_signal(number)

    def check_children(self) -> None:
        """Kill the children that hang, and start the stopped ones whose restart delay has
        passed.
        """
        now = time.monotonic()
        self._dying = [process for process in self._dying if process.poll() is None]
        for state in self._states.values():
            self._check_child(state, now)
        if os.getpid() == 1:
            running = [state.process for state in self._states.values() if state.process]
            reap_orphans({process.pid for process in running + self._dying})

    def _check_child(self, state: _ChildState, now: float) -> None:
        self._kill_if_hung(state, now)
        if state.process is not None and (status := state.process.poll()) is not None:
            self._handle_exit(state, f"ended with status {status}", now)
        if state.process is None and now >= state.restart_at:
            try:
                self._launch(state)
            except OSError as error:  # a lack of memory or process slots may be temporary
                name = state.child.name
                self._report(f"{name} cannot be started: {error.strerror}; trying again")
                state.schedule_restart(now)

    def wait(self, seconds: float) -> None:
        """Sleep until a signal, a child's status or a due restart, but at most `seconds`."""
        states, now = self._states.values(), time.monotonic()
        restarts = [s.restart_at - now for s in states if s.process is None and s.restart_at]
        poller = select.poll()  # select(2) cannot handle descriptors above 1,023
        for descriptor in (self._wake_read, *(s.status_fd for s in states if s.status_fd >= 0)):
            poller.register(descriptor, select.POLLIN)
        readable = dict(poller.poll(max(0.0, min([seconds, *restarts])) * 1000))
        if self._wake_read in readable:
            os.read(self._wake_read, 4096)
        for state in states:
            if state.status_fd in readable:
                data = os.read(state.status_fd, 4096)
                state.status_text += data
                if not data:
                    state.close_status()
        if self._got_sighup:
            self._handle_sighup()

    def stop(self) -> None:
        self.is_stopping = True
        states = self._states.values()
        for group in sorted({state.child.stop_group for state in states}):
            self._stop_group([state for state in states if state.child.stop_group == group])

    def _stop_group(self, group: Iterable[_ChildState]) -> None:
        running = [(state.child, state.process) for state in group if state.process is not None]
        for child, process in running:
            process.send_signal(child.stop_signal)
        signaled_at = time.monotonic()
        for child, process in running:
            if not process.wait(signaled_at + child.stop_seconds - time.monotonic()):
                process.send_signal(signal.SIGKILL)
                process.wait(child.kill_wait_seconds)

    def _note_stop_signal(self, *_: object) -> None:
        self.is_stopping = True

    def _note_sighup(self, *_: object) -> None:
        self._got_sighup = True

    def _handle_sighup(self) -> None:
        """Forward SIGHUP to the children that have log files.

        Without log files, SIGHUP means that the terminal has closed. The supervisor then stops,
        unless the signal was ignored when it started, as under `nohup`.
        """
        self._got_sighup = False
        with_logs = [state for state in self._states.values() if state.child.reopens_logs]
        for state in with_logs:
            state.send_signal(signal.SIGHUP)
        if not with_logs and not self._outlives_terminal:
            self.is_stopping = True

    def _kill_if_hung(self, state: _ChildState, now: float) -> None:
        process, child = state.process, state.child
        if process is None or state.heartbeat is None or process.poll() is not None:
            return
        if state.killed_at is None:
            silent_seconds = state.heartbeat.check(now)
            if silent_seconds >= STALL_SECONDS:
                child.on_unavailable()
            if silent_seconds >= self._hung_seconds * (
                DRIVE_OWNER_FACTOR if child.owns_drives else 1
            ):
                self._report(
                    f"{child.name} has not responded for {silent_seconds:.0f} s; killing it"
                )
                process.send_signal(signal.SIGKILL)  # only SIGKILL ends a suspended process
                state.killed_at = now
        elif now - state.killed_at >= KILL_WAIT_SECONDS and not child.owns_drives:
            self._dying.append(process)
            self._handle_exit(state, "was killed but has not exited yet", now)

    def _handle_exit(self, state: _ChildState, outcome: str, now: float) -> None:
        state.close_status()
        state.child.on_unavailable()
        detail = state.status_text.decode(errors="replace").removeprefix("ready\n").strip()
        self._report(f"{state.child.name} {outcome}{detail and f' ({detail})'}; starting it again")
        if now - state.started_at > _STABLE_UPTIME_SECONDS:
            state.backoff_seconds = _BACKOFF_SECONDS_MIN
        state.schedule_restart(now)

    def _await_ready(
        self, state: _ChildState, timeout_seconds: float, keep_running: _ChildState | None = None
    ) -> None:
        name, deadline = state.child.name, time.monotonic() + timeout_seconds
        while True:
            line, newline, rest = state.status_text.partition(b"\n")
            if newline and not line.startswith(STARTUP_PROGRESS_PREFIX):
                break
            if newline:
                self._report(line.removeprefix(STARTUP_PROGRESS_PREFIX).decode(errors="replace"))
                state.status_text, deadline = rest, time.monotonic() + timeout_seconds
                continue
            if self.is_stopping:
                raise StartInterrupted("interrupted while starting")
            if keep_running is not None:
                self._check_child(keep_running, time.monotonic())
            assert state.process is not None
            has_exited = state.process.poll() is not None
            self.wait(0.0 if has_exited else 0.5)
            if has_exited and b"\n" not in state.status_text:
                raise StartFailed(f"the {name} process ended while starting")
            if time.monotonic() > deadline:
                raise StartFailed(f"the {name} process did not become ready in time")
        if (message := line.decode(errors="replace")).startswith(FAILURE_PREFIX):
            raise StartFailed(message.removeprefix(FAILURE_PREFIX))
        state.status_text.clear()

    def _launch_or_fail(self, state: _ChildState) -> None:
        try:
            self._launch(state)
        except OSError as error:
            raise StartFailed(
                f"the {state.child.name} process cannot be started: {error.strerror}"
            ) from error

    def _launch(self, state: _ChildState) -> None:
        child = state.child
        state.close_status()
        state.status_text.clear()
        is_restart = state.heartbeat is not None
        state.heartbeat = heartbeat = Heartbeat(CHECK_INTERVAL_SECONDS)
        state.status_fd, write_end = os.pipe()

        def run() -> int:
            set_log_role(child.name.replace(" ", "-"))
            return child.program(SupervisorLink(write_end, heartbeat, is_restart))

        try:
            state.process = fork(run, f"ostraka {child.name}", self._descriptors_to_close(child))
        finally:
            os.close(write_end)
        state.started_at = time.monotonic()

    def _descriptors_to_close(self, child: ChildProcessSpec) -> set[int]:
        """Return the file descriptors that only other children need, which `child` must close."""
        states = self._states.values()
        listed = {descriptor for state in states for descriptor in state.child.descriptors}
        pipes = {state.status_fd for state in states if state.status_fd >= 0}
        return (listed - set(child.descriptors)) | pipes | {self._wake_read, self._wake_write}
