"""Restrictions that can never match are found, and working ones are left alone."""

import json
from typing import Any

import pytest

from gateway.access import condition_keys
from gateway.domain.policy.document import read_policy
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.minio.translation import translate_identity_policy
from gateway.domain.policy.spelling import find_ineffective_restrictions
from gateway.domain.policy.unmatchable import StoreContext
from gateway.domain.policy.validation import validate_bucket_policy
from gateway.iam import condition_keys as iam_keys
from placement.cluster_map import NEWEST_FORMAT

ACCOUNT = "0" * 12


def document(fields: dict[str, Any]) -> str:
    statement = {"Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::b/*"} | fields
    version = statement.pop("Version", "2012-10-17")
    given = {name: value for name, value in statement.items() if value}
    return json.dumps({"Version": version, "Statement": [given]})


def problems(text: str, context: StoreContext | None = None) -> set[str]:
    policy = read_policy(
        text.encode(), with_principals='"Principal"' in text, with_resources='Resource"' in text
    )
    return {
        each.fault.problem for each in find_ineffective_restrictions(policy, context) if each.fault
    }


def when(key: str, value: str = "a", operator: str = "StringEquals") -> dict[str, Any]:
    return {"Condition": {operator: {key: value}}}


def principal(name: str) -> dict[str, Any]:
    return {"Principal": {"AWS": name}}


CASES: dict[str, list[dict[str, Any]]] = {
    "unmatchable_resource": [
        {"Resource": "arn:aws:s3:us-east-1::b/*"},
        {"Resource": "arn:minio:s3:::b/*", "Action": "*"},
        {"Resource": "arn:aws:s3:::b/*", "Action": "iam:DeleteUser"},
        {"Resource": "arn:aws:iam::00000000000:user/a", "Action": "iam:DeleteUser"},
        {"Effect": "Allow", "Resource": None, "NotResource": "arn:aws-cn:s3:::b/*"},
    ],
    "needs_object_resource": [{"Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::b"}],
    "needs_bucket_resource": [{"Action": "s3:ListBucket"}],
    "key_without_value": [
        when("aws:SecureTranport", "false", "Bool"),
        *map(when, ("s3:StorageClass", "s3:BucketTag/a", "aws:ResourceTag/a", "jwt:groups")),
        when("s3:prefix") | {"Action": "s3:GetObject"},
        when("s3:prefix", "${aws:usernme}"),
        {"Resource": "arn:aws:s3:::b/${aws:usernme}/*"},
    ],
    "variable_without_version": [when("s3:prefix", "${aws:username}") | {"Version": "2008-10-17"}],
    "unmatchable_dn": [
        when("aws:groups", each, "StringLike") for each in ("CN=A,DC=x", "staff", "*,OU=a,*")
    ],
    "unmatchable_principal": [
        principal(f"arn:aws:iam::{ACCOUNT}0:user/ann"),
        principal(f"arn:aws:iam::{ACCOUNT}:user/ann/"),
        principal(f"arn:aws:sts::{ACCOUNT}:assumed-role/ci"),
        principal(f"arn:aws:sts::{ACCOUNT}:federated-user/ann"),
        principal(f"arn:aws-cn:iam::{ACCOUNT}:root"),
    ],
    "": [
        {"Resource": ["*", "arn:*:s3:*:*:b/${aws:username}", "arn:aws:s3:::b/${a:b, 'c'}"]},
        when("aws:SourceVpc", operator="StringNotEquals"),
        when("aws:SourceVpc") | {"Effect": "Allow"},
        when("aws:ResourceTag/a") | {"Action": "iam:*", "Resource": "*"},
        when("ec2:Region") | {"Action": "ec2:*"},
        when("id.test/a:sub", "${id.test/a:aud}")
        | {"Action": "sts:*", "Principal": "*", "Resource": None},
        when("aws:groups", "CN=A,DC=x", "StringEqualsIgnoreCase"),
        when("ldap:user", "cn=A*,dc=x", "StringLike"),
        principal(f"arn:aws:sts::{ACCOUNT}:assumed-role/ci/run"),
    ],
}


@pytest.mark.parametrize("problem", CASES)
def test_each_kind_of_fault_is_found(problem: str) -> None:
    for fields in CASES[problem]:
        assert problems(document(fields)) == {problem} - {""}, fields


def test_some_faults_depend_on_the_store() -> None:
    context = StoreContext({ACCOUNT}, may_lack_tls_version=True)
    for fields in (principal("1" * 12), when("s3:TlsVersion", "1.2", "NumericLessThan")):
        assert not problems(document(fields))
        assert problems(document(fields), context)
    assert not problems(document(principal(ACCOUNT)), context)


def test_no_key_that_the_gateway_supplies_is_reported() -> None:
    for key in (*condition_keys._COMPUTED_KEYS, *iam_keys._PARAMETER_BY_CONDITION_KEY):
        assert not problems(document(when(key, "false", "Null") | {"Action": "*"})), key


def test_the_translation_from_minio_neither_adds_nor_hides_faults() -> None:
    for action in ("s3:*", "s3:ListBucket", "s3:GetObject", "s3:PutBucketPolicy", "admin:*"):
        assert not problems(translate_identity_policy(document({"Action": action}))), action
    assert problems(
        translate_identity_policy(document({"Resource": "arn:aws:s3:::${aws:usernme}"}))
    )


def test_ldap_keys_in_a_bucket_policy_wait_for_the_end_of_an_upgrade() -> None:
    text = document(when("ldap:username") | principal("*")).encode()
    validate_bucket_policy(text, "b", NEWEST_FORMAT)
    with pytest.raises(MalformedPolicy, match="upgrade finish"):
        validate_bucket_policy(text, "b", NEWEST_FORMAT - 1)
