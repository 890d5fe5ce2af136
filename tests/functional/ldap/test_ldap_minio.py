"""The real mc manages LDAP, and an import from a real MinIO keeps every decision."""

import json
import os
import pty
import subprocess
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from tests.functional.importing.import_command import ImportCommand, changes, reasons
from tests.support.ldap_server import PASSWORD, LdapServer, needs_slapd, sign_in, try_sign_in
from tests.support.ldap_store import client_for, outcome_of, set_arguments
from tests.support.minio_admin import AdminApi, allow, deny, policy
from tests.support.minio_process import Mc, minio_server, needs_minio, url_with_keys
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300), needs_slapd, needs_minio]

FOLDERS = ("home/amy", "home/bob", "ops", "dn", "secret")


def test_mc_manages_settings_attachments_and_keys(
    store: StoreProcess, directory: LdapServer, tmp_path: Path
) -> None:
    mc = Mc(tmp_path, s=url_with_keys(store.endpoint, store.credentials))

    def ldap(*arguments: str) -> Any:
        return json.loads(mc("idp", "ldap", *arguments, "--json"))

    user = directory.add_user("ann")
    group = directory.add_group("writers", user)
    ldap("remove", "s")
    assert ldap("list", "s")[0]["enabled"] is False
    settings = [f"{name}={value}" for name, value in directory.settings.items()]
    assert "was rejected: self" in mc.run("idp", "ldap", "add", "s", *settings).stdout
    ca = f"tls_ca={directory.certificate.read_text()}"
    assert "restart" not in mc("idp", "ldap", "add", "s", *settings, ca)
    ldap("update", "s", "sync_interval=5m")
    info = {each["key"]: each["value"] for each in ldap("info", "s")["info"]}
    assert (info["sync_interval"], "lookup_bind_password" in info) == ("5m", False)

    ldap("policy", "attach", "s", "readwrite", "--group", group)
    ldap("policy", "attach", "s", "diagnostics", "--user", user.upper())
    (mapping,) = ldap("policy", "entities", "s", "--user", "ann")["result"]["userMappings"]
    assert mapping == {
        "user": user,
        "policies": ["diagnostics"],
        "memberOfMappings": [{"group": group, "policies": ["readwrite"]}],
    }
    ldap("policy", "detach", "s", "diagnostics", "--user", user)
    (mapping,) = ldap("policy", "entities", "s")["result"]["policyMappings"]
    assert (mapping["policy"], mapping["groups"]) == ("readwrite", [group])

    def wait_for(secret: str, outcome: str) -> None:
        s3 = client_for(store.endpoint, ("ann-key", secret))
        eventually(lambda: outcome_of(s3.list_buckets) == outcome, 30)

    ldap(
        "accesskey", "create", "s", "ann", "--access-key", "ann-key", "--secret-key", "first-secret"
    )
    wait_for("first-secret", "ok")
    ldap("accesskey", "edit", "s", "ann-key", "--secret-key", "second-secret", "--name", "laptop")
    described = ldap("accesskey", "info", "s", "ann-key")
    assert (described["parentUser"], described["name"]) == (user, "laptop")
    for command in (("accesskey", "disable", "s", "ann-key"), ("disable", "s")):
        ldap(*command)
        wait_for("second-secret", "InvalidAccessKeyId")
        ldap(*(each.replace("disable", "enable") for each in command))
        wait_for("second-secret", "ok")

    terminal, device = pty.openpty()
    words = ["mc", "idp", "ldap", "accesskey", "create-with-login", store.endpoint]
    with subprocess.Popen(
        [*words, "--access-key", "own-key"],
        stdin=device,
        stdout=subprocess.PIPE,
        env=mc.environment,
    ) as login:
        os.write(terminal, f"ann\n{PASSWORD}\n".encode())
        output, _ = login.communicate(timeout=60)
    os.close(terminal)
    os.close(device)
    assert login.returncode == 0, output
    ldap("accesskey", "remove", "s", "ann-key")
    host = store.endpoint.replace("://", "://{}:{}:{}@".format(*sign_in(store.endpoint, "ann")))
    for client in (mc, Mc(tmp_path, s=host)):
        listed = json.loads(client("idp", "ldap", "accesskey", "list", "s", "--json"))
        assert [each["accessKey"] for each in listed["svcaccs"]] == ["own-key"]


def create_objects(s3: Any) -> None:
    s3.create_bucket(Bucket="data")
    for folder in FOLDERS:
        s3.put_object(Bucket="data", Key=f"{folder}/k", Body=b"")


def decisions(endpoint: str, names: list[str], keys: dict[str, tuple[str, str]]) -> dict[Any, str]:
    """Return the outcome of each request, for a session of every user and for every key."""
    callers: dict[str, tuple[str, ...]] = dict(keys)
    found: dict[Any, str] = {}
    for name in names:
        if try_sign_in(endpoint, name).is_success:
            callers[name] = sign_in(endpoint, name)
        found[name, "sign in"] = str(name in callers)
    for caller, credentials in callers.items():
        s3 = client_for(endpoint, credentials)
        for folder, call in product(FOLDERS, ("get_object", "put_object")):
            found[caller, call, folder] = outcome_of(
                getattr(s3, call), Bucket="data", Key=f"{folder}/k"
            )
            s3.close()  # MinIO may reset a connection after it has denied a PUT
        found[caller, "list"] = outcome_of(s3.list_objects_v2, Bucket="data")
    return found


def test_an_import_keeps_the_decisions_of_minio(directory: LdapServer, tmp_path: Path) -> None:
    names = ["amy", "bob", "cy", "dee", "eve"]
    amy, bob, cy, dee, _ = (
        directory.add_user(name, r"cn=Doe\, Dee" if name == "dee" else "") for name in names
    )
    ops = directory.add_group("Ops Team", amy, cy)
    staff = directory.add_group("staff", amy, bob, dee)
    parent = directory.add_group("parent", staff)
    policies = {
        "homes": policy(allow("GetObject PutObject", "data/home/${ldap:username}/*")),
        "marked": policy(
            allow(
                "PutObject",
                "data/ops/*",
                Condition={"ForAnyValue:StringEquals": {"ldap:groups": ops}},
            ),
            allow("PutObject", "data/dn/*", Condition={"StringEquals": {"ldap:user": bob}}),
        ),
        "no-secrets": policy(deny("GetObject", "data/secret/*")),
    }
    variables = {
        f"MINIO_IDENTITY_LDAP_{name.upper()}": value for name, value in directory.settings.items()
    }
    variables["MINIO_IDENTITY_LDAP_TLS_SKIP_VERIFY"] = "on"
    with (
        minio_server(tmp_path / "minio", variables) as minio,
        served(tmp_path / "store", ("--drives", "1", "--workers", "1")) as store,
    ):
        mc, s3 = Mc(tmp_path, m=url_with_keys(minio.endpoint, minio.credentials)), minio.client()
        create_objects(s3)
        for name, document in policies.items():
            AdminApi(minio.endpoint, *minio.credentials)(
                "PUT", "add-canned-policy", document, name=name
            )
        for attachment in (
            ("homes", "marked", "--group", staff),
            ("readonly", "--group", ops),
            ("readwrite", "--group", parent),
            ("no-secrets", "--user", cy),
            ("readwrite", "no-secrets", "--user", dee),
        ):
            mc("idp", "ldap", "policy", "attach", "m", *attachment)
        (tmp_path / "narrow.json").write_text(json.dumps(policy(allow("GetObject", "data/*"))))
        keys = {
            f"{name}-key": (f"{name}-key", f"{name}-secret-key") for name in ("bob", "cy", "dee")
        }
        for key, secret in keys.values():
            narrow = ("--policy", str(tmp_path / "narrow.json")) if key == "dee-key" else ()
            pair = ("--access-key", key, "--secret-key", secret)
            mc("idp", "ldap", "accesskey", "create", "m", key.removesuffix("-key"), *pair, *narrow)
        before = decisions(minio.endpoint, names, keys)
        assert {"ok", "AccessDenied", "True", "False"} == set(before.values())

        run_import = ImportCommand(minio, store, tmp_path / "state")
        assert "ostraka admin ldap set" in reasons(run_import(status=1))[staff]
        settings = directory.settings | {"nested_groups": "off"}
        store.admin(*set_arguments(settings, directory.certificate))
        run_import()
        assert changes(run_import()) == 0
        assert decisions(store.endpoint, names, keys) == before

        archive = str(tmp_path / "iam.zip")
        mc("admin", "cluster", "iam", "export", "m", "--output", archive)
        with served(tmp_path / "second", ("--drives", "1", "--workers", "1")) as second:
            second_mc = Mc(tmp_path, s=url_with_keys(second.endpoint, second.credentials))
            words = ("admin", "cluster", "iam", "import", "s", archive)
            assert "No LDAP directory is enabled" in second_mc.run(*words).stdout
            second.admin(*set_arguments(settings, directory.certificate))
            assert "dee-key" in second_mc(*words)
            create_objects(second.client())
            assert decisions(second.endpoint, names, keys) == before

        mc("idp", "ldap", "policy", "detach", "m", "readonly", "--group", ops)
        mc("idp", "ldap", "accesskey", "remove", "m", "bob-key")
        assert {
            each["kind"]
            for each in run_import(status=1)["entries"]
            if each["outcome"] == "left_behind"
        } == {"version"}  # the matrix has overwritten the objects
        assert ops not in [each["dn"] for each in store.admin("ldap", "attachments")]
        assert store.admin("ldap", "key", "list", "--user", "bob") == []
