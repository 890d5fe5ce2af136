"""`ostraka up` manages its etcd's space, versions and ports."""

import json
import os
import re
import socket
import ssl
import subprocess
import urllib.request
from contextlib import closing
from http.client import HTTPSConnection
from itertools import count
from pathlib import Path

import pytest

from ops.machine.etcd.program import read_etcd_version
from placement.metastore.etcd.versions import parse_major_minor
from tests.functional.etcd_faults import (
    ETCD_PORT,
    await_success,
    etcdctl,
    etcdctl_binary,
    status_of,
    voter_ids,
)
from tests.support.doubles.machine_commands import fake_etcd
from tests.support.health_oracle import HealthOracle
from tests.support.local_cluster import etcd_binary
from tests.support.machines import etcd_options, killed_at_the_end, new_machines, start_cluster
from tests.support.programs import packaged_etcd
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]
PAGE = Path(__file__).parents[3] / "ops" / "docs" / "etcd.md"
ONE_OR_THREE = [pytest.param(1, marks=pytest.mark.faults), pytest.param(3, marks=pytest.mark.soak)]
SHORT_HISTORY = {
    "ops.keeper.gc.revision_compaction.REVISION_RETENTION_SECONDS": 10,
    "ops.keeper.gc.revision_compaction.EVERY_SECONDS": 2,
}
PADDING = {"padding": "x" * 1900}


@pytest.fixture
def machines(tmp_path):
    with killed_at_the_end(new_machines(tmp_path, 3)) as made:
        yield made


def client(machines, number=0):
    return machines[number].client(machines[0].state / "credentials.json")


def check_status(machines):
    HealthOracle.of_machine(machines[0], machines[0].state / "credentials.json").check()


def restart(machines, machine, *options):
    machine.stop()
    machine.up(*options).await_output("ready http://")
    eventually(lambda: len(voter_ids(machine)) == len(machines), 120)


def alarms(machine):
    return [alarm["alarm"] for alarm in (etcdctl(machine, "alarm", "list") or {}).get("alarms", [])]


def test_ports_tools_and_the_version_check_of_a_first_machine(machines, tmp_path):
    first, second, _ = machines
    first.up()
    token = first.invite()
    first.await_output("1 of 3 machines")

    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://{first.address}:{ETCD_PORT + 2}/metrics", timeout=30) as response:
        assert b"etcd_server_has_leader 1" in response.read()

    # A lost client port certificate is replaced.
    (first.state / "tls" / "etcd.crt").unlink()
    eventually(lambda: voter_ids(first), 60)

    # A peer is accepted from a source address that its certificate does not name.
    tls = first.state / "tls"
    context = ssl.create_default_context(cafile=tls / "ca.crt")
    context.load_cert_chain(tls / "tls.crt", tls / "tls.key")
    with (
        socket.create_connection((first.address, ETCD_PORT + 1), 30, (second.address, 0)) as plain,
        context.wrap_socket(plain, server_hostname=first.address) as peer,
    ):
        peer.sendall(b"GET /version HTTP/1.0\r\n\r\n")
        assert b" 200 " in peer.recv(100)

    # A machine with the wrong etcd is refused, and neither a member nor a used token is left behind.
    words = second.command("--join", token)
    words[words.index("--etcd-program") + 1] = fake_etcd(tmp_path, "3.9.0")
    second.command = lambda: words
    assert second.up().process.wait(60) == 2
    assert "has etcd 3.9.0, which cannot join a cluster that runs etcd 3." in second.output
    assert "sha256sum --check" in second.output
    machines[2].up("--join", token)
    first.await_output("2 of 3 machines")

    # The commands in the documentation work as written.
    setup, commands = re.findall(
        r"```sh\n(.*?)```", PAGE.read_text().partition("## Use etcdctl")[2], re.S
    )[:2]
    environment = {
        "PATH": f"{Path(etcdctl_binary()).parent}:{os.defpath}",
        "OSTRAKA_DIR": str(first.state),
    }
    result = subprocess.run(
        ["/bin/sh", "-ec", setup + commands],
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    assert "m1" in result.stdout
    assert second.address not in result.stdout


def start_with_small_quota(machines, constants):
    scheme = "2+2" if len(machines) > 1 else "1+1"
    for machine in machines:
        machine.constants = constants
    start_cluster(
        machines, "--machines", str(len(machines)), "--scheme", scheme, "--etcd-quota", "4MiB"
    )


@pytest.mark.parametrize("size", ONE_OR_THREE)
def test_an_etcd_full_of_live_objects_allows_reads_deletes_and_restarts(machines, size):
    machines = machines[:size]
    start_with_small_quota(machines, SHORT_HISTORY)
    s3 = client(machines)
    s3.create_bucket(Bucket="full")

    def put(number):
        return status_of(s3.put_object, Bucket="full", Key=f"{number}", Body=b"x", Metadata=PADDING)

    stored = []
    for number in count():
        assert number < 5000
        if (status := put(number)) == 200:
            stored.append(number)
        elif "nearly at its quota" in machines[0].output:
            break
    assert status == 503
    for machine in machines:
        restart(machines, machine)
    for number, key in enumerate(stored[:size]):
        gateway = client(machines, number)
        await_success(gateway.get_object, 60, Bucket="full", Key=f"{key}")
        await_success(gateway.delete_object, 60, Bucket="full", Key=f"{key}")
    assert not alarms(machines[0])

    # Deleting makes room, without any command.
    for start in range(0, len(stored), 100):
        batch = {"Objects": [{"Key": f"{key}"} for key in stored[start : start + 100]]}
        await_success(s3.delete_objects, 90, Bucket="full", Delete=batch)
    eventually(lambda: put("again") == 200, 400)
    check_status(machines)


@pytest.mark.parametrize("size", ONE_OR_THREE)
def test_the_space_alarm_is_cleared_even_after_all_machines_restart(machines, size):
    machines = machines[:size]
    first = machines[0]
    # No maintenance runs until the restart.
    start_with_small_quota(machines, {"ops.machine.etcd.maintenance.CHECK_INTERVAL_SECONDS": 3600})
    await_success(client(machines).create_bucket, 60, Bucket="kept")
    # Another client fills etcd with history, past the write limit.
    while etcdctl(first, "put", "filler", "x" * 120_000) or not alarms(first):
        pass
    for machine in machines:
        machine.kill()
    for machine in machines:
        machine.constants = {}
        machine.up()
    eventually(lambda: any("NOSPACE alarm is cleared" in m.output for m in machines), 120)
    s3 = client(machines)
    eventually(lambda: status_of(s3.put_object, Bucket="kept", Key="new", Body=b"x") == 200, 120)
    check_status(machines)


@pytest.mark.soak
def test_etcd_is_upgraded_one_machine_at_a_time(machines):
    older, newer = packaged_etcd(), etcd_binary()
    assert older is not None
    if parse_major_minor(read_etcd_version(newer)) != (3, 6):
        pytest.skip("needs etcd 3.6, to which the packaged 3.5 can be upgraded")
    for machine in machines:
        machine.etcd_program = older
    start_cluster(machines, "--scheme", "2+2")
    client(machines).create_bucket(Bucket="kept")
    for number, machine in enumerate(machines):
        restart(machines, machine, *etcd_options(newer))
        eventually(lambda: machines[0].admin("status")["state"] == "ok", 120)
        s3 = client(machines, number)
        await_success(s3.put_object, 60, Bucket="kept", Key=machine.name)
    assert [one["Key"] for one in s3.list_objects_v2(Bucket="kept")["Contents"]] == [
        "m1",
        "m2",
        "m3",
    ]

    def has_upgraded(machine):
        tls = machine.state / "tls"
        context = ssl.create_default_context(cafile=tls / "ca.crt")
        context.load_cert_chain(tls / "tls.crt", tls / "tls.key")
        with closing(HTTPSConnection(machine.address, ETCD_PORT, context=context)) as connection:
            connection.request("GET", "/version")
            versions = json.load(connection.getresponse())
        return parse_major_minor(versions["etcdcluster"]) == parse_major_minor(
            read_etcd_version(newer)
        )

    eventually(lambda: all(map(has_upgraded, machines)), 60)

    # A machine that goes back to the old version is told what to install, and keeps its data.
    last, ids = machines[2], voter_ids(machines[0])
    last.kill()
    last.up(*etcd_options(older)).await_output("cannot join a cluster that runs")
    assert voter_ids(machines[0]) == ids
