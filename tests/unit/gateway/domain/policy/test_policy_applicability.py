"""Policy statements that can never apply are rejected with AWS's errors."""

import json
from typing import Any

import pytest

from gateway.domain.identity.iam import IamError, parse_identity_policy, parse_trust_policy
from gateway.domain.policy.applicability import (
    ACTION_WITHOUT_RESOURCE_MESSAGE,
    CONDITION_WITHOUT_ACTION_MESSAGE,
    reject_inapplicable_statements,
)
from gateway.domain.policy.conditions import MISSING_SERVICE_PREFIX_MESSAGE
from gateway.domain.policy.document import Policy, read_bucket_policy
from gateway.domain.policy.errors import (
    LEGACY_PARSING_MESSAGE,
    SYNTAX_ERROR_MESSAGE,
    MalformedPolicy,
)

BUCKET, OBJECTS = "arn:aws:s3:::pots", "arn:aws:s3:::pots/*"


def policy_of(**changes: Any) -> Policy:
    statement = {"Effect": "Allow", "Principal": "*", **changes}
    document = {"Version": "2012-10-17", "Statement": [statement]}
    return read_bucket_policy(json.dumps(document).encode(), "pots")


FITTING = [
    ("s3:GetObject", OBJECTS),
    ("s3:GetObject", [BUCKET, OBJECTS]),
    ("s3:ListBucket", BUCKET),
    ("s3:ListBucketMultipartUploads", BUCKET),
    ("s3:ListMultipartUploadParts", "arn:aws:s3:::pots/one"),
    (["s3:GetObject", "s3:ListBucket"], [BUCKET, OBJECTS]),
    ("s3:*", BUCKET),
    ("s3:*", OBJECTS),
    ("*", OBJECTS),
    ("s3:Get*", BUCKET),
    ("s3:GetObject", "arn:aws:s3:::pots*"),
    ("s3:GetObject", "arn:aws:s3:::pots/a:::b"),
    ("s3:ListBucket", "arn:aws:s3:::po*"),
    (["s3:GetObject", "s3:ListBucket"], "*"),
    ("s3:GetObject", "arn:aws:s3:::pots/${aws:username}/*"),
    ("s3:GetBucketObjectLockConfiguration", BUCKET),
]


@pytest.mark.parametrize(("action", "resource"), FITTING)
def test_actions_matching_a_resource_are_accepted(action: Any, resource: Any) -> None:
    reject_inapplicable_statements(policy_of(Action=action, Resource=resource))


@pytest.mark.parametrize(
    ("action", "resource"),
    [
        ("s3:GetObject", BUCKET),
        ("s3:PutObject*", BUCKET),
        ("s3:ListBucket", OBJECTS),
        ("s3:GetBucketObjectLockConfiguration", OBJECTS),
        (["s3:GetObject", "s3:ListBucket"], BUCKET),
        (["s3:GetObject", "s3:ListBucket"], OBJECTS),
        ("s3:ListAllMyBuckets", [BUCKET, OBJECTS]),
        ("s3:CreateJob", [BUCKET, OBJECTS]),
        ("s3:GetAccessPoint*", [BUCKET, OBJECTS]),
    ],
)
def test_action_without_a_matching_resource_is_rejected(action: Any, resource: Any) -> None:
    with pytest.raises(MalformedPolicy) as caught:
        reject_inapplicable_statements(policy_of(Action=action, Resource=resource))
    assert str(caught.value) == ACTION_WITHOUT_RESOURCE_MESSAGE


def test_not_action_and_not_resource_skip_the_check() -> None:
    reject_inapplicable_statements(policy_of(NotAction="s3:GetObject", Resource=BUCKET))
    reject_inapplicable_statements(policy_of(Action="s3:GetObject", NotResource=BUCKET))


CONDITIONS = [
    ("s3:ListBucket", "s3:prefix", True),
    (["s3:ListBucket", "s3:ListBucketVersions"], "s3:delimiter", True),
    ("s3:List*", "s3:prefix", True),
    ("s3:*", "s3:x-amz-acl", True),
    ("s3:PutObject", "s3:x-amz-server-side-encryption", True),
    ("s3:GetObject", "s3:ExistingObjectTag/stage", True),
    ("s3:PutObjectTagging", "s3:RequestObjectTag/stage", True),
    (["s3:GetObject", "s3:ListBucket"], "aws:SourceIp", True),
    (["s3:GetObject", "s3:ListBucket"], "s3:TlsVersion", True),
    ("s3:GetObject", "s3:prefix", False),
    (["s3:ListBucket", "s3:GetObject"], "s3:prefix", False),
    ("s3:ListBucketMultipartUploads", "s3:prefix", False),
    ("s3:Get*", "s3:x-amz-acl", False),
    ("s3:GetObjectRetention", "s3:ExistingObjectTag/stage", False),
    ("s3:DeleteObject", "s3:if-none-match", False),
    ("s3:GetObject", "s3:VersionId", False),
]


@pytest.mark.parametrize(("action", "key", "fits"), CONDITIONS)
def test_condition_keys_must_apply_to_every_action(action: Any, key: str, fits: bool) -> None:
    policy = policy_of(
        Action=action,
        Resource=[BUCKET, OBJECTS],
        Condition={"StringLike" if key != "aws:SourceIp" else "IpAddress": {key: "10.0.0.1"}},
    )
    if fits:
        reject_inapplicable_statements(policy)
        return
    with pytest.raises(MalformedPolicy) as caught:
        reject_inapplicable_statements(policy)
    assert str(caught.value) == CONDITION_WITHOUT_ACTION_MESSAGE


@pytest.mark.parametrize(
    ("principal", "valid"),
    [
        ({"Service": "logging.s3.amazonaws.com"}, True),
        ({"Service": ["delivery.logs.amazonaws.com", "cloudtrail.amazonaws.com"]}, True),
        ({"Federated": "cognito-identity.amazonaws.com"}, True),
        ({"Federated": "arn:aws:iam::111122223333:oidc-provider/idp.example.com/realm"}, True),
        ({"AWS": "arn:aws:sts::111122223333:assumed-role/reader/session"}, True),
        ({"AWS": "arn:aws:iam::111122223333:assumed-role/reader/session"}, False),
        ({"AWS": "arn:aws:sts::111122223333:role/reader"}, False),
        ({"Service": "logging"}, False),
        ({"Service": "*"}, False),
        ({"Federated": "realm"}, False),
        ({"Federated": "arn:aws:iam::1:oidc-provider/x"}, False),
    ],
)
def test_principal_names_are_validated(principal: Any, valid: bool) -> None:
    policy = policy_of(Action="s3:GetObject", Resource=OBJECTS, Principal=principal)
    if valid:
        reject_inapplicable_statements(policy)
        return
    with pytest.raises(MalformedPolicy, match="Invalid principal in policy"):
        reject_inapplicable_statements(policy)


@pytest.mark.parametrize(
    ("resource", "valid"),
    [
        ("arn:aws:s3:::pots/*", True),
        ("arn:aws:s3:*:*:pots/*", True),
        ("arn:aws:s3:us-east-1::pots/*", False),
        ("arn:aws:s3::111122223333:pots/*", False),
    ],
)
def test_bucket_arn_must_not_have_a_region(resource: str, valid: bool) -> None:
    policy = policy_of(Action="s3:GetObject", Resource=resource)
    if valid:
        reject_inapplicable_statements(policy)
        return
    with pytest.raises(MalformedPolicy, match="Policy has invalid resource"):
        reject_inapplicable_statements(policy)


def identity(**changes: Any) -> str:
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"} | changes
    kept = {name: value for name, value in statement.items() if value is not None}
    return json.dumps({"Version": "2012-10-17", "Statement": [kept]})


OF_IDENTITIES = [
    ("{", SYNTAX_ERROR_MESSAGE),
    ("[]", SYNTAX_ERROR_MESSAGE),
    ('{"Version":"2012-10-17","Statement":[]}', SYNTAX_ERROR_MESSAGE),
    (identity(Colour="red"), SYNTAX_ERROR_MESSAGE),
    (identity(Effect=None), SYNTAX_ERROR_MESSAGE),
    (identity(Effect="allow"), LEGACY_PARSING_MESSAGE),
    (identity(Effect="maybe"), SYNTAX_ERROR_MESSAGE),
    (
        identity(Sid="a b"),
        "Statement IDs (SID) must be alpha-numeric. Check that your input satisfies the regular"
        " expression [0-9A-Za-z]*",
    ),
    (identity(Action=None), "Policy statement must contain actions."),
    (identity(Action=[]), "Policy statement must contain actions."),
    (identity(Action=[1]), SYNTAX_ERROR_MESSAGE),
    (identity(Action="GetObject"), MISSING_SERVICE_PREFIX_MESSAGE),
    (identity(Action="s3:Get:Object"), "Actions/Condition can contain only one colon."),
    (identity(Action="s 3:GetObject"), "Vendor s 3 is not valid"),
    (identity(Resource=None), "Policy statement must contain resources."),
    (identity(Resource=[]), "Policy statement must contain resources."),
    (identity(Resource="pots/*"), 'Resource pots/* must be in ARN format or "*".'),
    (identity(Resource="arn:aws:s3"), LEGACY_PARSING_MESSAGE),
    (identity(Principal="*"), "Policy document should not specify a principal."),
    (identity(Condition={"StringIs": {"aws:Referer": "x"}}), SYNTAX_ERROR_MESSAGE),
    (identity(Condition={"StringEquals": {"referer": "x"}}), MISSING_SERVICE_PREFIX_MESSAGE),
    (
        identity(Condition={"StringEquals": {"s3:colour": "x"}}),
        "Policy has an invalid condition key",
    ),
    (identity(Condition={"DateLessThan": {"aws:CurrentTime": "soon"}}), LEGACY_PARSING_MESSAGE),
]


@pytest.mark.parametrize(("document", "message"), OF_IDENTITIES)
def test_invalid_identity_policy_is_rejected_with_iam_message(document: str, message: str) -> None:
    with pytest.raises(IamError) as caught:
        parse_identity_policy(document)
    assert caught.value.message == message


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({}, None),
        ({"Action": ["sts:AssumeRole", "sts:TagSession"]}, None),
        ({"Action": "sts:*"}, None),
        ({"Action": "*"}, "AssumeRole policy may only specify STS AssumeRole actions."),
        ({"Action": "s3:GetObject"}, "AssumeRole policy may only specify STS AssumeRole actions."),
        ({"Resource": "*"}, "Has prohibited field Resource"),
        ({"Principal": {"AWS": "arn:aws:iam::1:group/x"}}, "Invalid principal in policy"),
        ({"Principal": None}, "Missing required field Principal"),
    ],
)
def test_trust_policy_requires_principals_and_sts_actions(
    changes: dict[str, Any], message: str | None
) -> None:
    trust = {"Action": "sts:AssumeRole", "Principal": {"AWS": "111122223333"}, "Resource": None}
    document = identity(**(trust | changes))
    if message is None:
        parse_trust_policy(document)
        return
    with pytest.raises(IamError) as caught:
        parse_trust_policy(document)
    assert caught.value.message == message
