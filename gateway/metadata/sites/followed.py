"""Decides which records, and which of their fields, a standby takes from its primary. Pure."""

from typing import Final

from msgspec.structs import replace

from gateway.domain.encryption import EncryptionKind
from gateway.metadata import keys
from gateway.metadata.content import NoData, with_content
from gateway.metadata.records import EncryptionEnvelope, ObjectRecord, decode, encode
from gateway.metadata.sites.records import KEPT_BUCKET_ID

OBJECT_FAMILIES: Final = (keys.OBJECTS, keys.DELETE_MARKERS, keys.VERSIONS)
FAMILIES: Final = (
    *(keys.ACCOUNTS, keys.account_canonical_id_key(""), keys.account_name_key("")),
    *(keys.IDENTITIES, keys.KMS_KEYS, keys.REMOTES, keys.DESTINATIONS),
    *(keys.ACCOUNT_QUOTAS, keys.BUCKET_QUOTAS, keys.RATE_LIMITS, keys.STORE_SETTINGS),
    *(keys.BUCKETS, keys.ACCESS_KEYS, *OBJECT_FAMILIES),
)
"""The prefixes that follow, in the order of a resync. No key works before its policies are there."""
_LOCAL: Final = (
    keys.ADMIN_GRANTS,
    keys.DELETED_BUCKETS,
    *(family + KEPT_BUCKET_ID for family in OBJECT_FAMILIES),
)
WRITTEN_AT_BOTH_SITES: Final = (
    keys.KMS_KEYS,
    keys.LDAP_USERS,
    keys.key_revocations(""),
    keys.created_keys_prefix("")[:-1],
)
"""Records that a standby also writes, for its own sign-ins and keys. Their deletion does not follow."""
_ATTRIBUTES: Final = (
    *("owner", "acl", "tags", "retention", "legal_hold", "hold_lifted"),
    *("storage_class", "replication", "replicas", "imported"),
)
"""The fields of a version that can change while its data stays."""


def is_followed(key: bytes) -> bool:
    return key.startswith(FAMILIES) and not key.startswith(_LOCAL)


def family_of(key: bytes) -> bytes:
    """Return the prefix in `FAMILIES` that a key has. Raises ValueError."""
    (family,) = filter(key.startswith, FAMILIES)
    return family


def next_family(key: bytes) -> bytes | None:
    return next(iter(FAMILIES[FAMILIES.index(family_of(key)) + 1 :]), None)


def portable_version(record: ObjectRecord) -> ObjectRecord:
    """Return a version without the fields that say how and where one site stores it."""
    encryption = record.encryption
    if encryption:
        envelope = decode(EncryptionEnvelope, encryption)
        if envelope.kind != EncryptionKind.SSE_C.value:
            envelope = replace(envelope, wrapped_key=b"")
        encryption = encode(envelope)
    return replace(
        with_content(record, NoData(record.size_bytes)),
        group=b"",
        group_owner=b"",
        commit_id=b"",
        scheme=None,
        encryption=encryption,
    )


def is_same_version(one: ObjectRecord, other: ObjectRecord) -> bool:
    return portable_version(one) == portable_version(other)


def has_same_data(one: ObjectRecord, other: ObjectRecord) -> bool:
    return is_same_version(with_attributes_of(one, other), other)


def with_attributes_of(record: ObjectRecord, source: ObjectRecord) -> ObjectRecord:
    return replace(record, **{name: getattr(source, name) for name in _ATTRIBUTES})
