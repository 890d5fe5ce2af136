"""A Deny that cannot match is refused where AWS refuses it, and reported otherwise."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.ldap_store import client_for, outcome_of
from tests.support.minio_admin import allow, deny, policy
from tests.support.store_process import StoreProcess, served

TYPO = {"Condition": {"Bool": {"aws:SecureTranport": "false"}}}
ANYBODY = {"Principal": "*"}
WARNING = "never has a value"


@pytest.fixture(scope="module")
def own_store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreProcess]:
    """A store of this module's own, because doctor reports the policies of all accounts."""
    options = ("--drives", "1", "--workers", "1", "--console-port", "0")
    with served(tmp_path_factory.mktemp("denies") / "store", options) as running:
        running.client().create_bucket(Bucket="pots")
        yield running


def put_policy(store: StoreProcess, *statements: Any) -> str:
    return outcome_of(
        store.client().put_bucket_policy, Bucket="pots", Policy=json.dumps(policy(*statements))
    )


def test_the_cli_and_the_console_save_and_warn(own_store: StoreProcess, tmp_path: Path) -> None:
    statement = deny("GetObject", "pots/*") | TYPO
    (tmp_path / "typo").write_text(text := json.dumps(policy(statement)))
    result = own_store.run_admin("policy", "create", "cli", str(tmp_path / "typo"))
    assert result.exit_code == 0
    assert 'Did you mean "aws:securetransport"?' in result.stderr
    own_store.admin("user", "create", "ann")
    keys = dict(zip(("access_key", "secret_key"), own_store.credentials, strict=True))
    forms = {
        "/identity/policy": {"name": "console", "text": text},
        "/identity/document": {"kind": "user", "name": "ann", "policy": "inline", "text": text},
        "/settings": {
            "bucket": "pots",
            "name": "policy",
            "text": json.dumps(policy(statement | ANYBODY)),
        },
    }
    with httpx.Client(
        base_url=own_store._announced(r"console (http\S+)"), trust_env=False, timeout=60
    ) as browser:
        browser.post("/login", data=keys)
        for path, form in forms.items():
            assert WARNING in browser.post(path, data=form, follow_redirects=True).text, path
    assert own_store.run_admin("doctor", "--json").stdout.count(WARNING) == 4


def test_a_deny_of_an_unknown_account_is_refused(own_store: StoreProcess) -> None:
    arns = [f"arn:aws:iam::{account}:user/ann" for account in ("0" * 11, "", "root")]
    for principal in (*({"AWS": each} for each in (*arns, "1" * 12)), {"CanonicalUser": "a" * 64}):
        named = {"Principal": principal}
        assert put_policy(own_store, deny("GetObject", "pots/*") | named) == "MalformedPolicy"
        assert put_policy(own_store, allow("GetObject", "pots/*") | named) == "ok"


def test_doctor_reports_a_deny_of_a_deleted_user(own_store: StoreProcess) -> None:
    iam = client_for(own_store.endpoint, own_store.credentials, "iam")
    user = iam.create_user(UserName="bob")["User"]
    old_tls = {"Condition": {"NumericLessThan": {"s3:TlsVersion": "1.2"}}}
    statement = deny("GetObject", "pots/*") | {"Principal": {"AWS": user["UserId"]}} | old_tls
    assert put_policy(own_store, statement) == "ok"
    assert "bucket pots" not in own_store.run_admin("doctor", "--json").stdout
    iam.delete_user(UserName="bob")
    output = own_store.run_admin("doctor").stdout
    assert user["UserId"] in output
    assert "advice: policy of bucket pots" in output


def test_the_case_of_a_tags_name_is_ignored_only_to_deny(own_store: StoreProcess) -> None:
    url = f"{own_store.endpoint}/pots/tagged"
    own_store.client().put_object(Bucket="pots", Key="tagged", Tagging="Secret=yes")
    public, denied = allow("*", "pots/*") | ANYBODY, deny("*", "pots/*") | ANYBODY
    for method, key in (("GET", "s3:ExistingObjectTag"), ("PUT", "s3:RequestObjectTag")):
        for statement, operator, value, status in (
            (denied, "StringEquals", "no", 200),
            (denied, "StringEquals", "yes", 403),
            (denied, "StringNotEquals", "yes", 403),
            (public, "StringEquals", "yes", 403),
        ):
            conditional = statement | {"Condition": {operator: {f"{key}/secret": value}}}
            others = [public] if statement is denied else []
            assert put_policy(own_store, conditional, *others) == "ok"
            response = httpx.request(
                method, url, headers={"x-amz-tagging": "Secret=yes"}, trust_env=False
            )
            assert response.status_code == status, conditional
