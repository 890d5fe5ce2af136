"""Hung processes of `serve` and `up` are replaced without data loss."""

import os
import signal
import socket
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from ops.config.environment import HUNG_SECONDS
from tests.support.health_oracle import check_recovery
from tests.support.local_cluster import descendants
from tests.support.machines import START_SECONDS, killed_at_the_end, new_machines
from tests.support.signals import suspend
from tests.support.store_process import StoreProcess, processes_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(400)

OPTIONS = ("--workers", "1", "--drives", "3")
SHORT_HUNG_TIMEOUT = {HUNG_SECONDS: "3"}
"""Shortens the default of 30 seconds. The storage process gets twice this time."""
FAST_SUPERVISOR = {
    "ops.processes.supervisor.HUNG_SECONDS_MIN": 1.0,
    "ops.processes.supervisor.CHECK_INTERVAL_SECONDS": 0.5,
}


def is_replaced(store: StoreProcess, role: str, stopped: int) -> bool:
    found = processes_of(store, role)
    return stopped not in found and bool(found)


@pytest.mark.faults
def test_hung_worker_and_keeper_are_replaced(tmp_path: Path) -> None:
    store = StoreProcess(tmp_path / "data", OPTIONS, SHORT_HUNG_TIMEOUT, constants=FAST_SUPERVISOR)
    try:
        store.start()
        s3 = store.client()
        s3.create_bucket(Bucket="hung")
        s3.put_object(Bucket="hung", Key="before", Body=b"before")
        (worker,), (keeper,) = processes_of(store, "worker"), processes_of(store, "keeper")
        suspend(worker, keeper)
        for role, process in (("worker", worker), ("keeper", keeper)):
            eventually(partial(is_replaced, store, role, process), 120)

        def serves() -> bool:
            client = store.client()
            try:
                return bool(client.get_object(Bucket="hung", Key="before")["Body"].read())
            except ClientError, BotoCoreError:
                return False
            finally:
                client.close()

        eventually(serves, 60)
        eventually(lambda: bool(store.metrics()), 60)
        check_recovery(store)
        store.read(0.2)
        assert "worker 0 has not responded" in store.output
        assert "keeper has not responded" in store.output
        s3.close()
    finally:
        store.kill()


@pytest.mark.faults
def test_hung_storage_process_is_killed_before_it_is_replaced(
    tmp_path: Path,
) -> None:
    store = StoreProcess(tmp_path / "data", OPTIONS, SHORT_HUNG_TIMEOUT, constants=FAST_SUPERVISOR)
    try:
        store.start()
        s3 = store.client()
        s3.create_bucket(Bucket="hung")
        s3.put_object(Bucket="hung", Key="before", Body=b"before")
        (storage,) = processes_of(store, "storage")
        suspend(storage)
        eventually(partial(is_replaced, store, "storage", storage), 180)
        with pytest.raises(ProcessLookupError):
            os.kill(storage, signal.SIGCONT)  # it cannot resume and write alongside its replacement

        def writes() -> bool:
            try:
                s3.put_object(Bucket="hung", Key="after", Body=b"after")
            except ClientError, BotoCoreError:
                return False
            return True

        eventually(writes, 90)
        check_recovery(store)
        for key in ("before", "after"):
            assert s3.get_object(Bucket="hung", Key=key)["Body"].read() == key.encode()
        s3.close()
    finally:
        store.kill()


@pytest.mark.faults
def test_no_connection_waits_for_a_hung_worker(tmp_path: Path) -> None:
    """The other worker accepts the connection long before the hung worker is replaced."""
    options = ("--workers", "2", "--drives", "3")
    store = StoreProcess(tmp_path / "data", options, {HUNG_SECONDS: "600"})
    try:
        store.start()
        stopped, other = processes_of(store, "worker")
        place = urlsplit(store.endpoint)
        suspend(stopped)

        def gets_response() -> bool:
            with socket.create_connection((place.hostname, place.port), 1) as connection:
                connection.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
                try:
                    return bool(connection.recv(100))
                except TimeoutError:
                    return False

        eventually(lambda: all(gets_response() for _ in range(20)), 60)
        assert stopped in processes_of(store, "worker")
        suspend(other)
        assert store.admin("status")["state"] == "unavailable"
        for worker in (stopped, other):
            os.kill(worker, signal.SIGCONT)
        check_recovery(store)
    finally:
        store.kill()


@pytest.mark.soak
def test_up_restarts_a_hung_node_keeper_and_agent(tmp_path: Path) -> None:
    roles = ("node", "keeper", "agent")
    with killed_at_the_end(new_machines(tmp_path, 1)) as (machine,):
        machine.environment = {HUNG_SECONDS: "5"}
        machine.up("--machines", "1")
        machine.await_output("ready http://")
        machine.await_output(" is now the leader ")  # the heartbeat has started by now
        client = machine.client(machine.state / "credentials.json")
        client.create_bucket(Bucket="hung")
        client.put_object(Bucket="hung", Key="before", Body=b"before")
        assert machine.process is not None
        titles = {f"ostraka {role}\n" for role in roles}
        processes = list(descendants(machine.process.pid))
        hung = [pid for pid in processes if Path(f"/proc/{pid}/comm").read_text() in titles]
        assert len(hung) == len(roles)
        children = [child for pid in hung for child in descendants(pid)]
        suspend(*hung)
        for role in roles:
            machine.await_output(f"{role} has not responded")
            machine.await_output(f"{role} ended with status -9; starting it again")

        def reads_and_writes() -> bool:
            try:
                client.put_object(Bucket="hung", Key="after", Body=b"after")
                body = client.get_object(Bucket="hung", Key="before")["Body"].read()
            except ClientError, BotoCoreError:
                return False
            return bool(body == b"before")

        eventually(reads_and_writes, START_SECONDS)
        assert set(processes) - set(descendants(machine.process.pid)) == {*hung, *children}
