"""Evaluates policies: an explicit deny beats an allow, and an allow beats no match.

Source: IAM User Guide, "Policy evaluation logic".
"""

from collections.abc import Iterable

import msgspec

from gateway.domain.policy.access_request import AccessRequest
from gateway.domain.policy.document import Policy, Statement
from gateway.domain.policy.history_actions import HISTORY_ACTIONS, may_grant_history
from gateway.domain.policy.principals import PrincipalMatch
from gateway.domain.policy.wildcards import Pattern, VariableLookup


class PolicyEvaluation(msgspec.Struct, frozen=True):
    """The result of evaluating policies.

    `allowed` says how an Allow matched the caller. With `PrincipalMatch.ACCOUNT`, the caller's
    own account must allow the request too.
    """

    denied: bool
    allowed: PrincipalMatch


NO_MATCH = PolicyEvaluation(False, PrincipalMatch.NONE)
DENIED = PolicyEvaluation(True, PrincipalMatch.NONE)


def evaluate(policies: Iterable[Policy], request: AccessRequest) -> PolicyEvaluation:
    """Evaluate several policies of the same type together. Any matching Deny wins."""
    allowed = PrincipalMatch.NONE
    enough = PrincipalMatch.SESSION if request.caller.role_arn else PrincipalMatch.DIRECT
    for policy in policies:
        for statement in policy.statements:
            if statement.allows and allowed >= enough:
                continue
            match = _match_statement(statement, request)
            if match is PrincipalMatch.NONE:
                continue
            if not statement.allows:
                return DENIED
            action = request.action
            if action in HISTORY_ACTIONS and not may_grant_history(statement, action):
                continue
            allowed = max(allowed, match)
    return PolicyEvaluation(False, allowed) if allowed else NO_MATCH


def _match_statement(statement: Statement, request: AccessRequest) -> PrincipalMatch:
    if statement.actions.matches(request.action) is statement.negates_actions:
        return PrincipalMatch.NONE
    match = (
        PrincipalMatch.DIRECT
        if statement.principals is None
        else statement.principals.match(request.caller)
    )
    if match is PrincipalMatch.NONE:
        return match
    lookup = request.variable
    if _matches_any(statement.resources, request.resource, lookup) is statement.negates_resources:
        return PrincipalMatch.NONE
    for condition in statement.conditions:
        # An Allow needs a tag's exact name, so that stored policies grant no more than they did.
        if not condition.holds(request) and (
            statement.allows or not condition.holds_ignoring_tag_case(request)
        ):
            return PrincipalMatch.NONE
    return match


def _matches_any(patterns: tuple[Pattern, ...], text: str, lookup: VariableLookup) -> bool:
    return any(pattern.matches(text, lookup) for pattern in patterns)
