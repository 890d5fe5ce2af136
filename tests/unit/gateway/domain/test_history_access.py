"""A statement grants a bucket's history only on purpose, or together with all ordinary reads."""

import json
from typing import Any

import pytest

from gateway.domain.access import BucketAccessRules
from gateway.domain.history_access import is_history_permitted
from gateway.domain.policy.access_request import AccessRequest, PolicyCaller
from gateway.domain.policy.document import Policy, read_bucket_policy, read_policy
from gateway.domain.policy.minio.translation import translate_identity_policy
from tests.support.minio_admin import allow, policy

ACCOUNT = "111111111111"
ANN = PolicyCaller(ACCOUNT, f"arn:aws:iam::{ACCOUNT}:user/ann")
REQUESTS = {
    "GetObject": "b/k",
    "GetObjectTagging": "b/k",
    "ListBucket": "b",
    "ReadBucketChanges": "b",
}
EVERYTHING = " ".join(REQUESTS)


class NoConditionKeys:
    def values(self, key: str) -> None:
        """Return None: the request has no condition keys."""


def identity(document: str) -> Policy:
    return read_policy(document.encode(), with_principals=False)


def permitted(bucket_policy: Policy | None = None, **policies: Any) -> str:
    rules = BucketAccessRules(ACCOUNT, bucket_policy, is_history=True)
    requests = (
        AccessRequest(ANN, f"s3:{action}", f"arn:aws:s3:::{resource}", NoConditionKeys())
        for action, resource in REQUESTS.items()
    )
    return " ".join(
        each.action[3:] for each in requests if is_history_permitted(each, rules, **policies)
    )


@pytest.mark.parametrize(
    ("actions", "expected"),
    [
        ("!Get*", ""),
        ("!Get* List*", ""),
        ("!List*", ""),
        ("!GetObjectVersion", ""),
        ("!GetObjectTagging", ""),
        ("!Read*", ""),
        ("Re*", ""),
        ("Get* List*", ""),
        ("*", EVERYTHING),
        ("!Delete* Put*", EVERYTHING),
        ("Read*", EVERYTHING),
        ("ReadObjectHistory", "GetObject GetObjectTagging"),
        ("*History", "GetObject GetObjectTagging ListBucket"),
        ("Re* ReadBucketChanges", "ReadBucketChanges"),
    ],
)
def test_every_kind_of_policy_grants_the_same_history(actions: str, expected: str) -> None:
    document = json.dumps(policy(allow(actions, "*")))
    assert permitted(identity=[identity(document)]) == expected
    assert permitted(identity=[identity(translate_identity_policy(document))]) == expected
    unlimited = identity(json.dumps(policy(allow("*", "*"))))
    assert permitted(identity=[unlimited], session=identity(document)) == expected
    of_bucket = json.dumps(policy(allow(actions, "b b/*", Principal={"AWS": ANN.arn})))
    assert permitted(read_bucket_policy(of_bucket.encode(), "b")) == expected
