"""Access decisions for a table of callers, bucket settings and actions."""

import json
from dataclasses import dataclass, field
from typing import Any

import pytest

from gateway.domain import acl
from gateway.domain.access import (
    BucketAccessRules,
    ObjectAccessRules,
    PublicAccessBlock,
    is_permitted,
)
from gateway.domain.policy.access_request import ANONYMOUS_CALLER, AccessRequest, PolicyCaller
from gateway.domain.policy.document import Policy, read_bucket_policy, read_policy

OWNER, OTHER = "111111111111", "222222222222"
OTHER_CANONICAL = "b" * 64


def user(account: str, name: str) -> PolicyCaller:
    canonical = OTHER_CANONICAL if account == OTHER else "a" * 64
    return PolicyCaller(account, f"arn:aws:iam::{account}:user/{name}", canonical, f"AIDA{name}")


ALL = read_policy(
    b'{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"s3:*","Resource":"*"}}',
    with_principals=False,
)
NO_DELETE = read_policy(
    b'{"Version":"2012-10-17","Statement":['
    b'{"Effect":"Allow","Action":"*","Resource":"*"},'
    b'{"Effect":"Deny","Action":"s3:DeleteObject*","Resource":"arn:aws:s3:::b/*"}]}',
    with_principals=False,
)
CALLERS: dict[str, tuple[PolicyCaller, tuple[Policy, ...]]] = {
    "the owner's root": (PolicyCaller(OWNER, f"arn:aws:iam::{OWNER}:root", "a" * 64), ()),
    "a user allowed by IAM": (user(OWNER, "may"), (ALL,)),
    "a user allowed everything but delete": (user(OWNER, "keeps"), (NO_DELETE,)),
    "a user without policies": (user(OWNER, "none"), ()),
    "another account's root": (
        PolicyCaller(OTHER, f"arn:aws:iam::{OTHER}:root", OTHER_CANONICAL),
        (),
    ),
    "another account's user allowed by IAM": (user(OTHER, "may"), (ALL,)),
    "another account's user without policies": (user(OTHER, "none"), ()),
    "nobody": (ANONYMOUS_CALLER, ()),
}
"""The letters of each case follow the order of these callers: A is allow, D is deny."""


class RequestKeys:
    """The condition keys of a request from 10.0.0.1 without TLS."""

    def __init__(self, caller: PolicyCaller, extra: dict[str, tuple[str, ...]]) -> None:
        self.keys: dict[str, tuple[str, ...]] = {
            "aws:sourceip": ("10.0.0.1",),
            "aws:securetransport": ("false",),
            "aws:currenttime": ("2030-01-01T00:00:00Z",),
            **extra,
        }
        if "user/" in caller.arn:
            self.keys["aws:username"] = (caller.arn.rpartition("/")[2],)
        if caller.arn:
            self.keys["aws:principalarn"] = (caller.arn,)

    def values(self, key: str) -> tuple[str, ...] | None:
        return self.keys.get(key)


@dataclass(frozen=True)
class Case:
    """One table row: the action, the bucket settings and the result for each of eight callers."""

    label: str
    expected: str
    action: str = "s3:GetObject"
    key: str | None = "k"
    statements: tuple[dict[str, Any], ...] = ()
    bucket: dict[str, Any] = field(default_factory=dict)
    existing: ObjectAccessRules | None = field(default_factory=lambda: ObjectAccessRules(OWNER))
    condition_keys: dict[str, tuple[str, ...]] = field(default_factory=dict)


def policy_with(
    effect: str = "Allow",
    action: Any = "s3:GetObject",
    resource: Any = "arn:aws:s3:::b/*",
    principal: Any = "*",
    **more: Any,
) -> dict[str, Any]:
    statement = {"Effect": effect, "Action": action, "Resource": resource, "Principal": principal}
    statement.update(more)
    for name, negation in (("Action", "NotAction"), ("Resource", "NotResource")):
        if negation in more:
            del statement[name]
    if "NotPrincipal" in more:
        del statement["Principal"]
    return statement


def to(*names: str) -> dict[str, list[str]]:
    return {"AWS": list(names)}


def when(operator: str, key: str, *values: str) -> dict[str, Any]:
    return {"Condition": {operator: {key: list(values)}}}


BUCKET = "arn:aws:s3:::b"
MAY, NONE = f"arn:aws:iam::{OWNER}:user/may", f"arn:aws:iam::{OWNER}:user/none"
FOREIGN = ObjectAccessRules(OTHER)
PUBLIC_READ = ((acl.ALL_USERS, acl.READ), (OWNER, acl.FULL_CONTROL))
PUBLIC_WRITE = ((acl.ALL_USERS, acl.READ), (acl.ALL_USERS, acl.WRITE), (OWNER, acl.FULL_CONTROL))
SIGNED_READ = ((acl.AUTHENTICATED_USERS, acl.READ), (OWNER, acl.FULL_CONTROL))
OWN, ANYONE = "AAADDDDD", "AAAAAADA"
"""OWN allows the owner's root and its users that IAM allows. ANYONE allows every caller except
another account's user without policies.
"""


def grants(permission: str) -> dict[str, Any]:
    return {"grants": ((OTHER, permission), (OWNER, acl.FULL_CONTROL))}


TABLE = (
    # A bucket without settings
    Case("plain: get", OWN),
    Case("plain: put", OWN, "s3:PutObject"),
    Case("plain: list", OWN, "s3:ListBucket", None),
    Case("plain: delete", "AADDDDDD", "s3:DeleteObject"),
    Case("plain: delete a version", "AADDDDDD", "s3:DeleteObjectVersion"),
    Case("plain: put a policy", OWN, "s3:PutBucketPolicy", None),
    # Principals
    Case("everybody may get", ANYONE, statements=(policy_with(),)),
    Case("AWS * is everybody", ANYONE, statements=(policy_with(principal=to("*")),)),
    Case("getting is not putting", OWN, "s3:PutObject", statements=(policy_with(),)),
    Case("objects are not the bucket", OWN, "s3:ListBucket", None, statements=(policy_with(),)),
    Case(
        "everybody may list", ANYONE, "s3:ListBucket", None,
        statements=(policy_with(action="s3:ListBucket", resource=BUCKET),),
    ),
    Case("another account by id", "AAADAADD", statements=(policy_with(principal=to(OTHER)),)),
    Case(
        "another account by ARN", "AAADAADD",
        statements=(policy_with(principal=to(f"arn:aws:iam::{OTHER}:root")),),
    ),
    Case(
        "another account by canonical id", "AAADAADD",
        statements=(policy_with(principal={"CanonicalUser": OTHER_CANONICAL}),),
    ),
    Case(
        "one of its users", "AAADDADD",
        statements=(policy_with(principal=to(f"arn:aws:iam::{OTHER}:user/may")),),
    ),
    Case(
        "one of its users without IAM permission", OWN,
        statements=(policy_with(principal=to(f"arn:aws:iam::{OTHER}:user/none")),),
    ),
    Case("a user of the owner's account", "AAAADDDD", statements=(policy_with(principal=to(NONE)),)),
    Case("naming the owner's account defers to IAM", OWN, statements=(policy_with(principal=to(OWNER)),)),
    Case("a service principal matches no caller", OWN, statements=(policy_with(principal={"Service": "x.y"}),)),
    # Deny
    Case("denied to everybody", "DDDDDDDD", statements=(policy_with("Deny"),)),
    Case("deny wins over allow", "DDDDDDDD", statements=(policy_with(), policy_with("Deny"))),
    Case(
        "denied to another account", "AAAADDDA",
        statements=(policy_with(), policy_with("Deny", principal=to(OTHER))),
    ),
    Case(
        "denied to a user", "ADAAAADA", statements=(policy_with(), policy_with("Deny", principal=to(MAY))),
    ),
    Case(
        "denied to all but root and a user", "AADDDDDD",
        statements=(
            policy_with(),
            policy_with("Deny", NotPrincipal=to(f"arn:aws:iam::{OWNER}:root", MAY)),
        ),
    ),
    Case(
        "root can always put the policy", "ADDDDDDD", "s3:PutBucketPolicy", None,
        statements=(policy_with("Deny", "s3:*", BUCKET),),
    ),
    Case(
        "root can always read the policy", "ADDDDDDD", "s3:GetBucketPolicy", None,
        statements=(policy_with("Deny", "s3:*", BUCKET),),
    ),
    Case(
        "root can always delete the policy", "ADDDDDDD", "s3:DeleteBucketPolicy", None,
        statements=(policy_with("Deny", "s3:*", BUCKET),),
    ),
    Case(
        "root has no other exemption", "DDDDDDDD", "s3:PutBucketAcl", None,
        statements=(policy_with("Deny", "s3:*", BUCKET),),
    ),
    # Actions and resources
    Case("a wildcard in the action", ANYONE, statements=(policy_with(action="s3:Get*"),)),
    Case("a question mark", ANYONE, statements=(policy_with(action="s3:?etObject"),)),
    Case("actions are case-insensitive", ANYONE, statements=(policy_with(action="S3:getobject"),)),
    Case("all actions", ANYONE, "s3:PutObject", statements=(policy_with(action="*"),)),
    Case("one of several", ANYONE, statements=(policy_with(action=["s3:PutObject", "s3:GetObject"]),)),
    Case("the version's own action", OWN, "s3:GetObjectVersion", statements=(policy_with(),)),
    Case("NotAction, another action", ANYONE, statements=(policy_with(NotAction="s3:DeleteObject"),)),
    Case(
        "NotAction, the excluded action", "AADDDDDD", "s3:DeleteObject",
        statements=(policy_with(NotAction="s3:DeleteObject"),),
    ),
    Case("within a prefix", ANYONE, key="pub/1", statements=(policy_with(resource=f"{BUCKET}/pub/*"),)),
    Case("outside a prefix", OWN, key="pri/1", statements=(policy_with(resource=f"{BUCKET}/pub/*"),)),
    Case("resources are case-sensitive", OWN, key="PUB/1", statements=(policy_with(resource=f"{BUCKET}/pub/*"),)),
    Case("NotResource, another resource", ANYONE, statements=(policy_with(NotResource=f"{BUCKET}/secret/*"),)),
    Case(
        "NotResource, the excluded resource", OWN, key="secret/1",
        statements=(policy_with(NotResource=f"{BUCKET}/secret/*"),),
    ),
    Case(
        "the caller's home prefix", "AAAADDDD", key="home/none/x",
        statements=(policy_with(resource=f"{BUCKET}/home/${{aws:username}}/*"),),
    ),
    Case(
        "another user's home prefix", OWN, key="home/x/x",
        statements=(policy_with(resource=f"{BUCKET}/home/${{aws:username}}/*"),),
    ),
    # Conditions
    Case(
        "from the right network", ANYONE,
        statements=(policy_with(**when("IpAddress", "aws:SourceIp", "10.0.0.0/8")),),
    ),
    Case(
        "from the wrong network", OWN,
        statements=(policy_with(**when("IpAddress", "aws:SourceIp", "192.168.0.0/16")),),
    ),
    Case(
        "denied without TLS", "DDDDDDDD",
        statements=(policy_with(), policy_with("Deny", **when("Bool", "aws:SecureTransport", "false"))),
    ),
    Case(
        "before a date that is past", OWN,
        statements=(policy_with(**when("DateLessThan", "aws:CurrentTime", "2029-01-01T00:00:00Z")),),
    ),
    Case(
        "after a date that is past", ANYONE,
        statements=(policy_with(**when("DateGreaterThan", "aws:CurrentTime", "2029-01-01T00:00:00Z")),),
    ),
    Case(
        "a tag of the object", ANYONE,
        statements=(policy_with(**when("StringEquals", "s3:ExistingObjectTag/Level", "public")),),
        condition_keys={"s3:existingobjecttag/Level": ("public",)},
    ),
    Case(
        "no such tag", OWN,
        statements=(policy_with(**when("StringEquals", "s3:ExistingObjectTag/Level", "public")),),
    ),
    Case(
        "a listing of the prefix", ANYONE, "s3:ListBucket", None,
        statements=(
            policy_with(action="s3:ListBucket", resource=BUCKET, **when("StringLike", "s3:prefix", "p/*")),
        ),
        condition_keys={"s3:prefix": ("p/1",)},
    ),
    Case(
        "a listing without the prefix", OWN, "s3:ListBucket", None,
        statements=(
            policy_with(action="s3:ListBucket", resource=BUCKET, **when("StringLike", "s3:prefix", "p/*")),
        ),
    ),
    Case(
        "a negated operator matches an absent key", ANYONE,
        statements=(policy_with(**when("StringNotEquals", "aws:Referer", "http://bad/")),),
    ),
    Case(
        "IfExists with an absent key", ANYONE,
        statements=(policy_with(**when("StringEqualsIfExists", "aws:Referer", "http://good/")),),
    ),
    Case(
        "the principal's ARN", "AAADDADD",
        statements=(policy_with(**when("ArnLike", "aws:PrincipalArn", f"arn:aws:iam::{OTHER}:user/m*")),),
    ),
    # ACLs
    Case(
        "public-read: list", ANYONE, "s3:ListBucket", None, bucket={"grants": PUBLIC_READ}
    ),
    Case("public-read: put", OWN, "s3:PutObject", bucket={"grants": PUBLIC_READ}),
    Case("the bucket ACL does not apply to objects", OWN, bucket={"grants": PUBLIC_READ}),
    Case("public-read-write: put", ANYONE, "s3:PutObject", bucket={"grants": PUBLIC_WRITE}),
    Case(
        "public-read-write: delete", "AADADDDD", "s3:DeleteObject", bucket={"grants": PUBLIC_WRITE}
    ),
    Case(
        "public-read-write: delete another's", "AADAAADD", "s3:DeleteObject",
        bucket={"grants": PUBLIC_WRITE}, existing=FOREIGN,
    ),
    Case(
        "authenticated-read: list", "AAAAAADD", "s3:ListBucket", None,
        bucket={"grants": SIGNED_READ},
    ),
    Case("READ to another: list", "AAADAADD", "s3:ListBucket", None, bucket=grants(acl.READ)),
    Case("READ to another: put", OWN, "s3:PutObject", bucket=grants(acl.READ)),
    Case("WRITE to another: put", "AAADAADD", "s3:PutObject", bucket=grants(acl.WRITE)),
    Case("WRITE to another: list", OWN, "s3:ListBucket", None, bucket=grants(acl.WRITE)),
    Case("READ_ACP to another", "AAADAADD", "s3:GetBucketAcl", None, bucket=grants(acl.READ_ACP)),
    Case("READ_ACP is not WRITE_ACP", OWN, "s3:PutBucketAcl", None, bucket=grants(acl.READ_ACP)),
    Case("WRITE_ACP to another", "AAADAADD", "s3:PutBucketAcl", None, bucket=grants(acl.WRITE_ACP)),
    Case(
        "FULL_CONTROL to another", "AAADAADD", "s3:PutBucketAcl", None,
        bucket=grants(acl.FULL_CONTROL),
    ),
    Case(
        "no ACL grants access to the policy", OWN, "s3:GetBucketPolicy", None,
        bucket=grants(acl.FULL_CONTROL),
    ),
    Case("a public object", ANYONE, existing=ObjectAccessRules(OWNER, PUBLIC_READ)),
    Case("a public object's ACL is private", OWN, "s3:GetObjectAcl", existing=ObjectAccessRules(OWNER, PUBLIC_READ)),
    Case("an object for authenticated users", "AAAAAADD", existing=ObjectAccessRules(OWNER, SIGNED_READ)),
    Case("another's object", "DDDDAADD", existing=FOREIGN),
    Case("another's object: its ACL", "DDDDAADD", "s3:GetObjectAcl", existing=FOREIGN),
    Case("another's object: its tags", OWN, "s3:GetObjectTagging",
         existing=FOREIGN),
    Case("another's object: delete", "AADDDDDD", "s3:DeleteObject", existing=FOREIGN),
    Case("another's object: replace", OWN, "s3:PutObject", existing=FOREIGN),
    Case("a bucket policy cannot grant another's object", "DDDDAADD", existing=FOREIGN, statements=(policy_with(),)),
    Case("a policy may deny it", "DDDDDDDD", existing=FOREIGN, statements=(policy_with("Deny"),)),
    Case(
        "bucket-owner-full-control", "AAADAADD",
        existing=ObjectAccessRules(OTHER, ((OTHER, acl.FULL_CONTROL), (OWNER, acl.FULL_CONTROL))),
    ),
    Case("users need IAM to use their account's ACL grants", OWN, "s3:GetBucketAcl", None),
    # Ownership
    Case(
        "ACLs are disabled", OWN, "s3:ListBucket", None,
        bucket={"grants": PUBLIC_READ, "ownership": "BucketOwnerEnforced"},
    ),
    Case("object owners are ignored", OWN, existing=FOREIGN, bucket={"ownership": "BucketOwnerEnforced"}),
    Case(
        "a bucket policy can grant any object", ANYONE, existing=FOREIGN, statements=(policy_with(),),
        bucket={"ownership": "BucketOwnerEnforced"},
    ),
    # Public access blocks
    Case(
        "public bucket ACLs are ignored", OWN, "s3:ListBucket", None,
        bucket={"grants": PUBLIC_READ, "block": PublicAccessBlock(ignore_public_acls=True)},
    ),
    Case(
        "public object ACLs are ignored", OWN, existing=ObjectAccessRules(OWNER, PUBLIC_READ),
        bucket={"block": PublicAccessBlock(ignore_public_acls=True)},
    ),
    Case(
        "a public policy is restricted to the owner", "AAAADDDD", statements=(policy_with(),),
        bucket={"block": PublicAccessBlock(restrict_public_buckets=True)},
    ),
    Case(
        "a non-public policy is not restricted", "AAADAADD",
        statements=(policy_with(principal=to(OTHER)),),
        bucket={"block": PublicAccessBlock(restrict_public_buckets=True)},
    ),
)  # fmt: skip


def test_the_table_is_large() -> None:
    assert len(TABLE) * len(CALLERS) >= 300


@pytest.mark.parametrize("case", TABLE, ids=lambda case: case.label)
def test_access_decisions_match_aws_documentation(case: Case) -> None:
    results = ["A" if is_allowed(case, *who) else "D" for who in CALLERS.values()]
    assert "".join(results) == case.expected, list(CALLERS)


def is_allowed(case: Case, caller: PolicyCaller, identity: tuple[Policy, ...]) -> bool:
    """Return whether the caller is allowed to perform the case's action."""
    policy = None
    if case.statements:
        text = json.dumps({"Version": "2012-10-17", "Statement": list(case.statements)})
        policy = read_bucket_policy(text.encode(), "b")
    arn = BUCKET if case.key is None else f"{BUCKET}/{case.key}"
    request = AccessRequest(caller, case.action, arn, RequestKeys(caller, case.condition_keys))
    rules = BucketAccessRules(OWNER, policy, **case.bucket)
    existing = None if case.key is None else case.existing
    return is_permitted(request, rules, existing, identity)
