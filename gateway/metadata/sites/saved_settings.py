"""Saves a store's identities, buckets and settings, and restores them into a new store.

A saved record is the stored one with its secret in plain text. Unlike a standby, the new store
replaces the old one, so it also takes the admin rights and the history settings.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.buckets.buckets import bucket_record_writes
from gateway.metadata.buckets.default_history import rename_history_head_txn
from gateway.metadata.buckets.notifications import with_original_event_format
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.identities.key_revocation import is_store_root_key
from gateway.metadata.limit_records import StoreSettings
from gateway.metadata.records import (
    AccessKeyRecord,
    AccountRecord,
    BucketHistorySettings,
    BucketRecord,
    KmsKeyRecord,
    RecordError,
    decode,
    encode,
)
from gateway.metadata.sites.followed import FAMILIES, OBJECT_FAMILIES, family_of, is_followed
from gateway.metadata.sites.portable import kind_of
from gateway.metadata.sites.records import KEPT_BUCKET_ID
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Put,
    Txn,
    key_unchanged_condition,
)
from placement.metastore.writes import split_by_weight

SETTINGS_FAMILIES: Final = tuple(each for each in FAMILIES if each not in OBJECT_FAMILIES)
ROOT_ACCOUNT: Final = keys.account(keys.ROOT_ACCOUNT_ID)
_TXN_SIZE_BYTES_MAX: Final = 1 << 20
_WRITE_WEIGHT_MIN: Final = _TXN_SIZE_BYTES_MAX // 100

SavedSettings = Mapping[bytes, bytes]


def is_setting(key: bytes) -> bool:
    return key == keys.ADMIN_GRANTS or (key.startswith(SETTINGS_FAMILIES) and is_followed(key))


def to_saved(
    key: bytes, stored: bytes, open_secret: Callable[[bytes, bytes], bytes]
) -> bytes | None:
    """Return a setting's saved form, if it has one. Raises RecordError, SecretDecryptionFailed."""
    if (kind := kind_of(key)) is None:
        return stored
    record = decode(kind.record_type, stored)
    if isinstance(record, AccessKeyRecord) and is_store_root_key(record):
        return None
    if isinstance(record, KmsKeyRecord):
        record = replace(record, versions=())
    if isinstance(record, BucketRecord):
        if record.bucket_id == KEPT_BUCKET_ID:
            return None
        if record.notifications:
            record = with_original_event_format(record, stored[1:], _bucket_name(key))
    if kind.secret_field and (sealed := getattr(record, kind.secret_field)):
        record = replace(record, **{kind.secret_field: open_secret(sealed, key)})
    return encode(record)


def _bucket_name(key: bytes) -> str:
    return key.removeprefix(keys.BUCKETS).decode()


def master_key_names(saved: SavedSettings) -> list[str]:
    return [key[len(keys.KMS_KEYS) :].decode() for key in saved if key.startswith(keys.KMS_KEYS)]


class SettingsLoader:
    """Writes saved settings through `commit`. Each step is safe to repeat, and raises RecordError."""

    def __init__(
        self,
        metastore: Metastore,
        credentials: CredentialFactory,
        commit: Callable[[Txn], Awaitable[None]],
        saved: SavedSettings,
    ) -> None:
        self._metastore = metastore
        self._credentials = credentials
        self._commit = commit
        self._saved = saved

    async def load(self) -> None:
        """Write all but master keys and history settings. Access keys follow their policies."""
        if ROOT_ACCOUNT not in self._saved or not all(map(is_setting, self._saved)):
            raise RecordError("the records are not the identities and settings of a store")
        root, settings = await self._metastore.get_many([ROOT_ACCOUNT, keys.STORE_SETTINGS])
        assert root is not None
        own_settings = decode(StoreSettings, settings.value) if settings else StoreSettings()
        ordered = sorted(self._saved, key=lambda key: FAMILIES.index(family_of(key)))
        writes = [put for key in ordered for put in self._writes_for(key, own_settings)]
        unchanged = key_unchanged_condition(ROOT_ACCOUNT, root.mod_revision)
        await self._commit(Txn((unchanged,), self._root_writes(decode(AccountRecord, root.value))))
        for some in split_by_weight(writes, _weight_of, _TXN_SIZE_BYTES_MAX):
            await self._commit(Txn((), tuple(some)))

    async def start_histories(self, now_us: int) -> None:
        """Turn history on in the buckets that had it. It begins empty."""
        for key, value in self._saved.items():
            old = decode(BucketRecord, value).history if key.startswith(keys.BUCKETS) else None
            if old is None or not old.is_on:
                continue
            (stored,) = await self._metastore.get_many([key])
            if stored is None or (record := decode(BucketRecord, stored.value)).history:
                continue
            history = BucketHistorySettings(
                keep_seconds=old.keep_seconds,
                started_us=now_us,
                generation=1,
                generation_started_us=now_us,
                is_default=old.is_default,
            )
            name, revision = _bucket_name(key), record.settings_revision + 1
            record = replace(record, history=history, settings_revision=revision)
            head = rename_history_head_txn(record.bucket_id, None, name).success
            unchanged = key_unchanged_condition(key, stored.mod_revision)
            await self._commit(Txn((unchanged,), (*head, *bucket_record_writes(name, record))))

    def _root_writes(self, own: AccountRecord) -> tuple[Put | DeleteRange, ...]:
        """Give this store's root the saved root's identity. It keeps its own access keys."""
        if any(keys.access_key(each) in self._saved for each in own.access_keys):
            raise RecordError("a restored user has the access key of this store's root")
        saved = decode(AccountRecord, self._saved[ROOT_ACCOUNT])
        merged = replace(saved, access_keys=own.access_keys, retired_keys=own.retired_keys)
        indexes = keys.account_canonical_id_key(own.canonical_id), keys.account_name_key(own.name)
        unused = (DeleteRange(key) for key in indexes if key not in self._saved)
        return Put(ROOT_ACCOUNT, encode(merged)), *unused

    def _writes_for(self, key: bytes, own_settings: StoreSettings) -> Iterator[Put]:
        if (kind := kind_of(key)) is None:
            yield Put(key, self._saved[key])
            return
        record = decode(kind.record_type, self._saved[key])
        if kind.secret_field and (secret := getattr(record, kind.secret_field)):
            record = replace(record, **{kind.secret_field: self._credentials.seal(secret, key)})
        if isinstance(record, AccessKeyRecord):
            record = replace(record, sealing_key=self._credentials.sealing_key_name)
        if isinstance(record, StoreSettings):
            option = own_settings.default_keep_option_seconds
            record = replace(record, default_keep_option_seconds=option)
        if isinstance(record, BucketRecord):
            record = replace(record, history=None, scheme=None, home="")
            yield from bucket_record_writes(_bucket_name(key), record)
        elif key != ROOT_ACCOUNT and not isinstance(record, KmsKeyRecord):
            yield Put(key, encode(record))


def _weight_of(write: Put) -> int:
    return max(len(write.key) + len(write.value), _WRITE_WEIGHT_MIN)
