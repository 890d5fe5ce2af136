"""Runs a machine's processes: etcd, the agent, the storage node, the gateway and the keeper.

What runs follows from what the machine has learned (DIR/state.json): no etcd where it is no member, no gateway
and keeper before there is a cluster map. What ends is started again. All end with the supervisor.
"""

import contextlib
import math
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from ops.config.errors import ConfigError
from ops.machine.commands import (
    environment_of,
    gateway_command,
    keeper_command,
    node_command,
)
from ops.machine.directory import MachineFolder, MachineSettings, MachineState
from ops.machine.etcd.runner import run_member
from ops.machine.file_repair import FileWatch
from ops.machine.peers import NOT_FOUND
from ops.processes.forks import Fork, fork
from ops.processes.serve import complain
from ops.processes.systemd import STOPPING, notify

LOOK_SECONDS: Final = 0.1
STOP_SECONDS: Final = {"gateway": 75.0, "node": 60.0}
"""How long a process may take to end; 20 s otherwise."""
_STOP_SECONDS: Final = 20.0
_STOP_ORDER: Final = (("gateway",), ("keeper", "agent"), ("node",), ("etcd",))
_WITH_LOG_FILES: Final = ("gateway", "keeper")
_PAUSE_SECONDS: Final = 0.2
_PAUSE_SECONDS_MAX: Final = 10.0
_CALM_SECONDS: Final = 30.0
_SEARCH_SECONDS: Final = 60.0

Program = Callable[[], int]
CommandLine = Callable[[list[str]], object]


@dataclass(slots=True)
class _Process:
    fork: Fork | None = None
    started: float = 0.0
    restart_at: float = 0.0
    pause_seconds: float = _PAUSE_SECONDS

    def put_off(self, now: float) -> None:
        """It does not run: it is to start a while later, longer each time."""
        self.fork, self.restart_at = None, now + self.pause_seconds
        self.pause_seconds = min(self.pause_seconds * 2, _PAUSE_SECONDS_MAX)


class MachineSupervisor:
    """Keeps the processes of one machine running until it is told to stop."""

    def __init__(
        self, folder: MachineFolder, settings: MachineSettings, command_line: CommandLine
    ) -> None:
        """`command_line` carries out a command of `ostraka`, as its main function does."""
        self._folder = folder
        self._settings = settings
        self._command_line = command_line
        self._processes: dict[str, _Process] = {}
        self._stopping = False
        self._must_reopen_logs = False
        self._errors = 2
        """Where the processes write what they report."""
        self._state = folder.state()
        self._state_seen: object = None
        self._files = FileWatch(folder, complain)
        self._tells_at = time.monotonic() + _SEARCH_SECONDS
        """When to tell that nobody answers."""
        self._advice = ""
        """What was told about etcd's data since they are gone."""

    def run(self) -> None:
        """Run until SIGTERM or SIGINT, or until the machine has left its cluster."""
        signal.signal(signal.SIGHUP, self._reopen_requested)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._stop_requested)
        if sys.stderr.isatty():
            # A person reads what matters; a service's log takes all.
            self._errors = os.open(self._folder.log, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        try:
            while not self._stopping and not self._folder.has_left():
                self._forward_sighup()
                self._look()
                time.sleep(LOOK_SECONDS)
        finally:
            notify(STOPPING)
            self._stop()

    def _stop_requested(self, *_: object) -> None:
        self._stopping = True

    def _reopen_requested(self, *_: object) -> None:
        self._must_reopen_logs = True

    def _forward_sighup(self) -> None:
        """Make the children reopen their log files. A child ignores SIGHUP until it has opened them."""
        if not self._must_reopen_logs:
            return
        self._must_reopen_logs = False
        for name in _WITH_LOG_FILES:
            process = self._processes.get(name)
            if process is not None and process.fork is not None:
                process.fork.send_signal(signal.SIGHUP)

    def _look(self) -> None:
        now = time.monotonic()
        wanted = self._wanted()
        for name in [name for name in self._processes if name not in wanted]:
            self._end([name])
        for name, program in wanted.items():
            process = self._processes.setdefault(name, _Process())
            if process.fork is not None and (status := process.fork.poll()) is not None:
                complain(f"the {name} process ended with status {status}; starting it again")
                if now - process.started > _CALM_SECONDS:
                    process.pause_seconds = _PAUSE_SECONDS
                process.put_off(now)
            if process.fork is None and now >= process.restart_at:
                process.started = now
                try:
                    process.fork = fork(
                        partial(self._child, program), f"ostraka {name}", closing=()
                    )
                except OSError as error:  # no memory, too many processes: that may pass
                    complain(f"{name} cannot be started: {error.strerror}; trying again")
                    process.put_off(now)

    def _child(self, program: Program) -> int:
        os.setsid()  # a signal to the terminal's group is for the supervisor, which ends them in order
        os.dup2(self._errors, 2)
        return program()

    def _wanted(self) -> dict[str, Program]:
        """The programs that should run now, in the order in which they start."""
        state = self._newest_state()
        wanted: dict[str, Program] = {}
        if self._has_member(state):
            wanted["etcd"] = partial(run_member, self._folder, self._settings, state)
        if not self._processes.get("node") and not self._etcd_listens():
            if time.monotonic() > self._tells_at:
                self._tells_at = math.inf
                complain(NOT_FOUND)
            return wanted  # they would all say that they wait
        environment = environment_of(self._folder)
        wanted["agent"] = partial(_agent, self._folder)
        commands = {"node": node_command(self._settings)}
        if state.mapped:
            commands["gateway"] = gateway_command(self._settings)
            commands["keeper"] = keeper_command(self._settings)
        for name, arguments in commands.items():
            wanted[name] = partial(_command, self._command_line, arguments, environment)
        return wanted

    def _newest_state(self) -> MachineState:
        seen = self._folder.state_stamp()
        self._files.check(now=seen != self._state_seen)
        if seen != self._state_seen:
            with contextlib.suppress(ConfigError):  # damaged; the next check repairs or reports it
                self._state, self._state_seen = self._folder.state(), seen
        return self._state

    def _has_member(self, state: MachineState) -> bool:
        """Whether etcd is to run. Where its data are gone it does not start, but goes on if it runs: it knows all, and
        the others may need its vote."""
        if state.etcd is None or self._folder.has_member(state):
            self._advice = ""
            return state.etcd is not None
        etcd = self._processes.get("etcd")
        runs = etcd is not None and etcd.fork is not None
        if (advice := self._advice_without_data(runs=runs)) != self._advice:
            self._advice = advice
            complain(advice)
        return runs

    def _advice_without_data(self, *, runs: bool) -> str:
        folder = self._folder
        is_alone = folder.endpoints.read_text().split() == [self._settings.etcd_url()]
        if is_alone:
            self._tells_at = math.inf  # there is nobody to wait for
        if advice := folder.unmounted_etcd():
            return advice
        gone = f"etcd's data are gone from {folder.etcd_data}"
        if not is_alone:
            return f"{gone}: the other members give them again"
        if runs:
            return (
                f"{gone}, and no other machine has them. Until etcd ends they can be saved: run `ostraka admin backup"
                " create FILE` now, and do not stop this machine before"
            )
        return (
            f"{gone}, and no other machine has them. Put them back, or mount their disk, and it goes on. Else stop this"
            f" machine, move {folder.path} away and begin again with the same drives: `ostraka up --restore FILE"
            f" --drive …`, where FILE is a backup or the {folder.cluster_key.name} that was in {folder.path}"
        )

    def _etcd_listens(self) -> bool:
        for url in self._folder.endpoints.read_text().split():
            where = urlsplit(url)
            with contextlib.suppress(OSError):
                socket.create_connection((where.hostname or "", where.port or 0), 0.2).close()
                return True
        return False

    def _stop(self) -> None:
        for group in _STOP_ORDER:
            self._end([name for name in group if name in self._processes])

    def _end(self, names: list[str]) -> None:
        """SIGTERM, and SIGKILL for what does not end in time."""
        ending = {name: self._processes.pop(name).fork for name in names}
        for running in ending.values():
            if running is not None:
                running.send_signal(signal.SIGTERM)
        for name, running in ending.items():
            if running is not None and not running.wait(STOP_SECONDS.get(name, _STOP_SECONDS)):
                running.send_signal(signal.SIGKILL)
                running.wait(_STOP_SECONDS)


# What the children do.


def _agent(folder: MachineFolder) -> int:
    from ops.machine.agent import run_agent

    return run_agent(folder)


def _command(
    command_line: CommandLine, arguments: list[str], environment: Mapping[str, str]
) -> int:
    """`ostraka ARGUMENTS`, as a service of its own would run it; what it says when it is ready is not told."""
    os.environ.clear()
    os.environ.update(environment)
    if "-" not in arguments:  # a log that shall go to standard output
        with open(os.devnull, "w") as nothing:
            os.dup2(nothing.fileno(), 1)
    try:
        command_line(arguments)
    except SystemExit as ended:
        return ended.code if isinstance(ended.code, int) else int(ended.code is not None)
    return 0
