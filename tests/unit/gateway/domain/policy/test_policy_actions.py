"""Bucket policies with unknown actions are rejected."""

import json

import pytest

from gateway.domain.policy.actions import S3_ACTIONS, reject_unknown_actions
from gateway.domain.policy.document import Policy, read_bucket_policy
from gateway.domain.policy.errors import MalformedPolicy
from gateway.operations.registry import OPERATIONS


def policy_of(*actions: str, element: str = "Action") -> Policy:
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        element: list(actions),
        "Resource": ["arn:aws:s3:::pots", "arn:aws:s3:::pots/*"],
    }
    document = {"Version": "2012-10-17", "Statement": [statement]}
    return read_bucket_policy(json.dumps(document).encode(), "pots")


@pytest.mark.parametrize(
    "action",
    ["*", "s3:*", "S3:getobject", "s3:GetObject", "s3:Get*", "s3:?etObject", "s3:*Tagging"],
)
@pytest.mark.parametrize("element", ["Action", "NotAction"])
def test_known_actions_and_wildcards_are_accepted(action: str, element: str) -> None:
    reject_unknown_actions(policy_of("s3:PutObject", action, element=element))


@pytest.mark.parametrize(
    "action", ["s3:GetObjct", "s3:DeleteObjects", "ec2:RunInstances", "s3:Fetch*", "iam:*"]
)
@pytest.mark.parametrize("element", ["Action", "NotAction"])
def test_unknown_s3_action_is_rejected(action: str, element: str) -> None:
    with pytest.raises(MalformedPolicy, match="Policy has invalid action"):
        reject_unknown_actions(policy_of("s3:PutObject", action, element=element))


def test_every_operations_permission_is_a_known_action() -> None:
    required = {
        operation.permission
        for operation in OPERATIONS
        if isinstance(operation.permission, str) and operation.permission.startswith("s3:")
    }
    assert len(required) > 30
    assert required <= S3_ACTIONS
