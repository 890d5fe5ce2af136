"""The rules for principals, resources and conditions that no request to this store can match."""

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from gateway.domain.ldap.names import is_dn, normalize_dn
from gateway.domain.policy.applicability import (
    is_bucket_action,
    is_object_action,
    matchable_resource_types,
)
from gateway.domain.policy.conditions import LDAP_KEYS, Condition
from gateway.domain.policy.document import Policy, Statement
from gateway.domain.policy.errors import Fault, Problem
from gateway.domain.policy.operation_inputs import HEADERS_WITH_CONDITION_KEYS
from gateway.domain.policy.principals import Principals
from gateway.domain.policy.wildcards import Pattern

_LISTING_KEYS: Final = frozenset({"s3:prefix", "s3:delimiter", "s3:max-keys"})
_S3_REQUEST_KEYS: Final = frozenset(
    {
        *LDAP_KEYS,
        *_LISTING_KEYS,
        *(f"s3:{name}" for name in HEADERS_WITH_CONDITION_KEYS),
        *("aws:currenttime", "aws:epochtime", "aws:groups", "aws:multifactorauthpresent"),
        *("aws:principalaccount", "aws:principalarn", "aws:principalisawsservice"),
        *("aws:principalservicename", "aws:principaltag/", "aws:principaltype", "aws:referer"),
        *("aws:requestedregion", "aws:requesttag/", "aws:resourceaccount", "aws:securetransport"),
        *("aws:sourceaccount", "aws:sourcearn", "aws:sourceip", "aws:tagkeys", "aws:useragent"),
        *("aws:tokenissuetime", "aws:userid", "aws:username", "aws:viaawsservice"),
        *("s3:authtype", "s3:existingobjecttag/", "s3:inventoryaccessibleoptionalfields"),
        *("s3:locationconstraint", "s3:object-lock-legal-hold", "s3:object-lock-mode"),
        *("s3:object-lock-remaining-retention-days", "s3:object-lock-retain-until-date"),
        *("s3:objectcreationoperation", "s3:requestobjecttag/", "s3:requestobjecttagkeys"),
        *("s3:resourceaccount", "s3:signatureage", "s3:signatureversion", "s3:tlsversion"),
        *("s3:versionid", "s3:x-amz-content-sha256", "s3:x-amz-copy-source", "sts:authentication"),
    }
)
"""The keys that can have a value in an S3 request. A tag's name follows each slash."""
_ALL_KEYS: Final = _S3_REQUEST_KEYS | {
    *("aws:resourcetag/", "iam:resourcetag/", "iam:policyarn", "sts:durationseconds"),
    *("sts:externalid", "sts:roleauthorizedbyidp", "sts:rolesessionname", "svc:durationseconds"),
}
_DN_KEYS: Final = ("aws:groups", "ldap:groups", "ldap:user")
_ARN_STARTS: Final = {"s3": "arn:aws:s3:::", "iam": "arn:aws:iam::", "sts": "arn:aws:sts::"}
_CALLER_ARN: Final = re.compile(
    r"arn:aws:iam::\d{12}:root"
    # Users and roles are bound to their IDs, whatever the partition is.
    r"|arn:[^:]*:(?:iam::\d{12}:(?:user|role)/.*[^/]|sts::\d{12}:assumed-role/[^/]+/[^/]+)"
)


class StoreContext(NamedTuple):
    """The store's state for a policy check. `accounts` holds the ID and the canonical ID of each account.

    A policy that is checked with this context must name only deleted principals by their unique IDs.
    """

    accounts: Collection[str]
    may_lack_tls_version: bool = False


def find_unmatchable_parts(
    policy: Policy, statement: Statement, actions: Sequence[str], context: StoreContext | None
) -> Iterator[Fault]:
    """Yield the restrictions of a statement that have no effect on the `actions` that it covers."""
    is_s3 = all(each.startswith("s3:") for each in actions)
    keys = _S3_REQUEST_KEYS if is_s3 else _ALL_KEYS
    if all(map(is_object_action, actions)) and not policy.is_from_minio:
        keys -= _LISTING_KEYS
    if statement.allows is statement.negates_resources:
        for resource in statement.resources:
            yield from _check_arn(statement.resource_field, resource.text, actions)
            yield from _check_variables(policy, statement.resource_field, resource.text, keys)
    if statement.allows:
        return
    if is_s3 and not statement.negates_resources and not policy.is_from_minio:
        yield from _check_resource_types(statement, actions)
    if statement.principals is not None and not statement.principals.negated:
        yield from _check_principals(statement.principals, context)
    for condition in statement.conditions:
        yield from _check_condition(policy, condition, keys, context)


def _check_arn(field: str, arn: str, actions: Sequence[str]) -> Iterator[Fault]:
    services = {each.partition(":")[0] for each in actions}
    service = services.pop() if services in ({"s3"}, {"iam"}) else "".join(arn.split(":")[2:3])
    start, literal = _ARN_STARTS.get(service, ""), re.split(r"[*?$]", arn)[0]
    if not literal.startswith(start) and not start.startswith(literal):
        yield Fault(Problem.UNMATCHABLE_RESOURCE, field, arn, (start,))
    elif re.match(r"arn:aws:iam::(?!\d{12}:)\d+:", arn):
        yield Fault(Problem.UNMATCHABLE_RESOURCE, field, arn, (f"{start}ACCOUNT_ID:",))


def _check_resource_types(statement: Statement, actions: Sequence[str]) -> Iterator[Fault]:
    types = [matchable_resource_types(each.text) for each in statement.resources]
    if all(map(is_object_action, actions)) and not any(objects for _, objects in types):
        yield Fault(Problem.NEEDS_OBJECT_RESOURCE, "Resource", actions[0])
    if all(map(is_bucket_action, actions)) and not any(bucket for bucket, _ in types):
        yield Fault(Problem.NEEDS_BUCKET_RESOURCE, "Resource", actions[0])


def _check_principals(principals: Principals, context: StoreContext | None) -> Iterator[Fault]:
    names = {arn for arn in principals.arns if _CALLER_ARN.fullmatch(arn) is None}
    if context is not None:
        names |= principals.ids | principals.outside_accounts(context.accounts)
    for name in sorted(names):
        yield Fault(Problem.UNMATCHABLE_PRINCIPAL, "Principal", name)


def _check_condition(
    policy: Policy, condition: Condition, keys: Collection[str], context: StoreContext | None
) -> Iterator[Fault]:
    field = f"Condition.{condition.operator}"
    if not condition.holds_without_value:
        yield from _check_key(policy, field, condition.key, keys)
        if (
            condition.key == "s3:tlsversion"
            and context is not None
            and context.may_lack_tls_version
        ):
            yield Fault(Problem.TLS_VERSION_UNKNOWN, field)
    if condition.negated or condition.null_operand is not None:
        return
    for value in condition.values:
        yield from _check_variables(policy, field, value, keys)
        if condition.key in _DN_KEYS:
            yield from _check_dn(field, value)


def _check_key(policy: Policy, field: str, key: str, keys: Collection[str]) -> Iterator[Fault]:
    # Only a trust policy has no resources. Its keys include the claims of identity providers.
    if not policy.statements[0].resources and not key.startswith(("aws:", "iam:", "s3:", "sts:")):
        return
    if "".join(key.partition("/")[:2]) not in keys:
        yield Fault(Problem.KEY_WITHOUT_VALUE, field, key, keys)


def _check_variables(
    policy: Policy, field: str, text: str, keys: Collection[str]
) -> Iterator[Fault]:
    if policy.is_from_minio:
        text = text.replace("${$}{", "${")  # the translation escapes unknown variables
    for name in Pattern(text, variables=True).required_variables:
        if policy.has_variables:
            yield from _check_key(policy, field, name, keys)
        else:
            yield Fault(Problem.VARIABLE_WITHOUT_VERSION, field, name)


def _check_dn(field: str, value: str) -> Iterator[Fault]:
    written = value.lower() if "ignorecase" in field.lower() else value
    if is_dn(written):
        if (normal := normalize_dn(written)) != written:
            yield Fault(Problem.UNMATCHABLE_DN, field, value, (normal,))
    elif Pattern(value, variables=True).is_literal or re.search(r"[,*](?:CN|OU|DC)=", written):
        yield Fault(Problem.UNMATCHABLE_DN, field, value, ("cn=Staff,dc=example,dc=com",))
