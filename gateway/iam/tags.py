"""Tag actions for users, roles, managed policies and identity providers."""

from collections.abc import Callable

import msgspec

from gateway.domain.identity.iam import POLICY, PROVIDER, ROLE, USER, EntityKind
from gateway.domain.identity.iam_tags import TAG_KEY_LENGTH_MAX, TAGS_MAX, merge_tags, remove_tags
from gateway.domain.identity.managed_policies import managed_policy
from gateway.domain.tags import Tags
from gateway.iam.action import Action, Call, Handle
from gateway.iam.policies import own_policy, policy_arn
from gateway.iam.providers import find_provider
from gateway.iam.request_form import absent
from gateway.iam.response_elements import cut
from gateway.iam.responses import Answer
from gateway.metadata.identities.identities import EntityChange, IamEntity


async def _find(call: Call, kind: EntityKind) -> IamEntity:
    if kind is PROVIDER:
        return await find_provider(call)
    return await (own_policy(call) if kind is POLICY else call.find(kind))


async def _change(call: Call, kind: EntityKind, changed: Callable[[Tags], Tags]) -> None:
    async def decide(entity: IamEntity) -> EntityChange | None:
        tags = changed(entity.record.tags)
        if tags == entity.record.tags:
            return None
        return EntityChange(msgspec.structs.replace(entity.record, tags=tags))

    found = await _find(call, kind)
    await call.identities.change(call.account_id, kind, found.record.name, decide)


def _tag(kind: EntityKind) -> Handle:
    async def handle(call: Call) -> None:
        new = call.form.tags(kind)
        _demand(call, "Tags", new)
        await _change(call, kind, lambda tags: merge_tags(kind, tags, new))

    return handle


def _untag(kind: EntityKind) -> Handle:
    async def handle(call: Call) -> None:
        gone = call.form.members("TagKeys", count_max=TAGS_MAX, length_max=TAG_KEY_LENGTH_MAX)
        _demand(call, "TagKeys", gone)
        await _change(call, kind, lambda tags: remove_tags(kind, tags, gone))

    return handle


def _demand(call: Call, argument: str, given: tuple[object, ...]) -> None:
    """Raise ValidationError if a list parameter is absent. An empty list is sent as its bare
    name.
    """
    if not given and call.form.get(argument) is None:
        raise absent(argument)


def _list(kind: EntityKind) -> Handle:
    async def handle(call: Call) -> Answer:
        form = call.form
        known = kind is POLICY and managed_policy(policy_arn(call)) is not None
        tags = () if known else (await _find(call, kind)).record.tags
        shown = [(key, {"Key": key, "Value": value}) for key, value in sorted(tags)]
        return cut("Tags", shown, form.marker(), form.limit())

    return handle


def _actions_of(kind: EntityKind) -> tuple[Action, ...]:
    title = kind.title
    return (
        Action(f"Tag{title}", _tag(kind), kind),
        Action(f"Untag{title}", _untag(kind), kind),
        Action(f"List{title}Tags", _list(kind), kind),
    )


ACTIONS = tuple(action for kind in (USER, ROLE, POLICY, PROVIDER) for action in _actions_of(kind))
