"""Translated policies allow what MinIO allowed, and misspelled restrictions are found."""

import fnmatch
import itertools
import json
from collections.abc import Sequence
from typing import Any

import pytest

from gateway.domain.access import BucketAccessRules, is_permitted
from gateway.domain.policy.access_request import ANONYMOUS_CALLER, AccessRequest, PolicyCaller
from gateway.domain.policy.document import read_policy
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.minio.resources import translate_resources
from gateway.domain.policy.minio.translation import (
    translate_bucket_policy,
    translate_identity_policy,
)
from gateway.domain.policy.spelling import describe_misspelled_action
from gateway.metadata.identities.policies import load_bucket_policy, pack_policy
from tests.support.minio_admin import allow, deny, policy

ACCOUNT = "111111111111"
ANN = PolicyCaller(ACCOUNT, f"arn:aws:iam::{ACCOUNT}:user/ann")
ALL = allow("*", "*")


class Keys(dict[str, str]):
    def values(self, key: str) -> Sequence[str] | None:  # type: ignore[override]
        return self[key].split(",") if key in self else None


def request(text: str, caller: PolicyCaller = ANN) -> AccessRequest:
    """Parse "ACTION RESOURCE KEY=VALUE ..."."""
    action, resource, *pairs = text.split()
    keys = Keys(each.split("=") for each in pairs)
    if caller is ANN:
        keys |= {"aws:username": "ann", "aws:principalarn": ANN.arn}
    if ":" in action:
        return AccessRequest(caller, action, resource, keys)
    return AccessRequest(caller, f"s3:{action}", f"arn:aws:s3:::{resource}", keys)


def when(operator: str, key: str, value: str) -> list[dict[str, Any]]:
    return [allow("GetObject", "*", Condition={operator: {key: value}})]


@pytest.mark.parametrize(
    ("statements", "allowed", "denied"),
    [
        ([allow("*", "b/*")], "ListBucket b;GetObject b/k", "ListBucket c;ListAllMyBuckets *"),
        ([ALL, deny("*", "b/*")], "ListBucket c", "ListBucket b;PutBucketPolicy b;DeleteBucket b"),
        ([ALL, deny("*", "b")], "GetObject b/k", "ListBucket b;PutObjectAcl b/k"),
        ([allow("*", "b/p/*")], "PutObject b/p/k", "ListBucket b;PutObjectAcl b/p/k"),
        ([allow("*", "*-x")], "GetObject b/k-x", "ListBucket b-x"),
        ([allow("*", "*-x/*")], "ListBucket b-x", "GetObject b/k-x;PutObjectAcl b/k-x/y"),
        ([allow("*", "!b/*")], "ListBucket c", "ListBucket b;PutBucketPolicy b"),
        ([ALL, deny("*", "!b/*")], "ListBucket b", "ListBucket c;admin:GetUser *"),
        ([ALL, deny("GetObject", "b/d")], "GetObject b/d/k", "GetObject b/d/;GetObjectVersion b/d"),
        ([allow("GetObject DeleteObject", "*")], "GetObjectVersion b/k;DeleteObjectVersion b/k", "PutObject b/k"),
        ([allow("DeleteObjectVersion", "*")], "", "DeleteObjectVersion b/k"),
        ([ALL, deny("DeleteObjectVersion", "*")], "DeleteObject b/k", "DeleteObjectVersion b/k"),
        ([allow("PutObject*", "*")], "PutObjectTagging b/k", "PutObjectAcl b/k"),
        ([ALL, deny("PutBucketPolicy", "b")], "PutBucketAcl c", "PutBucketAcl b;PutObjectAcl b/k;PutBucketWebsite b"),
        ([allow("!PutBucketPolicy", "*")], "GetObject b/k", "PutBucketAcl b;iam:CreateUser *;admin:CreateUser *"),
        ([ALL, deny("!GetObject", "*")], "GetObjectVersion b/k", "PutObject b/k"),
        ([ALL, deny("!getobject", "*")], "", "GetObject b/k"),
        ([allow("PutBucketWebsite", "b")], "PutBucketWebsite b", "PutBucketPolicy b"),
        ([allow("admin:*")], "iam:CreateUser *", "GetObject b/k"),
        ([allow("admin:*"), deny("admin:DeleteUser")], "admin:GetUser *", "iam:DeleteUser *"),
        ([allow("admin:GetUser"), allow("sts:AssumeRole")], "admin:GetUser *", "iam:GetUser *;sts:AssumeRole *"),
        ([allow("*", "b/${aws:userid}/*")], "GetObject b/ann/k", "GetObject b/bob/k"),
        ([allow("*", "b/${s3:prefix}")], "GetObject b/${s3:prefix}", "GetObject b/k s3:prefix=k"),
        (when("StringLike", "aws:Referer", "*"), "GetObject b/k", ""),
        (when("StringNotLike", "aws:Referer", "*"), "", "GetObject b/k"),
        (when("Null", "aws:Referer", "true"), "", "GetObject b/k"),
        (when("NumericNotEquals", "s3:max-keys", "1"), "GetObject b/k s3:max-keys=2", "GetObject b/k"),
        (when("ForAllValues:StringNotEquals", "jwt:groups", "a"), "GetObject b/k jwt:groups=a,b", "GetObject b/k"),
        (when("ForAnyValue:StringNotEquals", "jwt:groups", "a"), "GetObject b/k", "GetObject b/k jwt:groups=a,b"),
        ([], "", "GetObject b/k"),
    ],
)  # fmt: skip
def test_identity_policy_keeps_its_meaning(
    statements: list[Any], allowed: str, denied: str
) -> None:
    text = translate_identity_policy(json.dumps(policy(*statements)))
    identity = [read_policy(text.encode(), with_principals=False)]
    for requests, expected in ((allowed, True), (denied, False)):
        for each in filter(None, requests.split(";")):
            assert (
                is_permitted(request(each), BucketAccessRules(ACCOUNT), None, identity) is expected
            ), each


def test_every_short_resource_pattern_selects_the_same_buckets() -> None:
    for length in range(1, 6):
        for pattern in map("".join, itertools.product("a/*?", repeat=length)):
            translated = translate_resources([pattern], excludes=False).buckets
            for bucket in ("a", "aa", "ab", "baa"):
                in_minio = bucket == pattern or fnmatch.fnmatchcase(f"{bucket}/", pattern)
                here = any(fnmatch.fnmatchcase(bucket, each) for each in translated)
                assert here is in_minio, (pattern, bucket)


def test_spelling_of_fields_and_order_of_lists_do_not_change_the_translation() -> None:
    loose = {
        "id": "x",
        "statement": [
            {
                "sid": "a b",
                "effect": "Allow",
                "Principal": "*",
                "action": ["s3:PutObject", "s3:GetObject"],
                "resource": "arn:aws:s3:::b/*",
            }
        ],
    }
    strict = policy(allow("GetObject PutObject", "b/*"))
    assert translate_identity_policy(json.dumps(loose)) == translate_identity_policy(
        json.dumps(strict)
    )


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        (allow("GetObject"), "must have a Resource"),
        (allow("GetObject", "b", Conditions={}), "Conditions is unknown"),
        (deny("GetObject", Resource="b/*"), "must start with arn:aws:s3:::"),
        (deny("GetObject", "b/*", Condition={"StringIs": {"aws:Referer": "x"}}), "StringIs"),
        (deny("GetObject", "b/*", Condition=[]), "Condition must map"),
        ({"Effect": "ALLOW"}, '"Allow" or "Deny"'),
    ],
)
def test_malformed_policy_is_rejected_with_a_reason(statement: Any, message: str) -> None:
    with pytest.raises(MalformedPolicy, match=message):
        translate_identity_policy(json.dumps(policy(statement)))


def test_bucket_policy_applies_only_to_anonymous_requests() -> None:
    download = allow("GetObject", "b/*", Principal={"AWS": ["*"]})
    assert json.loads(translate_bucket_policy(json.dumps(policy(download))))["Statement"] == [
        download
    ]
    assert (
        translate_bucket_policy(json.dumps(policy(download | {"Principal": {"AWS": "ann"}}))) == ""
    )
    reader = [read_policy(json.dumps(policy(ALL)).encode(), with_principals=False)]
    for more in ([], [deny("GetObject", "b/secret", Principal="*")]):
        text = translate_bucket_policy(json.dumps(policy(download, *more)))
        rules = BucketAccessRules(ACCOUNT, load_bucket_policy(pack_policy(text.encode()), "b"))
        assert is_permitted(request("GetObjectVersion b/k", ANONYMOUS_CALLER), rules)
        assert is_permitted(
            request("GetObjectVersion b/secret", ANONYMOUS_CALLER), rules
        ) is not bool(more)
        assert not is_permitted(request("GetObject b/k"), rules)
        assert is_permitted(request("GetObject b/secret"), rules, None, reader)


@pytest.mark.parametrize(
    ("statement", "nearest"),
    [
        (deny("DeleteObjects"), "s3:DeleteObject"),
        (deny("DeletBucket*"), "s3:DeleteBucket"),
        (deny("s4:PutObject"), "s3:PutObject"),
        (deny("admin:DeleteUsers"), "admin:DeleteUser"),
        (deny("iam:CreateAccesKey"), "iam:CreateAccessKey"),
        (allow("!DeleteObjct"), "s3:DeleteObject"),
        (allow("DeleteObjects"), None),
        (deny("deleteobject Put* ForceDeleteBucket iam:CreateLoginProfile ec2:Run*"), None),
    ],
)
def test_misspelled_restriction_suggests_the_nearest_action(
    statement: Any, nearest: str | None
) -> None:
    problem = describe_misspelled_action(json.dumps(policy(statement)))
    assert (problem and problem.split('"')[-2]) == nearest
