"""Session policies and resource-based grants.

Source: IAM User Guide, "Policies and permissions", "Session policies".
"""

import json

import pytest

from gateway.domain.access import BucketAccessRules, is_permitted
from gateway.domain.policy.access_request import AccessRequest, PolicyCaller
from gateway.domain.policy.document import Policy, read_bucket_policy, read_policy

OWNER, OTHER = "111111111111", "222222222222"
ROLE = f"arn:aws:iam::{OWNER}:role/potter"
SESSION = f"arn:aws:sts::{OWNER}:assumed-role/potter/today"


class NoConditionKeys:
    def values(self, key: str) -> None:
        """Return None: the request has no condition keys."""


def identity(effect: str, action: str) -> Policy:
    statement = {"Effect": effect, "Action": action, "Resource": "*"}
    document = {"Version": "2012-10-17", "Statement": [statement]}
    return read_policy(json.dumps(document).encode(), with_principals=False)


def bucket(owner: str, *principals: str, effect: str = "Allow") -> BucketAccessRules:
    """Return a bucket whose policy has one statement for each principal."""
    statements = [
        {
            "Effect": effect,
            "Principal": principal if principal == "*" else {"AWS": principal},
            "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::b/*",
        }
        for principal in principals
    ]
    document = json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()
    return BucketAccessRules(owner, read_bucket_policy(document, "b"))


def may_get(rules: BucketAccessRules, session: Policy | None, *policies: Policy) -> bool:
    caller = PolicyCaller(OWNER, SESSION, "a" * 64, "AROA:today", ROLE)
    request = AccessRequest(caller, "s3:GetObject", "arn:aws:s3:::b/k", NoConditionKeys())
    return is_permitted(request, rules, None, policies, session)


PUT_ONLY = identity("Allow", "s3:PutObject")


@pytest.mark.parametrize(
    ("principals", "permitted"),
    [
        ((SESSION,), True),
        ((ROLE, SESSION), True),
        (("*", SESSION), True),
        ((ROLE,), False),
        (("*",), False),
        ((OWNER,), False),
        ((SESSION.replace("today", "tomorrow"),), False),
    ],
)
def test_session_policy_does_not_limit_a_grant_to_the_session(
    principals: tuple[str, ...], permitted: bool
) -> None:
    assert may_get(bucket(OWNER, *principals), PUT_ONLY, identity("Allow", "s3:*")) is permitted


def test_grant_to_the_session_needs_no_role_policy() -> None:
    assert may_get(bucket(OWNER, SESSION), PUT_ONLY)
    assert may_get(bucket(OWNER, SESSION), None)
    assert may_get(bucket(OWNER, ROLE), None)


def test_deny_in_any_policy_wins() -> None:
    allowing = identity("Allow", "s3:*")
    assert not may_get(bucket(OWNER, SESSION), identity("Deny", "s3:GetObject"), allowing)
    assert not may_get(bucket(OWNER, SESSION), PUT_ONLY, identity("Deny", "s3:GetObject"))
    assert not may_get(bucket(OWNER, SESSION, effect="Deny"), allowing, allowing)


def test_another_accounts_bucket_policy_cannot_bypass_session_policy() -> None:
    assert not may_get(bucket(OTHER, SESSION), PUT_ONLY, identity("Allow", "s3:*"))
    assert may_get(bucket(OTHER, SESSION), identity("Allow", "s3:*"), identity("Allow", "s3:*"))
