"""Runs a real etcd for tests, with one or more members that can be killed."""

import os
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Sequence
from pathlib import Path

from tests.support.local_cluster import etcd_binary, free_ports
from tests.support.signals import suspend

START_SECONDS = 30.0


class EtcdMember:
    """One etcd process. Its data directory survives restarts."""

    def __init__(self, name: str, folder: Path, client_port: int, peer_port: int) -> None:
        self.name = name
        self.client_port = client_port
        self.peer_url = f"http://127.0.0.1:{peer_port}"
        self.metrics_port = 0
        self.log = folder / f"{name}.log"
        self.data = folder / name
        self.process: subprocess.Popen[bytes] | None = None
        self._command: list[str] = []

    def start(self, arguments: Sequence[str] = ()) -> None:
        """Start the member. Without arguments, restart it with the previous ones."""
        binary = etcd_binary()
        if arguments:
            self._command = [binary, *arguments]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self._command, stdout=log, stderr=log, cwd=self.log.parent
            )

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def pause(self) -> None:
        """Suspend the process with SIGSTOP, so that it stops responding."""
        assert self.process is not None
        suspend(self.process.pid)

    def resume(self) -> None:
        assert self.process is not None
        self.process.send_signal(signal.SIGCONT)

    def healthy(self) -> bool:
        """Return whether the member responds and knows a leader."""
        try:
            with urllib.request.urlopen(
                f"http://127.0.0.1:{self.metrics_port}/health", timeout=1
            ) as response:
                return b'"true"' in response.read()
        except OSError:
            return False

    def wait_healthy(self) -> None:
        """Wait until the member is healthy, or fail with the end of its log."""
        until = time.monotonic() + START_SECONDS
        while not self.healthy():
            ended = self.process is None or self.process.poll() is not None
            if ended or time.monotonic() > until:
                raise AssertionError(f"etcd is not healthy:\n{self.log.read_text()[-3000:]}")
            time.sleep(0.02)

    def cpu_seconds(self) -> float:
        assert self.process is not None
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class EtcdCluster:
    """A running etcd cluster. `tls` is a directory with ca.pem, server.pem and server.key."""

    def __init__(
        self,
        size: int = 1,
        *,
        tls: Path | None = None,
        fsync: bool = False,
        arguments: Sequence[str] = (),
    ) -> None:
        self._temporary = tempfile.TemporaryDirectory(prefix="etcd")
        folder = Path(self._temporary.name)
        ports = free_ports(3 * size)
        self.members = [
            EtcdMember(f"m{i}", folder, ports[3 * i], ports[3 * i + 1]) for i in range(size)
        ]
        self._scheme = "https" if tls else "http"
        peers = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        for i, member in enumerate(self.members):
            member.metrics_port = ports[3 * i + 2]
            url = self.url(member)
            command = ["--name", member.name, "--data-dir", str(member.data)]
            command += ["--listen-client-urls", url, "--advertise-client-urls", url]
            command += ["--listen-peer-urls", member.peer_url]
            command += ["--initial-advertise-peer-urls", member.peer_url]
            command += ["--initial-cluster", peers, "--initial-cluster-token", folder.name]
            command += ["--listen-metrics-urls", f"http://127.0.0.1:{member.metrics_port}"]
            command += ["--log-level", "warn"]
            if not fsync:
                command += ["--unsafe-no-fsync"]
            if tls:
                command += ["--cert-file", str(tls / "server.pem")]
                command += ["--key-file", str(tls / "server.key")]
                command += ["--trusted-ca-file", str(tls / "ca.pem"), "--client-cert-auth"]
            member.start([*command, *arguments])
        for member in self.members:
            member.wait_healthy()

    def url(self, member: EtcdMember) -> str:
        """Return the client URL of a member."""
        return f"{self._scheme}://127.0.0.1:{member.client_port}"

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(self.url(member) for member in self.members)

    def close(self) -> None:
        """Kill all members and delete their data."""
        for member in self.members:
            member.kill()
        self._temporary.cleanup()
