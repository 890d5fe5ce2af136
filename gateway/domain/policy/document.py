"""Policy documents: bounded parsing of the JSON, and the rules of its grammar.

Source: IAM User Guide, "Grammar of the IAM JSON policy language"; S3 User Guide, "Bucket policies".
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from gateway.domain.policy.conditions import (
    MISSING_SERVICE_PREFIX_MESSAGE,
    Condition,
    parse_conditions,
)
from gateway.domain.policy.errors import (
    LEGACY_PARSING_MESSAGE,
    SYNTAX_ERROR_MESSAGE,
    Fault,
    MalformedPolicy,
    Problem,
    attribute_errors_to_statement,
    wrong_type_error,
)
from gateway.domain.policy.principals import Principals, read_principals
from gateway.domain.policy.wildcards import Pattern, PatternSet

BUCKET_POLICY_SIZE_BYTES_MAX = 20 * 1024
"""Maximum size of a bucket policy. Source: S3 User Guide, "Bucket policies"."""
DEPTH_MAX = 10
VERSIONS: Final = ("2012-10-17", "2008-10-17")
MINIO_RULES_ID: Final = "EvaluatedAsInMinIO"
"""The Id of a policy that was translated from MinIO's dialect."""
_FIELDS: Final = ("Version", "Id", "Statement")
_STATEMENT_FIELDS: Final = (
    *("Sid", "Effect", "Principal", "NotPrincipal", "Action", "NotAction"),
    *("Resource", "NotResource", "Condition"),
)
_EFFECTS: Final = ("Allow", "Deny")
_EXAMPLES_BY_FIELD: Final = {
    "Effect": _EFFECTS,
    "Action": ("s3:GetObject", "sts:AssumeRole"),
    "Resource": ("arn:aws:s3:::BUCKET/*", "*"),
    "Principal": ("*",),
}
"""Values to suggest for each required field of a statement."""
_DUPLICATE_SID_MESSAGE: Final = "Statement IDs (SID) in a single policy must be unique."
_PRINCIPAL_PROHIBITED_MESSAGE: Final = "Policy document should not specify a principal."
_NO_ACTIONS_MESSAGE: Final = "Policy statement must contain actions."
_NO_RESOURCES_MESSAGE: Final = "Policy statement must contain resources."
_ACTION_PATTERN: Final = re.compile(r"\*|[A-Za-z0-9-]{1,64}:[A-Za-z0-9*?]{1,128}")
_SERVICE_PREFIX_PATTERN: Final = re.compile(r"[A-Za-z0-9.-]+")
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

    @property
    def action_field(self) -> str:
        return "NotAction" if self.negates_actions else "Action"

    @property
    def resource_field(self) -> str:
        return "NotResource" if self.negates_resources else "Resource"


@dataclass(frozen=True, slots=True)
class Policy:
    """A parsed and validated policy document."""

    statements: tuple[Statement, ...]
    is_from_minio: bool = False
    """Whether the policy was translated from MinIO, so MinIO's implicit permissions apply too."""
    has_variables: bool = True
    """Whether the policy's Version lets `${name}` stand for a value."""


def read_bucket_policy(text: bytes, bucket: str) -> Policy:
    """Parse a bucket policy, whose resources must be in `bucket`. Raises MalformedPolicy."""
    if len(text) > BUCKET_POLICY_SIZE_BYTES_MAX:
        raise MalformedPolicy(
            "Policy exceeds the maximum allowed document size.",
            fault=Fault(Problem.TOO_LARGE, value=BUCKET_POLICY_SIZE_BYTES_MAX),
        )
    policy = read_policy(text, with_principals=True)
    for number, statement in enumerate(policy.statements, 1):
        with attribute_errors_to_statement(number, statement.sid):
            for resource in statement.resources:
                if not _refers_to_bucket(resource.text, bucket):
                    own = (f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*")
                    fault = Fault(
                        Problem.OTHER_BUCKET, statement.resource_field, resource.text, own
                    )
                    raise MalformedPolicy("Policy has invalid resource", fault=fault)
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
    _reject_unknown_fields(document, _FIELDS)
    version = document.get("Version", VERSIONS[1])
    if version not in VERSIONS:
        raise MalformedPolicy(
            "The policy must contain a valid version string",
            fault=Fault(Problem.NOT_A_CHOICE, "Version", version, VERSIONS),
        )
    if not isinstance(document.get("Id", ""), str):
        raise wrong_type_error(Problem.NOT_A_STRING, "Id")
    no_statements = Fault(Problem.NO_STATEMENTS, "Statement")
    if "Statement" not in document:
        raise MalformedPolicy("Missing required field Statement", fault=no_statements)
    listed = document["Statement"]
    if isinstance(listed, dict):
        listed = [listed]
    if not isinstance(listed, list) or not listed:
        raise MalformedPolicy(
            "Could not parse the policy: Statement is empty!", fault=no_statements
        )
    statements: list[Statement] = []
    for number, each in enumerate(listed, 1):
        with attribute_errors_to_statement(
            number, each.get("Sid") if isinstance(each, dict) else ""
        ):
            statements.append(
                _parse_statement(
                    each,
                    with_principals=with_principals,
                    with_resources=with_resources,
                    variables=version == VERSIONS[0],
                )
            )
    _reject_duplicate_sids(statements)
    return Policy(tuple(statements), document.get("Id") == MINIO_RULES_ID, version == VERSIONS[0])


def _reject_unknown_fields(given: dict[str, object], known: tuple[str, ...]) -> None:
    if unknown := given.keys() - known:
        fault = Fault(Problem.UNKNOWN_FIELD, value=min(unknown), expected=known)
        raise MalformedPolicy(f"Unknown field {min(unknown)}", fault=fault)


def _reject_duplicate_sids(statements: list[Statement]) -> None:
    numbers: dict[str, int] = {}
    for number, statement in enumerate(statements, 1):
        if statement.sid and (first := numbers.setdefault(statement.sid, number)) != number:
            with attribute_errors_to_statement(number, statement.sid):
                fault = Fault(Problem.DUPLICATE_SID, "Sid", first)
                raise MalformedPolicy(_DUPLICATE_SID_MESSAGE, _DUPLICATE_SID_MESSAGE, fault=fault)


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
    except ValueError, RecursionError:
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
        raise wrong_type_error(Problem.NOT_AN_OBJECT, "")
    _reject_unknown_fields(given, _STATEMENT_FIELDS)
    sid = given.get("Sid", "")
    if not isinstance(sid, str):
        raise wrong_type_error(Problem.NOT_A_STRING, "Sid")
    if "Effect" not in given:
        raise _missing_field_error("Effect")
    effect = given["Effect"]
    if effect not in _EFFECTS:
        misspelt = isinstance(effect, str) and effect.lower() in ("allow", "deny")
        raise MalformedPolicy(
            f"Invalid effect : {effect}",
            LEGACY_PARSING_MESSAGE if misspelt else SYNTAX_ERROR_MESSAGE,
            fault=Fault(Problem.NOT_A_CHOICE, "Effect", effect, _EFFECTS),
        )
    other_actions = _uses_negated_element(given, "Action", "NotAction", _NO_ACTIONS_MESSAGE)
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
        actions=_parse_actions(given, "NotAction" if other_actions else "Action"),
        negates_actions=other_actions,
        resources=resources,
        negates_resources=other_resources,
        conditions=parse_conditions(
            given.get("Condition", {}),
            variables=variables,
            foreign=not (with_principals and with_resources),
        ),
    )


def _missing_field_error(
    name: str, identity_message: str = SYNTAX_ERROR_MESSAGE, more: str = ""
) -> MalformedPolicy:
    fault = Fault(Problem.MISSING_FIELD, name, expected=_EXAMPLES_BY_FIELD[name])
    return MalformedPolicy(f"Missing required field {name}{more}", identity_message, fault=fault)


def _uses_negated_element(
    given: dict[str, object], name: str, negation: str, identity_message: str, *, more: str = ""
) -> bool:
    """Return whether a statement uses, say, NotAction instead of Action. Require exactly one.

    If both are missing, `identity_message` is IAM's error and `more` is appended to S3's.
    """
    if name in given and negation in given:
        fault = Fault(Problem.CONFLICTING_FIELDS, name, negation)
        raise MalformedPolicy(f"Statement has both {name} and {negation}", fault=fault)
    if name not in given and negation not in given:
        raise _missing_field_error(name, identity_message, more)
    return negation in given


def _parse_principals(
    given: dict[str, object], allows: bool, *, with_principals: bool, with_resources: bool
) -> Principals | None:
    if not with_principals:
        for field in ("Principal", "NotPrincipal"):
            if field in given:
                fault = Fault(Problem.PRINCIPAL_PROHIBITED, field)
                raise MalformedPolicy(
                    _PRINCIPAL_PROHIBITED_MESSAGE, _PRINCIPAL_PROHIBITED_MESSAGE, fault=fault
                )
        return None
    more = " cannot be empty!" if with_resources else ""
    negated = _uses_negated_element(
        given, "Principal", "NotPrincipal", SYNTAX_ERROR_MESSAGE, more=more
    )
    if negated and allows:
        fault = Fault(Problem.ALLOW_WITH_NOT_PRINCIPAL, "NotPrincipal")
        raise MalformedPolicy("Allow with NotPrincipal is not allowed.", fault=fault)
    return read_principals(given["NotPrincipal" if negated else "Principal"], negated=negated)


def _parse_string_list(
    given: dict[str, object], field: str, message: str, missing: str
) -> list[str]:
    value = given[field]
    listed = value if isinstance(value, list) else [value]
    found = [each for each in listed if isinstance(each, str)]
    if not found or len(found) != len(listed):
        fault = Fault(Problem.NOT_STRINGS, field)
        raise MalformedPolicy(message, SYNTAX_ERROR_MESSAGE if listed else missing, fault=fault)
    return found


def _parse_actions(given: dict[str, object], field: str) -> PatternSet:
    patterns: list[Pattern] = []
    for action in _parse_string_list(
        given, field, "Policy has invalid action", _NO_ACTIONS_MESSAGE
    ):
        if _ACTION_PATTERN.fullmatch(action) is None:
            raise MalformedPolicy(
                "Policy has invalid action",
                _action_error_message(action),
                fault=Fault(Problem.INVALID_ACTION, field, action),
            )
        patterns.append(Pattern(action, variables=False, ignore_case=True))
    return PatternSet(patterns)


def _action_error_message(action: str) -> str:
    """Return IAM's error message for a malformed action."""
    if ":" not in action:
        return MISSING_SERVICE_PREFIX_MESSAGE
    if action.count(":") > 1:
        return "Actions/Condition can contain only one colon."
    vendor = action.partition(":")[0]
    return (
        SYNTAX_ERROR_MESSAGE
        if _SERVICE_PREFIX_PATTERN.fullmatch(vendor)
        else f"Vendor {vendor} is not valid"
    )


def _parse_resource_element(
    given: dict[str, object], expected: bool, *, variables: bool
) -> tuple[tuple[Pattern, ...], bool]:
    """Return a statement's resource patterns and whether they are negated.

    A trust policy gets an empty negated list, which matches everything.
    """
    if not expected:
        for field in ("Resource", "NotResource"):
            if field in given:
                fault = Fault(Problem.RESOURCE_PROHIBITED, field)
                raise MalformedPolicy("Has prohibited field Resource", fault=fault)
        return (), True
    negated = _uses_negated_element(given, "Resource", "NotResource", _NO_RESOURCES_MESSAGE)
    field = "NotResource" if negated else "Resource"
    return _parse_resources(given, field, variables=variables), negated


def _parse_resources(
    given: dict[str, object], field: str, *, variables: bool
) -> tuple[Pattern, ...]:
    patterns: list[Pattern] = []
    for resource in _parse_string_list(
        given, field, "Policy has invalid resource", _NO_RESOURCES_MESSAGE
    ):
        if resource != "*" and not resource.startswith("arn:"):
            raise MalformedPolicy(
                "Policy has invalid resource",
                f'Resource {resource} must be in ARN format or "*".',
                fault=Fault(Problem.INVALID_ARN, field, resource),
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
