"""Evaluates policies: an explicit deny beats an allow, and an allow beats no match.

Source: IAM User Guide, "Policy evaluation logic".
"""

from collections.abc import Iterable
from dataclasses import dataclass

from gateway.domain.policy.access_request import AccessRequest
from gateway.domain.policy.document import Policy, Statement
from gateway.domain.policy.principals import Match
from gateway.domain.policy.wildcards import Lookup, Pattern


@dataclass(frozen=True, slots=True)
class Evaluation:
    """The result of evaluating policies.

    `allowed` says how an Allow matched the caller. With `Match.ACCOUNT`, the caller's own account
    must allow the request too.
    """

    denied: bool
    allowed: Match


SILENT = Evaluation(False, Match.NONE)
DENIED = Evaluation(True, Match.NONE)


def evaluate(policies: Iterable[Policy], question: AccessRequest) -> Evaluation:
    """Evaluate several policies of the same type together. Any matching Deny wins."""
    allowed = Match.NONE
    enough = Match.SESSION if question.caller.role_arn else Match.DIRECT
    for policy in policies:
        for statement in policy.statements:
            if statement.allows and allowed >= enough:
                continue
            match = _applies(statement, question)
            if match is Match.NONE:
                continue
            if not statement.allows:
                return DENIED
            allowed = max(allowed, match)
    return Evaluation(False, allowed) if allowed else SILENT


def _applies(statement: Statement, question: AccessRequest) -> Match:
    lookup = question.variable
    if _fits(statement.actions, question.action, lookup) is statement.other_actions:
        return Match.NONE
    match = (
        Match.DIRECT
        if statement.principals is None
        else statement.principals.match(question.caller)
    )
    if match is Match.NONE:
        return match
    if _fits(statement.resources, question.resource, lookup) is statement.other_resources:
        return Match.NONE
    for condition in statement.conditions:
        if not condition.holds(question):
            return Match.NONE
    return match


def _fits(patterns: tuple[Pattern, ...], text: str, lookup: Lookup) -> bool:
    return any(pattern.matches(text, lookup) for pattern in patterns)
