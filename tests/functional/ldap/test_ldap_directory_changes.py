"""No access results from an incomplete answer, an unusable entry or an earlier directory."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.ldap_server import (
    GROUPS,
    PEOPLE,
    SUFFIX,
    LdapServer,
    ldap_server,
    needs_slapd,
    try_sign_in,
)
from tests.support.ldap_store import client_for, create_key, outcome_of, set_arguments
from tests.support.minio_admin import deny, policy
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, needs_slapd]

SUSPENDED = "InvalidAccessKeyId"
MANAGE_REFERRALS = [("2.16.840.1.113730.3.4.2", True, None)]


def configure(store: StoreProcess, directory: LdapServer, **changes: str) -> None:
    settings = directory.settings | {"sync_interval": "1h", "tls_skip_verify": "on"} | changes
    store.admin(*set_arguments(settings, directory.certificate))


def enroll(store: StoreProcess, directory: LdapServer, name: str, rdn: str = "") -> tuple[str, str]:
    store.admin("ldap", "attach", "readwrite", "--user", directory.add_user(name, rdn))
    return create_key(store, name)


def expect(store: StoreProcess, outcome: str, *keys: tuple[str, str]) -> None:
    clients = [client_for(store.endpoint, each) for each in keys]
    eventually(
        lambda: all(outcome_of(s3.list_objects_v2, Bucket="shared") == outcome for s3 in clients),
        10,
    )


def sync(store: StoreProcess) -> dict[str, dict[str, Any]]:
    """Recheck, whether or not all users can be verified, and return the users by name."""
    store.run_admin("ldap", "sync")
    return {each["name"]: each for each in store.admin("ldap", "users")}


@pytest.fixture
def first(store: StoreProcess, tmp_path: Path) -> Iterator[LdapServer]:
    """A new directory, for which the store is configured."""
    with ldap_server(tmp_path / "first") as server:
        configure(store, server)
        yield server


@pytest.fixture
def second(tmp_path: Path) -> Iterator[LdapServer]:
    with ldap_server(tmp_path / "second") as server:
        yield server


@pytest.mark.parametrize("fault", ["unreadable", "referral"])
def test_nobody_gains_access_while_some_groups_are_invisible(
    store: StoreProcess, first: LdapServer, fault: str
) -> None:
    base, far = f"ou=open,{SUFFIX}", f"ou=far,{GROUPS}"
    team, former = f"cn=team,{base}", f"cn=former,{base}"
    fresh, joiner, leaver, locked = map(first.add_user, ("fresh", "joiner", "leaver", "locked"))
    first.manage("add", base, "organizationalUnit")
    first.manage("add", team, "groupOfNames", {"member": fresh})
    first.manage("add", former, "groupOfNames", {"member": leaver})
    configure(store, first, group_search_base_dn=f"{base};{GROUPS}")
    store.admin("ldap", "attach", "readwrite", "--group", team)
    for name in ("joiner", "leaver", "locked"):
        create_key(store, name)

    def check() -> None:
        assert try_sign_in(store.endpoint, "fresh").status_code == 503
        assert GROUPS in store.refused("ldap", "key", "create", "fresh")
        assert GROUPS in store.refused("ldap", "set", "comment=" + fault)
        first.set_members(team, fresh, joiner)
        first.set_members(former)
        first.replace(locked, "pwdAccountLockedTime", "000001010000Z")
        assert GROUPS in store.refused("ldap", "sync")
        users = [each for each in store.admin("ldap", "users") if each["state"] == "active"]
        assert {each["name"]: each["groups"] for each in users} == {"joiner": [], "leaver": []}

    if fault == "unreadable":
        with first.hidden("groups"):
            check()
    else:
        referral = {"ou": "far", "ref": f"ldap://{first.plain}/dc=other"}
        first.manage("add", far, ["referral", "extensibleObject"], referral)
        check()
        first.manage("delete", far, controls=MANAGE_REFERRALS)
    assert try_sign_in(store.endpoint, "fresh").status_code == 200


@pytest.mark.parametrize("removes", [True, False])
def test_users_of_an_earlier_directory_have_no_access(
    store: StoreProcess, first: LdapServer, second: LdapServer, removes: bool
) -> None:
    keys = [enroll(store, first, f"old{number}") for number in range(6)]
    second.add_user("old0")
    expect(store, "ok", *keys)
    if removes:
        store.admin("ldap", "remove")
    configure(store, second)
    expect(store, SUSPENDED, *keys)
    assert store.admin("ldap", "sync")["held"] == 0
    assert not any(each["status"] == "active" for each in store.admin("ldap", "key", "list"))
    configure(store, first)
    expect(store, "ok", *keys)


def test_after_a_removal_of_the_settings_each_user_must_be_confirmed(
    store: StoreProcess, first: LdapServer
) -> None:
    key = enroll(store, first, "unsure")
    store.admin("ldap", "remove")
    with first.hidden("ids"):
        configure(store, first)
        assert sync(store)["unsure"]["state"] != "active"
        expect(store, SUSPENDED, key)
    sync(store)
    expect(store, "ok", key)


def test_replaced_entries_are_never_held(store: StoreProcess, first: LdapServer) -> None:
    keys = [enroll(store, first, f"twin{number}") for number in range(6)]
    for number in range(6):
        first.manage("delete", f"uid=twin{number},{PEOPLE}")
        first.add_user(f"twin{number}")
    assert store.admin("ldap", "sync")["held"] == 0
    expect(store, SUSPENDED, *keys)


def test_a_user_whose_name_becomes_unusable_is_suspended(
    store: StoreProcess, first: LdapServer
) -> None:
    key, dn = enroll(store, first, "renamed", "cn=Renamed"), f"cn=Renamed,{PEOPLE}"
    for name in ("left/slash", "bystander"):
        first.replace(dn, "uid", name)
        for _ in range(2):
            assert sync(store)["renamed"]["state"] == "invalid"
        expect(store, SUSPENDED, key)
        for lock in (["000001010000Z"], []):
            first.replace(dn, "pwdAccountLockedTime", *lock)
            users = sync(store)
        assert users["renamed"]["state"] == "invalid"
        first.replace(dn, "uid", "renamed")
        sync(store)
        expect(store, "ok", key)


def test_servers_are_used_in_order_unless_one_fails(
    store: StoreProcess, first: LdapServer, second: LdapServer
) -> None:
    configure(store, first, server_addr=f"{first.ldaps},{second.ldaps}")
    store.admin("ldap", "attach", "readwrite", "--user", first.add_user("recent"))
    first.stop()
    assert try_sign_in(store.endpoint, "recent").status_code == 403
    assert "not in the directory" in " ".join(
        store.refused("ldap", "key", "create", "recent").split()
    )
    first.start()
    eventually(
        lambda: (
            '"secret_key"' in store.run_admin("ldap", "key", "create", "recent", "--json").output
        ),
        10,
    )
    eventually(lambda: try_sign_in(store.endpoint, "recent").status_code == 200, 10)

    second.manage("modify_dn", PEOPLE, "ou=elsewhere")
    configure(store, first, server_addr=f"{second.ldaps},{first.ldaps}")
    assert try_sign_in(store.endpoint, "recent").status_code == 200
    first.replace(f"uid=recent,{PEOPLE}", "pwdAccountLockedTime", "000001010000Z")
    assert sync(store)["recent"]["state"] == "disabled"


def test_a_lockout_is_distinguished_from_an_administrators_lock(
    store: StoreProcess, first: LdapServer
) -> None:
    rules = {"pwdAttribute": "userPassword", "pwdLockout": "TRUE", "pwdMaxFailure": "2"}
    first.manage("add", f"cn=password-rules,{SUFFIX}", ["device", "pwdPolicy"], rules)
    failures = {"guessed": 2, "mistyped": 1, "barred": 0}
    for name, count in failures.items():
        enroll(store, first, name)
        for _ in range(count):
            try_sign_in(store.endpoint, name, "wrong")
    for name in ("mistyped", "barred"):
        first.replace(f"uid={name},{PEOPLE}", "pwdAccountLockedTime", "20250101000000Z")
    users = sync(store)
    assert [users[name]["state"] for name in failures] == ["active", "disabled", "disabled"]
    with first.hidden("failures"):
        assert "pwdFailureTime" in store.refused("ldap", "sync")
        assert sync(store) == users
        first.add_group("restricted", f"uid=guessed,{PEOPLE}")
        assert sync(store)["guessed"]["state"] == "disabled"


def test_posix_groups_are_found_for_users_named_by_mail(
    store: StoreProcess, first: LdapServer
) -> None:
    first.replace(first.add_user("pat"), "mail", "pat@example.com")
    first.manage("add", f"cn=posix,{GROUPS}", "posixGroup", {"gidNumber": "1", "memberUid": "pat"})
    configure(
        store,
        first,
        user_dn_search_filter="(|(mail=%s)(uid=%s))",
        group_search_filter="(memberUid=%s)",
    )
    assert store.admin("ldap", "test", "pat")["user"]["groups"] == [f"cn=posix,{GROUPS}"]


def test_a_deny_that_is_attached_to_nobody_is_reported(
    store: StoreProcess, first: LdapServer, tmp_path: Path
) -> None:
    (tmp_path / "deny").write_text(json.dumps(policy(deny("PutObject", "*"))))
    store.admin("policy", "create", "no-writes", str(tmp_path / "deny"))
    group, posix = first.add_group("temps"), f"cn=posix,{GROUPS}"
    first.manage("add", posix, "posixGroup", {"gidNumber": "1", "memberUid": "bystander"})
    for kind, dn in (("--group", group), ("--group", posix), ("--user", PEOPLE)):
        result = store.run_admin("ldap", "attach", "no-writes", kind, dn)
        assert (result.exit_code, "nobody" in result.stderr) == (0, dn != group)

    def reported() -> set[str]:
        findings = json.loads(store.run_admin("doctor", "--json").stdout)
        return {each["sentence"].split()[5] for each in findings if each["runbook"] == "ldap.md"}

    store.admin("ldap", "attach", "readonly", "--group", GROUPS)
    assert reported() == {posix, PEOPLE}
    first.manage("modify_dn", group, "cn=contractors")
    assert reported() == {posix, PEOPLE, group}
    first.stop()
    assert "attachments cannot be checked" in store.run_admin("doctor", "--json").stdout


def test_a_bucket_policy_can_test_ldap_keys(store: StoreProcess, first: LdapServer) -> None:
    key, s3 = enroll(store, first, "outsider"), store.client()
    condition = {"Principal": "*", "Condition": {"Null": {"ldap:user": "false"}}}
    document = policy(deny("ListBucket", "shared") | condition)
    s3.put_bucket_policy(Bucket="shared", Policy=json.dumps(document))
    try:
        expect(store, "AccessDenied", key)
        assert outcome_of(s3.list_objects_v2, Bucket="shared") == "ok"
    finally:
        s3.delete_bucket_policy(Bucket="shared")
