"""Whether a caller may carry out an action of IAM."""

from itertools import product

from gateway.domain.access import is_allowed_by_identity
from gateway.domain.identity.iam import access_denied_error
from gateway.domain.tags import Tags
from gateway.iam.action import Action, Call, resources_of
from gateway.iam.condition_keys import access_request_of


async def authorize(action: Action, call: Call) -> None:
    """Raises IamError (AccessDenied) for who may not do this."""
    if action.free or _is_root(call):
        return
    asked = await resources_of(action, call)
    for (resource, tags), permission in product(asked, action.permissions(call.form)):
        demand_permission(call, permission, resource, tags)


def demand_permission(call: Call, permission: str, resource: str, tags: Tags = ()) -> None:
    """The same for one permission on a resource that has these tags."""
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
