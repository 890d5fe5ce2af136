"""Rotates the keys and the CA of three machines, and locks one of them out."""

import asyncio
import json
import shutil
import ssl
from contextlib import ExitStack, closing, suppress
from http.client import HTTPSConnection
from pathlib import Path

import pytest

from ops.cli.admin.cluster_gateway import read_root_credentials
from ops.machine.directory import MachineDirectory
from ops.store.session import cluster_session
from placement.errors import PeerUnavailable
from placement.rpc.client import RpcClient
from placement.rpc.handshake import ClusterKey, TcpEndpoint
from tests.support.cluster_clients import BUCKET, Clients, check_all
from tests.support.rotations import (
    client_at,
    find_secrets_opened_by,
    forge_root_session,
    is_accepted,
    iter_interruptions,
    run_secrets,
    session_keys,
)

pytestmark = pytest.mark.faults


def ports_open_to(copy, machine):
    """Return the internal ports of `machine` that accept the keys in a copy of a directory."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(copy.certificate, copy.key)
    port_of, accepted = copy.settings().internal_port, set()
    for purpose in ("etcd", "etcd peers"):
        connection = HTTPSConnection(machine.address, port_of(purpose), context=context, timeout=20)
        with suppress(ssl.SSLError, ConnectionResetError, BrokenPipeError), closing(connection):
            connection.request("GET", "/version")
            connection.getresponse()
            accepted.add(purpose)

    async def call_node():
        node = TcpEndpoint(
            machine.address, port_of("node"), ClusterKey(copy.cluster_key.read_bytes()), context
        )
        await (await RpcClient.connect(node, name="admin", timeout_seconds=1.5)).close()

    with suppress(PeerUnavailable):
        asyncio.run(call_node())
        accepted.add("node")
    return accepted


def copy_directory(machine, path):
    return MachineDirectory(
        Path(shutil.copytree(machine.state, path, ignore=shutil.ignore_patterns("etcd")))
    )


def test_planned_rotations_fail_no_request_and_end_the_old_keys(cluster, machines, tmp_path):
    first, second, _ = machines
    copy = copy_directory(second, tmp_path / "copy")
    assert ports_open_to(copy, first) == {"etcd", "etcd peers", "node"}
    root = read_root_credentials(first.state)
    session = session_keys(
        client_at(first.url, "sts", root.access_key, str(root.secret_key)).get_session_token()
    )
    clients = [client_at(machine.url, "s3", *session) for machine in machines]
    clients[0].create_bucket(Bucket=BUCKET)
    with ExitStack() as stack:
        loads = [stack.enter_context(Clients(s3, str(id(s3)), 1, 0.3)) for s3 in clients]
        run_secrets(second.state, "rotate-cluster-key", "--export", tmp_path / "new.key")
        assert len(list(iter_interruptions(second.state, "rotate-ca"))) == 3
    assert [error for load in loads for error in load.errors] == []
    check_all(clients[0], loads[2].acknowledged)
    assert [ports_open_to(copy, machine) for machine in machines] == [set()] * 3


def test_rotation_names_a_machine_that_is_off(cluster, machines, tmp_path):
    first, _, third = machines
    words = "rotate-cluster-key", "--export", tmp_path / "new.key"
    third.kill()
    assert "machine m3" in run_secrets(first.state, *words, "--wait", "1s", status=1).output
    cluster.objects.read_all(first)
    third.up().await_output("ready http://")
    cluster.objects.check(machines)
    run_secrets(first.state, *words)
    cluster.objects.check(machines)


def test_copy_of_a_locked_out_machine_gets_nothing(cluster, machines, tmp_path):
    stolen, *staying = machines
    copy, here = copy_directory(stolen, tmp_path / "copy"), staying[0].state
    old_key, old_root = copy.cluster_key.read_bytes(), read_root_credentials(stolen.state)
    export = "--export", tmp_path / "new.key"
    assert "has no machine" in run_secrets(here, "lock-out", "m9", *export, status=1).output
    assert "is this machine" in run_secrets(here, "lock-out", "m2", *export, status=1).output

    result = json.loads(run_secrets(here, "lock-out", "m1", *export, "--json").stdout)
    cluster.objects.credentials.write_text(json.dumps(result["root"]))
    cluster.objects.check(staying)
    for machine in staying:
        assert ports_open_to(copy, machine) == set()
        assert not is_accepted(machine.url, forge_root_session(old_key))
        assert not is_accepted(machine.url, (old_root.access_key, str(old_root.secret_key)))
    assert copy.cluster_key.read_bytes() == (stolen.state / "cluster.key").read_bytes()

    async def find_secrets():
        async with cluster_session(MachineDirectory(here).cluster_settings()) as clients:
            return await find_secrets_opened_by(clients.metastore, old_key)

    assert asyncio.run(find_secrets()) == set()

    stolen.kill()
    shutil.rmtree(stolen.state)
    stolen.up("--join", staying[0].invite()).await_output("ready http://")
    cluster.objects.check(machines)
