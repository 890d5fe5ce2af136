"""Reads and writes the settings, users and policy attachments of the LDAP directory."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Final, NamedTuple

import msgspec

from gateway.domain.identity import iam
from gateway.domain.identity.managed_policies import managed_policy
from gateway.domain.ldap.accounts import USER_ID_PREFIX, DirectoryUser
from gateway.domain.ldap.settings import PASSWORD_SETTING, LdapSettings, parse_settings
from gateway.metadata import keys
from gateway.metadata.errors import TooMuchContention
from gateway.metadata.identities.identities import Identities
from gateway.metadata.identities.ldap_records import (
    LdapAttachmentRecord,
    LdapEntryKind,
    LdapSettingsRecord,
    LdapUserRecord,
    attachment_id,
)
from gateway.metadata.identities.records import read_records
from gateway.metadata.records import decode, encode
from placement.metastore.interface import (
    OPERATIONS_MAX,
    Compare,
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    Txn,
    key_exists_condition,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
)
from placement.metastore.pages import iter_keys_with_prefix

_PAGE_SIZE: Final = 500
_DAY_MS: Final = 86_400_000
_CONTENTION_MESSAGE: Final = "the LDAP records are being changed by other requests; try again"


class StoredLdapUser(NamedTuple):
    record: LdapUserRecord
    mod_revision: int


class LdapRecords:
    """The directory's part of the metadata. All of it belongs to the root account."""

    def __init__(self, identities: Identities) -> None:
        self._identities = identities
        self._metastore = identities.metastore

    # Settings

    async def read_values(self) -> dict[str, str]:
        """Return the settings by name, including the password. They are empty if never set."""
        (found,) = await self._metastore.get_many([keys.LDAP_SETTINGS])
        return self._decode_values(found)

    async def read_settings(self) -> LdapSettings | None:
        """Return the settings, or None unless a directory is configured and enabled."""
        (found,) = await self._metastore.get_many([keys.LDAP_SETTINGS])
        settings = self._decode_settings(found)
        return settings if settings is not None and settings.is_enabled else None

    async def read_directory_id(self) -> str | None:
        """Return the ID of the configured directory, even if it is disabled."""
        (record,) = await read_records(self._metastore, LdapSettingsRecord, [keys.LDAP_SETTINGS])
        return None if record is None else record.directory_id

    async def change_values(
        self, change: Callable[[dict[str, str]], Awaitable[Mapping[str, str]]], *conditions: Compare
    ) -> None:
        """Replace the settings with the result of `change`, which runs again after a lost race.

        Unless a server stays the same, the directory gets a new ID. That suspends all stored users
        at once, until each is found again.
        """
        key, credentials = keys.LDAP_SETTINGS, self._identities.credentials
        attempts = self._identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
        while await attempts.next():
            (found,) = await self._metastore.get_many([key])
            values = dict(await change(self._decode_values(found)))
            old, new = self._decode_settings(found), parse_settings(values)
            if old is not None and set(old.servers) & set(new.servers):
                directory_id = old.directory_id
            else:
                directory_id = credentials.random_text(b"0123456789abcdef", 16)
            sealed = credentials.seal(values.pop(PASSWORD_SETTING).encode(), key)
            record = LdapSettingsRecord(
                is_enabled=new.is_enabled,
                values=tuple(sorted(values.items())),
                sealed_password=sealed,
                directory_id=directory_id,
            )
            if await self._commit(
                Txn(
                    (key_unchanged_since_read_condition(key, found), *conditions),
                    (Put(key, encode(record)),),
                )
            ):
                return

    async def delete_settings(self) -> None:
        """Delete the settings. Attachments and keys are kept, but grant nothing."""
        key = keys.LDAP_SETTINGS
        attempts = self._identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
        while await attempts.next():
            (found,) = await self._metastore.get_many([key])
            if found is None or await self._commit(
                Txn((key_unchanged_since_read_condition(key, found),), (DeleteRange(key),))
            ):
                return

    def _decode_settings(self, found: KeyValue | None) -> LdapSettings | None:
        if found is None:
            return None
        directory_id = decode(LdapSettingsRecord, found.value).directory_id
        return parse_settings(self._decode_values(found), directory_id)

    def _decode_values(self, found: KeyValue | None) -> dict[str, str]:
        if found is None:
            return {}
        record = decode(LdapSettingsRecord, found.value)
        password = self._identities.credentials.open(record.sealed_password, found.key).decode()
        return {**dict(record.values), PASSWORD_SETTING: password}

    # Users

    async def read_user(self, user_id: str) -> LdapUserRecord | None:
        (record,) = await read_records(self._metastore, LdapUserRecord, [keys.ldap_user(user_id)])
        return record

    async def identify(self, user: DirectoryUser) -> DirectoryUser:
        """Return a looked-up user under that ID of its entry which the store already knows."""
        choices = [user._replace(entry_id=each, entry_ids=()) for each in user.entry_ids] or [user]
        if len(choices) == 1:
            return choices[0]
        stored = [each for each in choices if await self.read_user(each.user_id) is not None]
        attachment = await self.read_attachment(LdapEntryKind.USER, user.dn)
        attached_id = "" if attachment is None else attachment.entry_id
        return max(stored or choices, key=lambda each: each.entry_id == attached_id)

    async def iter_users(self) -> AsyncIterator[StoredLdapUser]:
        async for kv in iter_keys_with_prefix(
            self._metastore, keys.LDAP_USERS, page_keys=_PAGE_SIZE
        ):
            yield StoredLdapUser(decode(LdapUserRecord, kv.value), kv.mod_revision)

    async def save_user(self, user: DirectoryUser, session_ends_ms: int = 0) -> None:
        """Record what the directory says about a user who gets a session or an access key.

        Every write empties the identity caches of all gateways. The end of the sessions is
        therefore rounded up to a whole day, so that most sign-ins write nothing.
        """
        key, ends_ms = keys.ldap_user(user.user_id), -(-session_ends_ms // _DAY_MS) * _DAY_MS
        attempts = self._identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
        while await attempts.next():
            (found,) = await self._metastore.get_many([key])
            current = None if found is None else decode(LdapUserRecord, found.value)
            record = _user_record(user, max(ends_ms, current.sessions_end_ms if current else 0))
            if current is not None and record == msgspec.structs.replace(current, checked_ms=0):
                return
            unchanged = key_unchanged_since_read_condition(key, found)
            if await self._commit(Txn((unchanged,), (self._user_write(key, record),))):
                return

    async def update_user(self, stored: StoredLdapUser, user: DirectoryUser) -> bool:
        """Store the result of a recheck. Return False if the record has changed since its read."""
        key = keys.ldap_user(user.user_id)
        write = self._user_write(key, _user_record(user, stored.record.sessions_end_ms))
        return await self._commit(
            Txn((key_unchanged_condition(key, stored.mod_revision),), (write,))
        )

    def _user_write(self, key: bytes, record: LdapUserRecord) -> Put:
        now_ms = self._identities.credentials.now_ms()
        return Put(key, encode(msgspec.structs.replace(record, checked_ms=now_ms)))

    async def list_key_owners(self) -> set[str]:
        """Return the IDs of the directory users who have access keys."""
        prefix = keys.service_accounts_prefix(keys.ROOT_ACCOUNT_ID, None)
        start = USER_ID_PREFIX.encode()
        found = await self._identities.list_ids_under_prefix(prefix + start)
        return {USER_ID_PREFIX + each.partition("/")[0] for each in found}

    # Attachments

    async def read_attachment(self, kind: LdapEntryKind, dn: str) -> LdapAttachmentRecord | None:
        key = keys.ldap_attachment(attachment_id(kind, dn))
        (record,) = await read_records(self._metastore, LdapAttachmentRecord, [key])
        return record

    async def list_attachments(self) -> list[LdapAttachmentRecord]:
        """Return the attachments of all users and groups, sorted by DN."""
        found = iter_keys_with_prefix(self._metastore, keys.LDAP_ATTACHMENTS, page_keys=_PAGE_SIZE)
        records = [decode(LdapAttachmentRecord, kv.value) async for kv in found]
        return sorted(records, key=lambda each: each.dn.lower())

    async def change_attachment(
        self,
        kind: LdapEntryKind,
        dn: str,
        change: Callable[[LdapAttachmentRecord], LdapAttachmentRecord],
    ) -> None:
        """Change a DN's attachments, and IAM's index that keeps an attached policy from deletion.

        Raises IamError.
        """
        holder = attachment_id(kind, dn)
        key, empty = keys.ldap_attachment(holder), LdapAttachmentRecord(kind=kind, dn=dn)
        attempts = self._identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
        while await attempts.next():
            (found,) = await self._metastore.get_many([key])
            current = empty if found is None else decode(LdapAttachmentRecord, found.value)
            record = change(current)
            if record == current:
                return
            old, new = _own_policies(current), _own_policies(record)
            if len(record.attached) > iam.MINIO_POLICIES_OR_GROUPS_MAX:
                raise iam.limit_exceeded_error("PoliciesPerDN", iam.MINIO_POLICIES_OR_GROUPS_MAX)
            if len(old ^ new) >= OPERATIONS_MAX:
                raise iam.limit_exceeded_error("ChangesPerRequest", OPERATIONS_MAX - 1)
            is_needed = record.attached or record.denies_all
            writes: tuple[Operation, ...] = (
                Put(key, encode(record)) if is_needed else DeleteRange(key),
                *(Put(_index_key(each, holder), b"") for each in sorted(new - old)),
                *(DeleteRange(_index_key(each, holder)) for each in sorted(old - new)),
            )
            policies_exist = (
                key_exists_condition(keys.identity(keys.ROOT_ACCOUNT_ID, each))
                for each in sorted(new - old)
            )
            if await self._commit(
                Txn((key_unchanged_since_read_condition(key, found), *policies_exist), writes)
            ):
                return

    async def _commit(self, txn: Txn) -> bool:
        return (await self._identities.transactions.run(txn)).succeeded


def _user_record(user: DirectoryUser, sessions_end_ms: int) -> LdapUserRecord:
    fields = {name: value for name, value in user._asdict().items() if name != "entry_ids"}
    return LdapUserRecord(**fields, sessions_end_ms=sessions_end_ms)


def _own_policies(record: LdapAttachmentRecord) -> set[str]:
    return {each for each in record.attached if managed_policy(each) is None}


def _index_key(policy_id: str, holder: str) -> bytes:
    return keys.policy_attachments_prefix(keys.ROOT_ACCOUNT_ID, policy_id) + holder.encode()
