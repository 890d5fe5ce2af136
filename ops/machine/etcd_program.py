"""Finds the etcd to run, refuses one with known faults, and becomes it."""

import os
import platform
import shutil
import signal
import subprocess
from collections.abc import Callable
from functools import partial
from typing import Final

from ops.errors import Refused
from ops.processes.forks import fork
from ops.serve_config import ConfigError
from placement.errors import PlacementError
from placement.metastore.etcd.versions import NEEDED, fault_of

_INSTALLED: Final = "3.6.17"
_STOP_SECONDS: Final = 20.0


def find_etcd(given: str, *, accept_faulty: bool) -> str:
    """The program's path: the one given, or that in PATH. Raises ConfigError."""
    program = shutil.which(given or "etcd")
    if program is None:
        missed = f"{given} is no program" if given else "there is no etcd on this machine"
        raise ConfigError(f"{missed}: {_how_to_install()}")
    try:
        told = subprocess.run(
            [program, "--version"], capture_output=True, text=True, check=True, timeout=30
        ).stdout
    except (OSError, subprocess.SubprocessError) as error:
        raise ConfigError(f"{program} does not run: {_how_to_install()}") from error
    version = told.partition("etcd Version: ")[2].partition("\n")[0].strip()
    if not version:
        raise ConfigError(f"{program} is no etcd: {_how_to_install()}")
    fault = fault_of(version)
    if fault and not accept_faulty:
        raise ConfigError(f"{program} is etcd {version}, which {fault}: {_how_to_install()}")
    return program


def run_etcd(command: list[str]) -> int:
    """In the place of this process, which is a child made for it. Raises OSError."""
    for number in (signal.SIGTERM, signal.SIGINT):  # SIGHUP stays ignored, also after the exec
        signal.signal(number, signal.SIG_DFL)
    not_for_it = ("OSTRAKA_", "ETCD_", "NOTIFY_SOCKET")
    environment = {n: v for n, v in os.environ.items() if not n.startswith(not_for_it)}
    os.execvpe(command[0], command, environment)  # noqa: S606 - its own words, no shell


def work_with_etcd(command: list[str], work: Callable[[], None]) -> None:
    """Do it in a child, while etcd runs as another: etcd's client has threads, and a process that has some cannot
    be forked any more. Raises Refused."""
    read, write = os.pipe()
    children = [fork(partial(run_etcd, command), "ostraka etcd", closing=(read, write))]
    try:
        worker = fork(partial(_tell_refusal, work, write), "ostraka up", closing=(read,))
        children.insert(0, worker)
        os.close(write)
        with open(read) as told:
            refusal = told.read()
        if not worker.wait(_STOP_SECONDS) or worker.returncode:
            raise Refused(refusal or f"it ended with status {worker.returncode}: run it again")
    finally:
        for child in children:
            child.send_signal(signal.SIGTERM)
            if not child.wait(_STOP_SECONDS):
                child.send_signal(signal.SIGKILL)
                child.wait(_STOP_SECONDS)


def _tell_refusal(work: Callable[[], None], write: int) -> int:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        work()
    except (Refused, PlacementError, OSError) as error:
        os.write(write, str(error).encode())
        return 1
    return 0


def _how_to_install() -> str:
    machine = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), "amd64")
    release = f"etcd-v{_INSTALLED}-linux-{machine}"
    return (
        f"install {NEEDED}, for example with\n"
        f"  curl -fL https://github.com/etcd-io/etcd/releases/download/v{_INSTALLED}/{release}.tar.gz | tar xz\n"
        f"  sudo install {release}/etcd /usr/local/bin/etcd"
    )
