"""The messages with which `ostraka import` checks a store and copies identities into it."""

from enum import StrEnum
from typing import Final

import msgspec

OWN_PATH_PREFIX: Final = "ostraka/"
"""The path prefix of Ostraka's own extensions to MinIO's admin API."""
IMPORT_PATH: Final = "ostraka/imported-identities"
"""The path for importing and listing identities, an extension to MinIO's admin API."""
LDAP_ATTACHMENT_PATH: Final = "ostraka/ldap-attachment"
DIRECTORY_ERROR_CODE: Final = "XOstrakaLDAPUnavailable"
SPACE_PATH: Final = "ostraka/import-space"
KMS_CHECK_PATH: Final = "ostraka/check-kms-key"
POLICY_CHECK_PATH: Final = "ostraka/check-bucket-policy"
DEPLOYMENT_PREFIX: Final = "MinIO "
"""Shows that an import's source is identified by its MinIO deployment ID instead of its URL."""


def may_be_same_source(origin: str, other: str) -> bool:
    """Return whether two import sources may be one server. Only deployment IDs rule that out."""
    are_ids = origin.startswith(DEPLOYMENT_PREFIX) and other.startswith(DEPLOYMENT_PREFIX)
    return origin == other or bool(origin and other and not are_ids)


class StoreSpace(msgspec.Struct, frozen=True):
    """The free space of writable disks, and the schemes by storage class ("" is the default)."""

    free_bytes_of_disks: list[int]
    schemes: dict[str, str]


class IdentityKind(StrEnum):
    """The type of an imported identity, in dependency order: each may refer to those above it."""

    POLICY = "policy"
    GROUP = "group"
    USER = "user"
    LDAP_GROUP = "LDAP group"
    LDAP_USER = "LDAP user"
    SERVICE_ACCOUNT = "service account"


class ImportItem(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state that one identity should have. Each kind uses only some of the fields.

    `document` is a policy in MinIO's dialect, as decoded JSON. `parent` is the user of a service
    account, or None for the root. `label` is what MinIO calls a service account's name. If a directory user
    owns the service account, `parent` is the DN and `ldap_name` the name for signing in.
    """

    kind: IdentityKind
    name: str
    document: object = None
    secret: str = ""
    is_enabled: bool = True
    policies: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    parent: str | None = None
    expires_ms: int = 0
    label: str = ""
    description: str = ""
    ldap_name: str = ""

    def __repr__(self) -> str:
        return f"ImportItem({self.kind}, {self.name!r})"


class ImportResult(msgspec.Struct, frozen=True):
    """The result of importing an identity: whether it is new, or else which properties differed."""

    is_new: bool = False
    differences: tuple[str, ...] = ()
