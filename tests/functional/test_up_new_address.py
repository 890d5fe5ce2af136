"""Tests that machines of `ostraka up` can change their addresses."""

import contextlib
import shutil
from functools import partial

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.set_up import create_cluster
from tests.functional.etcd_faults import members_at
from tests.support.health_oracle import HealthOracle
from tests.support.machines import (
    START_SECONDS,
    Machine,
    killed_at_the_end,
    new_machines,
    start_cluster,
)
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.fixture
def machines(tmp_path):
    with killed_at_the_end(new_machines(tmp_path, 3)) as made:
        yield made


class Objects:
    """Writes objects through the gateways and checks that every gateway returns all of them."""

    def __init__(self, first):
        shutil.copy(first.state / "credentials.json", first.folder)
        self.credentials = first.folder / "credentials.json"
        self.bodies = {}
        first.client(self.credentials).create_bucket(Bucket="kept")

    def write(self, machine):
        key = str(len(self.bodies))
        body = key.encode() * 100_000
        machine.client(self.credentials).put_object(Bucket="kept", Key=key, Body=body)
        self.bodies[key] = body

    def check(self, machines):
        def serves(machine):
            with contextlib.suppress(BotoCoreError, ClientError):
                self.write(machine)
                client = machine.client(self.credentials)
                for key, body in self.bodies.items():
                    assert client.get_object(Bucket="kept", Key=key)["Body"].read() == body
                return True
            return False

        for machine in machines:
            eventually(partial(serves, machine), START_SECONDS)
        HealthOracle.of_machine(machines[0], self.credentials).check()


def next_address(machine):
    network, _, host = machine.address.rpartition(".")
    return f"{network}.{int(host) + 10}"


def move(machine, address, *options):
    machine.kill()
    machine.address = address
    return machine.up("--address", address, *options)


def await_moved(machines):
    """Wait until etcd's member list and every machine's endpoint list hold exactly the current addresses."""
    expected = {machine.name: machine.address for machine in machines}

    def host_of(url):
        return url.removeprefix("https://").rpartition(":")[0]

    def has_followed(machine):
        members = {m.name: host_of(m.peer_urls[0]) for m in members_at(machine) if not m.learner}
        endpoints = (machine.state / "etcd.members").read_text().split()
        return members == expected and {*map(host_of, endpoints)} == {*expected.values()}

    for machine in machines:
        machine.await_output(f"ready http://{machine.address}:")
    eventually(lambda: all(map(has_followed, machines)), START_SECONDS)


def startup_error_of(machine):
    assert machine.process.wait(START_SECONDS) in (1, 2)
    assert "Traceback" not in machine.output
    return machine.output


@pytest.mark.soak
def test_one_machine_cluster_changes_its_address(machines):
    alone = machines[0]
    alone.up("--machines", "1", "--scheme", "1+1").await_output("ready http://")
    objects = Objects(alone)
    objects.write(alone)
    move(alone, next_address(alone))
    await_moved([alone])
    objects.check([alone])


@pytest.mark.soak
def test_machines_move_one_after_the_other_despite_kills(machines):
    start_cluster(machines)
    objects = Objects(machines[0])
    member_ids = {member.id for member in members_at(machines[0])}
    for machine in machines:
        objects.check(machines)
        move(machine, next_address(machine))
        if machine is machines[1]:  # killed as soon as the new address is stored
            machine.await_output(f"at {machine.address}")
            machine.kill()
            machine.up()
        await_moved(machines)
    objects.check(machines)
    assert {member.id for member in members_at(machines[0])} == member_ids
    eventually(lambda: machines[0].admin("status")["state"] == "ok", 120)
    machines[0].kill()
    objects.check(machines[1:])


@pytest.mark.soak
@pytest.mark.parametrize("new_addresses", ["unused", "rotated"])
def test_all_machines_move_at_once_after_a_power_cut(machines, new_addresses):
    start_cluster(machines)
    objects = Objects(machines[0])
    objects.check(machines)
    for machine in machines:
        machine.kill()
    addresses = [next_address(machine) for machine in machines]
    if new_addresses == "rotated":
        addresses = [machine.address for machine in (*machines[1:], machines[0])]

    settings = (machines[0].state / "machine.json").read_bytes()
    message = startup_error_of(move(machines[0], addresses[0]))
    assert "no quorum" in message
    assert "--peer NEW_ADDRESS" in message
    assert (machines[0].state / "machine.json").read_bytes() == settings

    peers = [word for address in addresses for word in ("--peer", address)]
    for machine, address in zip(machines, addresses, strict=True):
        move(machine, address, *peers)
    await_moved(machines)
    objects.check(machines)
    machines[0].kill()
    objects.check(machines[1:])


@pytest.mark.soak
def test_replacement_takes_a_lost_machines_name_but_a_clone_does_not(machines, tmp_path):
    first, second, lost = machines
    start_cluster(machines, "--grace", "5")
    objects = Objects(first)
    objects.check(machines)
    clone = Machine(tmp_path / "clone", lost.name, next_address(second))
    replacement = Machine(tmp_path / "replacement", lost.name, next_address(lost))
    with killed_at_the_end([clone, replacement]):
        shutil.copytree(lost.state, clone.state, ignore=shutil.ignore_patterns("*.tmp"))
        assert "is still running at" in startup_error_of(move(clone, clone.address))
        token = first.invite()
        assert "choose another --name" in startup_error_of(replacement.up("--join", token))

        lost.kill()

        def has_joined():
            if replacement.process and replacement.process.poll() is not None:
                replacement.up("--join", token)
            return "ready http://" in replacement.output

        eventually(has_joined, 120)
        await_moved([first, second, replacement])
        objects.check([first, second, replacement])

        lost.up().await_output(f"at {replacement.address}, has taken the name m3")
        await_moved([first, second, replacement])


def test_start_at_an_address_that_the_machine_no_longer_has_is_rejected(machines):
    machine = machines[0]
    folder = MachineDirectory(machine.state)
    folder.create()
    # The address is reserved for documentation, so no machine has it.
    create_cluster(folder, MachineSettings(name="m1", address="192.0.2.1", drives=[]), None)
    message = startup_error_of(machine.up("--etcd-program", "none"))
    assert "does not have the address 192.0.2.1" in message
    assert "`ostraka up --address NEW_ADDRESS`" in message
