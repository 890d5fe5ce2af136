"""The condition keys of IAM and STS requests."""

from collections.abc import Mapping, Sequence

from gateway.authorization import to_policy_caller
from gateway.condition_keys import RequestConditionKeys
from gateway.domain.identity.iam_tags import tag_values
from gateway.domain.policy.access_request import AccessRequest
from gateway.domain.tags import Tags
from gateway.iam.action import Call


class CallFacts:
    """Provides the values of policy condition keys for one IAM or STS request.

    It adds the `extra_keys`, the tags that the request sets and the resource's tags to the keys
    that every request has.
    """

    def __init__(
        self,
        facts: RequestConditionKeys,
        further: Mapping[str, Sequence[str]],
        *,
        set_tags: Tags = (),
        resource_tags: Tags = (),
    ) -> None:
        self._facts = facts
        self._further = further
        self._tags = {
            "aws:requesttag": set_tags,
            "aws:resourcetag": resource_tags,
            "iam:resourcetag": resource_tags,
        }

    def values(self, key: str) -> Sequence[str] | None:
        """Return the values of a condition key, or None if the request does not have the key."""
        found = self._further.get(key)
        if found is not None:
            return found
        name, _, tag = key.partition("/")
        tags = self._tags.get(name)
        return self._facts.values(key) if tags is None else tag_values(tags, tag)


_PARAMETERS = {
    "sts:externalid": "ExternalId",
    "sts:rolesessionname": "RoleSessionName",
    "sts:durationseconds": "DurationSeconds",
    "iam:policyarn": "PolicyArn",
}


def facts_of(
    call: Call,
    owner: str,
    further: Mapping[str, Sequence[str]] | None = None,
    *,
    resource_tags: Tags = (),
) -> CallFacts:
    """Return the condition keys for a call on a resource that belongs to the account `owner`."""
    told: dict[str, Sequence[str]] = {
        key: (value,)
        for key, parameter in _PARAMETERS.items()
        if (value := call.form.get(parameter)) is not None
    }
    if keys := call.form.told_tag_keys():
        told["aws:tagkeys"] = keys
    context, request = call.received.context, call.received.request
    facts = RequestConditionKeys(
        request, call.principal, owner, context.region, context.clock.now_ns()
    )
    return CallFacts(
        facts,
        {**told, **(further or {})},
        set_tags=call.form.told_tags(),
        resource_tags=resource_tags,
    )


def access_request_of(
    call: Call, permission: str, resource: str, owner: str, *, resource_tags: Tags = ()
) -> AccessRequest:
    """Build the policy evaluation input for an action on a resource of the account `owner`."""
    facts = facts_of(call, owner, resource_tags=resource_tags)
    return AccessRequest(to_policy_caller(call.principal), permission, resource, facts)
