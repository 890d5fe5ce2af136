"""Finds the users, groups and roles that a managed policy is attached to."""

from collections import Counter

from gateway.domain.identity import iam
from gateway.metadata import keys
from gateway.metadata.identities.identities import IamEntity, Identities

_PAGE_SIZE = 1000


async def entities_with_policy(identities: Identities, policy: IamEntity) -> list[IamEntity]:
    """Return the users, groups and roles that a customer managed policy is attached to."""
    prefix = keys.policy_attachments_prefix(policy.account_id, policy.record.unique_id)
    found = await identities.get_entities_by_ids(
        policy.account_id, await identities.list_ids_under_prefix(prefix)
    )
    return [each for each in found if each is not None]


async def list_attachable_entities(identities: Identities, account_id: str) -> list[IamEntity]:
    """Return all users, groups and roles of an account.

    Built-in policies have no index of attachments, so finding theirs takes this scan of at most a
    few thousand records.
    """
    found: list[IamEntity] = []
    for kind in (iam.GROUP, iam.ROLE, iam.USER):
        marker: str | None = ""
        while marker is not None:
            page = await identities.page(account_id, kind, limit=_PAGE_SIZE, marker=marker)
            found += page.entities
            marker = page.marker
    return found


async def count_built_in_attachments(identities: Identities, account_id: str) -> Counter[str]:
    """Return how often each built-in policy is attached in the account, by ARN."""
    return Counter(
        each
        for holder in await list_attachable_entities(identities, account_id)
        for each in holder.record.attached
    )
