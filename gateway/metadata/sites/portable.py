"""Converts identities and settings between their stored form and the form that sites exchange.

A portable record has its secret in plain text, and defaults in place of the fields that each site
has for itself. The peer is not trusted with admin rights, so `to_stored` never grants any.
"""

from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.buckets.notifications import with_original_event_format
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.identities.key_revocation import is_store_root_key
from gateway.metadata.identities.ldap_records import LdapSettingsRecord, LdapUserRecord
from gateway.metadata.identities.records import IamRecord, read_records
from gateway.metadata.limit_records import StoreSettings
from gateway.metadata.records import (
    AccessKeyRecord,
    AccountRecord,
    BucketRecord,
    KmsKeyRecord,
    Record,
    RecordError,
    decode,
    encode,
)
from gateway.metadata.settings.destinations import DestinationRecord
from gateway.metadata.settings.remotes import RemoteRecord
from gateway.metadata.sites.records import KEPT_BUCKET_ID
from placement.metastore.interface import Metastore


class _Kind(NamedTuple):
    record_type: type[Record]
    local_fields: dict[str, Any]
    secret_field: str = ""


_LOCAL_SETTINGS: Final = {
    name: getattr(StoreSettings(), name)
    for name in StoreSettings.__struct_fields__
    if name not in ("default_encryption", "default_compression", "minio_compatibility")
}
_KINDS: Final = {
    keys.ACCOUNTS: _Kind(AccountRecord, {"is_root": False, "retired_keys": ()}),
    keys.ACCESS_KEYS: _Kind(AccessKeyRecord, {"sealing_key": ""}, "sealed_secret"),
    keys.BUCKETS: _Kind(
        BucketRecord, {"history": None, "scheme": None, "settings_revision": 0, "home": ""}
    ),
    keys.KMS_KEYS: _Kind(KmsKeyRecord, {"versions": (), "created_ms": 0}),
    keys.DESTINATIONS: _Kind(DestinationRecord, {}, "authorization"),
    keys.REMOTES: _Kind(RemoteRecord, {}, "secret"),
    keys.LDAP_SETTINGS: _Kind(LdapSettingsRecord, {}, "sealed_password"),
    keys.LDAP_USERS: _Kind(LdapUserRecord, {"sessions_end_ms": 0}),
    keys.STORE_SETTINGS: _Kind(StoreSettings, _LOCAL_SETTINGS),
}


def kind_of(key: bytes) -> _Kind | None:
    """Return how to convert a key's record, or None if its bytes are the same at every site."""
    if key.startswith(keys.IDENTITIES) and key.split(b"/")[2:3] == [b"e"]:
        return _Kind(IamRecord, {})
    return next((kind for prefix, kind in _KINDS.items() if key.startswith(prefix)), None)


def _is_local(record: Record | None) -> bool:
    """Return whether a record never leaves its site. That includes every key with admin rights."""
    if isinstance(record, AccessKeyRecord):
        return is_store_root_key(record) or bool(record.grant_ids)
    return isinstance(record, BucketRecord) and record.bucket_id == KEPT_BUCKET_ID


def decode_portable(key: bytes, value: bytes | None) -> Record | bytes | None:
    """Decode a portable value for a comparison, as two releases may encode it differently."""
    kind = kind_of(key)
    return value if kind is None or value is None else decode(kind.record_type, value)


def without_secret(key: bytes, value: bytes | None) -> Record | bytes | None:
    kind, record = kind_of(key), decode_portable(key, value)
    if kind and kind.secret_field and isinstance(record, Record):
        return replace(record, **{kind.secret_field: b""})
    return record


class PortableSettings:
    """Converts one site's records. Methods raise RecordError and SecretDecryptionFailed."""

    def __init__(self, metastore: Metastore, credentials: CredentialFactory) -> None:
        self._metastore = metastore
        self._credentials = credentials

    def is_local_change(self, key: bytes, old: bytes | None, new: bytes | None) -> bool:
        """Return whether the peer would not see a change. Access keys count by their own records."""
        before, after = (
            replace(one, access_keys=()) if isinstance(one, AccountRecord | IamRecord) else one
            for one in (self._project(key, old), self._project(key, new))
        )
        return before == after

    async def to_portable(self, key: bytes, stored: bytes | None) -> bytes | None:
        """Return a record as the peer gets it, or None if the peer gets nothing."""
        record = self._project(key, stored)
        if isinstance(record, AccountRecord | IamRecord):
            own = await self._find_local_keys(record)
            listed = tuple(each for each in record.access_keys if each not in own)
            record = replace(record, access_keys=listed)
        return encode(record) if isinstance(record, Record) else record

    async def to_stored(
        self, key: bytes, portable: bytes | None, stored: bytes | None
    ) -> bytes | None:
        """Return what replaces the `stored` record, given the peer's. None means a deletion."""
        if portable is None and key == keys.STORE_SETTINGS:
            portable = encode(StoreSettings())
        if portable is None and key == keys.account(keys.ROOT_ACCOUNT_ID):
            raise RecordError("the other site has no root account")
        if (kind := kind_of(key)) is None or portable is None:
            return portable
        new = decode(kind.record_type, portable)
        old = None if stored is None else decode(kind.record_type, stored)
        if _is_local(old) or _is_local(new) or key != _key_named_in(new, key):
            raise RecordError("this site uses the same name for a record of its own")
        fields = {name: getattr(old, name, blank) for name, blank in kind.local_fields.items()}
        if kind.secret_field and (secret := getattr(new, kind.secret_field)):
            fields[kind.secret_field] = self._credentials.seal(secret, key)
        if isinstance(new, AccessKeyRecord):
            fields["sealing_key"] = self._credentials.sealing_key_name
        if isinstance(old, AccountRecord | IamRecord):
            assert isinstance(new, AccountRecord | IamRecord)
            listed = () if fields.get("is_root") else new.access_keys
            fields["access_keys"] = (*listed, *await self._find_local_keys(old))
        return encode(replace(new, **fields))

    def _project(self, key: bytes, stored: bytes | None) -> Record | bytes | None:
        if (kind := kind_of(key)) is None or stored is None:
            return stored
        record = decode(kind.record_type, stored)
        if _is_local(record):
            return None
        if isinstance(record, BucketRecord) and record.notifications:
            name = key.removeprefix(keys.BUCKETS).decode()
            record = with_original_event_format(record, stored[1:], name)
        record = replace(record, **kind.local_fields)
        if kind.secret_field and (sealed := getattr(record, kind.secret_field)):
            return replace(record, **{kind.secret_field: self._credentials.open(sealed, key)})
        return None if record == StoreSettings() else record

    async def _find_local_keys(self, holder: AccountRecord | IamRecord) -> tuple[str, ...]:
        if isinstance(holder, AccountRecord) and holder.account_id == keys.ROOT_ACCOUNT_ID:
            return holder.access_keys
        wanted = list(map(keys.access_key, holder.access_keys))
        found = await read_records(self._metastore, AccessKeyRecord, wanted)
        return tuple(each.access_key for each in found if each and _is_local(each))


def _key_named_in(record: Record, default: bytes) -> bytes:
    if isinstance(record, AccountRecord):
        return keys.account(record.account_id)
    return keys.access_key(record.access_key) if isinstance(record, AccessKeyRecord) else default
