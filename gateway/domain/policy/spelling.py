"""Finds restrictions without effect: in a Deny, and in the NotAction or NotResource of an Allow.

AWS accepts such policies. The CLI and the console reject misspelled actions, and warn of the rest.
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
from gateway.domain.policy.document import Policy, parse_document
from gateway.domain.policy.errors import (
    Fault,
    MalformedPolicy,
    Problem,
    attribute_errors_to_statement,
)
from gateway.domain.policy.unmatchable import StoreContext, find_unmatchable_parts
from gateway.domain.policy.wildcards import Pattern, resolve_no_variables

_ACTIONS: Final = {
    action.lower(): action
    for action in sorted(
        S3_ACTIONS | MINIO_ONLY_ACTIONS | ADMIN_ACTIONS | IAM_ACTIONS | STS_ACTIONS
    )
}
_SERVICES: Final = ("s3", "admin", "iam", "sts")
_RESTRICTING_ELEMENTS: Final = {"Deny": "Action", "Allow": "NotAction"}
_ACTION_LENGTH_MAX: Final = 128


def find_ineffective_restrictions(
    policy: Policy, context: StoreContext | None = None
) -> Iterator[MalformedPolicy]:
    """Yield an error for each principal, resource and condition that is meant to restrict, and cannot."""
    for number, statement in enumerate(policy.statements, 1):
        if statement.allows and not statement.negates_resources:
            continue
        matches, negates = statement.actions.matches, statement.negates_actions
        if actions := [each for each in _ACTIONS.values() if matches(each) is not negates]:
            for fault in find_unmatchable_parts(policy, statement, actions, context):
                error = MalformedPolicy(fault.problem, fault=fault)
                error.statement, error.sid = number, statement.sid
                yield error


def describe_misspelled_action(document: str) -> str | None:
    """Return the message that `reject_misspelled_actions` would raise, or None if there is none."""
    try:
        reject_misspelled_actions(document)
    except MalformedPolicy as error:
        return str(error)
    return None


def reject_misspelled_actions(document: str) -> None:
    """Raise MalformedPolicy for an unknown action in a Deny, or in the NotAction of an Allow.

    The document may be in AWS's or MinIO's dialect. A malformed document passes, because the
    policy parser reports it.
    """
    try:
        parsed = parse_document(document.removeprefix("\ufeff").encode(errors="replace"))
    except MalformedPolicy:
        return
    for number, statement in enumerate(_as_list(_lower_keys(parsed).get("statement")), 1):
        fields = _lower_keys(statement)
        element = _RESTRICTING_ELEMENTS.get(str(fields.get("effect")), "")
        with attribute_errors_to_statement(number, fields.get("sid")):
            for pattern in _as_list(fields.get(element.lower())):
                if isinstance(pattern, str):
                    _check_spelling(element, pattern[:_ACTION_LENGTH_MAX])


def _check_spelling(element: str, pattern: str) -> None:
    if (nearest := _suggest_action(pattern.lower())) is not None:
        raise MalformedPolicy(
            f'The action "{pattern}" does not exist, so the policy would not restrict it. '
            f'Did you mean "{nearest}"?',
            fault=Fault(Problem.MISSPELLED_ACTION, element, pattern, (nearest,)),
        )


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
