"""Determines whether a bucket policy grants public access.

Source: S3 User Guide, "Blocking public access", "The meaning of public".
"""

import ipaddress
from typing import Final

from gateway.domain.policy.conditions import LDAP_KEYS, Condition
from gateway.domain.policy.document import Policy, Statement
from gateway.domain.policy.operators import parse_network
from gateway.domain.policy.wildcards import Pattern

_RESTRICTING_KEYS: Final = frozenset(
    {
        *("aws:principalorgid", "aws:principalorgpaths", "aws:principalaccount"),
        *("aws:principalarn", "aws:sourcearn", "aws:sourcevpc", "aws:sourcevpce"),
        *("aws:sourceowner", "aws:sourceaccount", "aws:userid", "aws:username"),
        *("s3:x-amz-server-side-encryption-aws-kms-key-id", "s3:dataaccesspointarn"),
        *("s3:dataaccesspointaccount", *LDAP_KEYS),
    }
)
_RESTRICTING_OPERATORS: Final = frozenset(
    {
        *("stringequals", "stringequalsignorecase", "stringlike", "arnequals", "arnlike"),
        *("numericequals",),
    }
)
_PREFIX_IPV4_MIN: Final = 8
_PREFIX_IPV6_MIN: Final = 32


def is_public(policy: Policy) -> bool:
    """Return whether a policy allows access to callers that it does not specifically identify."""
    return any(_is_public(statement) for statement in policy.statements)


def without_public_statements(policy: Policy) -> Policy:
    """Return the policy without the statements that make it public."""
    statements = tuple(each for each in policy.statements if not _is_public(each))
    return Policy(statements, policy.is_from_minio)


def _is_public(statement: Statement) -> bool:
    principals = statement.principals
    if not statement.allows or principals is None:
        return False
    if not principals.anybody and not principals.negated:
        return False
    return not any(_restricts_access(condition) for condition in statement.conditions)


def _restricts_access(condition: Condition) -> bool:
    """Return whether a condition restricts access to a fixed set of callers."""
    if condition.for_all_values or condition.if_exists or not condition.values:
        return False
    operator = condition.operator.rpartition(":")[2].lower()
    if condition.key == "aws:sourceip":
        return operator == "ipaddress" and all(map(_is_restricted_range, condition.values))
    if condition.key not in _RESTRICTING_KEYS or operator not in _RESTRICTING_OPERATORS:
        return False
    wildcards = operator.endswith("like") or operator.startswith("arn")
    return all(
        Pattern(value, variables=True, wildcards=wildcards).is_literal for value in condition.values
    )


def _is_restricted_range(text: str) -> bool:
    found = parse_network(text)
    if isinstance(found, ipaddress.IPv4Network):
        return found.prefixlen >= _PREFIX_IPV4_MIN
    return found.prefixlen >= _PREFIX_IPV6_MIN
