"""Directory users as administrators and observers."""

import pytest

from tests.support.admin_callers import rights_of, send_as
from tests.support.ldap_server import needs_slapd, sign_in
from tests.support.ldap_store import create_key
from tests.support.minio_admin import AdminApi
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, needs_slapd]
GUARDED = "Only the store's root or an administrator may"


def test_rights_follow_the_group_and_only_administrators_manage_its_keys(store, directory):
    dn = directory.add_user("ada")
    group = directory.add_group("storage", dn)
    store.admin("ldap", "attach", "readwrite", "--user", dn)
    earlier = [sign_in(store.endpoint, "ada"), create_key(store, "ada")]
    store.admin("administrator", "add", "--ldap-group", group.upper())
    session, key = sign_in(store.endpoint, "ada"), create_key(store, "ada")
    assert [rights_of(store, each) for each in earlier] == ["not_root"] * 2
    assert [rights_of(store, each) for each in (session, key)] == ["administrator"] * 2

    AdminApi(store.endpoint, *store.credentials).add_user("boss", "boss-secret", "consoleAdmin")
    boss = AdminApi(store.endpoint, "boss", "boss-secret")
    for method, path, body in (
        ("PUT", "idp/ldap/add-service-account", {"targetUser": "ada"}),
        ("PUT", "idp-config/ldap/_", ""),
        ("POST", "idp-config/ldap/_", ""),
        ("DELETE", "idp-config/ldap/_", None),
    ):
        assert GUARDED in boss.error(method, path, body), (method, path)

    directory.set_members(group)
    eventually(lambda: {rights_of(store, each) for each in (session, key)} == {"not_root"}, 30)
    boss("POST", "update-service-account", {"newName": "changed"}, accessKey=key[0])
    directory.set_members(group, dn)
    eventually(lambda: rights_of(store, session) == "administrator", 30)
    assert rights_of(store, key) == "not_root"
    assert store.admin("access-key", "revoke", key[0])["key"]["owner"].endswith(":ldap-user/ada")


def test_an_observer_signs_in_without_a_policy_and_gets_no_secret(store, directory):
    directory.add_user("bob")
    grant = store.admin("administrator", "add", "--ldap-user", "bob", "--observer")
    session = sign_in(store.endpoint, "bob")
    caller = send_as(store, session, "GET", "/api/v1/caller").json()
    assert caller == {"name": grant["name"], "rights": "observer"}
    settings = send_as(store, session, "GET", "/api/v1/ldap/settings").json()["settings"]
    assert directory.settings["lookup_bind_password"] not in settings.values()
    assert GUARDED in AdminApi(store.endpoint, *session).error("PUT", "add-service-account", {})
