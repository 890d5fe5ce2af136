"""The local cluster harness: free ports, and members that fail to start."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import local_cluster
from tests.support.local_cluster import ClusterFailed, Member, free_ports


def test_free_ports_are_none_that_a_connection_could_take() -> None:
    first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    assert free_ports(0) == []
    found = free_ports(20)
    assert len(set(found)) == 20
    assert max(found) < first
    for port in found:
        socket.create_server(("127.0.0.1", port)).close()


def test_free_ports_are_unique_across_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Between a call and its process' first listening, and while that is down, the port looks free."""
    monkeypatch.setattr(local_cluster, "_PORTS", range(10_000, 10_100))
    program = "import sys; from tests.support import local_cluster as it; it._PORTS = range(10_000, 10_100)\n"
    program += "print(*it.free_ports(20), flush=True); sys.stdin.read()"
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None
        theirs = {int(port) for port in other.stdout.readline().split()}
        ours = [*free_ports(10), *free_ports(10)]
        assert len(theirs) == 20
        assert len(theirs.union(ours)) == 40
        with pytest.raises(ClusterFailed, match="no port is free"):
            free_ports(61)
        other.communicate()


def test_a_member_that_ends_is_not_taken_for_a_ready_one(tmp_path: Path) -> None:
    command = (sys.executable, "-c", "print('address already in use'); raise SystemExit(1)")
    member = Member("node1", "node", command, tmp_path / "log", dict(os.environ))
    member.start()
    with pytest.raises(ClusterFailed, match="node1 is not ready:\naddress already in use"):
        member.await_output("ready ", 30)
