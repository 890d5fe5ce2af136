"""Checking that the other machines are down before a machine continues without them."""

import socket
from collections.abc import Iterator

import pytest

from ops.config.cluster_ports import PORTS, machine_addresses
from ops.errors import OperationFailed
from ops.machine.peers import OfflineMachines, require_stopped
from placement.membership.records import MachineRecord
from placement.runtime.clock import SystemClock
from tests.support.local_cluster import free_ports


@pytest.fixture
def listening() -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


def test_peers_are_identified_by_their_first_port() -> None:
    def machine(name: str, url: str) -> MachineRecord:
        return MachineRecord(name=name, address="any", drives=1, etcd_peer_url=url)

    machines = [
        machine("m3", "https://[fd00::3]:9205"),
        machine("m1", "https://10.0.0.1:9105"),
        machine("m2", "https://m2.example:9105"),
    ]
    known = machine_addresses(machines, exclude="m1")
    assert known == {"m2": "m2.example:9100", "m3": "[fd00::3]:9200"}


def test_machine_is_lost_after_the_grace_period() -> None:
    now = 100.0
    clock = SystemClock()
    clock.monotonic = lambda: now
    absences = OfflineMachines(clock, 10)
    assert absences.find_lost(["m1", "m2"], ["m1"]) == set()
    now += 11
    assert absences.find_lost(["m1", "m2", "m3"], []) == {"m1", "m2"}
    assert absences.find_lost(["m1", "m2", "m3"], ["m2"]) == {"m1"}


def test_unobserved_time_does_not_count_toward_the_grace_period() -> None:
    now = 100.0
    clock = SystemClock()
    clock.monotonic = lambda: now
    absences = OfflineMachines(clock, 10)
    assert absences.find_lost(["m1", "m2"], ["m1", "m2"]) == set()
    now += 1000
    assert absences.find_lost(["m1", "m2"], ["m1"]) == set()
    now += 11
    assert absences.find_lost(["m1", "m2"], ["m1"]) == {"m2"}


def test_machine_is_running_while_any_of_its_ports_responds(listening: int) -> None:
    (free,) = free_ports(1)
    for place in (0, len(PORTS) - 1):
        machines = {"m2": f"127.0.0.2:{free}", "m3": f"127.0.0.1:{listening - place}"}
        with pytest.raises(OperationFailed) as refused:
            require_stopped(machines, "start this one")
        assert str(refused.value) == f"m3 ({machines['m3']}) still runs: start this one"
    require_stopped({"m2": f"127.0.0.2:{free}"}, "")


def test_many_running_machines_are_reported_in_one_line(listening: int) -> None:
    address = f"127.0.0.1:{listening}"
    with pytest.raises(OperationFailed, match=r"m5 \(\S+\) and 2 more still run: stop them"):
        require_stopped({f"m{number}": address for number in range(1, 8)}, "stop them")
