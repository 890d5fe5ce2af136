"""Stores whose drives are divided among several processes, of which one is killed or hangs."""

import contextlib
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from ops.config.environment import NODE_PROCESSES
from tests.functional.process_faults import start_again
from tests.functional.store_states import paused
from tests.support.cluster_clients import BUCKET, Clients, check_all, client_of, put_all_sizes
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.health_oracle import HealthOracle, check_recovery
from tests.support.local_cluster import descendants
from tests.support.machines import killed_at_the_end, new_machines
from tests.support.small_cluster import small_cluster
from tests.support.store_process import StoreProcess, processes_of, served
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

RETRIES = {"total_max_attempts": 12, "mode": "standard"}
OPTIONS = ("--workers", "1")
DIVIDED = {NODE_PROCESSES: "3"}


def drive_processes(parent):
    found = []
    for pid in descendants(parent.process.pid):
        with contextlib.suppress(OSError):
            if Path(f"/proc/{pid}/cmdline").read_text().startswith("ostraka drives"):
                found.append(pid)
    return sorted(found)


def wait_for_replacements(parent, before):
    eventually(lambda: len(set(drive_processes(parent)) - set(before)) == len(before), 60)


def bytes_read_by(pid):
    return int(Path(f"/proc/{pid}/io").read_text().split()[1])


def test_serve_loses_nothing_when_a_drive_process_dies_or_hangs(directory):
    with served(directory, OPTIONS, {NODE_PROCESSES: "1"}) as store:
        store.client().create_bucket(Bucket=BUCKET)
        digests = put_all_sizes(store.client(), "before")
        assert not drive_processes(store)
    constants = {"ops.processes.drives.divided_node.DRIVE_OWNER_FACTOR": 0.15}
    with served(directory, OPTIONS, DIVIDED, constants) as store:
        with Clients(store.client(retries=RETRIES), "load", pause_seconds=0) as clients:
            for number in (signal.SIGKILL, signal.SIGSTOP):
                clients.await_progress()
                before = drive_processes(store)
                assert len(before) == 3
                os.kill(before[1], number)
                wait_for_replacements(store, before)
            clients.await_progress()
        assert not clients.errors
        check_recovery(store)
        assert any('process="drives-3"' in name for name in store.metrics())
    shutil.rmtree(directory / "metadata")  # the drives' log must have every write
    with served(directory, OPTIONS, {NODE_PROCESSES: "1"}) as store:
        check_all(store.client(), digests | clients.acknowledged)


def test_large_bodies_bypass_the_process_that_commits_metadata(directory):
    with served(directory, OPTIONS, DIVIDED) as store:
        s3 = store.client()
        s3.create_bucket(Bucket=BUCKET)
        put_all_sizes(s3, "first")
        (storage,) = processes_of(store, "storage")
        before = bytes_read_by(storage)
        for size in [400_000] * 20 + [8 << 20]:
            s3.put_object(Bucket=BUCKET, Key="large", Body=bytes(size))
        assert bytes_read_by(storage) - before < 2 << 20


@pytest.mark.parametrize("options", [(), ("--plain-shard-transfers",)], ids=["tls", "plain"])
def test_shards_bypass_the_main_process_of_a_node_with_tls(tmp_path, options):
    certificate, key = map(str, certificate_for_loopback(tmp_path))
    files = {"CA": certificate, "CERT": certificate, "KEY": key}
    environment = DIVIDED | {f"OSTRAKA_NODE_{name}": path for name, path in files.items()}
    with small_cluster(
        tmp_path / "cluster",
        bucket=BUCKET,
        nodes=1,
        drives_per_node=3,
        scheme="2+1",
        environment=environment,
        node_options=options,
    ) as cluster:
        s3, node, body = client_of(cluster), cluster.members["node1"], os.urandom(8 << 20)

        def is_bypassed():
            assert node.process is not None
            before = bytes_read_by(node.process.pid)
            with contextlib.suppress(ClientError):
                s3.put_object(Bucket=BUCKET, Key="large", Body=body)
                assert s3.get_object(Bucket=BUCKET, Key="large")["Body"].read() == body
                return bytes_read_by(node.process.pid) - before < 1 << 20
            return False

        eventually(is_bypassed, 30)
        if options:  # the gateway must learn the new processes
            node.stop()
            start_again(cluster, node)
            eventually(is_bypassed, 30)


def test_drives_are_replaced_added_and_removed_while_serve_runs(directory, tmp_path):
    with served(directory, (*OPTIONS, "--drives", "3"), DIVIDED) as store:
        s3, processes = store.client(), drive_processes(store)
        s3.create_bucket(Bucket=BUCKET)
        digests = put_all_sizes(s3, "before")
        removed, replaced, lost = (drive["path"] for drive in store.admin("drive", "list"))
        with paused(store):
            shutil.rmtree(replaced)
            os.mkdir(replaced)
        eventually(lambda: any(Path(replaced).glob("files/*/*")), 60)
        (tmp_path / "added").mkdir()
        assert store.admin("drive", "add", str(tmp_path / "added"))["done"]
        eventually(lambda: store.run_admin("drive", "drain", removed).exit_code == 0, 60)
        eventually(lambda: store.run_admin("drive", "remove", removed).exit_code == 0, 120)
        digests |= put_all_sizes(s3, "after")
        check_recovery(store)
        assert drive_processes(store) == processes
    for path in (removed, lost):
        shutil.rmtree(path)
    with served(directory, OPTIONS, DIVIDED) as store:
        check_all(store.client(), digests)


def test_the_first_process_of_a_container_reaps_orphaned_drive_processes(directory):
    launcher = ("unshare", "--pid", "--fork", "--mount-proc")
    if subprocess.run([*launcher, "true"], check=False).returncode:
        pytest.skip("a PID namespace needs root")
    store = StoreProcess(directory, OPTIONS, DIVIDED, launcher=launcher)
    try:
        before = drive_processes(store.start())
        storage = Path(f"/proc/{before[0]}/stat").read_text().rpartition(")")[2].split()[1]
        os.kill(int(storage), signal.SIGKILL)
        wait_for_replacements(store, before)
        eventually(lambda: not any(Path(f"/proc/{pid}").exists() for pid in before), 10)
    finally:
        store.kill()


def test_a_cluster_fails_no_request_when_a_drive_process_dies(tmp_path):
    with small_cluster(tmp_path, bucket=BUCKET, drives_per_node=3, environment=DIVIDED) as cluster:
        s3, node = client_of(cluster), cluster.members["node1"]
        with Clients(s3, "load") as clients:
            clients.await_progress()
            os.kill(drive_processes(node)[1], signal.SIGKILL)
            assert node.process is not None
            assert node.process.wait(30) == 1
            assert "drive process 2" in node.output
            clients.await_progress()
            node.start()
            node.await_output("ready")
            clients.await_progress()
        assert not clients.errors
        HealthOracle.of_cluster(cluster).await_ok(poll_seconds=0.5)
        cluster.members["node2"].kill()
        check_all(s3, clients.acknowledged)


def test_up_restarts_a_node_whose_drive_process_dies(tmp_path):
    with killed_at_the_end(new_machines(tmp_path, 1)) as (machine,):
        machine.environment = DIVIDED
        machine.up("--machines", "1")
        machine.await_output("ready http://")
        s3 = machine.client(machine.state / "credentials.json")
        s3.create_bucket(Bucket=BUCKET)
        digests = put_all_sizes(s3, "before")
        before = drive_processes(machine)
        os.kill(before[0], signal.SIGKILL)
        wait_for_replacements(machine, before)

        def reads():
            with contextlib.suppress(ClientError):
                check_all(s3, digests)
                return True
            return False

        eventually(reads, 60)
