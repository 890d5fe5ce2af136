"""`ostraka up` keeps a damaged etcd member away from clients, and replaces it from the healthy ones."""

import shutil
import socket
from base64 import b64decode
from contextlib import closing
from functools import partial

import pytest

from tests.functional.etcd_faults import (
    ETCD_PORT,
    FREQUENT_CORRUPTION_CHECKS,
    await_in_database,
    await_replacement,
    await_success,
    database_of,
    etcdctl,
    flip_key,
    flip_page_header,
    status_of,
    voter_ids,
)
from tests.functional.up_cluster import BUCKET, SharedCluster
from tests.support.health_oracle import HealthOracle
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(600)
KEY = "precious-object"
OBJECT = {"Bucket": BUCKET, "Key": KEY}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    constants = {"ops.machine.etcd.maintenance.REPORT_AFTER_SECONDS": 1}
    with closing(SharedCluster(tmp_path_factory, constants)) as shared:
        yield shared


@pytest.fixture
def lent(cluster, request):
    yield from cluster.lend(request)


@pytest.fixture
def machines(lent):
    """A running cluster with the object, which every member has written to its database file."""
    await_success(clients(lent)[0].put_object, 120, **OBJECT, Body=b"first")
    for machine in lent:
        await_in_database(machine, KEY.encode())
    eventually(lambda: all(len(voter_ids(machine)) == 3 for machine in lent), 120)
    return lent


def clients(machines):
    return [machine.client(machines[0].state / "credentials.json") for machine in machines]


def compact(machine):
    """Compact as a keeper does. etcd's initial check skips members with other compactions."""

    def is_compacted():
        found = etcdctl(machine, "put", "any", "value")
        return found and etcdctl(machine, "compact", str(found["header"]["revision"])) is not None

    eventually(is_compacted, 120)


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


@pytest.mark.parametrize(
    "is_compacted",
    [pytest.param(False, marks=pytest.mark.soak), pytest.param(True, marks=pytest.mark.faults)],
)
def test_a_member_with_a_flipped_key_never_serves_and_is_replaced(cluster, machines, is_compacted):
    victim, ids = machines[2], voter_ids(machines[0])
    marks = [len(machine.output) for machine in machines]
    victim.kill()
    flip_key(victim, KEY.encode())
    if is_compacted:
        compact(machines[0])
    victim.up()
    watch_replacement(machines, victim, ids)
    assert "replacing etcd member m3" in victim.output
    assert len(list((victim.state / "etcd").glob("removed-*"))) == 1
    assert_overwrites_last(machines)
    cluster.objects.check([victim])
    lines = (machines[0].output[marks[0] :] + machines[1].output[marks[1] :]).splitlines()
    # etcd also logs an error for a read that was running when the kill ended its client.
    assert [each for each in lines if "stacktrace" in each and "context canceled" not in each] == []
    assert "failed to update storage version" not in victim.output


@pytest.mark.faults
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
    ids = voter_ids(machines[0])
    for machine in machines:
        machine.kill()
        machine.up(constants=FREQUENT_CORRUPTION_CHECKS)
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
    archived = list((victim.state / "etcd").glob("removed-*"))
    victim.kill()
    with socket.create_server((victim.address, ETCD_PORT + 1)):
        victim.up()
        eventually(lambda: victim.output.count("etcd ended with status") >= 6, 90)
    eventually(lambda: voter_ids(victim) == ids, 60)
    assert list((victim.state / "etcd").glob("removed-*")) == archived


@pytest.mark.faults
def test_a_new_member_does_not_copy_a_damaged_leader(cluster, machines):
    """The copy would outvote the only healthy member."""
    ids = voter_ids(machines[0])
    leader = etcdctl(machines[0], "endpoint", "status")[0]["Status"]["leader"]
    damaged, healthy, emptied = sorted(machines, key=lambda machine: ids[machine.name] != leader)
    emptied.kill()
    shutil.rmtree(emptied.state / "etcd" / "member")
    flip_key(damaged, KEY.encode())
    emptied.up()

    def has_alarm():
        return bool((etcdctl(healthy, "alarm", "list") or {}).get("alarms"))

    eventually(lambda: has_alarm() or database_of(emptied).exists(), 120)
    assert not database_of(emptied).exists()

    for machine in machines:
        machine.kill()
    healthy.up("--alone")
    eventually(lambda: etcdctl(healthy, "put", "any", "value"), 120)
    found = etcdctl(healthy, "get", "o/", "--prefix", "--keys-only")
    assert any(KEY.encode() in b64decode(kv["key"]) for kv in found["kvs"])
    cluster.close()
