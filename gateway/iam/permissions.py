"""Checks that a caller has permission for an IAM action."""

from itertools import product

from gateway.domain.access import is_allowed_by_identity
from gateway.domain.identity.iam import access_denied_error
from gateway.domain.tags import Tags
from gateway.iam.action import Action, Call, resources_of
from gateway.iam.condition_keys import access_request_of


async def authorize(action: Action, call: Call) -> None:
    """Raise AccessDenied unless the caller has every permission that the action requires."""
    if action.free or _is_root(call):
        return
    asked = await resources_of(action, call)
    for (resource, tags), permission in product(asked, action.permissions(call.form)):
        demand_permission(call, permission, resource, tags)


def demand_permission(call: Call, permission: str, resource: str, tags: Tags = ()) -> None:
    """Raise AccessDenied unless the caller has a permission on a resource with these tags."""
    if _is_root(call):
        return
    principal = call.principal
    question = access_request_of(
        call, permission, resource, principal.account_id, resource_tags=tags
    )
    if not is_allowed_by_identity(question, principal.policies, principal.session_policy):
        raise access_denied_error(principal.arn, permission, resource)


def _is_root(call: Call) -> bool:
    return call.principal.fast_path_account == call.principal.account_id
