"""Grants of administrator and observer rights, and the rules that match them (decision 0104).

A credential has rights only if it was issued with a grant's ID, and that grant still applies.
"""

from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple

import msgspec

from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.domain.identity.web_tokens import WebToken
from gateway.domain.ldap.names import comparable_dn
from gateway.metadata import keys
from gateway.metadata.records import Record, decode
from gateway.s3.message import Principal
from placement.metastore.interface import Compare, Metastore, key_unchanged_since_read_condition


class AdminRights(StrEnum):
    ADMINISTRATOR = "administrator"
    OBSERVER = "observer"


class GranteeKind(StrEnum):
    USER = "user"
    LDAP_USER = "ldap-user"
    LDAP_GROUP = "ldap-group"
    OIDC = "oidc"


class Grantee(Record, frozen=True, kw_only=True):
    """The holder of a grant. `subject` is a user's unique ID, a comparable DN, or `CLAIM=VALUE`."""

    kind: GranteeKind
    subject: str
    account_id: str = keys.ROOT_ACCOUNT_ID
    issuer: str = ""
    client_id: str = ""

    @property
    def is_in_directory(self) -> bool:
        return self.kind in (GranteeKind.LDAP_USER, GranteeKind.LDAP_GROUP)

    def matches_user(self, user_id: str, ldap_groups: Iterable[str]) -> bool:
        if self.kind is GranteeKind.LDAP_GROUP:
            return self.subject in map(comparable_dn, ldap_groups)
        return self.kind is not GranteeKind.OIDC and self.subject == user_id

    def matches_token(self, token: WebToken) -> bool:
        """Match a verified token. Nothing that IAM stores about its provider has a say."""
        name, _, value = self.subject.partition("=")
        claim = token.claims.get(name)
        return (
            self.kind is GranteeKind.OIDC
            and token.issuer.rstrip("/") == self.issuer
            and self.client_id in token.audiences
            and token.claims.get("azp", self.client_id) == self.client_id
            and value in (claim if isinstance(claim, list) else [claim])
            and (name != "email" or token.claims.get("email_verified") is True)
        )


class AdminGrant(Record, frozen=True, kw_only=True):
    """One grant. Its ID is never reused. `granted_by` is a requester or `ISSUER#SUBJECT`."""

    grant_id: str
    grantee: Grantee
    rights: AdminRights
    granted_ms: int
    granted_by: str


class AdminGrantsRecord(Record, frozen=True, kw_only=True):
    grants: tuple[AdminGrant, ...] = ()


class AdminGrants(NamedTuple):
    """All grants of the store, and the condition that they have not changed since their read."""

    grants: Sequence[AdminGrant]
    unchanged: Compare

    def ids_for_user(self, user_id: str, ldap_groups: Sequence[str] = ()) -> tuple[str, ...]:
        return tuple(
            each.grant_id for each in self.grants if each.grantee.matches_user(user_id, ldap_groups)
        )

    def ids_for_token(self, token: WebToken) -> tuple[str, ...]:
        return tuple(each.grant_id for each in self.grants if each.grantee.matches_token(token))

    def rights_of(self, principal: Principal | None) -> AdminRights | None:
        """Return a caller's rights. A credential that a policy restricts has none."""
        if principal is None or principal.session_policy is not None:
            return None
        groups = () if principal.ldap is None else principal.ldap.groups
        found = {
            each.rights
            for each in self.grants
            if each.grant_id in principal.provenance.grant_ids
            and (
                each.grantee.kind is GranteeKind.OIDC
                or each.grantee.matches_user(principal.user_id, groups)
            )
        }
        if principal.is_root or AdminRights.ADMINISTRATOR in found:
            return AdminRights.ADMINISTRATOR
        return AdminRights.OBSERVER if found else None

    def require_administrator(self, principal: Principal | None, action: str) -> None:
        if self.rights_of(principal) is not AdminRights.ADMINISTRATOR:
            raise IamError(
                IamErrorCode.ACCESS_DENIED,
                f"Only the store's root or an administrator may {action}.",
            )


async def read_admin_grants(metastore: Metastore) -> AdminGrants:
    (found,) = await metastore.get_many([keys.ADMIN_GRANTS])
    grants = () if found is None else decode(AdminGrantsRecord, found.value).grants
    return AdminGrants(grants, key_unchanged_since_read_condition(keys.ADMIN_GRANTS, found))


def without_admin_rights(principal: Principal) -> Principal:
    """Return the principal that stores secrets which somebody else chose, as an import does."""
    provenance = msgspec.structs.replace(principal.provenance, grant_ids=())
    return msgspec.structs.replace(principal, is_root=False, provenance=provenance)
