"""Describes in plain language what an IAM policy allows and denies."""

import json
from collections.abc import Mapping
from typing import Any

from ops.text.language import has_text, say

_EVERYTHING = ("*", "s3:*")


def policy_words(document: str) -> list[str]:
    """Return one sentence for each statement of a policy, or an empty list if it is malformed."""
    try:
        statements = json.loads(document)["Statement"]
        return [_sentence(each) for each in _listed(statements)]
    except (ValueError, LookupError, TypeError, AttributeError):
        return []


def _sentence(statement: Mapping[str, Any]) -> str:
    allows = statement["Effect"] == "Allow"
    is_turned = "NotAction" in statement or "NotResource" in statement
    if is_turned:
        return say("policies.negated")
    actions = [_action(str(each)) for each in _listed(statement["Action"])]
    places = [_place(str(each)) for each in _listed(statement["Resource"])]
    said = say(
        "policies.allows" if allows else "policies.denies",
        what=", ".join(actions),
        where=", ".join(places),
    )
    return f"{said} {say('policies.conditions')}" if statement.get("Condition") else said


def _action(name: str) -> str:
    if name in _EVERYTHING:
        return say("policies.everything")
    key = f"simulator.{name.removeprefix('s3:')}"
    return say(key) if has_text(key) and name.startswith("s3:") else name


def _place(resource: str) -> str:
    return say("policies.everywhere") if resource == "*" else resource.removeprefix("arn:aws:s3:::")


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
