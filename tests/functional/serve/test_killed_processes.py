"""Single processes are killed, started twice or short of descriptors while clients use the store."""

import contextlib
import http.client
import os
import select
import signal
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from botocore.exceptions import ClientError

from tests.functional.store_states import fingerprint, paused
from tests.support import warm_start
from tests.support.cluster_clients import BUCKET, Clients, check, client_of
from tests.support.health_oracle import HealthOracle, check_recovery
from tests.support.local_cluster import OSTRAKA, LocalCluster, free_ports
from tests.support.signals import suspend
from tests.support.small_cluster import small_cluster
from tests.support.store_process import StoreProcess, processes_of, served
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

RETRIES = {"total_max_attempts": 12, "mode": "standard"}
DESCRIPTORS_MAX = 200


def has_printed(store: StoreProcess, text: str) -> bool:
    store.read(0)
    return text in store.output


def test_a_killed_worker_and_a_killed_storage_process_are_replaced(directory: Path) -> None:
    with served(directory, ("--workers", "2")) as store:
        s3 = store.client(retries=RETRIES)
        s3.create_bucket(Bucket=BUCKET)
        with Clients(s3, "load") as clients:
            for role in ("worker", "storage", "keeper"):
                clients.await_progress()
                (pid, *others) = processes_of(store, role)
                os.kill(pid, signal.SIGKILL)
                s3.put_object(Bucket=BUCKET, Key=role, Body=role.encode() * 1000)
                assert s3.get_object(Bucket=BUCKET, Key=role)["Body"].read() == role.encode() * 1000
                eventually(partial(is_replaced, store, role, pid, len(others) + 1), 60)
            clients.await_progress()
        assert not clients.errors
        for name in ("worker 0", "storage", "keeper"):
            eventually(
                partial(has_printed, store, f"{name} ended with status -9; starting it again"), 30
            )
        for key, digest in clients.acknowledged.items():
            check(s3, key, digest)
        check_recovery(store)


def test_writes_resume_without_waiting_for_a_backoff_or_a_poll(directory: Path) -> None:
    """Otherwise some workers would return 503 for seconds while others already serve."""
    never = {
        "placement.rpc.client._BACKOFF_SECONDS_MIN": 3600.0,
        "gateway.blobs.drives.health.POLL_SECONDS": 3600.0,
    }
    with served(directory, ("--workers", "1"), constants=never) as store:
        s3 = store.client()
        s3.create_bucket(Bucket=BUCKET)

        def writes() -> bool:
            try:
                s3.put_object(Bucket=BUCKET, Key="key", Body=b"x" * (3 << 20))
            except ClientError:
                return False
            return True

        assert store.process is not None
        (storage,) = processes_of(store, "storage")
        suspend(store.process.pid)  # delays the restart
        os.kill(storage, signal.SIGKILL)
        eventually(lambda: not writes(), 60)  # the worker now avoids all drives
        os.kill(store.process.pid, signal.SIGCONT)
        eventually(writes, 30)


def is_replaced(store: StoreProcess, role: str, killed: int, count: int) -> bool:
    running = processes_of(store, role)
    return killed not in running and len(running) == count


def test_idle_connections_are_closed_when_descriptors_run_low(directory: Path) -> None:
    limit = ("prlimit", f"--nofile={DESCRIPTORS_MAX}:{DESCRIPTORS_MAX}")
    store = StoreProcess(directory, ("--workers", "1", "--drives", "3"), launcher=limit)
    with contextlib.ExitStack() as stack:
        stack.callback(store.kill)
        address = urlsplit(store.start().endpoint).netloc
        connections = []
        for _ in range(2 * DESCRIPTORS_MAX):
            connection = http.client.HTTPConnection(address, timeout=30)
            stack.callback(connection.close)
            connection.request("GET", "/")
            response = connection.getresponse()
            assert (response.status, response.will_close) == (200, False)
            response.read()
            connections.append(connection)
        eventually(lambda: sum(map(is_closed, connections)) >= DESCRIPTORS_MAX, 30)
        connections[-1].request("GET", "/")
        assert connections[-1].getresponse().read()

        s3, body = store.client(), os.urandom(3 << 20)
        s3.create_bucket(Bucket=BUCKET)
        s3.put_object(Bucket=BUCKET, Key="large", Body=body)
        assert s3.get_object(Bucket=BUCKET, Key="large")["Body"].read() == body


def is_closed(connection: http.client.HTTPConnection) -> bool:
    """Return whether the store has closed a connection on which no response is due."""
    waiting = select.poll()
    waiting.register(connection.sock, select.POLLIN)
    return bool(waiting.poll(0))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory):
    with small_cluster(
        tmp_path_factory.mktemp("cluster"),
        nodes=1,
        drives_per_node=3,
        gateways=2,
        scheme="",
        etcd_options=(),
    ) as running:
        yield running


def test_a_second_node_on_drives_in_use_exits_and_changes_nothing(cluster: LocalCluster) -> None:
    s3, body = client_of(cluster), os.urandom(3 << 20)
    s3.create_bucket(Bucket="second")
    s3.put_object(Bucket="second", Key="large", Body=body)
    node, drives = cluster.members["node1"], cluster.directory / "node1"
    words = list(node.command[len(OSTRAKA) :])
    port, admin_port = free_ports(2)
    words[words.index("--listen") + 1] = f"127.0.0.1:{port}"
    words[words.index("--admin-port") + 1] = str(admin_port)
    with paused(node):
        before = fingerprint(drives)
        second = warm_start.run(words, node.environment, 90)
        assert fingerprint(drives) == before
    assert second.returncode == 1
    assert "is in use by another ostraka process" in second.stderr
    assert HealthOracle.of_cluster(cluster).check(lambda health: health.writes_work, seconds=90)
    assert s3.get_object(Bucket="second", Key="large")["Body"].read() == body


def test_another_gateway_continues_the_upload_of_a_killed_gateway(cluster: LocalCluster) -> None:
    first, second = (
        StoreProcess(cluster.directory, endpoint=url).client() for url in cluster.endpoints
    )
    bodies, parts = [os.urandom(5 << 20), b"last part"], []
    first.create_bucket(Bucket="takeover")
    upload = {"Bucket": "takeover", "Key": "parts"}
    upload["UploadId"] = first.create_multipart_upload(**upload)["UploadId"]
    for number, s3 in enumerate((first, second), 1):
        etag = s3.upload_part(**upload, PartNumber=number, Body=bodies[number - 1])["ETag"]
        parts.append({"PartNumber": number, "ETag": etag})
        cluster.members["gateway1"].kill()
    second.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert second.get_object(Bucket="takeover", Key="parts")["Body"].read() == b"".join(bodies)
    cluster.members["gateway1"].start()
    cluster.members["gateway1"].await_output("ready ")
    assert first.get_object(Bucket="takeover", Key="parts")["Body"].read() == b"".join(bodies)
