"""The Condition block of a policy statement: parsing, validation and evaluation.

Source: IAM User Guide, "IAM JSON policy elements: Condition", and the Service Authorization
Reference's condition keys for Amazon S3.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from gateway.domain.policy.access_request import AccessRequest
from gateway.domain.policy.errors import (
    LEGACY_PARSING_MESSAGE,
    SYNTAX_ERROR_MESSAGE,
    Fault,
    MalformedPolicy,
    Problem,
    wrong_type_error,
)
from gateway.domain.policy.operators import (
    OPERATORS,
    ConditionOperator,
    ValueMatcher,
    parse_boolean,
)
from gateway.domain.policy.wildcards import normalize_condition_key

_INVALID_KEY_MESSAGE: Final = "Policy has an invalid condition key"
MISSING_SERVICE_PREFIX_MESSAGE: Final = (
    "Actions/Conditions must be prefaced by a vendor, e.g., iam, sdb, ec2, etc."
)
"""IAM's message for an action or condition key without a service prefix."""
VALUES_MAX = 1000
"""Maximum number of values in one condition. More would not fit into a document anyway."""

S3_KEYS: Final = frozenset(
    {
        *("accessgrantscope", "accessgrantsinstancearn", "accessgrantslocationscope"),
        *("accesspointnetworkorigin", "accesspointtag", "authtype", "dataaccesspointaccount"),
        *("dataaccesspointarn", "delimiter", "destinationregion", "existingjoboperation"),
        *("existingjobpriority", "existingobjecttag", "if-match", "if-none-match"),
        *("inventoryaccessibleoptionalfields", "isreplicationpauserequest", "jobsuspendedcause"),
        *("locationconstraint", "max-keys", "object-lock-legal-hold", "object-lock-mode"),
        *("object-lock-remaining-retention-days", "object-lock-retain-until-date"),
        *("objectcreationoperation", "prefix", "requestjoboperation", "requestjobpriority"),
        *("requestobjecttag", "requestobjecttagkeys"),
        *("resourceaccount", "signatureage", "signatureversion", "tlsversion", "versionid"),
        *("buckettag", "storageclass"),
        *("x-amz-acl", "x-amz-bucket-namespace", "x-amz-content-sha256", "x-amz-copy-source"),
        *("x-amz-grant-full-control", "x-amz-grant-read", "x-amz-grant-read-acp"),
        *("x-amz-grant-write", "x-amz-grant-write-acp", "x-amz-metadata-directive"),
        *("x-amz-object-ownership", "x-amz-server-side-encryption"),
        "x-amz-server-side-encryption-aws-kms-key-id",
        "x-amz-server-side-encryption-customer-algorithm",
        *("x-amz-storage-class", "x-amz-website-redirect-location"),
    }
)
"""The condition keys that S3 documents, without "s3:", in lower case."""
ANY_CASE_PREFIX: Final = "ANY-CASE "
"""Precedes an object tag's key to ask for all spellings of its name. No normalized key starts so."""
LDAP_KEYS: Final = frozenset({"ldap:user", "ldap:username", "ldap:groups"})


class Condition(msgspec.Struct, frozen=True):
    """One condition operator applied to one key.

    `null_operand` is set only for the Null operator, where true requires the key to be absent.
    """

    operator: str
    key: str
    values: tuple[str, ...]
    matchers: tuple[ValueMatcher, ...] = ()
    negated: bool = False
    if_exists: bool = False
    for_all_values: bool = False
    for_any_value: bool = False
    null_operand: bool | None = None

    @property
    def holds_without_value(self) -> bool:
        """Whether a request that lacks the key satisfies this condition."""
        if self.null_operand is not None:
            return self.null_operand
        return self.if_exists or self.for_all_values or (self.negated and not self.for_any_value)

    def holds(self, request: AccessRequest) -> bool:
        """Return whether the request satisfies this condition."""
        found = request.condition_keys.values(self.key)
        return self._holds_for(found, request) if found else self.holds_without_value

    def holds_ignoring_tag_case(self, request: AccessRequest) -> bool:
        """Return whether object tags satisfy this condition if the case of their names is ignored."""
        if not self.key.startswith(("s3:existingobjecttag/", "s3:requestobjecttag/")):
            return False
        found = request.condition_keys.values(ANY_CASE_PREFIX + self.key)
        return self._holds_for(found, request) if found else False

    def _holds_for(self, found: Sequence[str], request: AccessRequest) -> bool:
        if self.null_operand is not None:
            return not self.null_operand
        lookup = request.variable
        agree = (any(each.matches(value, lookup) for each in self.matchers) for value in found)
        if self.for_all_values:
            return all(matched is not self.negated for matched in agree)
        if self.for_any_value:
            return any(matched is not self.negated for matched in agree)
        return any(agree) is not self.negated


def parse_conditions(
    block: object, *, variables: bool, foreign: bool = False
) -> tuple[Condition, ...]:
    """Parse a statement's Condition block. Raises MalformedPolicy.

    With `foreign`, keys of other services and of identity providers are accepted too.
    """
    if not isinstance(block, dict):
        raise wrong_type_error(Problem.NOT_AN_OBJECT, "Condition")
    conditions: list[Condition] = []
    for operator, keys in block.items():
        if not isinstance(keys, dict):
            raise wrong_type_error(Problem.NOT_AN_OBJECT, f"Condition.{operator}")
        for key, values in keys.items():
            of_s3 = key.lower().startswith("s3:")
            name = parse_condition_key(key) if foreign and not of_s3 else _validate_known_key(key)
            texts = parse_condition_values(values, f"Condition.{operator}.{key}")
            conditions.append(_parse_condition(operator, name, texts, variables=variables))
    return tuple(conditions)


def parse_condition_values(values: object, field: str = "Condition") -> tuple[str, ...]:
    """Convert a JSON scalar or list of scalars to strings. Raises MalformedPolicy."""
    listed: Sequence[object] = values if isinstance(values, list) else (values,)
    if len(listed) > VALUES_MAX:
        fault = Fault(Problem.TOO_MANY_VALUES, field, VALUES_MAX)
        raise MalformedPolicy("Policy has too many condition values", fault=fault)
    found: list[str] = []
    for value in listed:
        if isinstance(value, bool):
            found.append("true" if value else "false")
        elif isinstance(value, str):
            found.append(value)
        elif isinstance(value, int | float):
            found.append(str(value))
        else:
            raise wrong_type_error(Problem.NOT_A_SCALAR, field)
    return tuple(found)


def _parse_condition(
    operator: str, key: str, values: tuple[str, ...], *, variables: bool
) -> Condition:
    name = operator
    for_all_values, for_any_value = (
        name.startswith("ForAllValues:"),
        name.startswith("ForAnyValue:"),
    )
    if for_all_values or for_any_value:
        name = name.partition(":")[2]
    if name == "Null":
        try:
            (null_operand,) = {parse_boolean(value) for value in values}
        except ValueError:
            raise _invalid_value_error(operator, name, ", ".join(values)) from None
        return Condition(operator, key, values, null_operand=null_operand)
    if_exists = name.endswith("IfExists")
    rule: ConditionOperator | None = _OPERATORS.get(name.removesuffix("IfExists").lower())
    if rule is None:
        fault = Fault(Problem.UNKNOWN_OPERATOR, "Condition", operator, (*OPERATORS, "Null"))
        raise MalformedPolicy(f"Invalid Condition type : {operator}", fault=fault)
    matchers: list[ValueMatcher] = []
    for value in values:
        try:
            matchers.append(rule.read(value, variables))
        except ValueError, OverflowError:
            raise _invalid_value_error(operator, name, value) from None
    return Condition(
        operator,
        key,
        values,
        tuple(matchers),
        negated=rule.negated,
        if_exists=if_exists,
        for_all_values=for_all_values,
        for_any_value=for_any_value,
    )


def _invalid_value_error(operator: str, name: str, value: str) -> MalformedPolicy:
    """Return the error for a value that an operator cannot parse. `name` has no ForAll… prefix."""
    family = next((each for each in _VALUE_EXAMPLES if each in name.lower()), "")
    examples = _VALUE_EXAMPLES.get(family, ("text",))
    fault = Fault(Problem.INVALID_CONDITION_VALUE, f"Condition.{operator}", value, examples)
    if family == "ipaddress":
        return MalformedPolicy("Invalid IP address in Conditions", fault=fault)
    return MalformedPolicy(
        f"Invalid condition value for operator {name if family == 'null' else operator}",
        LEGACY_PARSING_MESSAGE if family == "date" else SYNTAX_ERROR_MESSAGE,
        fault=fault,
    )


_VALUE_EXAMPLES: Final = {
    "ipaddress": ("192.0.2.0/24",),
    "date": ("2027-01-31T00:00:00Z",),
    "numeric": ("10",),
    "bool": ("true", "false"),
    "null": ("true", "false"),
    "binary": ("dGV4dA==",),
    "arn": ("arn:aws:iam::000000000000:user/NAME",),
}
"""Example values for error messages, keyed by a substring of the lower-case operator name."""
_OPERATORS: Final[Mapping[str, ConditionOperator]] = {
    name.lower(): rule for name, rule in OPERATORS.items()
}


def parse_condition_key(key: str) -> str:
    """Validate and normalize a condition key of any service. Raises MalformedPolicy."""
    name, slash, _ = key.partition("/")
    service, colon, plain = key.rpartition(":") if slash else name.partition(":")
    if not colon or not plain or not service:
        raise _invalid_key_error(key, MISSING_SERVICE_PREFIX_MESSAGE)
    return normalize_condition_key(key)


def _invalid_key_error(key: str, identity_message: str = SYNTAX_ERROR_MESSAGE) -> MalformedPolicy:
    known = [f"s3:{name}" for name in sorted(S3_KEYS)]
    fault = Fault(Problem.INVALID_CONDITION_KEY, "Condition", key, known)
    return MalformedPolicy(_INVALID_KEY_MESSAGE, identity_message, fault=fault)


def _validate_known_key(key: str) -> str:
    name, slash, rest = key.partition("/")
    name = name.lower()
    service, colon, plain = name.partition(":")
    if not colon or not plain:
        raise _invalid_key_error(key)
    if service == "s3" and plain not in S3_KEYS:
        raise _invalid_key_error(key, _INVALID_KEY_MESSAGE)
    if service not in ("s3", "aws", "sts", "iam", "kms") and name not in LDAP_KEYS:
        raise _invalid_key_error(key)
    return f"{name}{slash}{rest}"
