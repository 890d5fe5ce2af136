"""Finds stored policies in which a Deny or NotAction names an action that does not exist."""

from collections.abc import Iterator

from gateway.domain.identity import iam
from gateway.domain.policy.spelling import describe_misspelled_action
from gateway.metadata.identities.identities import IamEntity, Identities
from gateway.metadata.identities.policies import unpack_policy


async def find_misspelled_policies(identities: Identities, account_id: str) -> list[str]:
    """Return a description of each managed, inline and trust policy with a misspelled action."""
    found = []
    for kind in (iam.POLICY, iam.USER, iam.GROUP, iam.ROLE):
        marker: str | None = ""
        while marker is not None:
            page = await identities.page(account_id, kind, limit=500, marker=marker)
            marker = page.marker
            for entity in page.entities:
                for label, packed in _policy_documents_with_labels(entity):
                    if problem := describe_misspelled_action(unpack_policy(packed).decode()):
                        found.append(f"{label}: {problem}")
    return found


def _policy_documents_with_labels(entity: IamEntity) -> Iterator[tuple[str, bytes]]:
    record = entity.record
    if record.document:
        yield entity.arn, record.minio_document or record.document
    for name, packed in record.inline:
        yield f"policy {name} of {entity.arn}", packed
