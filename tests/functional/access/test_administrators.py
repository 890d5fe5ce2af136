"""Named administrators and observers, and the paths by which nobody else becomes one."""

import itertools
import json
import re
import time
from types import SimpleNamespace

import pytest
from lxml import etree

from gateway.iam.registry import ACTIONS
from gateway.minio.admin.import_items import IMPORT_PATH
from ops.admin.api.app import ROUTERS
from ops.admin.api.observers import OBSERVER_IAM_ACTIONS, OBSERVER_ROUTES
from ops.admin.api.routing import SignedRoute
from ops.console.trust import TrustedPrincipal, trust_policy
from tests.functional.console.test_console_objects import signed_in
from tests.functional.console_server import console_of
from tests.functional.openid_provider import openid_provider
from tests.support.admin_callers import (
    create_administrator,
    create_user_key,
    credentials_in,
    rights_of,
    send_as,
)
from tests.support.iam_clients import policy, trust
from tests.support.ldap_store import client_for, outcome_of
from tests.support.minio_admin import AdminApi
from tests.support.store_process import served
from tests.support.waiting import eventually

SECRET, NO_RIGHTS = "a-known-secret", "not_root"
GUARDED = "Only the store's root or an administrator may"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def audit_log(tmp_path_factory):
    return tmp_path_factory.mktemp("administrators") / "audit.log"


@pytest.fixture(scope="module")
def store(audit_log):
    options = ("--drives", "1", "--workers", "1", "--audit-log", str(audit_log))
    with served(audit_log.parent / "store", options) as running:
        yield running


@pytest.fixture(scope="module")
def observer(store):
    return create_administrator(store, "watcher", "--observer")


@pytest.fixture
def name():
    return f"named-colleague-{next(_numbers)}"


def read_lines(audit_log):
    return map(json.loads, audit_log.read_text().split("\n")[:-1])


def allow_everything(store, user):
    store.admin("policy", "attach", "AdministratorAccess", "--user", user)


def test_an_administrator_grants_rights_and_is_named_in_the_audit_log(store, audit_log, name):
    ada = create_administrator(store, "ada")
    store.admin("user", "create", name)
    grant = {"kind": "user", "name": name, "rights": "observer"}
    granted = send_as(store, ada, "POST", "/api/v1/administrators", grant).json()
    call = {"account": "root", "action": "CreateAccessKey", "parameters": {"UserName": name}}
    key = credentials_in(send_as(store, ada, "POST", "/api/v1/iam", call).json()["AccessKey"])
    assert rights_of(store, key) == "observer"
    assert send_as(store, key, "POST", "/api/v1/administrators", grant).status_code == 403
    report = store.admin("access-key", "show", ada[0])
    assert (report["created_grants"], report["created_keys"][0]["access_key"]) == (
        [granted],
        key[0],
    )
    assert f"user/{name}" in store.run_admin("administrator", "list").stdout

    def audited():
        lines = read_lines(audit_log)
        wanted = (each for each in lines if each.get("identity") == f"name={name} rights=observer")
        return [(each["requester"].rpartition("/")[2], each["status"]) for each in wanted]

    eventually(lambda: audited() == [("ada", 201), (name, 403)], 30)
    store.admin("administrator", "add", "--user", name)
    assert rights_of(store, key) == "administrator"
    store.admin("administrator", "remove", granted["id"])
    assert "No grant" in store.refused("administrator", "remove", granted["id"])
    store.admin("administrator", "add", "--user", name)
    assert rights_of(store, key) == NO_RIGHTS


def create_outsider(store, kind, name):
    """Return the account and credentials of somebody who may manage all users of that account."""
    if kind == "account root":
        account = store.admin("account", "create", name)
        return name, (account["access_key"], account["secret_key"])
    if kind == "root's session":
        sts = client_for(store.endpoint, store.credentials, "sts")
        return "root", credentials_in(sts.get_session_token()["Credentials"])
    if kind == "admin:*":
        AdminApi(store.endpoint, *store.credentials).add_user(name, SECRET, "consoleAdmin")
        return "root", (name, SECRET)
    store.admin("user", "create", name)
    allow_everything(store, name)
    if kind == "observer":
        store.admin("administrator", "add", "--user", name, "--observer")
    return "root", create_user_key(store, name)


@pytest.mark.parametrize("kind", ["iam:*", "admin:*", "account root", "root's session", "observer"])
def test_nobody_else_obtains_an_administrators_credentials(store, kind, name):
    account, outsider = create_outsider(store, kind, f"other-{name}")
    within = ("--account", account)
    minio, iam = AdminApi(store.endpoint, *outsider), client_for(store.endpoint, outsider, "iam")
    minio.add_user(name, SECRET)
    store.admin("administrator", "add", "--user", name, *within)
    assert rights_of(store, (name, SECRET)) == NO_RIGHTS, "a key from before the grant"
    service = create_user_key(store, name, "--service-account", *within)
    assert rights_of(store, service) == "administrator"
    minio("POST", "update-service-account", {"newStatus": "off"}, accessKey=service[0])
    minio("PUT", "set-user-status", accessKey=name, status="disabled")

    of_user, of_service = {"accessKey": name}, {"accessKey": service[0]}
    for method, path, body, query in (
        ("PUT", "add-user", {"secretKey": "another-secret"}, of_user),
        ("PUT", "set-user-status", None, of_user | {"status": "enabled"}),
        ("PUT", "add-service-account", {"targetUser": name}, {}),
        ("POST", "update-service-account", {"newSecretKey": SECRET}, of_service),
        ("POST", "update-service-account", {"newStatus": "on"}, of_service),
        ("POST", "update-service-account", {"newExpiration": "2999-01-01T00:00:00Z"}, of_service),
    ):
        assert GUARDED in minio.error(method, path, body, **query), (path, body)
    for action, parameters in (
        (iam.create_access_key, {}),
        (iam.update_access_key, {"AccessKeyId": name, "Status": "Active"}),
        (iam.update_access_key, {"AccessKeyId": service[0], "Status": "Active"}),
        (iam.update_user, {"NewUserName": "application"}),
    ):
        assert outcome_of(action, UserName=name, **parameters) == "AccessDenied", parameters

    minio("DELETE", "remove-user", accessKey=name)
    minio.add_user(name, SECRET)
    assert rights_of(store, create_user_key(store, name, *within)) == NO_RIGHTS, "a recreated user"
    assert rights_of(store, outsider) == ("observer" if kind == "observer" else NO_RIGHTS)


def test_even_roots_import_sets_no_secret_of_an_administrator(store, name):
    root, user = AdminApi(store.endpoint, *store.credentials), {"kind": "user", "name": name}
    root("PUT", IMPORT_PATH, user | {"secret": "the-first-secret"}, origin="source")
    store.admin("administrator", "add", "--user", name)
    for item in (user, {"kind": "service account", "name": "imported", "parent": name}):
        assert GUARDED in root.error("PUT", IMPORT_PATH, item | {"secret": SECRET}, origin="source")


def test_derived_and_restricted_credentials_have_no_rights(store, name, tmp_path):
    key = create_administrator(store, name)
    allow_everything(store, name)
    iam, sts = (client_for(store.endpoint, key, service) for service in ("iam", "sts"))
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust("000000000000"))["Role"]
    (tmp_path / "policy").write_text(policy("Allow", "*"))
    for derived in (
        credentials_in(sts.get_session_token()["Credentials"]),
        credentials_in(sts.assume_role(RoleArn=role["Arn"], RoleSessionName=name)["Credentials"]),
        create_user_key(store, name, "--policy", str(tmp_path / "policy")),
    ):
        assert rights_of(store, derived) == NO_RIGHTS
    assert rights_of(store, credentials_in(iam.create_access_key()["AccessKey"])) == "administrator"


def test_only_the_token_decides_on_openid_rights(store, monkeypatch):
    iam, sts = (client_for(store.endpoint, store.credentials, each) for each in ("iam", "sts"))
    with openid_provider() as real, openid_provider() as other:
        register = iam.create_open_id_connect_provider
        created = [
            register(Url=each.url, ClientIDList=["console", "app"]) for each in (real, other)
        ]
        statement = {
            "Effect": "Allow",
            "Principal": {"Federated": [each["OpenIDConnectProviderArn"] for each in created]},
            "Action": "sts:AssumeRoleWithWebIdentity",
        }
        trusted = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        role = iam.create_role(RoleName="people", AssumeRolePolicyDocument=trusted)["Role"]["Arn"]

        def sign_in(changes, provider=real, **options):
            claims = {"iss": provider.url, "sub": "u1", "aud": "console", "groups": ["a", "ops"]}
            token = provider.maker.token(claims | {"exp": time.time() + 600} | changes)
            session = sts.assume_role_with_web_identity(
                RoleArn=role, RoleSessionName="somebody-else", WebIdentityToken=token, **options
            )
            return credentials_in(session["Credentials"])

        earlier = sign_in({})
        add = ("administrator", "add", "--client-id", "console", "--issuer")
        grant = store.admin(*add, real.url, "--claim", "groups=ops")
        store.admin(*add, real.url, "--claim", "email=a@b", "--observer")
        assert "HTTPS" in store.refused(*add, "ftp://127.0.0.1", "--claim", "groups=ops")
        for case, session in {
            "before the grant": earlier,
            "another group": sign_in({"groups": "devops"}),
            "another client": sign_in({"aud": "app"}),
            "another authorized party": sign_in({"azp": "app"}),
            "another provider": sign_in({}, other),
            "unverified address": sign_in({"groups": [], "email": "a@b"}),
            "session policy": sign_in({}, Policy=policy("Allow", "*")),
        }.items():
            assert rights_of(store, session) == NO_RIGHTS, case
        session = sign_in({"email": "a@b", "email_verified": True})
    caller = send_as(store, session, "GET", "/api/v1/caller").json()
    assert caller == {"name": f"{real.url}#u1", "rights": "administrator"}
    monkeypatch.setattr(type(store), "credentials", session[:2])
    monkeypatch.setenv("OSTRAKA_SESSION_TOKEN", session[2])
    store.admin("administrator", "remove", grant["id"])
    assert rights_of(store, session) == "observer"


@pytest.fixture
def person(store, name):
    """An administrator who has signed in with a provider, under a misleading session name."""
    iam, sts = (client_for(store.endpoint, store.credentials, each) for each in ("iam", "sts"))
    with openid_provider() as provider:
        url = f"{provider.url}/{name}"
        created = iam.create_open_id_connect_provider(Url=url, ClientIDList=["console", "app"])
        arn = created["OpenIDConnectProviderArn"]
        trusted = trust_policy(TrustedPrincipal("provider", arn, "console", "sub", "u1"))
        role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trusted)["Role"]["Arn"]
        iam.put_role_policy(RoleName=name, PolicyName="all", PolicyDocument=policy("Allow", "*"))
        grantee = ("--issuer", url, "--client-id", "console", "--claim", "sub=u1")
        store.admin("administrator", "add", *grantee)
        claims = {"iss": url, "sub": "u1", "aud": "console", "exp": time.time() + 600}
        session = sts.assume_role_with_web_identity(
            RoleArn=role, RoleSessionName="not-me", WebIdentityToken=provider.maker.token(claims)
        )
    return SimpleNamespace(key=credentials_in(session["Credentials"]), issuer=url, provider=arn)


@pytest.mark.parametrize("removed", ["client", "provider"])
def test_openid_rights_end_with_the_provider_but_the_role_remains(store, person, removed):
    iam = client_for(store.endpoint, store.credentials, "iam")
    provider = {"OpenIDConnectProviderArn": person.provider}
    iam.remove_client_id_from_open_id_connect_provider(ClientID="app", **provider)
    assert rights_of(store, person.key) == "administrator"
    if removed == "client":
        iam.remove_client_id_from_open_id_connect_provider(ClientID="console", **provider)
    else:
        iam.delete_open_id_connect_provider(**provider)
        iam.create_open_id_connect_provider(Url=person.issuer, ClientIDList=["console"])
    eventually(lambda: rights_of(store, person.key) == NO_RIGHTS, 15)
    client_for(store.endpoint, person.key, "iam").list_users()


def test_a_session_name_does_not_hide_an_openid_administrator(store, audit_log, person, name):
    iam, expected = client_for(store.endpoint, person.key, "iam"), f"{person.issuer}#u1"
    store.admin("user", "create", name)
    grant = {"kind": "user", "name": name, "rights": "administrator"}
    granted = send_as(store, person.key, "POST", "/api/v1/administrators", grant).json()
    key = iam.create_access_key(UserName=name)["AccessKey"]["AccessKeyId"]
    created = store.admin("access-key", "show", key)["key"]
    assert (granted["granted_by"], created["created_by"]) == (expected, expected)

    def audited():
        lines = read_lines(audit_log)
        return [each["operation"] for each in lines if each.get("person") == expected]

    eventually(lambda: audited() == ["CreateAccessKey"], 15)


def test_a_copy_of_the_metadata_is_audited_unlike_other_reads(store, audit_log, name):
    key = create_administrator(store, name)
    other = create_administrator(store, f"{name}-other")
    # A new store has no copy yet.
    eventually(lambda: send_as(store, other, "GET", "/api/v1/metadata-copy").is_success, 60)
    for method, path in itertools.product(("HEAD", "GET"), ("status", "metadata-copy")):
        send_as(store, key, method, f"/api/v1/{path}").raise_for_status()

    def audited():
        lines = read_lines(audit_log)
        return [each["operation"] for each in lines if each.get("requester", "").endswith(name)]

    eventually(lambda: audited() == ["HEAD /api/v1/metadata-copy", "GET /api/v1/metadata-copy"], 15)


def test_observers_may_send_head_only_where_they_may_send_get(store, observer):
    assert send_as(store, observer, "HEAD", "/api/v1/status").status_code == 200
    assert send_as(store, observer, "HEAD", "/api/v1/metadata-copy").status_code == 403


def test_a_part_of_the_metadata_with_an_impossible_number_is_rejected(store):
    for query in ("number=-1&part=0", f"number=1&part={1 << 32}"):
        response = send_as(store, store.credentials, "GET", f"/api/v1/metadata-copy-part?{query}")
        assert response.status_code == 422, query


def test_every_route_is_denied_to_observers_or_shows_them_no_secret(store, observer):
    store.client().create_bucket(Bucket="root")
    store.admin("bucket", "history", "root", "--keep", "1d")
    for path, target in {
        "destinations": {"url": f"{store.endpoint}/{SECRET}", "authorization": SECRET},
        "remotes": {"url": store.endpoint, "access_key": "remote", "secret_key": SECRET},
    }.items():
        body = target | {"name": "target"}
        send_as(store, store.credentials, "POST", f"/api/v1/{path}", body).raise_for_status()
    send_as(store, observer, "GET", "/api/v1/requests?watcher=w")
    store.client().put_object(Bucket="root", Key="k", Metadata={"note": SECRET})
    allowed, denied_reads = set(), set()
    for route in (route for router in ROUTERS for route in router.routes):
        assert isinstance(route, SignedRoute)
        (method,) = route.methods or set()
        path = re.sub(r"\{.*?\}", "root", route.path.replace("{access_key}", store.credentials[0]))
        response = send_as(store, observer, method, f"{path}?bucket=root&key=k&watcher=w")
        if response.status_code != 403:
            allowed.add((method, route.path))
        elif method == "GET":
            denied_reads.add(path.removeprefix("/api/v1/"))
        assert response.status_code < 500, path
        for secret in (SECRET, store.credentials[1], observer[1], "Signature="):
            assert secret not in response.text, path
    assert allowed == OBSERVER_ROUTES
    assert {path for method, path in allowed if method != "GET"} == {"/api/v1/iam"}
    assert denied_reads >= {"metadata-copy", "metadata-copy-part", "destinations", "remotes"}


def test_observers_run_only_reading_iam_actions(store, observer):
    def is_allowed(action):
        call = {"account": "root", "action": action}
        return send_as(store, observer, "POST", "/api/v1/iam", call).status_code != 403

    allowed = set(filter(is_allowed, [*ACTIONS, "CreateServiceAccount"]))
    assert allowed == OBSERVER_IAM_ACTIONS
    assert all(each.startswith(("Get", "List")) for each in allowed)


def test_the_console_shows_its_admin_pages_without_any_policy(store, observer, name):
    store.client().create_bucket(Bucket=name)
    with console_of(store) as console:
        for key, status in ((observer, 403), (create_administrator(store, name), 200)):
            with signed_in(console, *key) as (client, landing):
                assert landing.path == "/store"
                for path in ("/store", "/drives", "/requests", "/limits", "/accounts"):
                    page = client.get(path).raise_for_status().text
                    assert ("As an observer" in page) == (key == observer)
                changed = client.post("/history/enable", data={"bucket": name, "days": "1"})
                assert changed.status_code == status


@pytest.mark.parametrize("removed", ["key", "grant"])
def test_the_console_signs_out_a_former_administrator(store, name, removed):
    key = create_administrator(store, name)
    with console_of(store) as console, signed_in(console, *key) as (client, _):
        if removed == "key":
            store.admin("access-key", "revoke", key[0])
        else:
            grant = store.admin("administrator", "add", "--user", name)
            store.admin("administrator", "remove", grant["id"])
        page = client.get("/store")
        assert (page.url.path, "Sign in again" in page.text) == ("/login", True)
        if removed == "grant":
            client.post("/login", data={"access_key": key[0], "secret_key": key[1]})
            assert client.get("/store").status_code == 403, "an ordinary user stays signed in"


def find_offered_changes(page):
    """Return the targets of a page's enabled buttons, and its fields and links for administrators."""
    enabled = "button[not(@disabled or ancestor::dialog)]"
    return etree.HTML(page).xpath(
        f"//main//form[@method='post'][.//{enabled}]/@action"
        f" | //dialog[@id = //{enabled}/@data-dialog]/form/@action"
        " | //a/@href[starts-with(., '/drives/plan')]"
        " | //input/@name[. = 'history' or . = 'quota' or . = 'scheme']"
    )


def test_the_console_offers_an_observer_only_what_policies_allow(store, name):
    key, s3 = create_administrator(store, name, "--observer"), store.client()
    allow_everything(store, name)
    for bucket in (name, f"{name}-plain"):
        s3.create_bucket(Bucket=bucket)
    store.admin("account", "create", name)
    store.admin("bucket", "history", name, "--keep", "1d")
    for method, path, body in (
        ("POST", f"buckets/{name}/snapshots", {"name": "empty"}),
        ("PUT", f"rate-limits/bucket/{name}", {"requests_per_second": 1000}),
    ):
        send_as(store, store.credentials, method, f"/api/v1/{path}", body).raise_for_status()
    store.client(*key).put_object(Bucket=name, Key="k")
    offered = set()
    with console_of(store) as console, signed_in(console, *key) as (client, _):
        for page in (
            *("store", "drives", "limits", "accounts", f"settings?bucket={name}"),
            *("buckets/new", "buckets/default-history", "buckets/default-compression"),
            *(f"history?bucket={name}", f"history?bucket={name}-plain"),
            f"history/preview?bucket={name}&at=empty&by={key[0]}",
        ):
            offered.update(find_offered_changes(client.get(f"/{page}").raise_for_status().text))
    assert offered == {"/buckets", "/versioning", "/objects/empty"}
