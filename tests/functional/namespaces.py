"""Simulates machines as network namespaces on one bridge, each with its own host name and
address.
"""

import ctypes
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO

NETWORK = "10.77.0"
_CLONE_NEWNET = 0x4000_0000
_NO_DEVICE = "02:00:00:00:00:00"


def are_possible() -> bool:
    """Return whether namespaces can be created, which requires root and iproute2."""
    return os.geteuid() == 0 and shutil.which("ip") is not None


def enter_network(namespace: BinaryIO) -> None:
    """Move this thread to the network namespace that an open file stands for."""
    if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), f"cannot enter the namespace {namespace.name}")


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True, text=True)


class Namespaces:
    """An isolated network of namespaces, created by the constructor and removed by `close`."""

    def __init__(self, count: int) -> None:
        self._hub = f"ostraka-{os.getpid()}"
        self._names = [f"{self._hub}-{number}" for number in range(1, count + 1)]
        _ip("netns", "add", self._hub)
        self._in(self._hub, "link", "add", "bridge", "type", "bridge")
        self._in(self._hub, "addr", "add", f"{NETWORK}.254/24", "dev", "bridge")
        for device in ("lo", "bridge"):
            self._in(self._hub, "link", "set", device, "up")
        for number, name in enumerate(self._names, 1):
            _ip("netns", "add", name)
            port = f"port{number}"
            self._in(self._hub, "link", "add", port, "type", "veth", "peer", "eth0", "netns", name)
            self._in(self._hub, "link", "set", port, "master", "bridge", "up")
            self._in(name, "addr", "add", f"{NETWORK}.{number}/24", "dev", "eth0")
            for device in ("lo", "eth0"):
                self._in(name, "link", "set", device, "up")

    @staticmethod
    def _in(name: str, *words: str) -> None:
        _ip("-n", name, *words)

    @staticmethod
    def address(number: int) -> str:
        """Return the address of a machine, or of the bridge's host if `number` is 0."""
        return f"{NETWORK}.{number or 254}"

    def _name(self, number: int) -> str:
        return self._names[number - 1] if number else self._hub

    def command(self, number: int, command: Sequence[str]) -> list[str]:
        """Wrap a command so that it runs in a machine's network."""
        return ["ip", "netns", "exec", self._name(number), *command]

    def enter(self) -> None:
        """Move this thread, and the threads that it starts later, to the bridge's host."""
        with Path("/run/netns", self._hub).open("rb") as file:
            enter_network(file)

    def cut(self, first: int, second: int) -> None:
        """Silently drop all packets between two machines, by sending them to no device."""
        self._set_neighbors("replace", first, second, "lladdr", _NO_DEVICE, "nud", "permanent")

    def reconnect(self, first: int, second: int) -> None:
        """Undo `cut`."""
        self._set_neighbors("del", first, second)

    def limit_link(self, number: int, rate: str) -> None:
        """Limit a machine's link in both directions, to a rate such as `10mbit`."""
        limit = ["root", "tbf", "rate", rate, "burst", "64kb", "latency", "50ms"]
        for name, device in ((self._name(number), "eth0"), (self._hub, f"port{number}")):
            subprocess.run(
                ["tc", "-n", name, "qdisc", "replace", "dev", device, *limit], check=True
            )

    def _set_neighbors(self, verb: str, first: int, second: int, *words: str) -> None:
        for here, there in ((first, second), (second, first)):
            device = "eth0" if here else "bridge"
            self._in(self._name(here), "neigh", verb, self.address(there), "dev", device, *words)

    def start(self, number: int, command: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
        """Run a command on a machine, or on the bridge's host if `number` is 0. Killing the process
        also kills its children.
        """
        with log.open("ab") as output:
            return subprocess.Popen(
                [
                    "ip", "netns", "exec", self._name(number), "unshare", "--uts",
                    "sh", "-c", f'hostname m{number}; exec "$@"', "sh", *command,
                ],
                stdout=output, stderr=output, start_new_session=True,
            )  # fmt: skip

    def close(self) -> None:
        """Remove the namespaces. Their processes must have exited."""
        for name in (*self._names, self._hub):
            subprocess.run(["ip", "netns", "del", name], check=False, capture_output=True)
