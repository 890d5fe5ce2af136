"""Users of a real OpenLDAP sign in, and get the policies of their DNs and groups."""

import json
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from tests.support.botocore_programs import run_program
from tests.support.ldap_server import (
    GROUPS,
    LOOKUP_PASSWORD,
    PASSWORD,
    LdapServer,
    needs_slapd,
    sign_in,
    try_sign_in,
)
from tests.support.ldap_store import client_for, create_key, outcome_of
from tests.support.local_cluster import free_ports
from tests.support.minio_admin import AdminApi, allow, policy
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, needs_slapd]


def put(store: StoreProcess, credentials: tuple[str, ...], key: str = "k") -> str:
    s3 = client_for(store.endpoint, credentials)
    return outcome_of(s3.put_object, Bucket="shared", Key=key, Body=b"x")


def add_policy(store: StoreProcess, name: str, *statements: dict[str, object]) -> None:
    admin = AdminApi(store.endpoint, *store.credentials)
    admin("PUT", "add-canned-policy", policy(*statements), name=name)


def test_policies_apply_through_nested_groups_and_variables(
    store: StoreProcess, directory: LdapServer
) -> None:
    user = directory.add_user("Jörg", r"cn=Müller\, Jörg (Ops)")
    team = directory.add_group("team", user)
    staff = directory.add_group("staff", team)
    directory.set_members(team, user, staff)  # a cycle
    assert "No policy is attached" in try_sign_in(store.endpoint, "jörg").text

    by_group = {"ForAnyValue:StringEquals": {"ldap:groups": team}}
    by_dn = {"StringLike": {"ldap:user": "cn=Müller*"}}
    add_policy(
        store,
        "homes",
        allow("PutObject", "shared/home/${ldap:username}/*"),
        allow("PutObject", "shared/group/*", Condition=by_group),
        allow("PutObject", "shared/dn/*", Condition=by_dn),
    )
    store.admin("ldap", "attach", "homes", "--group", "CN=STAFF, OU=Groups, DC=example, DC=com")
    session = sign_in(store.endpoint, "JÖRG")
    outcomes = [put(store, session, key) for key in ("home/jörg/a", "group/a", "dn/a", "home/b/a")]
    assert outcomes == ["ok", "ok", "ok", "AccessDenied"]
    narrow = json.dumps(policy(allow("PutObject", "shared/dn/*")))
    assert put(store, sign_in(store.endpoint, "jörg", policy=narrow), "group/a") == "AccessDenied"

    tested = store.admin("ldap", "test", "jörg")
    assert tested["user"]["groups"] == [staff, team]
    assert [(each["dn"], each["policies"]) for each in tested["attachments"]] == [
        (staff, ["homes"])
    ]
    assert "homes (from cn=staff" in store.run_admin("ldap", "test", user).output
    admin = AdminApi(store.endpoint, *store.credentials)
    assert "XMinioIAMPolicyInUse" in admin.error("DELETE", "remove-canned-policy", name="homes")

    store.admin("ldap", "set", "nested_groups=off")
    eventually(lambda: put(store, session, "group/a") == "AccessDenied", 30)
    store.admin("ldap", "set", "nested_groups=")
    store.admin("ldap", "detach", "homes", "--group", staff)
    assert not admin.error("DELETE", "remove-canned-policy", name="homes")


def test_bad_sign_ins_are_rejected_throttled_and_audited(
    store: StoreProcess, directory: LdapServer
) -> None:
    for name in ("ann", "bob"):
        store.admin("ldap", "attach", "readwrite", "--user", directory.add_user(name))
    assert try_sign_in(store.endpoint, "ann", "").status_code == 400
    assert PASSWORD not in try_sign_in(store.endpoint, "ann", PASSWORD * 100).text
    for name in ("an*", "*", "ann)(uid=*", r"\61nn", "%s", "ann\x00", "nobody"):
        assert try_sign_in(store.endpoint, name).status_code in (400, 403), name

    statuses = [try_sign_in(store.endpoint, name, "guess").status_code for name in ["bob"] * 6]
    assert statuses == [403] * 6
    assert "SlowDown" in try_sign_in(store.endpoint, " BOB").text
    assert put(store, sign_in(store.endpoint, "ann")) == "ok"

    audit, access = (store.directory.with_name(name) for name in ("audit.log", "access.log"))
    eventually(
        lambda: all("PutObject" in each.read_text().splitlines()[-1] for each in (audit, access)),
        30,
    )
    events = [json.loads(line) for line in audit.read_text().splitlines()]
    assert [
        each["status"] for each in events if each.get("identity") == "LDAPUsername=bob"
    ] == statuses
    assert events[-1]["requester"] == "arn:aws:iam::000000000000:ldap-user/ann"
    store.read(0)
    shown = store.run_admin("ldap", "show", "--json").output
    for text in (audit.read_text(), access.read_text(), store.output, shown):
        assert "battery" not in text
        assert LOOKUP_PASSWORD not in text


def test_a_directory_user_cannot_become_an_iam_user_a_role_or_root(
    store: StoreProcess, directory: LdapServer
) -> None:
    iam = client_for(store.endpoint, store.credentials, "iam")
    iam.create_user(UserName="carol")
    own_keys = {
        "Effect": "Allow",
        "Action": ["iam:*AccessKey*"],
        "Resource": "arn:aws:iam::*:user/${aws:username}",
    }
    roles = {"Effect": "Allow", "Action": "sts:AssumeRole", "Resource": "*"}
    iam.create_policy(PolicyName="self", PolicyDocument=json.dumps(policy(own_keys, roles)))
    trust = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": "000000000000"}}
    role = iam.create_role(RoleName="any", AssumeRolePolicyDocument=json.dumps(policy(trust)))
    for name in ("carol", "x:root"):
        store.admin("ldap", "attach", "self", "--user", directory.add_user(name))
        session = sign_in(store.endpoint, name)
        as_user, sts = (client_for(store.endpoint, session, each) for each in ("iam", "sts"))
        assert {
            outcome_of(as_user.create_access_key, UserName="carol"),
            outcome_of(as_user.create_access_key),
            outcome_of(sts.assume_role, RoleArn=role["Role"]["Arn"], RoleSessionName="ab"),
            outcome_of(sts.get_session_token),
            put(store, session),
        } == {"AccessDenied"}


def test_only_a_password_lets_users_create_their_own_keys(
    store: StoreProcess, directory: LdapServer
) -> None:
    add_policy(store, "no-trace", {"Effect": "Deny", "Action": ["admin:ServerTrace"]})
    store.admin("ldap", "attach", "readwrite", "no-trace", "--user", directory.add_user("dave"))
    narrow = json.dumps(policy(allow("GetObject", "shared/*")))

    def create(credentials: tuple[str, ...], target: str = "") -> str:
        admin = AdminApi(store.endpoint, *credentials)
        return admin.error("PUT", "idp/ldap/add-service-account", {"targetUser": target})

    session = sign_in(store.endpoint, "dave")
    assert create(session) == ""
    assert "AccessDenied" in create(session, "bystander")
    assert "AccessDenied" in create(sign_in(store.endpoint, "dave", policy=narrow))
    assert "AccessDenied" in create(create_key(store, "dave"))
    assert "AccessDenied" in AdminApi(store.endpoint, *session).error("DELETE", "idp-config/ldap/_")
    add_policy(store, "no-keys", {"Effect": "Deny", "Action": ["admin:CreateServiceAccount"]})
    store.admin("ldap", "attach", "no-keys", "--user", "dave")
    eventually(lambda: "AccessDenied" in create(session), 30)


def test_certificates_are_verified_and_bad_settings_are_not_saved(
    store: StoreProcess, directory: LdapServer
) -> None:
    saved = store.admin("ldap", "show")
    for changes, reason in (
        (["tls_ca="], "was rejected: self"),
        (["tls_ca=", f"server_addr={directory.plain}", "server_starttls=on"], "was rejected"),
        (["tls_ca=nonsense"], "PEM"),
        ([f"server_addr={directory.plain}"], "cannot be reached"),
        (["lookup_bind_dn=cn=nobody,dc=example,dc=com"], "rejected lookup_bind_dn"),
        ([f"group_search_base_dn=ou=gone,{GROUPS}"], "noSuchObject"),
        (["user_dn_search_filter=(uid=ann)"], "compares an attribute with %s"),
        (["user_dn_search_filter=(uid=%s)(sn=a)"], "filter is invalid"),
        (["server_adr=x"], "not a setting"),
    ):
        assert reason in " ".join(store.refused("ldap", "set", *changes).split()), changes
    assert store.admin("ldap", "show") == saved

    store.admin("ldap", "attach", "readwrite", "--user", directory.add_user("erin"))
    closed = f"127.0.0.1:{free_ports(1)[0]}"
    store.admin("ldap", "set", f"server_addr={closed},{directory.plain}", "server_starttls=on")
    assert put(store, sign_in(store.endpoint, "erin")) == "ok"
    assert f"do not work: {closed}" in store.refused("ldap", "test")
    store.admin("ldap", "set", f"server_addr={directory.ldaps}", "server_starttls=")


def test_a_hung_directory_delays_no_other_request(
    store: StoreProcess, directory: LdapServer
) -> None:
    store.admin("ldap", "attach", "readwrite", "--user", directory.add_user("fay"))
    key = create_key(store, "fay")
    assert directory.process is not None
    directory.process.send_signal(signal.SIGSTOP)
    try:
        with ThreadPoolExecutor(8) as pool:
            waiting = [pool.submit(try_sign_in, store.endpoint, "fay") for _ in range(8)]
            assert put(store, key) == "ok"
            assert not all(each.done() for each in waiting)
        assert {each.result().status_code for each in waiting} == {503}
    finally:
        directory.process.send_signal(signal.SIGCONT)
    assert try_sign_in(store.endpoint, "fay").status_code == 200


def test_users_sign_in_to_the_console(store: StoreProcess, directory: LdapServer) -> None:
    store.admin("ldap", "attach", "readwrite", "--user", directory.add_user("gil"))
    url = re.findall(r"^console (\S+)$", store.output, re.MULTILINE)[0]
    with httpx.Client(
        base_url=url, headers={"origin": url}, trust_env=False, follow_redirects=True
    ) as browser:
        assert 'action="/login/ldap"' in browser.get("/login").text
        wrong = browser.post("/login/ldap", data={"user_name": "<b>gil", "password": "guess"})
        assert (wrong.status_code, "<b>gil" in wrong.text) == (403, False)
        assert "password is wrong" in wrong.text
        start = browser.post("/login/ldap", data={"user_name": "gil", "password": PASSWORD})
        assert (start.status_code, "shared" in start.text) == (200, True)
        assert "create-with-login" in browser.get("/keys").text
        store.admin("ldap", "set", "enable=off")
        eventually(lambda: browser.get("/keys").url.path == "/login", 30)
        assert "/login/ldap" not in browser.get("/login").text
    store.admin("ldap", "set", "enable=on")


def test_the_charts_job_applies_a_secret(
    store: StoreProcess, directory: LdapServer, tmp_path: Path
) -> None:
    secret = tmp_path / "secret"
    (secret / "..data").mkdir(parents=True)
    settings = directory.settings | {
        "tls_ca": directory.certificate.read_text(),
        "comment": "chart",
    }
    for name, value in settings.items():
        (secret / name).write_text(f"{value}\n")
    group = directory.add_group("charted", directory.add_user("hal"))
    attachments = [{"group": group, "policies": ["readwrite"]}]
    wanted = tmp_path / "wanted.json"
    wanted.write_text(json.dumps({"accounts": [], "buckets": [], "ldapAttachments": attachments}))
    environment = CLEAN_ENVIRONMENT | {
        "OSTRAKA_ROOT_ACCESS_KEY": store.credentials[0],
        "OSTRAKA_ROOT_SECRET_KEY": store.credentials[1],
        "ADMIN_ENDPOINT": store.admin_url,
        "REGION": "us-east-1",
        "LDAP_FOLDER": str(secret),
    }
    script = Path(__file__).parents[3] / "helm/ostraka/files/provision.py"
    for _ in range(2):
        done = run_program([str(script), str(wanted)], environment, 60)
        assert done.returncode == 0, done.stderr
    assert store.admin("ldap", "show")["comment"] == "chart"
    assert put(store, sign_in(store.endpoint, "hal")) == "ok"
    store.admin("ldap", "set", "sync_interval=1s")
