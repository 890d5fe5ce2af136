"""Starts, enters and stops a one-node Kubernetes cluster that leaves this machine's settings alone.

The cluster has its own network, mount, PID, IPC, UTS and cgroup namespaces and no route to the
outside. Its cgroups are children of the caller's, so the caller's limits apply to it.
"""

import errno
import os
import shutil
import signal
import subprocess
import sys
import threading
from functools import partial
from pathlib import Path

from tests.kube.images import OfflineBuilder
from tests.kube.private_node import NODE_NAME, STATE, cgroup_hierarchies
from tests.kube.programs import (
    REPOSITORY,
    SEARCH_PATH,
    CommandFailed,
    Unavailable,
    cache_lock,
    install_kubernetes,
    log,
    require_etcd,
    require_root_and_debian_packages,
    run,
)
from tests.support.waiting import eventually

NODE_MODULE = "tests.kube.private_node"
CPU_SHARES = 65536
"""The weight of 64 processes. On a busy machine, starved pods would fail their probes."""


def prepare() -> None:
    """Install what the cluster needs, or raise Unavailable."""
    if not Path("/sys/fs/cgroup/cpu/cpu.shares").exists():
        raise Unavailable(
            "The private cluster needs Linux with cgroup v1. "
            "Start a cluster with kind or k3s, and name it with CONTEXT=NAME."
        )
    require_root_and_debian_packages()
    try:
        run("unshare", "--mount", "--net", "--pid", "--cgroup", "--fork", "true")
    except CommandFailed as error:
        raise Unavailable(f"The private cluster needs to create namespaces: {error}") from error
    require_etcd()
    install_kubernetes()


def first_process() -> int | None:
    """Return the ID of the cluster's first process, or None if the cluster is not running."""
    try:
        parent = int((STATE / "pid").read_text())
        if NODE_MODULE not in Path(f"/proc/{parent}/cmdline").read_text():
            return None
        return int(Path(f"/proc/{parent}/task/{parent}/children").read_text())
    except (FileNotFoundError, ProcessLookupError, ValueError):
        return None


def enter() -> list[str]:
    """Return the prefix that runs a command in the cluster, where service names resolve."""
    pid = first_process()
    if pid is None:
        raise Unavailable("The private cluster is not running. Run: python -m tests.kube up")
    return [
        *_join_cgroups(),
        "nsenter", f"--target={pid}", "--mount", "--net", "--pid", "--uts", "--ipc", "--cgroup",
        "env", f"--chdir={Path.cwd()}", f"PATH={SEARCH_PATH}", f"HOME={STATE / 'home'}",
        f"KUBECONFIG={STATE / 'kubeconfig'}", "AWS_EC2_METADATA_DISABLED=true",
    ]  # fmt: skip


def start() -> bool:
    """Start the cluster unless it is running, and return whether it was started."""
    with cache_lock("cluster"):
        if first_process() is not None:
            return False
        pause = OfflineBuilder().pause()
        _delete_state()
        log(f"starting the private cluster; its logs are in {STATE / 'log'}")
        (STATE / "log").mkdir(parents=True)
        STATE.chmod(0o700)
        _create_cgroups()
        with (STATE / "log/node").open("w") as output:
            process = subprocess.Popen(
                [
                    *_join_cgroups(),
                    "unshare", "--mount", "--net", "--pid", "--uts", "--ipc", "--cgroup",
                    "--fork", "--kill-child", "--mount-proc",
                    sys.executable, "-u", "-m", NODE_MODULE, str(pause), require_etcd(),
                ],
                cwd=REPOSITORY,
                env={**os.environ, "PATH": SEARCH_PATH},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )  # fmt: skip
        # The cluster outlives this function. The thread collects its exit status when it stops.
        threading.Thread(target=process.wait, daemon=True).start()
        (STATE / "pid").write_text(str(process.pid))
        try:
            eventually(lambda: (STATE / "started").exists() or process.poll() is not None, 600)
            assert process.poll() is None, (STATE / "log/node").read_text()
            run(*enter(), "ctr", "--namespace=k8s.io", "images", "import", pause.archive)
            for condition in ("create", "condition=Ready"):
                run(*enter(), "kubectl", "wait", f"--for={condition}", f"node/{NODE_NAME}",
                    "--timeout=100s")  # fmt: skip
        except BaseException:
            _kill()
            raise
        return True


def stop() -> None:
    """Stop the cluster and delete its state. Tools and images stay cached."""
    with cache_lock("cluster"):
        _delete_state()


def _kill() -> None:
    # When the first process ends, the kernel ends the others and removes their mounts and links.
    if pid := first_process():
        os.kill(pid, signal.SIGKILL)
        eventually(lambda: not Path(f"/proc/{pid}").exists(), 120, "the cluster did not stop")
    for cgroup in _cgroups():
        for directory, _, _ in os.walk(cgroup, topdown=False):
            # `unshare` is outside the PID namespace, and exits only after the first process.
            eventually(partial(_try_remove_cgroup, directory), 60, f"{directory} is still in use")


def _try_remove_cgroup(directory: str) -> bool:
    try:
        Path(directory).rmdir()
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    return True


def _delete_state() -> None:
    _kill()
    if STATE.exists():
        shutil.rmtree(STATE)


def _cgroups() -> list[str]:
    record = STATE / "cgroups"
    return record.read_text().splitlines() if record.exists() else []


def _create_cgroups() -> None:
    for hierarchy in cgroup_hierarchies():
        if not (hierarchy.mount_point / "cgroup.procs").exists():
            continue
        parent = hierarchy.mount_point / hierarchy.own_cgroup.lstrip("/")
        cgroup = parent / f"ostraka-kube-{os.getpid()}"
        cgroup.mkdir()
        with (STATE / "cgroups").open("a") as record:
            print(cgroup, file=record)
        if (cgroup / "cpu.shares").exists():
            (cgroup / "cpu.shares").write_text(str(CPU_SHARES))
        for name in ("cpuset.cpus", "cpuset.mems"):
            if (cgroup / name).exists():
                (cgroup / name).write_text((parent / name).read_text())


def _join_cgroups() -> list[str]:
    script = 'while read -r cgroup; do echo $$ >"$cgroup/cgroup.procs"; done <"$0" && exec "$@"'
    return ["sh", "-ec", script, str(STATE / "cgroups")]
