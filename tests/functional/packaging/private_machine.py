"""A disposable view of this machine, in which root can install packages and run services."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.functional.namespaces import enter_network
from tests.support.checkout import ROOT

# An empty /run hides the host's systemd, so maintainer scripts cannot reach any service.
_SET_UP = """
layers=$1 checkout=$2
ip link set lo up
mount -t tmpfs tmpfs "$checkout"
for name in etc opt usr var; do
    mkdir -p "$layers/$name" "$layers/$name.work"
    mount -t overlay overlay "/$name" \\
        -o "lowerdir=/$name,upperdir=$layers/$name,workdir=$layers/$name.work"
done
for name in mnt run srv; do
    mount -t tmpfs -o mode=755 tmpfs "/$name"
done
echo ready
read -r _
"""


class PrivateMachine:
    """Runs commands in the mount namespace of a process."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        path = "PATH=/usr/sbin:/usr/bin:/sbin:/bin"
        self.launcher = ("nsenter", f"--target={pid}", "--mount", "env", "-i", path)

    def path(self, name: str | Path) -> Path:
        """Return the path under which the test sees a file. Absolute links lead to the host."""
        return Path(f"/proc/{self._pid}/root{name}")

    def run(self, *command: str | Path) -> str:
        """Run a command as root, assert that it succeeds, and return its output."""
        done = subprocess.run(
            [*self.launcher, *command], capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr


@contextlib.contextmanager
def private_machine(layers: Path) -> Iterator[PrivateMachine]:
    """Create a machine that writes its changes to `layers`, and that cannot see the checkout.

    Its network has only loopback, and the calling thread is in that network during the block.
    """
    unshare = ["unshare", "--mount", "--propagation=private", "--net"]
    command = [*unshare, "sh", "-ec", _SET_UP, "sh", str(layers), str(ROOT)]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd="/") as holder,
        Path("/proc/thread-self/ns/net").open("rb") as host_network,
    ):
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"ready\n", "the namespaces could not be set up"
        with Path(f"/proc/{holder.pid}/ns/net").open("rb") as network:
            enter_network(network)
        try:
            yield PrivateMachine(holder.pid)
        finally:
            enter_network(host_network)
