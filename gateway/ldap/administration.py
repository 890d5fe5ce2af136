"""The administrative operations that `ostraka admin ldap`, `mc idp ldap` and imports share.

Callers check permissions. Invalid requests raise IamError, and directory faults DirectoryError.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, TypeVar

import msgspec

from gateway.domain.identity import iam
from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.domain.identity.managed_policies import ARN_PREFIX, managed_policy
from gateway.domain.ldap import names
from gateway.domain.ldap.accounts import AccountState, DirectoryUser, find_entry_ids
from gateway.domain.ldap.settings import (
    PASSWORD_SETTING,
    LdapSettings,
    merge_settings,
    parse_settings,
)
from gateway.domain.policy.minio.canned import CANNED_POLICIES
from gateway.domain.policy.minio.translation import translate_identity_policy
from gateway.ldap.directory import Directory
from gateway.ldap.errors import DirectoryError
from gateway.ldap.lookups import DirectoryLookups
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.ldap_records import (
    LdapAttachmentRecord,
    LdapEntryKind,
    read_user_attachments,
)
from gateway.metadata.identities.policies import load_identity_policy, pack_policy
from gateway.metadata.identities.records import draft_iam_record
from gateway.metadata.keys import ROOT_ACCOUNT_ID
from gateway.metadata.store import Metadata
from placement.metastore.interface import Compare

NOT_CONFIGURED_MESSAGE: Final = "No LDAP directory is enabled. Configure one with `ostraka admin ldap set` or `mc idp ldap add`."

T = TypeVar("T")


class LdapAdministration:
    """Changes the directory's settings and attachments, and looks up its users."""

    def __init__(self, metadata: Metadata, directory: Directory) -> None:
        self.records = metadata.ldap
        self._identities = metadata.identities
        self._directory = directory

    # Settings

    async def read_public_values(self) -> dict[str, str]:
        """Return the settings by name, without the password."""
        values = await self.records.read_values()
        return {name: value for name, value in values.items() if name != PASSWORD_SETTING}

    async def configure(
        self, changes: Mapping[str, str], *conditions: Compare, replaces: bool = False
    ) -> None:
        """Change some settings, or replace all. Enabled settings are saved only if they work."""

        async def change(current: dict[str, str]) -> dict[str, str]:
            values = merge_settings({} if replaces else current, changes)
            settings = parse_settings(values)
            if settings.is_enabled and values != current:
                try:
                    await self.look_up(DirectoryLookups.require_working_searches, settings)
                except DirectoryError as error:
                    message = f"The settings were not saved, because they do not work: {error}."
                    raise IamError(IamErrorCode.INVALID_INPUT, message) from None
            return values

        await self.records.change_values(change, *conditions)

    async def require_settings(self) -> LdapSettings:
        if (settings := await self.records.read_settings()) is None:
            raise IamError(IamErrorCode.INVALID_INPUT, NOT_CONFIGURED_MESSAGE)
        return settings

    async def look_up(
        self, look_up: Callable[[DirectoryLookups], T], settings: LdapSettings | None = None
    ) -> T:
        settings = settings or await self.require_settings()
        return await self._directory.run(settings, self._identities.credentials.now_ms(), look_up)

    # Users

    async def find_user(self, name_or_dn: str) -> DirectoryUser:
        """Look up a user in the directory."""
        _require_plain_text(name_or_dn)
        user = await self.look_up(lambda lookups: lookups.find_user(name_or_dn))
        if user is None:
            raise _no_such_entry_error(LdapEntryKind.USER, name_or_dn)
        return await self.records.identify(user)

    async def register_key_owner(self, user: DirectoryUser) -> None:
        """Store a user's current state, which must precede the creation of an access key."""
        known = await self.records.read_user(user.user_id)
        earlier_groups = () if known is None else known.groups
        if user.state is AccountState.ACTIVE and (known is None or known.user != user):
            await self.look_up(lambda lookups: lookups.verify_groups(user, earlier_groups))
        await self.records.save_user(user)

    async def list_known_users(self, names_or_dns: Sequence[str] = ()) -> list[DirectoryUser]:
        """Return the stored users with these names or DNs, or all. The directory is not asked."""
        wanted = {names.fold_text(each) for each in names_or_dns}
        wanted |= {names.comparable_dn(each) for each in names_or_dns if names.is_dn(each)}
        directory_id = await self.records.read_directory_id()
        users = [
            each.record.user.in_directory(directory_id) async for each in self.records.iter_users()
        ]
        return sorted(
            each
            for each in users
            if not wanted or wanted & {names.fold_text(each.name), names.comparable_dn(each.dn)}
        )

    async def list_key_owners(self, names_or_dns: Sequence[str] = ()) -> list[DirectoryUser]:
        """Return those of `list_known_users` who have access keys."""
        owners = await self.records.list_key_owners()
        return [
            each for each in await self.list_known_users(names_or_dns) if each.user_id in owners
        ]

    # Attachments

    async def attach(self, kind: LdapEntryKind, name_or_dn: str, policies: Sequence[str]) -> None:
        """Attach policies by name to an existing entry. Those of a DN's earlier user are dropped."""
        found = await self.find_entry(kind, name_or_dn)
        if found is None:
            raise _no_such_entry_error(kind, name_or_dn)
        dn, entry_id = found
        added = await self.resolve_policies(policies, creates_canned=True)

        def change(current: LdapAttachmentRecord) -> LdapAttachmentRecord:
            if current.is_for_earlier_entry(entry_id):
                current = LdapAttachmentRecord(kind=kind, dn=dn)
            attached = tuple(dict.fromkeys((*current.attached, *added)))
            return msgspec.structs.replace(
                current, attached=attached, entry_id=entry_id, denies_all=False
            )

        await self.records.change_attachment(kind, dn, change)

    async def detach(self, kind: LdapEntryKind, name_or_dn: str, policies: Sequence[str]) -> None:
        """Detach policies by name. Given a DN, this works without the directory."""
        dn = name_or_dn
        if not names.is_dn(dn) or await self.records.read_attachment(kind, dn) is None:
            if (found := await self.find_entry(kind, name_or_dn)) is None:
                raise _no_such_entry_error(kind, name_or_dn)
            dn = found[0]
        removed = await self.resolve_policies(policies)

        def change(current: LdapAttachmentRecord) -> LdapAttachmentRecord:
            attached = tuple(each for each in current.attached if each not in removed)
            return msgspec.structs.replace(current, attached=attached)

        await self.records.change_attachment(kind, dn, change)

    async def find_entry(self, kind: LdapEntryKind, name_or_dn: str) -> tuple[str, str] | None:
        """Return the DN of a user or group, and for a user also the entry's ID."""
        _require_plain_text(name_or_dn)
        settings = await self.require_settings()
        if kind is LdapEntryKind.GROUP:
            group = await self.look_up(
                lambda lookups: lookups.find_entry(name_or_dn, settings.group_bases), settings
            )
            return None if group is None else (group.dn, "")

        def look_up(lookups: DirectoryLookups) -> DirectoryUser | None:
            if (entry := lookups.find_entry(name_or_dn, settings.user_bases)) is None:
                return lookups.find_user(name_or_dn)
            entry_ids = find_entry_ids(entry.attributes)
            return DirectoryUser("", entry.dn, "", AccountState.UNCONFIRMED, entry_ids=entry_ids)

        user = await self.look_up(look_up, settings)
        return None if user is None else (user.dn, (await self.records.identify(user)).entry_id)

    async def explain_unmatched(self, records: Sequence[LdapAttachmentRecord]) -> list[str]:
        """Return for each attachment why it applies to nobody, or "" if it can apply."""
        if not records:
            return []
        return await self.look_up(
            lambda lookups: [
                lookups.explain_unmatched(each.dn, is_group=each.kind is LdapEntryKind.GROUP)
                for each in records
            ]
        )

    async def list_denying_attachments(self) -> list[LdapAttachmentRecord]:
        """Return the attachments that have a Deny statement. Built-in policies have none."""
        records = await self.records.list_attachments()
        own = sorted({each for one in records for each in one.attached if not managed_policy(each)})
        denying = {
            policy.record.unique_id
            for policy in await self._identities.get_entities_by_ids(ROOT_ACCOUNT_ID, own)
            if policy is not None
            for statement in load_identity_policy(policy.record.document).statements
            if not statement.allows
        }
        return [each for each in records if each.denies_all or denying.intersection(each.attached)]

    async def attachments_of(self, user: DirectoryUser) -> list[LdapAttachmentRecord]:
        """Return the attachments of a user's DN and of its groups."""
        return await read_user_attachments(self._identities.metastore, user.dn, user.groups)

    async def policy_names(self, record: LdapAttachmentRecord) -> list[str]:
        built_in = [managed_policy(each) for each in record.attached]
        own = await self._identities.get_entities_by_ids(
            ROOT_ACCOUNT_ID, [each for each in record.attached if managed_policy(each) is None]
        )
        return sorted(
            [*(each.name for each in built_in if each), *(each.record.name for each in own if each)]
        )

    async def resolve_policies(
        self, policies: Iterable[str], *, creates_canned: bool = False
    ) -> list[str]:
        """Return the values for `attached` that these policy names stand for.

        MinIO's canned policies are created when they are first attached, as for IAM's users.
        """
        references = []
        for name in policies:
            _require_plain_text(name)
            policy = await self._find_policy(name)
            if policy is None and name in CANNED_POLICIES:
                if not creates_canned:
                    continue
                policy = await self._create_canned_policy(name)
            if policy is None and managed_policy(ARN_PREFIX + name) is None:
                raise iam.no_such_entity_error(iam.POLICY, name)
            references.append(ARN_PREFIX + name if policy is None else policy.record.unique_id)
        return references

    async def _find_policy(self, name: str) -> IamEntity | None:
        try:
            return await self._identities.find(ROOT_ACCOUNT_ID, iam.POLICY, name)
        except IamError:
            return None

    async def _create_canned_policy(self, name: str) -> IamEntity:
        text = CANNED_POLICIES[name]
        record = draft_iam_record(
            path="/",
            document=pack_policy(translate_identity_policy(text).encode()),
            minio_document=pack_policy(text.encode()),
        )
        try:
            return await self._identities.create(ROOT_ACCOUNT_ID, iam.POLICY, name, record)
        except IamError as error:
            if error.code is not IamErrorCode.ENTITY_ALREADY_EXISTS:
                raise
            return await self._identities.find(ROOT_ACCOUNT_ID, iam.POLICY, name)


def _require_plain_text(name: str) -> None:
    if not 0 < len(name) <= names.DN_LENGTH_MAX or not names.fold_text(name).isprintable():
        raise IamError(
            IamErrorCode.INVALID_INPUT,
            f"A name or DN must have 1 to {names.DN_LENGTH_MAX} printable characters.",
        )


def _no_such_entry_error(kind: LdapEntryKind, name: str) -> IamError:
    advice = "Give its name or DN." if kind is LdapEntryKind.USER else "Give its full DN."
    return IamError(
        IamErrorCode.NO_SUCH_ENTITY,
        f"The {kind} {name} is not in the directory below the {kind} search base. {advice}",
        kind,
    )
