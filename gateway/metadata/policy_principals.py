"""Binds the users and roles in bucket and trust policies to their unique ids.

Binding happens when a policy is saved, so renaming a user or reusing its name does not change who
the policy applies to. Source: IAM User Guide, "AWS JSON policy elements: Principal" and "IAM
identifiers".
"""

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from gateway.domain.identity import iam
from gateway.domain.identity.iam import ROLE, USER, EntityKind, IamError
from gateway.domain.policy.document import Policy
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.principals import INVALID_PRINCIPAL_MESSAGE
from gateway.metadata.identities.accounts import Accounts
from gateway.metadata.identities.identities import IamEntity, Identities
from gateway.metadata.identities.policies import pack_policy, unpack_policy
from gateway.metadata.records import PolicyPrincipal

_USER_OR_ROLE_ARN: Final = re.compile(r"arn:[^:]*:iam::([0-9]{12}):(user|role)/(?:.*/)?([^/]+)")
_SESSION_ARN: Final = re.compile(r"arn:[^:]*:sts::([0-9]{12}):assumed-role/([^/]+)/([^/]+)")
_KINDS: Final[dict[str, EntityKind]] = {USER.word: USER, ROLE.word: ROLE}


async def bind_principals(
    identities: Identities, accounts: Accounts, policy: Policy
) -> tuple[PolicyPrincipal, ...]:
    """Return the unique ids of the users and roles that a policy names.

    Raises MalformedPolicy if one does not exist, because the policy would apply to whoever takes
    the name later. As at AWS, it also raises that for a Deny of an account that does not exist.
    """
    known: set[str] = set()
    for statement in policy.statements:
        denied = None if statement.allows else statement.principals
        if denied is not None and not denied.negated and (denied.arns or denied.canonical_ids):
            known = known or await list_account_ids(accounts)
            if denied.outside_accounts(known):
                raise MalformedPolicy(INVALID_PRINCIPAL_MESSAGE)
    named = [each.principals for each in policy.statements if each.principals is not None]
    arns = sorted({arn for each in named for arn in each.arns})
    ids = sorted({unique_id for each in named for unique_id in each.ids})
    by_arn = [await _resolve_arn(identities, arn) for arn in arns]
    by_id = [await _resolve_id(identities, accounts, unique_id) for unique_id in ids]
    return (*(each for each in by_arn if each is not None), *by_id)


async def list_account_ids(accounts: Accounts) -> set[str]:
    """Return the ID and the canonical ID of every account."""
    return {name for each in await accounts.list() for name in (each.account_id, each.canonical_id)}


async def _resolve_arn(identities: Identities, arn: str) -> PolicyPrincipal | None:
    """Resolve an ARN to a unique id. Return None for accounts and unsupported principals."""
    session = ""
    if found := _USER_OR_ROLE_ARN.fullmatch(arn):
        account_id, kind, name = found[1], _KINDS[found[2]], found[3]
    elif found := _SESSION_ARN.fullmatch(arn):
        account_id, kind, name, session = found[1], ROLE, found[2], f":{found[3]}"
    else:
        return None
    try:
        entity = await identities.find(account_id, kind, name)
    except IamError:
        raise MalformedPolicy(INVALID_PRINCIPAL_MESSAGE) from None
    if not session and entity.arn.partition(":iam:")[2] != arn.partition(":iam:")[2]:
        raise MalformedPolicy(INVALID_PRINCIPAL_MESSAGE)
    return PolicyPrincipal(
        written=arn, unique_id=entity.record.unique_id + session, account_id=account_id
    )


async def _resolve_id(identities: Identities, accounts: Accounts, written: str) -> PolicyPrincipal:
    """Find the account of a unique id that a policy names directly. Raises MalformedPolicy."""
    unique_id = written.partition(":")[0]
    for account in await accounts.list():
        (entity,) = await identities.get_entities_by_ids(account.account_id, [unique_id])
        if entity is not None:
            return PolicyPrincipal(
                written=written, unique_id=written, account_id=account.account_id
            )
    raise MalformedPolicy(INVALID_PRINCIPAL_MESSAGE)


async def current_arns(
    identities: Identities, bound: Iterable[PolicyPrincipal]
) -> dict[PolicyPrincipal, str]:
    """Return each principal's current ARN, or its unique id if it has been deleted."""
    by_account: dict[str, list[PolicyPrincipal]] = {}
    for each in bound:
        by_account.setdefault(each.account_id, []).append(each)
    names: dict[PolicyPrincipal, str] = {}
    for account_id, listed in by_account.items():
        ids = [each.unique_id.partition(":")[0] for each in listed]
        for each, entity in zip(
            listed, await identities.get_entities_by_ids(account_id, ids), strict=True
        ):
            session = each.unique_id.partition(":")[2]
            if entity is None:
                names[each] = each.unique_id
            elif session:
                names[each] = iam.session_arn(account_id, entity.record.name, session)
            else:
                names[each] = entity.arn
    return names


async def policy_with_current_arns(
    identities: Identities, document: bytes, bound: Sequence[PolicyPrincipal]
) -> bytes:
    """Return a policy document with its principals replaced by their current ARNs."""
    return (
        _replace_principals(document, await current_arns(identities, bound), bound)
        if bound
        else document
    )


async def roles_with_current_arns(
    identities: Identities, entities: Sequence[IamEntity]
) -> list[IamEntity]:
    """Return the entities with the principals in their trust policies replaced by current ARNs."""
    names = await current_arns(identities, [p for each in entities for p in each.record.principals])
    return [_role_with_current_arns(each, names) for each in entities]


def _role_with_current_arns(entity: IamEntity, names: Mapping[PolicyPrincipal, str]) -> IamEntity:
    record = entity.record
    if not record.principals:
        return entity
    document = _replace_principals(unpack_policy(record.document), names, record.principals)
    return entity._replace(record=msgspec.structs.replace(record, document=pack_policy(document)))


def _replace_principals(
    document: bytes, names: Mapping[PolicyPrincipal, str], bound: Sequence[PolicyPrincipal]
) -> bytes:
    changed = {each.written: names[each] for each in bound if names[each] != each.written}
    if not changed:
        return document
    policy = json.loads(document)
    statements = policy["Statement"]
    for statement in statements if isinstance(statements, list) else [statements]:
        for element in ("Principal", "NotPrincipal"):
            principals: Any = statement.get(element)
            if isinstance(principals, dict) and "AWS" in principals:
                given = principals["AWS"]
                principals["AWS"] = (
                    [changed.get(each, each) for each in given]
                    if isinstance(given, list)
                    else changed.get(given, given)
                )
    return json.dumps(policy, ensure_ascii=False, separators=(",", ":")).encode()
