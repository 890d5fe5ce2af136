"""Imports the policy attachments of LDAP users and groups, and finds the owners of their keys."""

from typing import Final

import msgspec

from gateway.domain.ldap.accounts import DirectoryUser
from gateway.domain.ldap.names import comparable_dn, is_dn
from gateway.ldap.administration import LdapAdministration
from gateway.metadata.identities.ldap_records import LdapAttachmentRecord, LdapEntryKind
from gateway.minio.admin.caller import MinioCaller
from gateway.minio.admin.import_items import IdentityKind, ImportItem
from gateway.minio.admin.ldap import administer_directory
from gateway.minio.admin.request import MinioAdminRequest, invalid_input

ENTRY_KINDS: Final = {
    IdentityKind.LDAP_USER: LdapEntryKind.USER,
    IdentityKind.LDAP_GROUP: LdapEntryKind.GROUP,
}


async def find_key_owner(directory: LdapAdministration, item: ImportItem) -> DirectoryUser:
    """Return the directory user who owns an imported service account. Raises IamError."""
    dn = require_dn(item.parent or "")
    user = await directory.find_user(item.ldap_name)
    if comparable_dn(user.dn) != comparable_dn(dn):
        raise invalid_input(f"It belongs to {dn}, but the name {item.ldap_name} is now {user.dn}.")
    return user


async def save_attachment(directory: LdapAdministration, item: ImportItem, origin: str) -> None:
    """Replace a DN's policies. As in MinIO, the DN need not be in the directory."""
    kind = ENTRY_KINDS[item.kind]
    found = await directory.find_entry(kind, item.name)
    attached = tuple(await directory.resolve_policies(item.policies))

    def change(current: LdapAttachmentRecord) -> LdapAttachmentRecord:
        return msgspec.structs.replace(
            current,
            dn=item.name,
            attached=attached,
            entry_id=current.entry_id or ("" if found is None else found[1]),
            origin=origin,
            denies_all=not item.is_enabled,
        )

    await directory.records.change_attachment(kind, item.name, change)


async def delete_attachment(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Detach all policies from a DN that no longer has any in the source."""
    directory = administer_directory(caller, "admin:ImportIAM")
    dn = require_dn(request.required_parameter("name"))
    kind = LdapEntryKind.GROUP if request.query.get("isGroup") == "true" else LdapEntryKind.USER
    await directory.records.change_attachment(
        kind, dn, lambda _: LdapAttachmentRecord(kind=kind, dn=dn)
    )


def require_dn(text: str) -> str:
    if not is_dn(text):
        raise invalid_input(f"{text!r:.200} is not a valid DN.")
    return text
