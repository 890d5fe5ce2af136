"""Policy documents: bounded parsing of the JSON, and the rules of its grammar.

Source: IAM User Guide, "Grammar of the IAM JSON policy language"; S3 User Guide, "Bucket policies".
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from gateway.domain.policy.conditions import WITHOUT_VENDOR, Condition, read_conditions
from gateway.domain.policy.errors import LEGACY, SYNTAX, MalformedPolicy
from gateway.domain.policy.principals import Principals, read_principals
from gateway.domain.policy.wildcards import Pattern, PatternSet

BUCKET_POLICY_SIZE_BYTES_MAX = 20 * 1024
"""Maximum size of a bucket policy. Source: S3 User Guide, "Bucket policies"."""
DEPTH_MAX = 10
VERSIONS: Final = ("2012-10-17", "2008-10-17")
MINIO_RULES_ID: Final = "EvaluatedAsInMinIO"
"""The Id of a policy that was translated from MinIO's dialect."""
_FIELDS: Final = frozenset({"Version", "Id", "Statement"})
_STATEMENT_FIELDS: Final = frozenset(
    {
        *("Sid", "Effect", "Principal", "NotPrincipal", "Action", "NotAction"),
        *("Resource", "NotResource", "Condition"),
    }
)
_SAME_SID: Final = "Statement IDs (SID) in a single policy must be unique."
_WITH_PRINCIPAL: Final = "Policy document should not specify a principal."
_NO_ACTIONS: Final = "Policy statement must contain actions."
_NO_RESOURCES: Final = "Policy statement must contain resources."
_ACTION: Final = re.compile(r"\*|[A-Za-z0-9-]{1,64}:[A-Za-z0-9*?]{1,128}")
_VENDOR: Final = re.compile(r"[A-Za-z0-9.-]+")
_S3_ARN: Final = re.compile(r"arn:[a-z*?-]{1,16}:s3:[^:]{0,64}:[^:]{0,64}:(.{1,2048})", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Statement:
    """One statement of a policy. `principals` is None in an identity policy."""

    sid: str
    allows: bool
    principals: Principals | None
    actions: PatternSet
    negates_actions: bool
    """Whether `actions` came from NotAction, so that the statement covers all other actions."""
    resources: tuple[Pattern, ...]
    negates_resources: bool
    """Whether `resources` came from NotResource, so that the statement covers all others."""
    conditions: tuple[Condition, ...]


@dataclass(frozen=True, slots=True)
class Policy:
    """A parsed and validated policy document."""

    statements: tuple[Statement, ...]
    is_from_minio: bool = False
    """Whether the Id is `MINIO_RULES_ID`, which selects the MinIO rules that no statement can express."""


def read_bucket_policy(text: bytes, bucket: str) -> Policy:
    """Parse a bucket policy, whose resources must be in `bucket`. Raises MalformedPolicy."""
    if len(text) > BUCKET_POLICY_SIZE_BYTES_MAX:
        raise MalformedPolicy("Policy exceeds the maximum allowed document size.")
    policy = read_policy(text, with_principals=True)
    for statement in policy.statements:
        for resource in statement.resources:
            if not _refers_to_bucket(resource.text, bucket):
                raise MalformedPolicy("Policy has invalid resource")
    return policy


def _refers_to_bucket(resource: str, bucket: str) -> bool:
    """Return whether a resource pattern can refer to this bucket or its objects."""
    if resource == "*":
        return True
    found = _S3_ARN.fullmatch(resource)
    if found is None:
        return False
    name = found[1].partition("/")[0]
    return Pattern(name, variables=True).matches(bucket, lambda _: bucket)


def read_policy(text: bytes, *, with_principals: bool, with_resources: bool = True) -> Policy:
    """Parse a policy document. Raises MalformedPolicy.

    With `with_principals` (resource policies), every statement must name principals; otherwise none
    may. Without `with_resources` (trust policies), no statement may name a resource.
    """
    document = parse_document(text)
    unknown = document.keys() - _FIELDS
    if unknown:
        raise MalformedPolicy(f"Unknown field {min(unknown)}")
    version = document.get("Version", VERSIONS[1])
    if version not in VERSIONS:
        raise MalformedPolicy("The policy must contain a valid version string")
    if not isinstance(document.get("Id", ""), str):
        raise MalformedPolicy("Invalid policy syntax.")
    if "Statement" not in document:
        raise MalformedPolicy("Missing required field Statement")
    listed = document["Statement"]
    if isinstance(listed, dict):
        listed = [listed]
    if not isinstance(listed, list) or not listed:
        raise MalformedPolicy("Could not parse the policy: Statement is empty!")
    statements = tuple(
        _parse_statement(
            each,
            with_principals=with_principals,
            with_resources=with_resources,
            variables=version == VERSIONS[0],
        )
        for each in listed
    )
    sids = [each.sid for each in statements if each.sid]
    if len(sids) != len(set(sids)):
        raise MalformedPolicy(_SAME_SID, _SAME_SID)
    return Policy(statements, document.get("Id") == MINIO_RULES_ID)


def bind_principal_ids(policy: Policy, ids: Mapping[str, str]) -> Policy:
    """Return the policy with the ARNs of users and roles replaced by their unique `ids`."""
    if not ids:
        return policy
    return replace(
        policy,
        statements=tuple(
            each
            if each.principals is None
            else replace(each, principals=each.principals.with_unique_ids(ids))
            for each in policy.statements
        ),
    )


def parse_document(text: bytes) -> dict[str, object]:
    """Parse the JSON of a policy without checking its grammar. Raises MalformedPolicy."""
    try:
        decoded = text.decode("utf-8")
    except UnicodeDecodeError:
        raise MalformedPolicy("This policy contains invalid Json") from None
    if not decoded.lstrip().startswith("{"):
        raise MalformedPolicy("Policies must be valid JSON and the first byte must be '{'")
    try:
        document = json.loads(
            decoded, object_pairs_hook=_reject_duplicate_keys, parse_constant=_reject_json_constant
        )
    except MalformedPolicy:
        raise
    except (ValueError, RecursionError):
        raise MalformedPolicy("This policy contains invalid Json") from None
    assert isinstance(document, dict)
    _check_nesting_depth(document)
    return document


def _reject_duplicate_keys(pairs: list[tuple[str, object]]) -> dict[str, object]:
    found = dict(pairs)
    if len(found) != len(pairs):
        raise MalformedPolicy("This policy contains invalid Json: duplicate keys")
    return found


def _reject_json_constant(name: str) -> object:
    raise MalformedPolicy("This policy contains invalid Json")


def _check_nesting_depth(document: object) -> None:
    level: list[object] = [document]
    for _ in range(DEPTH_MAX):
        below: list[object] = []
        for value in level:
            if isinstance(value, dict):
                below.extend(value.values())
            elif isinstance(value, list):
                below.extend(value)
        if not below:
            return
        level = below
    raise MalformedPolicy("Invalid policy syntax.")


def _parse_statement(
    given: object, *, with_principals: bool, with_resources: bool, variables: bool
) -> Statement:
    if not isinstance(given, dict):
        raise MalformedPolicy("Invalid policy syntax.")
    unknown = given.keys() - _STATEMENT_FIELDS
    if unknown:
        raise MalformedPolicy(f"Unknown field {min(unknown)}")
    sid = given.get("Sid", "")
    if not isinstance(sid, str):
        raise MalformedPolicy("Invalid policy syntax.")
    if "Effect" not in given:
        raise MalformedPolicy("Missing required field Effect")
    effect = given["Effect"]
    if effect not in ("Allow", "Deny"):
        misspelt = isinstance(effect, str) and effect.lower() in ("allow", "deny")
        raise MalformedPolicy(f"Invalid effect : {effect}", LEGACY if misspelt else SYNTAX)
    other_actions = _uses_negated_element(given, "Action", "NotAction", _NO_ACTIONS)
    resources, other_resources = _parse_resource_element(given, with_resources, variables=variables)
    return Statement(
        sid=sid,
        allows=effect == "Allow",
        principals=_parse_principals(
            given,
            effect == "Allow",
            with_principals=with_principals,
            with_resources=with_resources,
        ),
        actions=_parse_actions(given["NotAction" if other_actions else "Action"]),
        negates_actions=other_actions,
        resources=resources,
        negates_resources=other_resources,
        conditions=read_conditions(
            given.get("Condition", {}),
            variables=variables,
            foreign=not (with_principals and with_resources),
        ),
    )


def _uses_negated_element(
    given: dict[str, object], name: str, negation: str, identity_message: str, *, more: str = ""
) -> bool:
    """Require exactly one of `name` and `negation`, and return whether it is the negation.

    If both are missing, `identity_message` is IAM's error and `more` is appended to S3's.
    """
    if name in given and negation in given:
        raise MalformedPolicy(f"Statement has both {name} and {negation}")
    if name not in given and negation not in given:
        raise MalformedPolicy(f"Missing required field {name}{more}", identity_message)
    return negation in given


def _parse_principals(
    given: dict[str, object], allows: bool, *, with_principals: bool, with_resources: bool
) -> Principals | None:
    if not with_principals:
        if "Principal" in given or "NotPrincipal" in given:
            raise MalformedPolicy(_WITH_PRINCIPAL, _WITH_PRINCIPAL)
        return None
    more = " cannot be empty!" if with_resources else ""
    negated = _uses_negated_element(given, "Principal", "NotPrincipal", SYNTAX, more=more)
    if negated and allows:
        raise MalformedPolicy("Allow with NotPrincipal is not allowed.")
    return read_principals(given["NotPrincipal" if negated else "Principal"], negated=negated)


def _parse_string_list(value: object, message: str, missing: str) -> list[str]:
    listed = value if isinstance(value, list) else [value]
    found = [each for each in listed if isinstance(each, str)]
    if not found or len(found) != len(listed):
        raise MalformedPolicy(message, SYNTAX if listed else missing)
    return found


def _parse_actions(value: object) -> PatternSet:
    patterns: list[Pattern] = []
    for action in _parse_string_list(value, "Policy has invalid action", _NO_ACTIONS):
        if _ACTION.fullmatch(action) is None:
            raise MalformedPolicy("Policy has invalid action", _action_error_message(action))
        patterns.append(Pattern(action, variables=False, ignore_case=True))
    return PatternSet(patterns)


def _action_error_message(action: str) -> str:
    """Return IAM's error message for a malformed action."""
    if ":" not in action:
        return WITHOUT_VENDOR
    if action.count(":") > 1:
        return "Actions/Condition can contain only one colon."
    vendor = action.partition(":")[0]
    return SYNTAX if _VENDOR.fullmatch(vendor) else f"Vendor {vendor} is not valid"


def _parse_resource_element(
    given: dict[str, object], expected: bool, *, variables: bool
) -> tuple[tuple[Pattern, ...], bool]:
    """Return a statement's resource patterns and whether they are negated.

    A trust policy gets an empty negated list, which matches everything.
    """
    if not expected:
        if "Resource" in given or "NotResource" in given:
            raise MalformedPolicy("Has prohibited field Resource")
        return (), True
    negated = _uses_negated_element(given, "Resource", "NotResource", _NO_RESOURCES)
    return _parse_resources(
        given["NotResource" if negated else "Resource"], variables=variables
    ), negated


def _parse_resources(value: object, *, variables: bool) -> tuple[Pattern, ...]:
    patterns: list[Pattern] = []
    for resource in _parse_string_list(value, "Policy has invalid resource", _NO_RESOURCES):
        if resource != "*" and not resource.startswith("arn:"):
            raise MalformedPolicy(
                "Policy has invalid resource",
                f'Resource {resource} must be in ARN format or "*".',
            )
        patterns.append(Pattern(resource, variables=variables))
    return tuple(patterns)


DENY_ALL: Final = read_policy(
    b'{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Principal":"*","Action":"*",'
    b'"Resource":"*"}]}',
    with_principals=True,
)
"""The policy that is used in place of an unreadable resource policy."""
DENY_ALL_IDENTITY_POLICY: Final = read_policy(
    b'{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}',
    with_principals=False,
)
"""The policy that is used in place of an unreadable identity policy."""
