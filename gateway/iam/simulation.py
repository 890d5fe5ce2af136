"""SimulatePrincipalPolicy and SimulateCustomPolicy.

Condition keys that the request does not supply come from the simulated principal and from the
simulation request itself, such as its time and source address. Source: IAM API Reference,
"SimulatePrincipalPolicy", "SimulateCustomPolicy".
"""

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import msgspec

from gateway.access.authorization import to_policy_caller
from gateway.domain.access import BucketAccessRules, is_permitted
from gateway.domain.identity import iam
from gateway.domain.identity.iam import GROUP, ROLE, USER, IamError, IamErrorCode
from gateway.domain.identity.managed_policies import managed_policy
from gateway.domain.policy.access_request import AccessRequest, ConditionKeySource, PolicyCaller
from gateway.domain.policy.conditions import ANY_CASE_PREFIX
from gateway.domain.policy.document import Policy, read_policy
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.evaluation import evaluate
from gateway.domain.policy.principals import PrincipalMatch
from gateway.domain.policy.wildcards import normalize_condition_key
from gateway.iam.action import ActionCall, IamAction
from gateway.iam.condition_keys import call_condition_keys
from gateway.iam.permissions import require_permission
from gateway.iam.responses import ActionResult, ResultValue
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.policies import load_identity_policy
from gateway.s3.message import Principal, PrincipalSession

_ARN_LENGTH_MAX: Final = 2048
_ACTIONS_OR_RESOURCES_MAX: Final = 100
_CONTEXT_ENTRIES_MAX: Final = 50
_POLICIES_MAX: Final = 20
_CONTEXT_ENTRY_PREFIX: Final = "ContextEntries.member."


class _SourcePolicy(NamedTuple):
    """A policy with the SourcePolicyId and SourcePolicyType that simulation results report."""

    name: str
    kind: str
    policy: Policy


class _MissingConditionKeyTracker:
    """Supplies condition keys, and records those that were requested but have no value."""

    def __init__(self, source: ConditionKeySource) -> None:
        self._source = source
        self.missing: set[str] = set()

    def values(self, key: str) -> Sequence[str] | None:
        values = self._source.values(key)
        if not values and not key.startswith(ANY_CASE_PREFIX):
            self.missing.add(key)
        return values


async def _simulate_principal(call: ActionCall) -> ActionResult:
    """Simulate the policies of a user, group or role.

    Callers may always simulate themselves, even role sessions. Their session policy then applies.
    """
    arn = call.form.required("PolicySourceArn", length_max=_ARN_LENGTH_MAX, length_min=20)
    principal = call.principal
    if arn == principal.arn:
        entity = await _find_simulated_entity(call, principal.role_arn or arn)
        policies = [policy async for policy in _entity_policies(call, entity)]
        policies += _parse_input_policies(call)
        return _evaluate_all(call, to_policy_caller(principal), policies, principal.session_policy)
    require_permission(call, "iam:SimulatePrincipalPolicy", arn)
    entity = await _find_simulated_entity(call, arn)
    policies = [policy async for policy in _entity_policies(call, entity)]
    caller = PolicyCaller(
        call.account_id, arn, call.principal.canonical_id, entity.record.unique_id
    )
    simulated = replace(call, principal=_as_principal(call, entity))
    return _evaluate_all(simulated, caller, [*policies, *_parse_input_policies(call)])


def _as_principal(call: ActionCall, entity: IamEntity) -> Principal:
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


async def _simulate_custom(call: ActionCall) -> ActionResult:
    policies = _parse_input_policies(call)
    if not policies:
        raise IamError(IamErrorCode.VALIDATION, "PolicyInputList must not be empty.")
    arn = call.form.text("CallerArn", length_max=_ARN_LENGTH_MAX) or iam.arn(
        call.account_id, USER, "/", "simulated"
    )
    simulated = replace(call, principal=_principal_from_arn(call, arn))
    return _evaluate_all(simulated, PolicyCaller(call.account_id, arn), policies)


def _principal_from_arn(call: ActionCall, arn: str) -> Principal:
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


async def _find_simulated_entity(call: ActionCall, arn: str) -> IamEntity:
    for kind in (USER, GROUP, ROLE):
        source = await call.identities.find_by_arn(call.account_id, kind, arn)
        if source is not None:
            return source
    raise IamError(IamErrorCode.NO_SUCH_ENTITY, f"The entity {arn} cannot be found.")


async def _entity_policies(call: ActionCall, entity: IamEntity) -> AsyncIterator[_SourcePolicy]:
    """Yield the inline and managed policies of an entity and of its groups."""
    groups = await call.identities.get_entities_by_ids(call.account_id, entity.record.groups)
    for holder in (entity, *(group for group in groups if group is not None)):
        word = holder.kind.word
        for name, packed in holder.record.inline:
            label = f"{word}_{holder.record.name}_{name}"
            yield _SourcePolicy(label, word, load_identity_policy(packed))
        customer_ids = []
        for attached in holder.record.attached:
            if built_in := managed_policy(attached):
                yield _SourcePolicy(built_in.name, "aws-managed", built_in.policy)
            else:
                customer_ids.append(attached)
        for source in await call.identities.get_entities_by_ids(call.account_id, customer_ids):
            if source is not None:
                policy = load_identity_policy(source.record.document)
                yield _SourcePolicy(source.record.name, "user-managed", policy)


def _parse_input_policies(call: ActionCall) -> list[_SourcePolicy]:
    documents = call.form.members(
        "PolicyInputList", count_max=_POLICIES_MAX, length_max=iam.MANAGED_POLICY_SIZE_MAX * 8
    )
    return [
        _SourcePolicy(f"PolicyInputList.{number}", "none", iam.parse_identity_policy(document))
        for number, document in enumerate(documents, 1)
    ]


def _evaluate_all(
    call: ActionCall,
    caller: PolicyCaller,
    policies: list[_SourcePolicy],
    session: Policy | None = None,
) -> ActionResult:
    """Evaluate every requested action on every requested resource."""
    form = call.form
    actions = form.members("ActionNames", count_max=_ACTIONS_OR_RESOURCES_MAX, length_max=128)
    if not actions:
        raise IamError(IamErrorCode.VALIDATION, "ActionNames must not be empty.")
    resources = form.members(
        "ResourceArns", count_max=_ACTIONS_OR_RESOURCES_MAX, length_max=_ARN_LENGTH_MAX
    )
    bucket = _bucket_rules(call)
    condition_keys = call_condition_keys(call, call.account_id, dict(_context_entries(call)))
    results: list[ResultValue] = []
    for action in actions:
        for resource in resources or ("*",):
            keys = _MissingConditionKeyTracker(condition_keys)
            access_request = AccessRequest(caller, action, resource, keys)
            result = _evaluate_request(access_request, policies, bucket, session)
            results.append({**result, "MissingContextValues": sorted(keys.missing)})
    return {"EvaluationResults": results, "IsTruncated": False}


def _evaluate_request(
    access_request: AccessRequest,
    policies: list[_SourcePolicy],
    bucket: BucketAccessRules,
    session: Policy | None,
) -> ActionResult:
    identity = [each.policy for each in policies]
    bucket_policies = (
        []
        if bucket.policy is None
        else [_SourcePolicy("ResourcePolicy", "resource", bucket.policy)]
    )
    all_policies = [*policies, *bucket_policies]
    denying = [each for each in all_policies if evaluate((each.policy,), access_request).denied]
    allowing = [
        each
        for each in all_policies
        if evaluate((each.policy,), access_request).allowed is not PrincipalMatch.NONE
    ]
    is_allowed = not denying and is_permitted(access_request, bucket, None, identity, session)
    decision = "allowed" if is_allowed else "explicitDeny" if denying else "implicitDeny"
    return {
        "EvalActionName": access_request.action,
        "EvalResourceName": access_request.resource,
        "EvalDecision": decision,
        "MatchedStatements": _matched_statements(denying or (allowing if is_allowed else ())),
    }


def _matched_statements(policies: Iterable[_SourcePolicy]) -> list[ResultValue]:
    return [{"SourcePolicyId": each.name, "SourcePolicyType": each.kind} for each in policies]


def _bucket_rules(call: ActionCall) -> BucketAccessRules:
    """Return the rules of the simulated bucket, including the ResourcePolicy parameter if given."""
    text = call.form.text("ResourcePolicy", length_max=iam.MANAGED_POLICY_SIZE_MAX * 8)
    if text is None:
        return BucketAccessRules(call.account_id)
    try:
        return BucketAccessRules(call.account_id, read_policy(text.encode(), with_principals=True))
    except MalformedPolicy as error:
        raise IamError(IamErrorCode.MALFORMED_POLICY, error.identity_message) from error


def _context_entries(call: ActionCall) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield the condition keys and values in the ContextEntries parameter."""
    for number in range(1, _CONTEXT_ENTRIES_MAX + 1):
        entry = f"{_CONTEXT_ENTRY_PREFIX}{number}"
        key = call.form.text(f"{entry}.ContextKeyName", length_max=256)
        if key is None:
            return
        values = call.form.members(
            f"{entry}.ContextKeyValues", count_max=_CONTEXT_ENTRIES_MAX, length_max=1024
        )
        yield normalize_condition_key(key), values


ACTIONS = (
    IamAction("SimulatePrincipalPolicy", _simulate_principal, skips_authorization=True),
    IamAction("SimulateCustomPolicy", _simulate_custom),
)
