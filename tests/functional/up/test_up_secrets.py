"""Rotates the keys and the CA of three machines, and revokes every kind of credential."""

import asyncio
import shutil
import time
from contextlib import ExitStack

import pytest

from ops.cli.admin.cluster_gateway import read_root_credentials
from ops.console.store import StoreEndpoints
from ops.machine.directory import MachineDirectory
from ops.machine.joining import JoinDeferred, JoinRequest, request_join
from ops.store.session import cluster_session
from tests.functional.console_server import console_at
from tests.functional.openid_provider import openid_provider
from tests.functional.up.credentials import CredentialSet, admin_url, copy_directory, ports_open_to
from tests.support import warm_start
from tests.support.cluster_clients import BUCKET, Clients, check_all
from tests.support.ldap_server import ldap_server, needs_slapd
from tests.support.ldap_store import set_arguments
from tests.support.minio_admin import AdminApi
from tests.support.rotations import (
    client_at,
    find_secrets_opened_by,
    forge_root_session,
    is_accepted,
    iter_interruptions,
    run_secrets,
    session_keys,
)
from tests.support.store_process import CLEAN_ENVIRONMENT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(900)]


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
    assert "rotation_unfinished" in str(cluster.objects.oracle(first).check(seconds=120))
    cluster.objects.read_all(first)
    third.up().await_output("ready http://")
    cluster.objects.check(machines)
    run_secrets(first.state, *words)
    cluster.objects.check(machines)


def on_key(*words):
    return lambda given: given.here.admin("access-key", *words, given.key[0])


def replace_key(*words):
    return lambda given: run_secrets(given.here.state, *words, "--export", given.folder / "new.key")


def delete_service_account(given):
    given.iam.delete_access_key(UserName=given.name, AccessKeyId=given.keys["service-account"][0])


def delete_role(given):
    given.iam.delete_role_policy(RoleName=given.name, PolicyName="all")
    given.iam.delete_role(RoleName=given.name)


def delete_directory_user(given):
    given.ldap.manage("delete", given.dn)
    given.here.admin("ldap", "sync")


def revoke_join_tokens(given):
    for machine, token in given.tokens.items():
        warm_start.run(
            ["invite", "--dir", str(machine.state), "--revoke", str(token)], CLEAN_ENVIRONMENT, 60
        )


def rotate_root_keys(given):
    run_secrets(given.here.state, "rotate-root-keys")
    run_secrets(given.here.state, "rotate-root-keys", "--finish")


def lock_out_while_another_machine_is_off(given):
    words, other = ("lock-out", "m1", "--export", given.folder / "new.key"), given.machines[2]
    other.kill()
    eventually(
        lambda: (
            "new keys" in run_secrets(given.here.state, *words, "--wait", "5s", status=1).output
        ),
        120,
    )
    assert not is_accepted(given.here.url, given.root)
    other.up()

    def is_join_deferred():
        with pytest.raises((OSError, JoinDeferred)) as raised:
            request_join(given.tokens[other], JoinRequest(name="new", address="127.0.0.1"))
        return "leaked" in str(raised.value)

    eventually(is_join_deferred, 120)
    run_secrets(given.here.state, *words)
    other.await_output("ready http://")


KEY = "key url cookie session service-account minio-session"
REVOKED_KEY = f"{KEY} role-session chained-session"
ROOT = "root root-admin root-session"
CLUSTER_KEY = "machine-key join-token admin-session"
LEAK = f"{CLUSTER_KEY} {ROOT} admin-key session minio-session role-session chained-session openid-session ldap-session"
REVOCATIONS = {
    "disable": (on_key("disable"), KEY),
    "delete-key": (lambda given: on_key("delete", "--user", given.name)(given), KEY),
    "revoke": (on_key("revoke"), REVOKED_KEY),
    "revoke-created": (on_key("revoke", "--with-created"), f"{REVOKED_KEY} created-key"),
    "delete-service-account": (delete_service_account, "service-account"),
    "delete-user": (
        lambda given: AdminApi(given.here.url, *given.root)(
            "DELETE", "remove-user", accessKey=given.name
        ),
        KEY,
    ),
    "delete-role": (delete_role, "role-session chained-session openid-session"),
    "delete-directory-user": (delete_directory_user, "ldap-session admin-session"),
    "remove-grant": (
        lambda given: given.here.admin("administrator", "remove", given.grant),
        "admin-key",
    ),
    "revoke-tokens": (revoke_join_tokens, "join-token"),
    "rotate-root": (rotate_root_keys, ROOT),
    "rotate-key": (replace_key("rotate-cluster-key"), CLUSTER_KEY),
    "leak": (replace_key("rotate-cluster-key", "--leaked"), LEAK),
    "lock-out": (lock_out_while_another_machine_is_off, f"{LEAK} machine-certificate"),
}
"""Each way of taking access away, and the credentials that it ends. All others must keep working."""
DOCUMENTED_SECONDS = 5


def assert_rejected_in_time(given, machines, expected):
    """Only a probe that began after the documented time can fail, however slow this machine is."""
    deadline = time.monotonic() + DOCUMENTED_SECONDS
    for machine in machines:
        is_late = time.monotonic() > deadline
        while (rejected := given.find_rejected(machine)) != expected and not is_late:
            is_late = time.monotonic() > deadline
        assert rejected == expected, f"{given.name} on {machine.name}"


@needs_slapd
def test_each_revocation_ends_its_credentials_on_every_machine(cluster, machines, tmp_path):
    stolen, *staying = machines
    here = staying[0]
    for name, reason in (("m9", "has no machine"), ("m2", "is this machine")):
        assert (
            reason
            in run_secrets(
                here.state, "lock-out", name, "--export", tmp_path / "key", status=1
            ).output
        )
    with ExitStack() as stack:
        ldap, provider = (
            stack.enter_context(ldap_server(tmp_path)),
            stack.enter_context(openid_provider()),
        )
        here.admin(*set_arguments(ldap.settings, ldap.certificate))
        consoles = {
            one: stack.enter_context(
                console_at(StoreEndpoints(one.url, admin_url(one), "us-east-1"))
            )
            for one in machines
        }
        for name, (revoke, ended) in REVOCATIONS.items():
            given = CredentialSet(name, machines, ldap, provider, consoles, tmp_path / name)
            assert_rejected_in_time(given, machines, set())
            revoke(given)
            assert_rejected_in_time(
                given, staying if name == "lock-out" else machines, set(ended.split())
            )

        old_key = (stolen.state / "cluster.key").read_bytes()
        assert not is_accepted(here.url, forge_root_session(old_key))
        assert asyncio.run(find_opened_secrets(here, old_key)) == set()

        root = warm_start.run(["root-keys", "--dir", str(here.state)], CLEAN_ENVIRONMENT, 60)
        cluster.objects.credentials.write_text(root.stdout)
        stolen.kill()
        shutil.rmtree(stolen.state)
        stolen.up("--join", here.invite()).await_output("ready http://")
        cluster.objects.check(machines)
        again = run_secrets(
            here.state, "lock-out", "m1", "--export", given.folder / "new.key", status=1
        )
        assert "joined again" in again.output


async def find_opened_secrets(machine, cluster_key):
    async with cluster_session(MachineDirectory(machine.state).cluster_settings()) as clients:
        return await find_secrets_opened_by(clients.metastore, cluster_key)
