"""Finds misspelled actions in the statements that take permissions away.

AWS accepts such a policy, and the misspelled action then restricts nothing.
"""

import difflib
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from gateway.domain.policy.actions import (
    ADMIN_ACTIONS,
    IAM_ACTIONS,
    MINIO_ONLY_ACTIONS,
    S3_ACTIONS,
    STS_ACTIONS,
)
from gateway.domain.policy.document import parse_document
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.wildcards import Pattern, resolve_no_variables

_ACTIONS: Final = {
    action.lower(): action
    for action in sorted(
        S3_ACTIONS | MINIO_ONLY_ACTIONS | ADMIN_ACTIONS | IAM_ACTIONS | STS_ACTIONS
    )
}
_SERVICES: Final = ("s3", "admin", "iam", "sts")
_RESTRICTING_ELEMENTS: Final = {"Deny": "action", "Allow": "notaction"}
_ACTION_LENGTH_MAX: Final = 128


def describe_misspelled_action(document: str) -> str | None:
    """Return a message about the first unknown action in a Deny, or in the NotAction of an Allow.

    The document may be in AWS's or MinIO's dialect. Return None if there is no such action or the
    document is malformed, which the policy parser reports.
    """
    for pattern in _restricting_actions(document):
        text = pattern[:_ACTION_LENGTH_MAX]
        if (nearest := _suggest_action(text.lower())) is not None:
            return (
                f'The action "{text}" does not exist, so the policy would not restrict it. '
                f'Did you mean "{nearest}"?'
            )
    return None


def _restricting_actions(document: str) -> Iterator[str]:
    try:
        parsed = parse_document(document.removeprefix("\ufeff").encode(errors="replace"))
    except MalformedPolicy:
        return
    for statement in _as_list(_lower_keys(parsed).get("statement")):
        fields = _lower_keys(statement)
        element = _RESTRICTING_ELEMENTS.get(str(fields.get("effect")), "")
        yield from (each for each in _as_list(fields.get(element)) if isinstance(each, str))


def _lower_keys(value: object) -> dict[str, object]:
    return {name.lower(): each for name, each in value.items()} if isinstance(value, dict) else {}


def _as_list(value: object) -> list[object]:
    return value if isinstance(value, list) else [value]


@lru_cache(maxsize=256)
def _suggest_action(pattern: str) -> str | None:
    """Return the nearest action if a lower-case pattern is misspelled, and None if it is not."""
    if pattern in _ACTIONS:
        return None
    compiled = Pattern(pattern, variables=False)
    if any(compiled.matches(action, resolve_no_variables) for action in _ACTIONS):
        return None
    if _is_other_service(pattern):
        return None
    return _ACTIONS[difflib.get_close_matches(pattern, _ACTIONS, n=1, cutoff=0)[0]]


def _is_other_service(pattern: str) -> bool:
    """Return whether a pattern belongs to a service such as EC2, whose actions are not known."""
    service, colon, name = pattern.partition(":")
    if not colon or service in _SERVICES or not service.replace("-", "").isalnum():
        return False
    if len(service) <= 3 and ("object" in name or "bucket" in name):
        return False  # a misspelling of s3
    return not difflib.get_close_matches(service, ("admin",), cutoff=0.75)
