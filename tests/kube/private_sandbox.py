"""Runs a Python module as the first process of new Linux namespaces, in its own cgroups.

The private cluster is a sandbox, and each of its nodes is another sandbox inside it.
"""

import errno
import os
import signal
import subprocess
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NoReturn

from tests.kube.programs import REPOSITORY, SEARCH_PATH, run
from tests.support.waiting import eventually

NAMESPACES = ("--mount", "--pid", "--uts", "--ipc", "--cgroup")
"""The namespaces of every sandbox, apart from that of the network."""
KUBELET_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
"""Settings of the whole machine that a kubelet insists on. It is shown plain files instead."""


@dataclass(frozen=True)
class CgroupHierarchy:
    controllers: str
    own_cgroup: str

    @property
    def mount_point(self) -> Path:
        return Path("/sys/fs/cgroup", self.controllers.removeprefix("name=") or "unified")


def cgroup_hierarchies() -> list[CgroupHierarchy]:
    """Return the mounted hierarchies, each with the cgroup of this process."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    hierarchies = [CgroupHierarchy(*line.split(":", 2)[1:]) for line in lines]
    return [item for item in hierarchies if (item.mount_point / "cgroup.procs").exists()]


def own_cgroups() -> list[Path]:
    return [item.mount_point / item.own_cgroup.lstrip("/") for item in cgroup_hierarchies()]


@dataclass(frozen=True)
class Sandbox:
    """A sandbox as seen from the machine. It outlives the process that started it."""

    directory: Path
    module: str

    def cgroups(self) -> list[Path]:
        record = self.directory / "cgroups"
        return list(map(Path, record.read_text().splitlines())) if record.exists() else []

    def create_cgroups(self, cgroups: Iterable[Path], cpu_shares: int) -> None:
        (self.directory / "cgroups").write_text("")
        for cgroup in cgroups:
            cgroup.mkdir()
            with (self.directory / "cgroups").open("a") as record:
                print(cgroup, file=record)
            if (cgroup / "cpu.shares").exists():
                (cgroup / "cpu.shares").write_text(str(cpu_shares))
            for name in ("cpuset.cpus", "cpuset.mems"):
                if (cgroup / name).exists():
                    (cgroup / name).write_text((cgroup.parent / name).read_text())

    def start(self, wrapper: Sequence[str], *arguments: str | Path) -> None:
        """Start the module, and wait until it calls `reap_children`.

        `wrapper` is the command that puts the sandbox into its network namespace.
        """
        log, started = self.directory / "log/first-process", self.directory / "started"
        log.parent.mkdir(exist_ok=True)
        started.unlink(missing_ok=True)
        with log.open("w") as output:
            subprocess.run(
                [
                    *self._join_cgroups(), *wrapper, "setsid", "--fork",
                    "unshare", *NAMESPACES, "--fork", "--kill-child", "--mount-proc",
                    "--propagation=slave", "env", f"--chdir={REPOSITORY}",
                    sys.executable, "-u", "-m", self.module, *arguments,
                ],
                env={**os.environ, "PATH": SEARCH_PATH},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                check=False,
            )  # fmt: skip
        eventually(lambda: started.exists() or not self._processes(), 600, f"see {log}")
        assert started.exists(), log.read_text()

    def _processes(self) -> list[int]:
        for cgroup in self.cgroups()[:1]:
            with suppress(FileNotFoundError):
                return list(map(int, (cgroup / "cgroup.procs").read_text().split()))
        return []

    def first_process(self) -> int | None:
        """Return the ID of the sandbox's first process, or None if it is not running."""
        for pid in self._processes():
            with suppress(FileNotFoundError, ProcessLookupError):
                is_first = "\t1\nNSpgid:" in Path(f"/proc/{pid}/status").read_text()
                if is_first and self.module in Path(f"/proc/{pid}/cmdline").read_text():
                    return pid
        return None

    def enter_namespaces(self) -> list[str]:
        """Return the prefix that runs a command in the namespaces, but in the caller's cgroups."""
        pid = self.first_process()
        assert pid is not None, f"{self.directory.name} is not running"
        return ["nsenter", f"--target={pid}", "--net", *NAMESPACES]

    def enter(self) -> list[str]:
        """Return the prefix that runs a command in the sandbox."""
        return [*self._join_cgroups(), *self.enter_namespaces()]

    def _join_cgroups(self) -> list[str]:
        script = 'while read -r path; do echo $$ >"$path/cgroup.procs"; done <"$0" && exec "$@"'
        return ["sh", "-ec", script, str(self.directory / "cgroups")]

    def kill(self) -> None:
        # When the first process ends, the kernel ends the others and removes their mounts and links.
        if pid := self.first_process():
            os.kill(pid, signal.SIGKILL)
            eventually(lambda: not Path(f"/proc/{pid}").exists(), 120, f"{pid} did not stop")
        for cgroup in self.cgroups():
            for path, _, _ in os.walk(cgroup, topdown=False):
                # `unshare` is outside the PID namespace, and exits only after the first process.
                eventually(partial(_try_remove_cgroup, path), 60, f"{path} is still in use")


def _try_remove_cgroup(directory: str) -> bool:
    try:
        Path(directory).rmdir()
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    return True


def isolate(directory: Path) -> None:
    """In a sandbox's first process, cover everything that Kubernetes would write to."""
    assert os.getpid() == 1, "this module must run in new namespaces: python -m tests.kube up"
    os.chdir(directory)
    hierarchies = cgroup_hierarchies()
    run("umount", "--lazy", "/sys")
    run("mount", "-t", "sysfs", "-o", "ro", "sysfs", "/sys")
    for path in ("/sys/fs/cgroup", "/run"):
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", path)
    # Mounted in the cgroup namespace, each hierarchy has the sandbox's cgroup as its root.
    for hierarchy in hierarchies:
        hierarchy.mount_point.mkdir()
        if hierarchy.controllers:
            options = hierarchy.controllers.replace("name=", "none,name=")
            run("mount", "-t", "cgroup", "-o", options, "cgroup", hierarchy.mount_point)
        else:
            run("mount", "-t", "cgroup2", "cgroup2", hierarchy.mount_point)
    Path("var-lib").mkdir(exist_ok=True)
    run("mount", "--bind", "var-lib", "/var/lib")
    run("mount", "--bind", "log", "/var/log")
    for path in ("/proc/sys/vm", "/proc/sys/kernel"):
        run("mount", "--bind", "-o", "ro", path, path)
    for name, value in KUBELET_SYSCTLS.items():
        substitute = Path("/run", name.replace("/", "."))
        substitute.write_text(f"{value}\n")
        run("mount", "--bind", substitute, f"/proc/sys/{name}")
    run("mount", "--make-rshared", "/")


def configure_network(*commands: str, prefix: Sequence[str] = ()) -> None:
    run("ip", "-batch", "-", stdin="".join(f"{line}\n" for line in commands), prefix=prefix)


def start_program(*command: str, restart_on_failure: bool = False) -> None:
    loop = ("sh", "-c", 'until "$@"; do sleep 1; done', "sh") if restart_on_failure else ()
    with Path("log", Path(command[0]).name).open("a") as log:
        subprocess.Popen([*loop, *command], stdout=log, stderr=log)


def reap_children() -> NoReturn:
    """Report that the sandbox has started, and then do the work of an init process."""
    Path("started").touch()
    while True:
        os.wait()
