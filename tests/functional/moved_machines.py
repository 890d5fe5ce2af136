"""Gives machines of `ostraka up` new addresses."""

from tests.functional.etcd_faults import members_at
from tests.support.machines import START_SECONDS
from tests.support.waiting import eventually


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
