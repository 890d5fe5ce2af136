"""Finds the etcd program, checks its version, explains how to install another, and executes it."""

import asyncio
import math
import os
import platform
import re
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final

from ops.config.errors import ConfigError
from ops.errors import OperationFailed, convert_errors
from ops.processes.forks import fork
from ops.runtime.cpu_limit import usable_cpus
from placement.errors import PlacementError
from placement.metastore.etcd import MemberStatus
from placement.metastore.etcd.versions import (
    OLDEST_MINOR,
    RECOMMENDED_VERSIONS,
    can_join,
    parse_major_minor,
    worst_known_bug,
)

RELEASES_URL: Final = "https://github.com/etcd-io/etcd/releases/download"
_RECOMMENDED_VERSION: Final = "3.6.18"
_RECOMMENDED_3_5_VERSION: Final = "3.5.28"
_VERSION_PATTERN: Final = re.compile(r"etcd Version: (\d+\.\d+\.\S+)")
_STOP_TIMEOUT_SECONDS: Final = 20.0


def find_etcd(given: str, *, accept_faulty: bool) -> str:
    """Return the path of the given program, or of the etcd in PATH. Raises ConfigError."""
    program = shutil.which(given or "etcd")
    if program is None:
        problem = (
            f"{given} is not an executable program"
            if given
            else "etcd is not installed on this machine"
        )
        raise ConfigError(f"{problem}: {_how_to_install()}")
    version = read_etcd_version(program)
    fault = worst_known_bug(version)
    if fault and (not accept_faulty or parse_major_minor(version) < OLDEST_MINOR):
        # Existing data can only be upgraded by one minor version.
        advice = _how_to_install(
            _RECOMMENDED_3_5_VERSION
            if parse_major_minor(version) == (3, 4)
            else _RECOMMENDED_VERSION
        )
        raise ConfigError(f"{program} is etcd {version}, which {fault}: {advice}")
    return os.path.abspath(program)


def read_etcd_version(program: str) -> str:
    """Return the version that an etcd program reports. Raises ConfigError."""
    try:
        output = subprocess.run(
            [program, "--version"],
            capture_output=True,
            text=True,
            check=True,
            timeout=30,
            env=etcd_environment(os.environ),
        ).stdout
    except (OSError, subprocess.SubprocessError) as error:
        raise ConfigError(f"{program} cannot be run: {_how_to_install()}") from error
    match = _VERSION_PATTERN.search(output)
    if match is None:
        raise ConfigError(f"{program} is not etcd: {_how_to_install()}")
    return match[1]


def cluster_version(members: Iterable[MemberStatus]) -> str:
    """Return the oldest minor version among the members that respond, or "" if none does."""
    return min(
        (member.version for member in members if member.version), key=parse_major_minor, default=""
    )


def describe_version_mismatch(version: str, of_cluster: str) -> str:
    """Return an error message if etcd `version` cannot run in the cluster, or "" if it can."""
    if not version or not of_cluster or can_join(version, of_cluster):
        return ""
    wanted = of_cluster
    if worst_known_bug(of_cluster):
        wanted = (
            _RECOMMENDED_3_5_VERSION
            if parse_major_minor(of_cluster) <= (3, 5)
            else _RECOMMENDED_VERSION
        )
    return (
        f"this machine has etcd {version}, which cannot join a cluster that runs etcd {of_cluster}. Install etcd"
        f" {wanted} with\n{install_steps(wanted)}"
    )


async def require_compatible_program(program: str, members: Iterable[MemberStatus]) -> None:
    """Raise OperationFailed unless this etcd program's version is compatible with the members."""
    with convert_errors(ConfigError, to=OperationFailed):
        version = await asyncio.to_thread(read_etcd_version, program)
    if mismatch := describe_version_mismatch(version, cluster_version(members)):
        raise OperationFailed(mismatch)


def etcd_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for etcd, without Ostraka's, etcd's own and proxy variables.

    They would expose secrets, override etcd's options or send peer traffic through a proxy.
    """
    return {
        name: value
        for name, value in environment.items()
        if not name.startswith(("OSTRAKA_", "ETCD_", "NOTIFY_SOCKET"))
        and not name.upper().endswith("_PROXY")
    }


def run_etcd(command: list[str]) -> int:
    """Replace this process, which must be a forked child, with etcd. Raises OSError."""
    for number in (signal.SIGTERM, signal.SIGINT):  # SIGHUP stays ignored, also after the exec
        signal.signal(number, signal.SIG_DFL)
    # etcd shares the machine. With a thread for every CPU, Go spends much time waking them.
    defaults = {"GOMAXPROCS": str(math.ceil(usable_cpus() / 2))}
    os.execvpe(command[0], command, defaults | etcd_environment(os.environ))  # noqa: S606 - no shell is involved


def run_with_temporary_etcd(command: list[str], work: Callable[[], None]) -> None:
    """Start etcd, run `work` in a child process, then stop etcd. Raises OperationFailed if `work`
    fails.

    The work needs its own process because its event loop may start threads, after which forking is
    unsafe.
    """
    read, write = os.pipe()
    children = [fork(partial(run_etcd, command), "ostraka etcd", closing=(read, write))]
    try:
        worker = fork(partial(_run_and_report_error, work, write), "ostraka up", closing=(read,))
        children.insert(0, worker)
        os.close(write)
        with open(read) as pipe:
            message = pipe.read()
        if not worker.wait(_STOP_TIMEOUT_SECONDS) or worker.returncode:
            raise OperationFailed(
                message
                or f"the process that writes to etcd ended with status {worker.returncode}. Run the "
                "command again"
            )
    finally:
        for child in children:
            child.send_signal(signal.SIGTERM)
            if not child.wait(_STOP_TIMEOUT_SECONDS):
                child.send_signal(signal.SIGKILL)
                child.wait(_STOP_TIMEOUT_SECONDS)


def _run_and_report_error(work: Callable[[], None], write: int) -> int:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        work()
    except (OperationFailed, PlacementError, OSError) as error:
        os.write(write, str(error).encode())
        return 1
    return 0


def _how_to_install(version: str = _RECOMMENDED_VERSION) -> str:
    return f"install {RECOMMENDED_VERSIONS}, for example with\n{install_steps(version)}"


def install_steps(version: str) -> str:
    """Return shell commands that download, verify and install a release of etcd and etcdctl."""
    machine = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
    release, url = f"etcd-v{version}-linux-{machine}", f"{RELEASES_URL}/v{version}"
    target = "/usr/local/bin" if os.geteuid() == 0 else "~/.local/bin"
    return (
        '  (cd "$(mktemp -d)" &&\n'
        f"   curl -fL -O {url}/{release}.tar.gz -O {url}/SHA256SUMS &&\n"
        "   sha256sum --check --ignore-missing SHA256SUMS &&\n"
        f"   tar xzf {release}.tar.gz --no-same-owner &&\n"
        f"   install -D -t {target} {release}/etcd {release}/etcdctl)\n"
        f"Then run `ostraka up` again, adding --etcd-program {target}/etcd"
    )
