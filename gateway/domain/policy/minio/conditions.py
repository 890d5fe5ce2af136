"""Translates the Condition element and the policy variables of a MinIO statement."""

import re
from collections.abc import Iterator
from typing import Final

from gateway.domain.policy.conditions import parse_condition_values
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.wildcards import Pattern, resolve_no_variables
from placement.runtime.lenient_parsers import decode_base64

ConditionBlock = dict[str, dict[str, list[str]]]

_RENAMED_KEYS: Final = {"aws:userid": "aws:username", "ldap:username": "aws:username"}
"""Condition keys that hold the user's name in MinIO, and so are renamed in translation."""
_MINIO_VARIABLE_NAME_PATTERN: Final = re.compile(
    r"aws:(?:Referer|SourceIp|UserAgent|SecureTransport|CurrentTime|EpochTime|principaltype|userid"
    r"|username|groups)|s3:(?:signatureversion|authType|signatureAge|x-amz-content-sha256"
    r"|LocationConstraint)|(?:jwt|ldap):\w+"
)
"""The variables that MinIO substitutes. It treats all others as text."""
_VARIABLE: Final = re.compile(r"\$\{([^{}]*)\}")
_KEYS_EMPTY_IF_ABSENT: Final = frozenset(
    {
        *("aws:referer", "aws:useragent", "aws:username"),
        *("s3:versionid", "s3:signatureversion", "s3:authtype"),
    }
)
"""Keys that MinIO sets to "" in a request that has no value for them."""
_NEGATED_SET_OPERATORS: Final = {"ForAllValues": "ForAnyValue:", "ForAnyValue": ""}
"""MinIO negates the result for the whole set of values, whereas AWS negates each comparison."""


def translate_variables(text: str) -> str:
    """Rename the variables in a resource or condition value, and escape those that MinIO lacks."""

    def translate(found: re.Match[str]) -> str:
        name = found[1]
        if _MINIO_VARIABLE_NAME_PATTERN.fullmatch(name):
            return f"${{{_RENAMED_KEYS.get(name, name)}}}"
        return f"${{$}}{{{name}}}"

    return _VARIABLE.sub(translate, text)


def translate_conditions(block: object, *, allows: bool) -> ConditionBlock | None:
    """Translate a Condition element. Return None if it can never hold. Raises MalformedPolicy.

    `allows` is the effect of its statement.
    """
    if not isinstance(block, dict) or not all(isinstance(each, dict) for each in block.values()):
        raise MalformedPolicy("Condition must map each operator to an object of keys and values.")
    translated: ConditionBlock = {}
    for operator, keys in sorted(block.items()):
        for name, given in sorted(keys.items()):
            key, values = _RENAMED_KEYS.get(name, name), sorted(parse_condition_values(given))
            # A directory user's name is in lower case here, and as it was typed in MinIO.
            restricts = allows is ("Not" in operator)
            is_name = name == "ldap:username" or (name == "aws:username" and restricts)
            if is_name and "String" in operator:
                values = sorted({*values, *(each.lower() for each in values if "${" not in each)})
            if operator == "Null" and key.lower() in _KEYS_EMPTY_IF_ABSENT:
                if [each.lower() for each in values] == ["true"]:
                    return None
                if [each.lower() for each in values] == ["false"]:
                    continue
            for new_operator, new_values in _translate_condition(operator, key, values):
                if (
                    translated.setdefault(new_operator, {}).setdefault(key, new_values)
                    != new_values
                ):
                    raise MalformedPolicy(
                        f"The conditions on {key} cannot be combined. Merge them into one."
                    )
    return translated


def _translate_condition(
    operator: str, key: str, values: list[str]
) -> Iterator[tuple[str, list[str]]]:
    """Yield the AWS operators and values that together are equivalent to one MinIO condition."""
    qualifier, _, name = operator.rpartition(":")
    if name == "BinaryEquals":
        name, values = "StringEquals", [_decode_binary(each) for each in values]
    if qualifier not in ("", *_NEGATED_SET_OPERATORS) or name.endswith("IfExists"):
        yield operator, [translate_variables(each) for each in values]
        return
    if not name.startswith("String"):
        yield name, values
        if name in ("NumericNotEquals", "DateNotEquals"):
            yield "Null", ["false"]
        return
    values = [translate_variables(each) for each in values]
    if key == "s3:x-amz-copy-source":
        values = [each.lstrip("/") for each in values]
    is_negated = "Not" in name
    if key.lower() in _KEYS_EMPTY_IF_ABSENT:  # single-valued, so qualifiers do not matter
        matches_empty = any(
            Pattern(each, variables=True, wildcards="Like" in name).matches(
                "", resolve_no_variables
            )
            for each in values
        )
        yield f"{name}IfExists" if matches_empty and not is_negated else name, values
        if matches_empty and is_negated:
            yield "Null", ["false"]
    elif qualifier:
        yield (_NEGATED_SET_OPERATORS[qualifier] if is_negated else f"{qualifier}:") + name, values
    else:
        yield name, values


def _decode_binary(value: str) -> str:
    try:
        return decode_base64(value).decode()
    except ValueError:
        raise MalformedPolicy("A value of BinaryEquals must be UTF-8 text in base64.") from None
