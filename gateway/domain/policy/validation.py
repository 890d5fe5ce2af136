"""All the checks that a new identity, trust or bucket policy must pass.

The gateway applies them to requests. The console and the CLI apply them first, to explain errors.
Each function raises MalformedPolicy.
"""

import re
from typing import Final

from gateway.domain.policy.actions import reject_unknown_actions
from gateway.domain.policy.applicability import reject_inapplicable_statements
from gateway.domain.policy.document import Policy, read_bucket_policy, read_policy
from gateway.domain.policy.errors import (
    LEGACY_PARSING_MESSAGE,
    Fault,
    MalformedPolicy,
    Problem,
    attribute_errors_to_statement,
)
from gateway.domain.policy.principals import reject_malformed_principals
from placement.cluster_map import NEWEST_FORMAT

_SID: Final = re.compile(r"[0-9A-Za-z]*")
_INVALID_SID_MESSAGE: Final = (
    "Statement IDs (SID) must be alpha-numeric. Check that your input satisfies the"
    " regular expression [0-9A-Za-z]*"
)
_ARN_COLON_COUNT: Final = 5


def validate_identity_policy(text: bytes) -> Policy:
    """Parse the policy of a user, group, role or session."""
    policy = read_policy(text, with_principals=False)
    for number, statement in enumerate(policy.statements, 1):
        with attribute_errors_to_statement(number, statement.sid):
            if _SID.fullmatch(statement.sid) is None:
                fault = Fault(Problem.INVALID_SID, "Sid")
                raise MalformedPolicy(_INVALID_SID_MESSAGE, _INVALID_SID_MESSAGE, fault=fault)
            for resource in statement.resources:
                if resource.text != "*" and resource.text.count(":") < _ARN_COLON_COUNT:
                    fault = Fault(Problem.INVALID_ARN, statement.resource_field, resource.text)
                    raise MalformedPolicy(
                        LEGACY_PARSING_MESSAGE, LEGACY_PARSING_MESSAGE, fault=fault
                    )
    return policy


def validate_trust_policy(text: bytes) -> Policy:
    """Parse the policy that says who may assume a role."""
    policy = read_policy(text, with_principals=True, with_resources=False)
    for number, statement in enumerate(policy.statements, 1):
        with attribute_errors_to_statement(number, statement.sid):
            if statement.principals is not None:
                reject_malformed_principals(statement.principals)
            for action in statement.actions:
                if not action.text.lower().startswith("sts:"):
                    raise MalformedPolicy(
                        "AssumeRole policy may only specify STS AssumeRole actions.",
                        fault=Fault(Problem.NOT_AN_STS_ACTION, statement.action_field, action.text),
                    )
    return policy


def validate_bucket_policy(text: bytes, bucket: str, stored_format: int = NEWEST_FORMAT) -> Policy:
    """Parse a new policy for a bucket, rejecting statements that could never apply."""
    policy = read_bucket_policy(text, bucket)
    reject_unknown_actions(policy)
    reject_inapplicable_statements(policy)
    keys = (each.key for statement in policy.statements for each in statement.conditions)
    # Release 0.3.0 cannot parse these keys, and would deny all access to the bucket.
    if stored_format < NEWEST_FORMAT and any(key.startswith("ldap:") for key in keys):
        raise MalformedPolicy(
            "A bucket policy can use ldap: keys only after `ostraka admin upgrade finish`."
        )
    return policy
