"""Tests that machines of `ostraka up` can change their addresses."""

import shutil

import pytest

from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.set_up import create_cluster
from tests.functional.etcd_faults import members_at
from tests.functional.moved_machines import await_moved, move, next_address
from tests.functional.up_cluster import Objects
from tests.support.machines import (
    START_SECONDS,
    Machine,
    killed_at_the_end,
    new_machines,
    start_cluster,
)
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture
def alone(tmp_path):
    with killed_at_the_end(new_machines(tmp_path, 1)) as (made,):
        yield made


def startup_error_of(machine):
    assert machine.process.wait(START_SECONDS) in (1, 2)
    assert "Traceback" not in machine.output
    return machine.output


@pytest.mark.soak
def test_one_machine_cluster_changes_its_address(alone):
    alone.up("--machines", "1", "--scheme", "1+1").await_output("ready http://")
    objects = Objects(alone)
    move(alone, next_address(alone))
    await_moved([alone])
    objects.check([alone])


@pytest.mark.soak
def test_machines_move_one_after_the_other_despite_kills(cluster, machines):
    objects = cluster.objects
    objects.check(machines)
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
    machines[0].up()


@pytest.mark.soak
@pytest.mark.parametrize("new_addresses", ["unused", "rotated"])
def test_all_machines_move_at_once_after_a_power_cut(cluster, machines, new_addresses):
    objects = cluster.objects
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
    machines[0].up()


@pytest.mark.soak
def test_replacement_takes_a_lost_machines_name_but_a_clone_does_not(cluster, tmp_path):
    cluster.close()  # this test needs another grace period
    first, second, lost = machines = new_machines(tmp_path, 3)
    clone = Machine(tmp_path / "clone", lost.name, next_address(second))
    replacement = Machine(tmp_path / "replacement", lost.name, next_address(lost))
    with killed_at_the_end([*machines, clone, replacement]):
        start_cluster(machines, "--grace", "5")
        objects = Objects(first)
        objects.check(machines)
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


@pytest.mark.soak
def test_lost_machine_is_replaced_one_drive_at_a_time(cluster, tmp_path):
    """The move to the first new drive cannot end before the second one is added."""
    cluster.close()  # this test needs another grace period
    first, second, lost = machines = new_machines(tmp_path, 3)
    new = Machine(tmp_path / "new", "m4", next_address(lost))
    new.drives, later = new.drives[:1], new.drives[1]
    with killed_at_the_end([*machines, new]):
        start_cluster(machines, "--grace", "5")
        objects = Objects(first)
        objects.check(machines)
        token = first.invite()
        lost.kill()
        new.up("--join", token).await_output("added new drives")
        new.kill()
        new.up(f"--drive={new.drives[0]}", f"--drive={later}")
        new.await_output(f"moved to them: {later}")
        eventually(lambda: [d["state"] for d in first.admin("drive", "list")].count("out") == 2, 60)
        objects.check([first, second, new])


def test_start_at_an_address_that_the_machine_no_longer_has_is_rejected(alone):
    folder = MachineDirectory(alone.state)
    folder.create()
    # The address is reserved for documentation, so no machine has it.
    create_cluster(folder, MachineSettings(name="m1", address="192.0.2.1", drives=[]), None)
    message = startup_error_of(alone.up("--etcd-program", "none"))
    assert "does not have the address 192.0.2.1" in message
    assert "`ostraka up --address NEW_ADDRESS`" in message
