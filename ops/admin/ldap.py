"""The results of the admin API's LDAP routes, and the test of the directory's settings."""

import asyncio
from typing import Final

import msgspec

from gateway.domain.ldap.accounts import DirectoryUser
from gateway.domain.ldap.names import is_dn
from gateway.domain.ldap.settings import ServerAddress
from gateway.ldap.administration import LdapAdministration
from gateway.ldap.errors import DirectoryError
from gateway.ldap.lookups import DirectoryLookups
from gateway.metadata.identities.ldap_records import LdapAttachmentRecord, LdapEntryKind
from gateway.metadata.records import AccessKeyRecord

_GLOBAL_CATALOG_PORTS: Final = (3268, 3269)


class LdapSettingsView(msgspec.Struct, frozen=True):
    """The directory's settings by name, without the password. They are empty if there is none."""

    settings: dict[str, str]


class LdapAttachmentView(msgspec.Struct, frozen=True):
    """The policies of a DN. `note` says why they do not apply as usual, if they do not."""

    kind: str
    dn: str
    policies: list[str]
    note: str = ""


class LdapUserView(msgspec.Struct, frozen=True):
    """A directory user. `state` is active, disabled, removed, replaced, invalid or unconfirmed."""

    name: str
    dn: str
    state: str
    groups: list[str]


class LdapKeyView(msgspec.Struct, frozen=True):
    """A directory user's access key. Only the response to its creation has the secret key."""

    access_key: str
    user: str
    status: str
    expires_ms: int
    secret_key: str = ""


class LdapServerView(msgspec.Struct, frozen=True):
    """The result of testing one server. `error` is empty if it works."""

    address: str
    error: str
    warnings: list[str]


class LdapTestResult(msgspec.Struct, frozen=True):
    """The state of each server, and what the directory says now about the requested user."""

    servers: list[LdapServerView]
    user: LdapUserView | None
    attachments: list[LdapAttachmentView]


def user_view(user: DirectoryUser) -> LdapUserView:
    return LdapUserView(user.name, user.dn, user.state.value, list(user.groups))


def key_view(record: AccessKeyRecord, owner: DirectoryUser, secret_key: str = "") -> LdapKeyView:
    status = "inactive" if not record.is_active else "active"
    if record.is_active and owner.state != "active":
        status = f"suspended (user {owner.state})"
    return LdapKeyView(record.access_key, owner.dn, status, record.expires_ms, secret_key)


async def describe_attachment(
    directory: LdapAdministration, record: LdapAttachmentRecord, user: DirectoryUser | None = None
) -> LdapAttachmentView:
    note = ""
    if record.denies_all:
        note = (
            "An import could not copy a policy with a Deny, so all is denied until you attach one."
        )
    elif user is not None and record.is_for_earlier_entry(user.entry_id):
        note = "Attached to an earlier entry with this DN, so only Deny statements apply."
    return LdapAttachmentView(
        record.kind.value, record.dn, await directory.policy_names(record), note
    )


async def verify_attachments(directory: LdapAdministration, dn: str) -> list[LdapAttachmentView]:
    """Return the attachments of one DN, with a note on each that applies to nobody."""
    found = [
        await directory.records.read_attachment(kind, dn) for kind in LdapEntryKind if is_dn(dn)
    ]
    records = [each for each in found if each is not None]
    views = []
    for record, reason in zip(records, await directory.explain_unmatched(records), strict=True):
        view = await describe_attachment(directory, record)
        note = f"The policies of {record.dn} apply to nobody: {reason}." if reason else view.note
        views.append(msgspec.structs.replace(view, note=note))
    return views


async def find_ineffective_attachments(directory: LdapAdministration) -> list[str]:
    """Describe each Deny that is attached to a DN which the searches cannot find."""
    if await directory.records.read_settings() is None:
        return []
    records = await directory.list_denying_attachments()
    return [
        f"the Deny attached to {record.kind} {record.dn} applies to nobody: {reason}"
        for record, reason in zip(records, await directory.explain_unmatched(records), strict=True)
        if reason
    ]


async def check_directory(directory: LdapAdministration, name_or_dn: str) -> LdapTestResult:
    """Test every server, and look up a user unless `name_or_dn` is empty. Nothing is stored."""
    settings = await directory.require_settings()

    async def check_server(address: ServerAddress) -> LdapServerView:
        alone = msgspec.structs.replace(settings, servers=(address,))
        try:
            warnings = await directory.look_up(DirectoryLookups.check_settings, alone)
        except DirectoryError as error:
            return LdapServerView(str(address), str(error), [])
        if address.port in _GLOBAL_CATALOG_PORTS:
            warnings.append("a global catalog lacks accountExpires, so expired users keep access")
        return LdapServerView(str(address), "", warnings)

    servers = await asyncio.gather(*map(check_server, settings.servers))
    if not name_or_dn or all(each.error for each in servers):
        return LdapTestResult(servers, None, [])
    user = await directory.find_user(name_or_dn)
    attachments = [
        await describe_attachment(directory, each, user)
        for each in await directory.attachments_of(user)
    ]
    return LdapTestResult(servers, user_view(user), attachments)
