"""All supported IAM and STS actions, by name."""

from typing import Final

from gateway.iam import (
    groups,
    key_last_used,
    ldap_identity,
    policies,
    policy_entities,
    policy_versions,
    providers,
    roles,
    simulation,
    sts,
    tags,
    unsupported_features,
    users,
    web_identity,
)
from gateway.iam.action import IamAction

ACTIONS: Final[dict[str, IamAction]] = {
    action.name: action
    for action in (
        *users.ACTIONS,
        *key_last_used.ACTIONS,
        *groups.ACTIONS,
        *roles.ACTIONS,
        *policies.ACTIONS,
        *policy_versions.ACTIONS,
        *policy_entities.ACTIONS,
        *tags.ACTIONS,
        *simulation.ACTIONS,
        *providers.ACTIONS,
        *unsupported_features.ACTIONS,
        *sts.ACTIONS,
        *web_identity.ACTIONS,
        *ldap_identity.ACTIONS,
    )
}
