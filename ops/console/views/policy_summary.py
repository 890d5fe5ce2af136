"""Describes in plain language what an IAM policy allows and denies."""

import json
from collections.abc import Mapping
from typing import Any

from ops.text.language import has_translation, translate

_ALL_ACTIONS = ("*", "s3:*")


def describe_policy(document: str) -> list[str]:
    """Return one sentence for each statement of a policy, or an empty list if it is malformed."""
    try:
        statements = json.loads(document)["Statement"]
        return [_describe_statement(each) for each in _as_list(statements)]
    except ValueError, LookupError, TypeError, AttributeError:
        return []


def _describe_statement(statement: Mapping[str, Any]) -> str:
    allows = statement["Effect"] == "Allow"
    is_negated = (
        "NotAction" in statement or "NotResource" in statement or "NotPrincipal" in statement
    )
    if is_negated:
        return translate("policies.negated")
    actions = [_describe_action(str(each)) for each in _as_list(statement["Action"])]
    resources = [_describe_resource(str(each)) for each in _as_list(statement["Resource"])]
    text = translate(
        "policies.allows" if allows else "policies.denies",
        what=", ".join(actions),
        where=", ".join(resources),
    )
    if (principal := statement.get("Principal")) is not None:
        text = f"{text} {translate('policies.principals', names=_describe_principal(principal))}"
    return f"{text} {translate('policies.conditions')}" if statement.get("Condition") else text


def _describe_principal(principal: Any) -> str:
    groups = [principal] if isinstance(principal, str) else principal.values()
    names = [str(name) for group in groups for name in _as_list(group)]
    return translate("policies.everyone") if "*" in names else ", ".join(names)


def _describe_action(name: str) -> str:
    if name in _ALL_ACTIONS:
        return translate("policies.everything")
    key = f"simulator.{name.removeprefix('s3:')}"
    return translate(key) if has_translation(key) and name.startswith("s3:") else name


def _describe_resource(resource: str) -> str:
    return (
        translate("policies.everywhere")
        if resource == "*"
        else resource.removeprefix("arn:aws:s3:::")
    )


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
