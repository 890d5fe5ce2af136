"""The admin API's descriptions of named administrators and observers."""

from collections.abc import Sequence

import msgspec

from gateway.metadata.identities.admin_grants import AdminGrant, GranteeKind
from gateway.metadata.identities.key_revocation import read_owner_arns
from gateway.metadata.store import Metadata


class AdministratorView(msgspec.Struct, frozen=True):
    """A grant of `rights`, which are administrator or observer.

    `name` is a user's ARN (its unique ID once it is deleted), a group's DN, or `CLAIM=VALUE`.
    """

    id: str
    rights: str
    kind: str
    name: str
    issuer: str
    client_id: str
    granted_ms: int
    granted_by: str


class CallerView(msgspec.Struct, frozen=True):
    """The caller's name in the audit log, and its rights: administrator or observer."""

    name: str
    rights: str


async def describe_grants(
    metadata: Metadata, grants: Sequence[AdminGrant]
) -> list[AdministratorView]:
    users = [
        (each.grantee.account_id, each.grantee.subject)
        for each in grants
        if each.grantee.kind in (GranteeKind.USER, GranteeKind.LDAP_USER)
    ]
    arns = await read_owner_arns(metadata.metastore, users)
    return [
        AdministratorView(
            each.grant_id,
            each.rights.value,
            each.grantee.kind.value,
            arns.get((each.grantee.account_id, each.grantee.subject), each.grantee.subject),
            each.grantee.issuer,
            each.grantee.client_id,
            each.granted_ms,
            each.granted_by,
        )
        for each in grants
    ]
