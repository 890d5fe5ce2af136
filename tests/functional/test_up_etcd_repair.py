"""`ostraka up` keeps a damaged etcd member away from clients, and replaces it from the healthy ones."""

import socket
from base64 import b64decode
from functools import partial

import pytest

from tests.functional.etcd_faults import (
    ETCD_PORT,
    await_replacement,
    await_success,
    database_of,
    etcdctl,
    flip_key,
    flip_page_header,
    status_of,
    voter_ids,
)
from tests.support.health_oracle import HealthOracle
from tests.support.machines import killed_at_the_end, new_machines, start_cluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]
KEY = "precious-object"
OBJECT = {"Bucket": "kept", "Key": KEY}


@pytest.fixture
def machines(tmp_path):
    """A running cluster with one object, which every member has written to its database file."""
    with killed_at_the_end(new_machines(tmp_path, 3)) as made:
        start_cluster(made, "--scheme", "2+2")
        s3 = clients(made)[0]
        s3.create_bucket(Bucket="kept")
        s3.put_object(**OBJECT, Body=b"first")
        eventually(lambda: all(KEY.encode() in database_of(m).read_bytes() for m in made), 30)
        yield made


def clients(machines):
    return [machine.client(machines[0].state / "credentials.json") for machine in machines]


def compact(machine):
    """Compact as a keeper does every 30 seconds. etcd's initial check skips members with other compactions."""
    eventually(lambda: etcdctl(machine, "put", "any", "value"), 30)
    revision = etcdctl(machine, "get", "any")["header"]["revision"]
    etcdctl(machine, "compact", str(revision))


def watch_replacement(machines, victim, former_ids):
    """Until the victim is replaced, its member never denies that the object exists, and no gateway does."""
    gateways = clients(machines)

    def is_replaced():
        found = etcdctl(victim, "get", "o/", "--prefix", "--keys-only", "--dial-timeout=1s")
        assert found is None or KEY.encode() in b"".join(
            b64decode(kv["key"]) for kv in found["kvs"]
        )
        assert 404 not in [status_of(s3.head_object, **OBJECT) for s3 in gateways]
        return found is not None and voter_ids(victim) not in ({}, former_ids)

    eventually(is_replaced, 120)
    await_replacement(victim, former_ids)
    HealthOracle.of_machine(victim, machines[0].state / "credentials.json").check()


def assert_overwrites_last(machines):
    gateways = clients(machines)
    for number, writer in enumerate(gateways):
        body = b"overwrite %d" % number
        await_success(writer.put_object, 60, **OBJECT, Body=body)
        for reader in gateways:
            await_success(reader.head_object, 60, **OBJECT)
            assert reader.get_object(**OBJECT)["Body"].read() == body
    assert not etcdctl(machines[0], "alarm", "list").get("alarms")


@pytest.mark.soak
@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_member_with_a_flipped_key_never_serves_and_is_replaced(machines, is_compacted):
    victim, ids = machines[2], voter_ids(machines[0])
    victim.kill()
    flip_key(victim, KEY.encode())
    if is_compacted:
        compact(machines[0])
    victim.up()
    watch_replacement(machines, victim, ids)
    assert "replacing etcd member m3" in victim.output
    assert len(list((victim.state / "etcd").glob("removed-*"))) == 1
    assert_overwrites_last(machines)
    assert "stacktrace" not in machines[0].output + machines[1].output
    assert "failed to update storage version" not in victim.output


@pytest.mark.soak
def test_a_damaged_member_that_starts_first_does_not_lock_the_others_out(machines):
    victim, ids = machines[0], voter_ids(machines[0])
    compact(victim)
    for machine in machines:
        machine.kill()
    flip_key(victim, KEY.encode())
    victim.up()
    # With one healthy member against the damaged one, nobody can tell which is right.
    machines[1].up().await_output("no majority agrees")
    assert etcdctl(victim, "get", "any") is None
    machines[2].up()
    watch_replacement(machines, victim, ids)
    assert_overwrites_last(machines)


@pytest.mark.soak
def test_a_member_that_panics_is_replaced_despite_a_kill_in_between(machines):
    victim, ids = machines[1], voter_ids(machines[0])
    victim.kill()
    flip_page_header(victim, KEY.encode())
    victim.up().await_output("it keeps crashing")
    eventually(lambda: len(voter_ids(machines[0])) == 2, 60)
    victim.kill()
    victim.up()
    watch_replacement(machines, victim, ids)
    assert_overwrites_last(machines)


@pytest.mark.soak
def test_damage_under_a_running_leader_is_repaired_and_the_alarm_cleared(machines):
    """etcd's periodic check blames a follower when the leader is the damaged member."""
    ids = voter_ids(machines[0])
    for machine in machines:
        machine.kill()
        machine.up(constants={"ops.machine.etcd.runner.CORRUPTION_CHECK_SECONDS": 3})
        machine.await_output("ready http://")
        eventually(partial(voter_ids, machine), 60)
    leader = etcdctl(machines[0], "endpoint", "status")[0]["Status"]["leader"]
    (victim,) = [machine for machine in machines if ids[machine.name] == leader]
    flip_key(victim, KEY.encode())
    await_replacement(victim, ids)
    eventually(lambda: any("CORRUPT alarm is cleared" in m.output for m in machines), 60)
    assert_overwrites_last(machines)


@pytest.mark.soak
def test_a_member_whose_port_is_taken_keeps_its_data(machines):
    victim, ids = machines[2], voter_ids(machines[0])
    victim.kill()
    with socket.create_server((victim.address, ETCD_PORT + 1)):
        victim.up()
        eventually(lambda: victim.output.count("etcd ended with status") >= 6, 90)
    eventually(lambda: voter_ids(victim) == ids, 60)
    assert not list((victim.state / "etcd").glob("removed-*"))
