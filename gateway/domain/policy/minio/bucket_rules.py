"""Gives a bucket policy that was imported from MinIO the meaning that it had there."""

from dataclasses import replace
from typing import Final

from gateway.domain.policy.conditions import parse_conditions
from gateway.domain.policy.document import Policy, Statement
from gateway.domain.policy.wildcards import Pattern, PatternSet

IMPLIED_ACTIONS: Final = {
    "s3:GetObject": "s3:GetObjectVersion",
    "s3:DeleteObject": "s3:DeleteObjectVersion",
    "s3:ListBucket": "s3:ListBucketVersions",
}
ONLY_ANONYMOUS_CONDITION: Final = ("ArnNotLike", "aws:PrincipalArn", "*")
"""The operator, key and value of a condition that holds only for anonymous requests. MinIO lacks
the operator, so the condition cannot clash with one of the original policy.
"""


def apply_minio_bucket_rules(policy: Policy) -> Policy:
    """Make object actions cover versions, and an Allow for "*" cover only anonymous callers."""
    return replace(policy, statements=tuple(map(_apply_to_statement, policy.statements)))


def _apply_to_statement(statement: Statement) -> Statement:
    if statement.principals is None or not statement.principals.anybody:
        return statement
    implied = (
        Pattern(extra, variables=False, ignore_case=True)
        for action, extra in IMPLIED_ACTIONS.items()
        if statement.actions.matches(action)
    )
    operator, key, value = ONLY_ANONYMOUS_CONDITION
    block = {operator: {key: value}} if statement.allows else {}
    return replace(
        statement,
        actions=PatternSet((*statement.actions, *implied)),
        conditions=(*parse_conditions(block, variables=False), *statement.conditions),
    )
