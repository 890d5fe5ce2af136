"""Verifies what status claims, by removing as many drives as it says can fail and by running the
commands that it recommends.
"""

import asyncio
import random
import shutil

import msgspec
import pytest

from ops.health.problems import Code
from ops.health.result import State
from ops.store.metadata_age import hold_deletion
from tests.support import health_oracle
from tests.support.cluster_clients import client_of, run_as_member
from tests.support.health_oracle import HealthOracle, taken_away
from tests.support.local_cluster import LocalCluster
from tests.support.machines import killed_at_the_end, new_machines, start_cluster
from tests.support.store_process import StoreProcess

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


def fill(s3, count):
    s3.create_bucket(Bucket="kept")
    for number in range(count):
        body = random.Random(number).randbytes((100, 20_000, 20_000, 600_000)[number % 4])
        s3.put_object(Bucket="kept", Key=str(number), Body=body)
    s3.close()


def is_ok(health):
    return health.state is State.OK


@pytest.fixture
def start(tmp_path):
    stores = []

    def start_filled(*options, objects=8):
        stores.append(StoreProcess(tmp_path / "data", ("--workers", "1", *options)))
        fill(stores[-1].start().client(), objects)
        return stores[-1], HealthOracle.of_store(stores[-1])

    yield start_filled
    for store in stores:
        store.kill()


def restart_of(store):
    return lambda: (store.kill(), store.start())


def test_serve_survives_the_claimed_losses_and_admits_one_more(start, monkeypatch):
    store, oracle = start("--drives", "3")
    drives = sorted(store.directory.glob("drive?"))
    honest = oracle.check(is_ok)
    assert oracle.check_tolerance(drives, restart_of(store), random.Random(1)) == 1
    with taken_away(drives[:2]):
        oracle.check(lambda health: not health.reads_work and not health.writes_work)

        # The oracle must be able to fail. Reads may succeed, if the last drive has the sampled copies.
        monkeypatch.setattr(health_oracle, "SETTLE_SECONDS", 0)
        monkeypatch.setattr(health_oracle, "health_in", lambda _: honest)
        with pytest.raises(AssertionError, match=r"state is ok.*writes are said"):
            oracle.check()


@pytest.mark.soak
def test_a_claim_of_too_much_tolerance_is_noticed(start, monkeypatch):
    store, oracle = start("--drives", "3")
    honest = oracle.check(is_ok)
    boast = msgspec.structs.replace(honest.tolerance, drives=2)
    monkeypatch.setattr(health_oracle, "SETTLE_SECONDS", 0)
    monkeypatch.setattr(
        health_oracle, "health_in", lambda _: msgspec.structs.replace(honest, tolerance=boast)
    )
    drives = sorted(store.directory.glob("drive?"))
    with pytest.raises(AssertionError, match="are said to work"):
        oracle.check_tolerance(drives, restart_of(store), random.Random(1))


@pytest.mark.soak
@pytest.mark.parametrize("count", [6, 9])
def test_tolerance_of_serve_holds_while_drives_are_permanently_lost(start, count):
    """With nine drives the keeper rebuilds lost shards on spares, which a restart cannot count on."""
    store, oracle = start("--drives", str(count), objects=60)
    drives = sorted(store.directory.glob("drive?"))
    rng = random.Random(count)
    for lost in range(3):
        if lost:
            shutil.rmtree(drives.pop(rng.randrange(len(drives))))
        oracle.check(lambda health, lost=lost: health.tolerance.drives == 2 - lost)
        oracle.check_tolerance(drives, restart_of(store), rng)


@pytest.mark.soak
def test_advice_for_a_lost_directory_of_serve(start):
    store, oracle = start("--drives", "3")
    shutil.rmtree(store.directory / "drive2")
    oracle.follow_advice(Code.DRIVE_DIRECTORY_LOST)
    oracle.check(is_ok)
    with taken_away([store.directory / "drive1", store.directory / "drive3"]):
        assert "kept" in oracle.follow_advice(Code.TOO_MANY_DRIVES_OFFLINE)


@pytest.mark.soak
def test_advice_for_an_emptied_and_for_a_drained_drive_of_serve(start, tmp_path):
    drives = [tmp_path / f"disk {number}" for number in range(4)]
    for drive in drives:
        drive.mkdir()
    named = [word for drive in drives for word in ("--drive", str(drive))]
    store, oracle = start("--scheme", "2+1", *named)
    oracle.check(is_ok)
    drives[0].rename(tmp_path / "dead")
    drives[0].mkdir()
    oracle.follow_advice(Code.DRIVE_EMPTY)
    oracle.check(is_ok)
    store.admin("drive", "drain", str(drives[1]))
    oracle.follow_advice(Code.DRIVES_REMOVABLE, seconds=120)
    oracle.check(lambda health: is_ok(health) and health.drives_in_use == 3)
    del drives[1]
    assert oracle.check_tolerance(drives, restart_of(store), random.Random(1)) == 1


@pytest.mark.soak
def test_the_tolerance_and_the_advice_of_a_cluster(tmp_path):
    cluster = LocalCluster(
        tmp_path / "cluster", etcd_members=1, nodes=4, drives_per_node=2, gateways=1, scheme="4+2"
    )

    def restart():
        cluster.stop()
        for member in cluster.members.values():
            member.start()
        cluster.members["gateway1"].await_output("ready http")

    try:
        fill(client_of(cluster.start()), 60)
        oracle = HealthOracle.of_cluster(cluster)
        drives = sorted(cluster.directory.glob("node?/drive?"))
        oracle.check(is_ok)
        assert oracle.check_tolerance(drives[::2], restart, random.Random(1)) == 2
        assert oracle.check(is_ok, seconds=120).tolerance.machines == 1

        cluster.members["node4"].kill()
        oracle.follow_advice(Code.DRIVES_REPLACEABLE)
        oracle.follow_advice(Code.DRIVES_REMOVABLE, seconds=120)
        del cluster.members["node4"]
        oracle.check(lambda health: is_ok(health) and health.drives_in_use == 6, seconds=120)
        assert oracle.check_tolerance(drives[:6:2], restart, random.Random(2)) == 2
    finally:
        cluster.stop()


@pytest.mark.soak
def test_the_tolerance_and_the_advice_of_up(tmp_path):
    with killed_at_the_end(new_machines(tmp_path, 3)) as machines:
        start_cluster(machines)
        first, second, third = machines
        credentials = first.state / "credentials.json"
        fill(first.client(credentials), 20)
        oracle = HealthOracle.of_machine(second, credentials)
        oracle.check(lambda health: is_ok(health) and health.tolerance.machines == 1, seconds=120)

        second.drives[0].rename(tmp_path / "dead")
        second.drives[0].mkdir()
        oracle.follow_advice(Code.DRIVE_EMPTY)
        oracle.check(lambda health: is_ok(health) and health.tolerance.machines == 1, seconds=120)

        third.kill()
        second.kill()
        second.up().await_output("ready http://")
        health = oracle.check(lambda health: health.reads_work, reads_all=True)
        assert (health.state, health.tolerance.machines) == (State.DEGRADED, 0)
        first.kill()
        oracle.check(lambda health: health.state is State.UNAVAILABLE)


@pytest.mark.soak
def test_each_machine_can_stop_once_the_previous_one_is_back_from_a_snapshot(tmp_path):
    with killed_at_the_end(new_machines(tmp_path, 3)) as machines:
        for machine in machines:  # restores on the same day would add up, and hold deletion
            machine.constants = {
                **machine.constants,
                "ops.store.drive_age.RESTORE_REPORT_TTL_SECONDS": 0,
            }
        start_cluster(machines)
        credentials = machines[0].state / "credentials.json"
        oracles = [HealthOracle.of_machine(machine, credentials) for machine in machines]
        for machine, oracle in zip(machines, oracles[1:] + oracles[:1], strict=True):
            oracle.check_machine_can_stop(machine.stop)
            for drive in machine.drives:
                shutil.copytree(drive, drive.with_suffix(".snapshot"))
            machine.up().await_output("ready http://")
        oracles[0].check(is_ok, seconds=120)
        fill(machines[0].client(credentials), 40)
        for number, restored in enumerate(machines):
            oracle, stopped = oracles[number - 1], machines[number - 2]
            oracle.check(is_ok, seconds=120)
            restored.kill()
            for drive in restored.drives:
                shutil.rmtree(drive)
                drive.with_suffix(".snapshot").rename(drive)
            restored.up()
            oracle.check_machine_can_stop(stopped.stop)
            stopped.up().await_output("ready http://")


@pytest.mark.faults
def test_restart_and_hold_are_reported_without_waiting_for_the_keeper(tmp_path):
    cluster = LocalCluster(tmp_path, etcd_members=1, nodes=1, drives_per_node=3, gateways=1)
    try:
        oracle = HealthOracle.of_cluster(cluster.start())
        oracle.await_ok(poll_seconds=0.3)
        cluster.members["keeper"].kill()  # its last report stays until its lease expires
        cluster.members["node1"].kill()
        cluster.members["node1"].start()
        cluster.members["node1"].await_output("ready ")
        assert not is_ok(oracle.check(lambda health: health.reads_work, seconds=120))

        asyncio.run(run_as_member(cluster, lambda clients: hold_deletion(clients.metastore)))
        oracle.check(lambda health: health.has(Code.DELETION_HELD))
    finally:
        cluster.stop()
