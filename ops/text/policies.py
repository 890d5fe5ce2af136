"""Checks the policies that people write with the gateway's parser, and explains its errors.

The S3 and IAM APIs answer with AWS's messages, which rarely say where a policy is wrong.
"""

import difflib
import json
import re
from collections.abc import Callable, Collection
from itertools import islice
from typing import Final, Literal

from gateway.domain.policy.document import Policy, read_policy
from gateway.domain.policy.errors import Fault, MalformedPolicy, Problem
from gateway.domain.policy.spelling import find_ineffective_restrictions, reject_misspelled_actions
from gateway.iam.request_form import DOCUMENT_LENGTH_MAX
from ops.text.language import translate
from ops.text.text_errors import describe_text_error
from ops.text.units import size_text
from placement.runtime.user_text import TextError, clean_text, parse_json

PolicyValidator = Callable[[bytes], Policy]
"""One of the functions in `gateway.domain.policy.validation`."""
_QUOTED_LENGTH_MAX: Final = 80
_LISTED_PRINCIPALS_MAX: Final = 9
_WARNINGS_MAX: Final = 10
_BEYOND_LATIN_1: Final = re.compile(r"[^\x00-\xff]+")


class PolicyRejected(ValueError):
    """A policy is invalid. The message is in the current language, and never the whole document."""


def check_policy(text: str, validate: PolicyValidator) -> str:
    """Validate a policy and return the text to send to the store. Raises PolicyRejected."""
    try:
        _reject_oversized(text)
        if not isinstance(parse_json(text), dict):
            raise MalformedPolicy("", fault=Fault(Problem.NOT_AN_OBJECT))
        # IAM rejects other characters unless they are escaped, and echoes the document.
        text = _BEYOND_LATIN_1.sub(lambda match: json.dumps(match[0])[1:-1], clean_text(text))
        _reject_oversized(text)
        validate(text.encode())
        reject_misspelled_actions(text)
    except TextError as error:
        raise PolicyRejected(describe_text_error(error)) from None
    except MalformedPolicy as error:
        raise PolicyRejected(describe_policy_error(error)) from None
    return text


def list_policy_warnings(text: str, kind: Literal["identity", "trust", "bucket"]) -> list[str]:
    """Describe the restrictions without effect. `check_policy` explains an invalid policy instead."""
    try:
        policy = read_policy(
            text.encode(errors="replace"),
            with_principals=kind != "identity",
            with_resources=kind != "trust",
        )
    except MalformedPolicy:
        return []
    return list(
        map(describe_policy_error, islice(find_ineffective_restrictions(policy), _WARNINGS_MAX))
    )


def describe_missing_principal(text: str, *, is_trust_policy: bool) -> str:
    """Explain why the store found an invalid principal in a policy that passed `check_policy`.

    Only the store knows which users and roles exist, so the text lists those that the policy names.
    """
    policy = read_policy(text.encode(), with_principals=True, with_resources=not is_trust_policy)
    named = [
        f"{_describe_location(number, statement.sid, 'Principal')}: {quote_value(name)}"
        for number, statement in enumerate(policy.statements, 1)
        if statement.principals is not None
        for name in sorted(
            statement.principals.arns
            | statement.principals.ids
            | (frozenset() if statement.allows else statement.principals.canonical_ids)
        )
        if not (statement.allows and name.endswith(":root"))
    ]
    names = "; ".join(named[:_LISTED_PRINCIPALS_MAX]) + (
        "; …" if len(named) > _LISTED_PRINCIPALS_MAX else ""
    )
    return translate("policy_errors.missing_principal", count=len(named), names=names)


def quote_value(value: object) -> str:
    """Format a JSON value for a message, abbreviating objects, lists and long strings."""
    if isinstance(value, dict | list):
        return "{…}" if isinstance(value, dict) else "[…]"
    if isinstance(value, str) and len(value) > _QUOTED_LENGTH_MAX:
        value = value[:_QUOTED_LENGTH_MAX] + "…"
    return json.dumps(value, ensure_ascii=False)


def suggest_value(value: object, known: Collection[str]) -> str:
    """Return a sentence that suggests the known value closest to `value`, or "" if none is."""
    by_lower_case = {each.lower(): each for each in known}
    text = value[:_QUOTED_LENGTH_MAX].lower() if isinstance(value, str) else ""
    nearest = difflib.get_close_matches(text, by_lower_case, n=1, cutoff=0.75)
    if not nearest:
        return ""
    return translate("policy_errors.suggestion", value=quote_value(by_lower_case[nearest[0]]))


def _reject_oversized(text: str) -> None:
    if len(text) > DOCUMENT_LENGTH_MAX:
        raise MalformedPolicy("", fault=Fault(Problem.TOO_LARGE, value=DOCUMENT_LENGTH_MAX))


def describe_policy_error(error: MalformedPolicy) -> str:
    if (fault := error.fault) is None:
        return str(error)
    value = fault.value
    is_size = fault.problem is Problem.TOO_LARGE
    cause = translate(
        f"policy_errors.{fault.problem}",
        value=size_text(value) if is_size and isinstance(value, int) else quote_value(value),
        expected=", ".join(map(quote_value, list(fault.expected)[:_LISTED_PRINCIPALS_MAX])),
        suggestion=suggest_value(value, fault.expected),
    ).strip()
    location = _describe_location(error.statement, error.sid, fault.field)
    return f"{location}: {cause}" if location else cause


def _describe_location(number: int, sid: str, field: str) -> str:
    """Name a statement and a field in it. Either may be absent."""
    parts = []
    if number:
        statement = translate("policy_errors.statement", number=number)
        parts.append(f"{statement} (Sid {quote_value(sid)})" if sid else statement)
    if field:
        parts.append(quote_value(field)[1:-1])
    return ", ".join(parts)
