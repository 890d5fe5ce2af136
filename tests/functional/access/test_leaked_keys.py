"""Finding and revoking an access key by its ID alone, with the command line and the console."""

import re

import pytest

from tests.functional.console.test_console_objects import signed_in
from tests.functional.console_server import console_of
from tests.support.admin_callers import create_user_key, credentials_in
from tests.support.iam_clients import policy, trust
from tests.support.ldap_store import client_for, outcome_of
from tests.support.minio_admin import AdminApi
from tests.support.store_process import served
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    options = ("--drives", "1", "--workers", "1")
    with served(tmp_path_factory.mktemp("leaks") / "store", options) as running:
        yield running


def leak(store, name):
    """Return a new user's key, its role session, and a key that the session has created."""
    store.admin("user", "create", name)
    root = client_for(store.endpoint, store.credentials, "iam")
    role = root.create_role(RoleName=name, AssumeRolePolicyDocument=trust("000000000000"))["Role"]
    for holder in ("--user", "--role"):
        store.admin("policy", "attach", "AdministratorAccess", holder, name)
    key = create_user_key(store, name)
    sts = client_for(store.endpoint, key, "sts")
    session = credentials_in(
        sts.assume_role(RoleArn=role["Arn"], RoleSessionName="me")["Credentials"]
    )
    AdminApi(store.endpoint, *session).add_user(f"{name}-door", "door-secret", "readwrite")
    return key, session, (f"{name}-door", "door-secret")


def expect_access(store, credentials, expected):
    clients = [client_for(store.endpoint, each) for each in credentials]
    eventually(lambda: [outcome_of(each.list_buckets) == "ok" for each in clients] == expected, 30)


def test_a_key_is_disabled_and_revoked_by_its_id(store):
    credentials = leak(store, "app")
    key = credentials[0][0]
    store.admin("access-key", "disable", key)
    expect_access(store, credentials, [False, True, True])
    revoked = store.run_admin("access-key", "revoke", key)
    assert revoked.exit_code == 0
    assert all(each in revoked.output for each in (":user/app", "app-door", "--with-created"))
    expect_access(store, credentials, [False, False, True])
    store.admin("access-key", "revoke", key, "--with-created")
    store.admin("access-key", "enable", key)
    expect_access(store, credentials, [True, False, False])


def test_keys_that_cannot_be_revoked_are_not_reported_as_done(store):
    assert "is not known" in store.refused("access-key", "revoke", "AKIATYPO")
    assert "cannot be found" in store.refused("access-key", "disable", "AKIATYPO")
    assert "not stored" in store.refused("access-key", "revoke", "ASIASESSION", "--force")
    assert "rotate-root-keys" in store.refused("access-key", "revoke", store.credentials[0])
    assert store.admin("access-key", "revoke", "AKIAGONE", "--force")["key"]["sessions_ended_ms"]


def test_only_verified_requests_count_as_the_last_use(store):
    root = client_for(store.endpoint, store.credentials, "iam")
    arn = root.create_user(UserName="reader")["User"]["Arn"]
    own_keys = policy("Allow", "iam:GetAccessKeyLastUsed", arn)
    root.put_user_policy(UserName="reader", PolicyName="p", PolicyDocument=own_keys)
    unused, used = create_user_key(store, "reader"), create_user_key(store, "reader")
    for credentials in ((unused[0], "wrong"), (used[0], "wrong"), used):
        outcome_of(client_for(store.endpoint, credentials).list_buckets)

    def last_use(iam, key):
        return iam.get_access_key_last_used(AccessKeyId=key[0])["AccessKeyLastUsed"]

    eventually(lambda: last_use(root, used)["ServiceName"] == "s3", 60)
    own = client_for(store.endpoint, used, "iam")
    assert last_use(own, unused) == {"ServiceName": "N/A", "Region": "N/A"}
    assert outcome_of(last_use, iam=own, key=store.credentials) == "AccessDenied"
    account = store.admin("account", "create", "stranger")
    other_account = client_for(
        store.endpoint, (account["access_key"], account["secret_key"]), "iam"
    )
    assert outcome_of(last_use, iam=other_account, key=used) == "NoSuchEntity"
    root.delete_access_key(UserName="reader", AccessKeyId=used[0])
    assert store.admin("access-key", "show", used[0])["key"]["owner"] == arn


def test_history_names_the_owner_and_the_preview_revokes_the_key(store):
    credentials = leak(store, "web")
    key = credentials[0][0]
    store.client().create_bucket(Bucket="photos")
    store.admin("bucket", "history", "photos", "--keep", "1d")
    store.admin("bucket", "snapshot", "create", "photos", "before")
    client_for(store.endpoint, credentials[1]).put_object(Bucket="photos", Key="k")
    assert re.search(
        f"{key} .* user/web", store.run_admin("bucket", "changes", "photos", "--summary").stdout
    )
    preview = f"/history/preview?bucket=photos&at=before&by={key}"
    with console_of(store) as console, signed_in(console, *store.credentials) as (client, _):
        assert "user/web" in client.get("/history?bucket=photos").text
        page = client.get(preview).text
        assert "web-door (user/web-door): Active" in page
        assert "Revoke the key" in page
        form = {"access_key": key, "with_created": "on", "back": preview}
        assert "(user/web-door): Revoked" in client.post("/history/revoke", data=form).text
    expect_access(store, credentials, [False, False, False])
