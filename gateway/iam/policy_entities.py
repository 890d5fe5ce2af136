"""ListEntitiesForPolicy: the users, groups and roles that a managed policy is attached to."""

from typing import Final

from gateway.domain.identity.iam import GROUP, POLICY, ROLE, USER
from gateway.domain.identity.managed_policies import managed_policy
from gateway.iam.action import Action, Call
from gateway.iam.policies import of_boundaries, own_policy, policy_arn
from gateway.iam.response_elements import Element, cut_off
from gateway.iam.responses import Answer
from gateway.metadata.identities import policy_attachments
from gateway.metadata.identities.identities import IamEntity

_FILTERS: Final = ("User", "Role", "Group", "LocalManagedPolicy", "AWSManagedPolicy")


def _element(holder: IamEntity) -> Element:
    title, record = holder.kind.title, holder.record
    return {f"{title}Name": record.name, f"{title}Id": record.unique_id}


async def _holders(call: Call) -> list[IamEntity]:
    arn = policy_arn(call)
    if managed_policy(arn) is None:
        return await policy_attachments.entities_with_policy(
            call.identities, await own_policy(call)
        )
    everybody = await policy_attachments.list_attachable_entities(call.identities, call.account_id)
    return [each for each in everybody if arn in each.record.attached]


async def _list(call: Call) -> Answer:
    """List groups, then roles, then users, each sorted by name. All count toward the page size."""
    form = call.form
    wanted, prefix = form.choice("EntityFilter", _FILTERS), form.path_prefix()
    nobody = of_boundaries(call)
    items = [
        (f"{each.kind.title}/{each.record.name.lower()}", each)
        for each in await _holders(call)
        if each.record.path.startswith(prefix) and wanted in (None, each.kind.title)
    ]
    shown, page = cut_off([] if nobody else items, form.marker(), form.limit())
    lists = {
        f"Policy{kind.title}s": [_element(each) for each in shown if each.kind is kind]
        for kind in (GROUP, USER, ROLE)
    }
    return {**lists, **page}


ACTIONS = (Action("ListEntitiesForPolicy", _list, POLICY),)
