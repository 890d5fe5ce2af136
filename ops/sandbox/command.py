"""Runs `ostraka sandbox`: prints how to reach the store, or runs a command against it."""

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from ops.errors import OperationFailed
from ops.processes.output import print_error
from ops.sandbox.environment import client_variables, dead_endpoint_variables, format_exports
from ops.sandbox.guardian import STOP_SIGNALS, Sandbox, SandboxConfig
from placement.runtime.system_calls import die_with_parent

_COMMAND_STOP_SECONDS = 10.0


def run_sandbox(config: SandboxConfig, command: Sequence[str]) -> int:
    """Run a sandbox, and return the exit status. Raises OperationFailed."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # an ignored SIGCHLD would hide exit statuses
    try:
        sandbox = Sandbox(config)
    except OSError as error:
        raise OperationFailed(
            f"the sandbox cannot be created: {error}. Set TMPDIR to another directory"
        ) from error
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(sandbox.stop)
        _forward_stop_signals(sandbox.guardian.send_signal)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        endpoint, admin_url = sandbox.wait_until_ready()
        region, credentials = config.gateway.region, config.credentials
        variables = client_variables(os.environ, endpoint, credentials, region)
        if command:
            return _run_command(command, variables, sandbox)
        if config.is_detached:
            _print(f"{format_exports(variables)}\nSANDBOX_PID={sandbox.guardian.pid};")
            cleanup.pop_all()
            return 0
        description = {
            "endpoint": endpoint,
            "access_key": credentials.access_key,
            "secret_key": str(credentials.secret_key),
            "region": region,
            "buckets": [bucket.name for bucket in config.buckets],
            "admin_url": admin_url,
            "directory": str(sandbox.directory),
            "pid": sandbox.guardian.pid,
            "environment": variables,
        }
        _print(json.dumps(description))
        with contextlib.suppress(ChildProcessError):  # the signal handler has collected its status
            os.waitid(os.P_PID, sandbox.guardian.pid, os.WEXITED | os.WNOWAIT)
        return int(sandbox.guardian.poll() != 0)


def print_failure_for_eval() -> None:
    """Print shell commands that make `eval "$(…)"` fail, since it ignores our exit status."""
    with contextlib.suppress(OperationFailed):  # the first failure has been reported
        _print(f"{format_exports(dead_endpoint_variables(os.environ))}\nunset SANDBOX_PID;\nfalse;")


def _print(text: str) -> None:
    """Print a line. Unlike `print_status`, raise OperationFailed if it cannot be written."""
    try:
        # `sys.stdout` would keep the text, and fail again at the exit.
        with open(1, "wb", closefd=False) as output:
            output.write(os.fsencode(f"{text}\n"))
    except OSError as error:
        raise OperationFailed(f"standard output cannot be written: {error.strerror}") from error


def _forward_stop_signals(send: Callable[[int], None]) -> None:
    for number in STOP_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:  # as under `nohup`
            signal.signal(number, lambda received, _: send(received))


def _run_command(
    command: Sequence[str], variables: Mapping[str, str | None], sandbox: Sandbox
) -> int:
    """Run the command, and return its exit status as a shell would."""
    changed = {**os.environ, **variables}
    early_signals: list[int] = []
    _forward_stop_signals(early_signals.append)  # the command may run before Popen returns
    try:
        child = subprocess.Popen(
            command,
            env={name: value for name, value in changed.items() if value is not None},
            close_fds=False,  # the caller's descriptors, such as those of <(…)
            preexec_fn=partial(die_with_parent, os.getpid()),
        )
    except OSError as error:
        print_error(f"{command[0]} cannot be run: {error.strerror}")
        return 127 if isinstance(error, FileNotFoundError) else 126

    def forward(number: int) -> None:
        if number != signal.SIGINT or not os.isatty(0):  # a terminal signals the command itself
            child.send_signal(number)

    _forward_stop_signals(forward)
    for number in early_signals:
        child.send_signal(number)
    while child.poll() is None and sandbox.guardian.poll() is None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(1)
    if child.poll() is None:
        print_error(f"the sandbox has ended, so {command[0]} is stopped")
        child.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(_COMMAND_STOP_SECONDS)
        return 1
    return child.returncode if child.returncode >= 0 else 128 - child.returncode
