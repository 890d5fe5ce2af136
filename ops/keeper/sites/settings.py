"""Copies accounts, identities, buckets and settings from the primary."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from gateway.blobs.errors import ObjectsError
from gateway.domain.encryption import EncryptionError
from gateway.kms.interface import KeyExists, KeyServiceError
from gateway.kms.ring import STORE_MASTER_KEY_ID, KeyRing
from gateway.metadata import keys
from gateway.metadata.errors import MetadataError, SiteError
from gateway.metadata.identities.admin_grants import read_admin_grants
from gateway.metadata.identities.ldap_records import LdapSettingsRecord, LdapUserRecord
from gateway.metadata.records import Record, RecordError, decode
from gateway.metadata.sites.followed import FAMILIES, WRITTEN_AT_BOTH_SITES, family_of
from gateway.metadata.sites.portable import decode_portable, without_secret
from gateway.metadata.transactions.space_reserve import USE_RESERVE
from gateway.sites.exports import export_records
from gateway.sites.messages import PeerRecord
from ops.keeper.sites.backlog import Work
from ops.keeper.sites.buckets import BucketCopier
from ops.keeper.sites.kept import KeptWrites
from ops.keeper.sites.local import LocalSite
from ops.keeper.sites.objects import ObjectCopier
from ops.keeper.sites.primary import Primary
from placement.errors import PlacementError
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    KeyValue,
    Put,
    Txn,
    key_unchanged_since_read_condition,
)
from placement.metastore.writes import split_by_weight

COPY_ERRORS: Final = (
    *(MetadataError, RecordError, PlacementError),
    *(ObjectsError, KeyServiceError, EncryptionError),
)
"""The errors that fail the copy of one key, which is then retried."""
_RAW_SETTINGS: Final = (keys.LIMITS, keys.LDAP_ATTACHMENTS)
"""The records that are copied as bytes, and are not just an index of others."""
RECORDS_PER_STEP: Final = 120
_TXN_SIZE_BYTES_MAX: Final = 1 << 20


def copy_order(work: Work) -> int:
    return FAMILIES.index(family_of(work.key))


class SettingsCopier:
    """Copies all followed records but those of objects."""

    def __init__(
        self,
        site: LocalSite,
        primary: Primary,
        objects: ObjectCopier,
        buckets: BucketCopier,
        kept: KeptWrites,
        ring: KeyRing,
    ) -> None:
        self._site = site
        self._metadata = site.context.metadata
        self._primary = primary
        self._objects = objects
        self._buckets = buckets
        self._kept = kept
        self._ring = ring

    async def needs_copy(
        self, key: bytes, own: PeerRecord | None, wanted: PeerRecord | None
    ) -> bool:
        """Return whether the sites' records differ in a way that this site follows."""
        if (own and own.error) or (wanted and wanted.error):
            return True
        if decode_portable(key, own.value if own else None) == decode_portable(
            key, wanted.value if wanted else None
        ):
            return False
        if wanted is None:
            return not key.startswith(WRITTEN_AT_BOTH_SITES)
        if own is not None and key.startswith(keys.LDAP_USERS):  # both sites ask the directory
            ours, theirs = (decode(LdapUserRecord, each.value) for each in (own, wanted))
            return not ours.supersedes(theirs)
        if key == keys.LDAP_SETTINGS and decode(LdapSettingsRecord, wanted.value).is_enabled:
            # Whoever chooses the directory could sign in as this site's administrators.
            grants = (await read_admin_grants(self._site.metastore)).grants
            return not any(each.grantee.is_in_directory for each in grants)
        return key != keys.kms_key(STORE_MASTER_KEY_ID)

    async def run(self, works: Sequence[Work]) -> dict[bytes, Exception]:
        """Copy up to RECORDS_PER_STEP records, most in one transaction. Return the errors by key."""
        names = [work.key for work in works]
        wanted = await self._primary.read(names)
        stored = dict(zip(names, await self._site.metastore.get_many(names), strict=True))
        own = await export_records(self._metadata, filter(None, stored.values()))
        errors: dict[bytes, Exception] = {}
        changes: list[tuple[Compare, Put | DeleteRange]] = []
        for work in works:
            key = work.key
            try:
                if await self.needs_copy(key, own.get(key), wanted.get(key)) and (
                    write := await self._copy(work, stored[key], own.get(key), wanted.get(key))
                ):
                    changes.append((key_unchanged_since_read_condition(key, stored[key]), write))
            except COPY_ERRORS as error:
                errors[key] = error
        for some in split_by_weight(changes, _size_of_change, _TXN_SIZE_BYTES_MAX):
            compares, writes = zip(*some, strict=True)
            await self._site.commit(Txn(compares, (*writes, USE_RESERVE)))  # it may revoke access
        return errors

    async def _copy(
        self, work: Work, stored: KeyValue | None, own: PeerRecord | None, wanted: PeerRecord | None
    ) -> Put | DeleteRange | None:
        """Apply a bucket or a master key, or return the write that applies another record."""
        key, portable = work.key, wanted.value if wanted else None
        if wanted and wanted.error:
            raise SiteError(f"the primary cannot read it: {wanted.error}")
        if key.startswith(keys.KMS_KEYS):
            with suppress(KeyExists):
                await self._ring.create(key.removeprefix(keys.KMS_KEYS).decode())
            return None
        if own and own.error:
            stored = None
        elif await self._is_own_change(key, own, wanted):
            forms = without_secret(key, own.value if own else None), without_secret(key, portable)
            if key.startswith(_RAW_SETTINGS) or any(isinstance(each, Record) for each in forms):
                await self._kept.keep_setting(key, *forms)
        if key.startswith(keys.BUCKETS):
            name = key.removeprefix(keys.BUCKETS).decode()
            await self._kept.free_name(name)
            await self._buckets.apply(name, portable, is_repair=work.is_repair)
            return None
        value = await self._metadata.portable.to_stored(
            key, portable, stored.value if stored else None
        )
        return DeleteRange(key) if value is None else Put(key, value)

    async def _is_own_change(
        self, key: bytes, own: PeerRecord | None, wanted: PeerRecord | None
    ) -> bool:
        """Return whether this site may have changed a record without the primary's knowledge."""
        divergence = self._objects.divergence
        if divergence is None or key.startswith(WRITTEN_AT_BOTH_SITES):
            return False
        if own is not None:
            # What has changed since this role's first term is a copy, unless the primary went back.
            (term,) = await self._site.metastore.get_many([keys.STANDBY_TERM])
            end = term.create_revision if term and not divergence.is_restore else self._site.term
            return divergence.own_revision < own.mod_revision < end
        if divergence.is_restore and key.startswith(keys.ACCESS_KEYS):
            return True  # it may have been deleted since the backup
        return wanted is not None and wanted.mod_revision <= divergence.peer_revision


def _size_of_change(change: tuple[Compare, Put | DeleteRange]) -> int:
    _, write = change
    return 2 * len(write.key) + (len(write.value) if isinstance(write, Put) else 0)
