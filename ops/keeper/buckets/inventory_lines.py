"""The lines of S3 Inventory reports, column by column.

Source: S3 User Guide, "Amazon S3 Inventory list", "Object ACL field". Values are quoted, keys URL-encoded.
"""

from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote

import msgspec

from gateway.domain.acl import GROUPS, effective_grants
from gateway.domain.bucket_inventory import InventoryRule, columns_of
from gateway.domain.encryption import EncryptionKind
from gateway.domain.lifecycle import LifecycleRules, current_expiry
from gateway.domain.versions import version_text
from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry, etag_text
from gateway.metadata.records import ObjectRecord
from gateway.operations.objects.encryption import decode_envelope
from gateway.s3.headers import format_iso8601, format_modified

_KEY_SAFE: Final = "/-_.~!*'()"
_ENCRYPTION: Final = {
    EncryptionKind.SSE_S3.value: "SSE-S3",
    EncryptionKind.SSE_KMS.value: "SSE-KMS",
    EncryptionKind.SSE_C.value: "SSE-C",
}
"""The reported encryption types. As in S3 responses, the store's own encryption at rest is not
reported.
"""
_ACL_VERSION: Final = "2022-11-10"


class Listed(NamedTuple):
    """An object version with the context needed for its line in an inventory report.

    `owner` is a canonical id. `canonical_ids` maps account ids to canonical ids.
    """

    key: str
    record: ObjectRecord
    is_latest: bool
    owner: str
    lifecycle: LifecycleRules
    canonical_ids: Mapping[str, str]


def _encryption_status(listed: Listed) -> str:
    envelope = decode_envelope(listed.record.encryption)
    return "NOT-SSE" if envelope is None else _ENCRYPTION.get(envelope.kind, "NOT-SSE")


def _bucket_key(listed: Listed) -> str:
    envelope = decode_envelope(listed.record.encryption)
    if envelope is None or envelope.kind != EncryptionKind.SSE_KMS.value:
        return ""
    return "ENABLED" if envelope.bucket_key else "DISABLED"


def _access(listed: Listed) -> str:
    ids = listed.canonical_ids
    grants = [
        {"uri": GROUPS[grantee], "type": "Group", "permission": permission}
        if grantee in GROUPS
        else {
            "canonicalId": ids.get(grantee, grantee),
            "type": "CanonicalUser",
            "permission": permission,
        }
        for grantee, permission in effective_grants(listed.record.acl, listed.record.owner)
    ]
    told = {"version": _ACL_VERSION, "status": "AVAILABLE", "grants": grants}
    return b64encode(msgspec.json.encode(told)).decode()


def _expiration(listed: Listed) -> str:
    if not listed.is_latest:
        return ""
    record = listed.record
    due = current_expiry(
        listed.lifecycle,
        listed.key,
        tags=record.tags,
        size_bytes=record.size_bytes,
        modified_ms=record.modified_ms,
    )
    return "" if due is None else format_iso8601(due.at_ms)


def _boolean(value: object) -> str:
    return "true" if value else "false"


_OF_ALL: Final[Mapping[str, Callable[[Listed], str]]] = {
    "Key": lambda it: quote(it.key, safe=_KEY_SAFE),
    "VersionId": lambda it: version_text(it.record.version_id),
    "IsLatest": lambda it: _boolean(it.is_latest),
    "IsDeleteMarker": lambda it: _boolean(it.record.delete_marker),
    "LastModifiedDate": lambda it: format_modified(it.record.modified_ms),
    "ObjectOwner": lambda it: it.owner,
}
_OF_OBJECTS: Final[Mapping[str, Callable[[Listed], str]]] = {
    "Size": lambda it: str(it.record.size_bytes),
    "ETag": lambda it: etag_text(it.record),
    "StorageClass": lambda it: it.record.storage_class or "STANDARD",
    "IsMultipartUploaded": lambda it: _boolean(it.record.etag_parts),
    "ReplicationStatus": lambda it: it.record.replication,
    "EncryptionStatus": _encryption_status,
    "ObjectLockRetainUntilDate": lambda it: (
        format_iso8601(it.record.retention[1]) if it.record.retention else ""
    ),
    "ObjectLockMode": lambda it: it.record.retention[0] if it.record.retention else "",
    "ObjectLockLegalHoldStatus": lambda it: "On" if it.record.legal_hold else "Off",
    "IntelligentTieringAccessTier": lambda it: (
        "FREQUENT" if it.record.storage_class == "INTELLIGENT_TIERING" else ""
    ),
    "BucketKeyStatus": _bucket_key,
    "ChecksumAlgorithm": lambda it: it.record.checksum.algorithm if it.record.checksum else "",
    "ObjectAccessControlList": _access,
    "LifecycleExpirationDate": _expiration,
}
"""The columns that are empty for delete markers."""


class Lines:
    """Formats the CSV lines of one S3 Inventory report."""

    def __init__(self, source: str, rule: InventoryRule, lifecycle: LifecycleRules) -> None:
        self._source = source
        self._lifecycle = lifecycle
        self._columns = columns_of(rule)[1:]

    def of(self, entries: Sequence[ObjectEntry], canonical_ids: Mapping[str, str]) -> bytes:
        """Return the CSV lines for `entries`. `canonical_ids` maps account ids to canonical ids."""
        return "".join(
            self._line(
                Listed(
                    entry.key,
                    entry.record,
                    not entry.record_key.startswith(keys.VERSIONS),
                    canonical_ids.get(entry.record.owner, ""),
                    self._lifecycle,
                    canonical_ids,
                )
            )
            for entry in entries
        ).encode()

    def _line(self, listed: Listed) -> str:
        return f'"{self._source}",{",".join(self._cells(listed))}\n'

    def _cells(self, listed: Listed) -> Iterable[str]:
        for column in self._columns:
            cell = _OF_ALL.get(column)
            if cell is None and not listed.record.delete_marker:
                cell = _OF_OBJECTS.get(column)
            yield f'"{cell(listed)}"' if cell is not None else '""'
