"""Checks that a caller has permission for an IAM action."""

from itertools import product

from gateway.domain.access import is_allowed_by_identity
from gateway.domain.identity.iam import access_denied_error
from gateway.domain.tags import Tags
from gateway.iam.action import ActionCall, IamAction, resolve_resources
from gateway.iam.condition_keys import build_access_request


async def authorize(action: IamAction, call: ActionCall) -> None:
    """Raise AccessDenied unless the caller has every permission that the action requires."""
    if action.skips_authorization or call.principal.is_unrestricted:
        return
    resources = await resolve_resources(action, call)
    for (resource, tags), permission in product(resources, action.permissions(call.form)):
        require_permission(call, permission, resource, tags)


def require_permission(call: ActionCall, permission: str, resource: str, tags: Tags = ()) -> None:
    """Raise AccessDenied unless the caller has a permission on a resource with these tags."""
    if not has_permission(call, permission, resource, tags):
        raise access_denied_error(call.principal.arn, permission, resource)


def has_permission(call: ActionCall, permission: str, resource: str, tags: Tags = ()) -> bool:
    if call.principal.is_unrestricted:
        return True
    principal = call.principal
    access_request = build_access_request(
        call, permission, resource, principal.account_id, resource_tags=tags
    )
    return is_allowed_by_identity(access_request, principal.policies, principal.session_policy)
