"""ListEntitiesForPolicy: the users, groups and roles that a managed policy is attached to."""

from typing import Final

from gateway.domain.identity.iam import GROUP, POLICY, ROLE, USER
from gateway.domain.identity.managed_policies import managed_policy
from gateway.iam.action import ActionCall, IamAction
from gateway.iam.policies import find_customer_policy, lists_only_permissions_boundaries, policy_arn
from gateway.iam.response_elements import Element, split_page
from gateway.iam.responses import ActionResult
from gateway.metadata.identities import policy_attachments
from gateway.metadata.identities.identities import IamEntity

_ENTITY_TYPE_FILTERS: Final = ("User", "Role", "Group", "LocalManagedPolicy", "AWSManagedPolicy")


def _attached_entity_element(entity: IamEntity) -> Element:
    title, record = entity.kind.title, entity.record
    return {f"{title}Name": record.name, f"{title}Id": record.unique_id}


async def _attached_entities(call: ActionCall) -> list[IamEntity]:
    arn = policy_arn(call)
    if managed_policy(arn) is None:
        return await policy_attachments.entities_with_policy(
            call.identities, await find_customer_policy(call)
        )
    entities = await policy_attachments.list_attachable_entities(call.identities, call.account_id)
    return [each for each in entities if arn in each.record.attached]


async def _list_entities_for_policy(call: ActionCall) -> ActionResult:
    """List groups, then roles, then users, each sorted by name. All count toward the page size."""
    form = call.form
    entity_filter, prefix = form.choice("EntityFilter", _ENTITY_TYPE_FILTERS), form.path_prefix()
    only_boundaries = lists_only_permissions_boundaries(call)
    items = [
        (f"{each.kind.title}/{each.record.name.lower()}", each)
        for each in await _attached_entities(call)
        if each.record.path.startswith(prefix) and entity_filter in (None, each.kind.title)
    ]
    entities, page = split_page([] if only_boundaries else items, form.marker(), form.limit())
    lists = {
        f"Policy{kind.title}s": [
            _attached_entity_element(each) for each in entities if each.kind is kind
        ]
        for kind in (GROUP, USER, ROLE)
    }
    return {**lists, **page}


ACTIONS = (IamAction("ListEntitiesForPolicy", _list_entities_for_policy, POLICY),)
