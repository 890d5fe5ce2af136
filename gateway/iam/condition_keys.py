"""The condition keys of IAM and STS requests."""

from collections.abc import Mapping, Sequence

from gateway.access.authorization import to_policy_caller
from gateway.access.condition_keys import RequestConditionKeys
from gateway.domain.identity.iam_tags import tag_values
from gateway.domain.policy.access_request import AccessRequest
from gateway.domain.policy.operation_inputs import is_input_of
from gateway.domain.tags import Tags
from gateway.iam.action import ActionCall


class IamConditionKeys:
    """Provides the values of policy condition keys for one IAM or STS request.

    It adds the `extra_keys`, the tags that the request sets and the resource's tags to the keys
    that every request has.
    """

    def __init__(
        self,
        request_keys: RequestConditionKeys,
        extra_keys: Mapping[str, Sequence[str]],
        *,
        request_tags: Tags = (),
        resource_tags: Tags = (),
    ) -> None:
        self._request_keys = request_keys
        self._extra_keys = extra_keys
        self._tags = {
            "aws:requesttag": request_tags,
            "aws:resourcetag": resource_tags,
            "iam:resourcetag": resource_tags,
        }

    def values(self, key: str) -> Sequence[str] | None:
        values = self._extra_keys.get(key)
        if values is not None:
            return values
        name, _, tag = key.partition("/")
        tags = self._tags.get(name)
        return self._request_keys.values(key) if tags is None else tag_values(tags, tag)


_PARAMETER_BY_CONDITION_KEY = {
    "sts:externalid": "ExternalId",
    "sts:rolesessionname": "RoleSessionName",
    "sts:durationseconds": "DurationSeconds",
    "iam:policyarn": "PolicyArn",
}


def call_condition_keys(
    call: ActionCall,
    owner: str,
    extra_keys: Mapping[str, Sequence[str]] | None = None,
    *,
    resource_tags: Tags = (),
) -> IamConditionKeys:
    """Return the condition keys for a call on a resource that belongs to the account `owner`."""
    name = call.action_name
    parameter_keys: dict[str, Sequence[str]] = {
        key: (value,)
        for key, parameter in _PARAMETER_BY_CONDITION_KEY.items()
        if is_input_of(name, parameter) and (value := call.form.get(parameter)) is not None
    }
    tags = call.form.raw_tags() if is_input_of(name, "Tags") else ()
    removed = call.form.raw_removed_tag_keys() if is_input_of(name, "TagKeys") else ()
    if keys := (*(key for key, _ in tags), *removed):
        parameter_keys["aws:tagkeys"] = keys
    context, request = call.required_http_context.context, call.required_http_context.request
    request_keys = RequestConditionKeys(
        request, call.principal, owner, context.region, context.clock.machine_ns()
    )
    return IamConditionKeys(
        request_keys,
        {**parameter_keys, **(extra_keys or {})},
        request_tags=tags,
        resource_tags=resource_tags,
    )


def build_access_request(
    call: ActionCall, permission: str, resource: str, owner: str, *, resource_tags: Tags = ()
) -> AccessRequest:
    """Build the policy evaluation input for an action on a resource of the account `owner`."""
    extra_keys = {}
    if call.principal.ldap is not None and permission.startswith("iam:"):
        # "user/${aws:username}" must not give a directory user the IAM user of the same name.
        extra_keys["aws:username"] = (call.principal.arn,)
    condition_keys = call_condition_keys(call, owner, extra_keys, resource_tags=resource_tags)
    return AccessRequest(to_policy_caller(call.principal), permission, resource, condition_keys)
