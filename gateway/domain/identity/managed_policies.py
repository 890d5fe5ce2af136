"""The built-in managed policies, under their AWS ARNs.

Each grants what AWS's policy of the same name grants, limited to the services that Ostraka has.
"""

import json
from typing import Final

import msgspec

from gateway.domain.policy.document import Policy, read_policy

ARN_PREFIX: Final = "arn:aws:iam::aws:policy/"


class ManagedPolicy(msgspec.Struct, frozen=True):
    """A built-in managed policy. `document` is its JSON text."""

    name: str
    description: str
    document: str
    policy: Policy

    @property
    def arn(self) -> str:
        """The policy's ARN, which is the same as at AWS."""
        return ARN_PREFIX + self.name

    @property
    def policy_id(self) -> str:
        """A stable policy id in AWS's format."""
        return "ANPA" + self.name.upper()[:17].ljust(17, "0")


def _build_policy(name: str, description: str, *actions: str) -> ManagedPolicy:
    statement = {"Effect": "Allow", "Action": list(actions), "Resource": "*"}
    text = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    read = read_policy(text.encode(), with_principals=False)
    return ManagedPolicy(name, description, text, read)


_IAM_READ_ACTIONS: Final = (
    *("iam:GenerateCredentialReport", "iam:GenerateServiceLastAccessedDetails"),
    *("iam:Get*", "iam:List*", "iam:SimulateCustomPolicy", "iam:SimulatePrincipalPolicy"),
)
BUILT_IN_POLICIES: Final[tuple[ManagedPolicy, ...]] = (
    _build_policy("AdministratorAccess", "Full access to everything in the account.", "*"),
    _build_policy(
        "AmazonS3FullAccess", "Full access to all buckets.", "s3:*", "s3-object-lambda:*"
    ),
    _build_policy(
        "AmazonS3ReadOnlyAccess",
        "Reading all buckets.",
        *("s3:Get*", "s3:List*", "s3:Describe*", "s3-object-lambda:Get*", "s3-object-lambda:List*"),
    ),
    _build_policy("IAMFullAccess", "Full access to users, groups, roles and policies.", "iam:*"),
    _build_policy(
        "IAMReadOnlyAccess", "Reading users, groups, roles and policies.", *_IAM_READ_ACTIONS
    ),
    _build_policy(
        "ReadOnlyAccess", "Reading everything.", "s3:Get*", "s3:List*", "iam:Get*", "iam:List*"
    ),
)
_BY_ARN: Final = {each.arn: each for each in BUILT_IN_POLICIES}


def managed_policy(arn: str) -> ManagedPolicy | None:
    return _BY_ARN.get(arn)
