"""SimulatePrincipalPolicy and SimulateCustomPolicy.

Condition keys that the request does not supply come from the simulated principal and from the
simulation request itself, such as its time and source address. Source: IAM API Reference,
"SimulatePrincipalPolicy", "SimulateCustomPolicy".
"""

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import msgspec

from gateway.domain.access import BucketRules, is_permitted
from gateway.domain.identity import iam
from gateway.domain.identity.iam import GROUP, ROLE, USER, IamError, IamErrorCode
from gateway.domain.identity.managed_policies import managed_policy
from gateway.domain.policy.access_request import AccessRequest, PolicyCaller
from gateway.domain.policy.document import Policy, read_policy
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.evaluation import evaluate
from gateway.domain.policy.principals import PrincipalMatch
from gateway.domain.policy.wildcards import normalize_condition_key
from gateway.iam.action import Action, Call
from gateway.iam.condition_keys import facts_of
from gateway.iam.permissions import demand_permission
from gateway.iam.responses import Answer, Value
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.policies import load_identity_policy
from gateway.s3.message import Principal, PrincipalSession

_ARN_LENGTH_MAX: Final = 2048
_NAMES_MAX: Final = 100
_ENTRIES_MAX: Final = 50
_POLICIES_MAX: Final = 20
_CONTEXT: Final = "ContextEntries.member."


class _Named(NamedTuple):
    """A policy with the SourcePolicyId and SourcePolicyType that simulation results report."""

    name: str
    kind: str
    policy: Policy


async def _simulate_principal(call: Call) -> Answer:
    """Simulate the policies of a user, group or role. Callers may always simulate themselves."""
    arn = call.form.required("PolicySourceArn", length_max=_ARN_LENGTH_MAX, length_min=20)
    if arn != call.principal.arn:
        demand_permission(call, "iam:SimulatePrincipalPolicy", arn)
    entity = await _source(call, arn)
    policies = [policy async for policy in _policies_of(call, entity)]
    caller = PolicyCaller(
        call.account_id, arn, call.principal.canonical_id, entity.record.unique_id
    )
    tried = replace(call, principal=_as_principal(call, entity))
    return _results(tried, caller, [*policies, *_given_policies(call)])


def _as_principal(call: Call, entity: IamEntity) -> Principal:
    """Build the principal that supplies the condition keys of a simulated user, group or role."""
    record, session = entity.record, None
    if entity.kind is ROLE:
        session = PrincipalSession(
            entity.arn, 0, role_arn=entity.arn, issued_ms=call.metadata.now_ms()
        )
    return msgspec.structs.replace(
        call.principal,
        user=record.name if entity.kind is USER else "",
        user_id=record.unique_id,
        user_path=record.path,
        tags=record.tags,
        session=session,
        fast_path_account="",
    )


async def _simulate_custom(call: Call) -> Answer:
    """Simulate the policies that are supplied in the request."""
    policies = _given_policies(call)
    if not policies:
        raise IamError(IamErrorCode.VALIDATION, "PolicyInputList must not be empty.")
    arn = call.form.text("CallerArn", length_max=_ARN_LENGTH_MAX) or iam.arn(
        call.account_id, USER, "/", "simulated"
    )
    tried = replace(call, principal=_named(call, arn))
    return _results(tried, PolicyCaller(call.account_id, arn), policies)


def _named(call: Call, arn: str) -> Principal:
    """Build a simulated principal from an ARN alone, without looking it up."""
    path, _, name = arn.partition(f":{USER.word}")[2].rpartition("/")
    return msgspec.structs.replace(
        call.principal,
        user=name,
        user_id="",
        user_path=f"{path}/",
        tags=(),
        session=None
        if name
        else PrincipalSession(arn, 0, role_arn=arn, issued_ms=call.metadata.now_ms()),
        fast_path_account="",
    )


async def _source(call: Call, arn: str) -> IamEntity:
    for kind in (USER, GROUP, ROLE):
        found = await call.identities.find_by_arn(call.account_id, kind, arn)
        if found is not None:
            return found
    raise IamError(IamErrorCode.NO_SUCH_ENTITY, f"The entity {arn} cannot be found.")


async def _policies_of(call: Call, entity: IamEntity) -> AsyncIterator[_Named]:
    """Yield the inline and managed policies of an entity and of its groups."""
    groups = await call.identities.by_ids(call.account_id, entity.record.groups)
    for holder in (entity, *(group for group in groups if group is not None)):
        word = holder.kind.word
        for name, packed in holder.record.inline:
            label = f"{word}_{holder.record.name}_{name}"
            yield _Named(label, word, load_identity_policy(packed))
        own = []
        for attached in holder.record.attached:
            if known := managed_policy(attached):
                yield _Named(known.name, "aws-managed", known.policy)
            else:
                own.append(attached)
        for found in await call.identities.by_ids(call.account_id, own):
            if found is not None:
                policy = load_identity_policy(found.record.document)
                yield _Named(found.record.name, "user-managed", policy)


def _given_policies(call: Call) -> list[_Named]:
    documents = call.form.members(
        "PolicyInputList", count_max=_POLICIES_MAX, length_max=iam.MANAGED_POLICY_SIZE_MAX * 8
    )
    return [
        _Named(f"PolicyInputList.{number}", "none", iam.read_identity_policy(document))
        for number, document in enumerate(documents, 1)
    ]


def _results(call: Call, caller: PolicyCaller, policies: list[_Named]) -> Answer:
    """Evaluate every requested action on every requested resource."""
    form = call.form
    actions = form.members("ActionNames", count_max=_NAMES_MAX, length_max=128)
    if not actions:
        raise IamError(IamErrorCode.VALIDATION, "ActionNames must not be empty.")
    resources = form.members("ResourceArns", count_max=_NAMES_MAX, length_max=_ARN_LENGTH_MAX)
    bucket = _bucket_rules(call)
    facts = facts_of(call, call.account_id, dict(_context(call)))
    results: list[Value] = []
    for action in actions:
        for resource in resources or ("*",):
            question = AccessRequest(caller, action, resource, facts)
            results.append(_result(question, policies, bucket))
    return {"EvaluationResults": results, "IsTruncated": False}


def _result(question: AccessRequest, policies: list[_Named], bucket: BucketRules) -> Value:
    identity = [each.policy for each in policies]
    of_bucket = (
        [] if bucket.policy is None else [_Named("ResourcePolicy", "resource", bucket.policy)]
    )
    everything = [*policies, *of_bucket]
    denying = [each for each in everything if evaluate((each.policy,), question).denied]
    allowing = [
        each
        for each in everything
        if evaluate((each.policy,), question).allowed is not PrincipalMatch.NONE
    ]
    is_allowed = not denying and is_permitted(question, bucket, None, identity)
    decision = "allowed" if is_allowed else "explicitDeny" if denying else "implicitDeny"
    return {
        "EvalActionName": question.action,
        "EvalResourceName": question.resource,
        "EvalDecision": decision,
        "MatchedStatements": _matched(denying or (allowing if is_allowed else ())),
        "MissingContextValues": [],
    }


def _matched(policies: Iterable[_Named]) -> list[Value]:
    return [{"SourcePolicyId": each.name, "SourcePolicyType": each.kind} for each in policies]


def _bucket_rules(call: Call) -> BucketRules:
    """Return the rules of the simulated bucket, including the ResourcePolicy parameter if given."""
    text = call.form.text("ResourcePolicy", length_max=iam.MANAGED_POLICY_SIZE_MAX * 8)
    if text is None:
        return BucketRules(call.account_id)
    try:
        return BucketRules(call.account_id, read_policy(text.encode(), with_principals=True))
    except MalformedPolicy as error:
        raise IamError(IamErrorCode.MALFORMED_POLICY, error.identity_message) from error


def _context(call: Call) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield the condition keys and values in the ContextEntries parameter."""
    for number in range(1, _ENTRIES_MAX + 1):
        entry = f"{_CONTEXT}{number}"
        key = call.form.text(f"{entry}.ContextKeyName", length_max=256)
        if key is None:
            return
        values = call.form.members(
            f"{entry}.ContextKeyValues", count_max=_ENTRIES_MAX, length_max=1024
        )
        yield normalize_condition_key(key), values


ACTIONS = (
    Action("SimulatePrincipalPolicy", _simulate_principal, free=True),
    Action("SimulateCustomPolicy", _simulate_custom),
)
