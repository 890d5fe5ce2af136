"""Gives a version whose data is lost an equal copy of that data, and changes nothing else.

The digests that prove equality are the version's own, and those that the gateway has computed from
the copy. As with a re-encoding, there is no event, replication task or history record.
"""

from typing import Final

from msgspec.structs import replace

from gateway.domain.encryption import EncryptionKind
from gateway.domain.object_lock import ObjectLock, is_locked
from gateway.metadata import keys
from gateway.metadata.content import Appended, content_of, with_content
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.objects.version_txns import RecordChange
from gateway.metadata.records import EncryptionEnvelope, ObjectRecord, decode, encode
from gateway.metadata.transactions.blob_groups import replace_record_writes
from placement.metastore.interface import DeleteRange, Put, key_unchanged_condition

_ONE_WAY_CHECKSUMS: Final = frozenset({"MD5", "SHA1", "SHA256", "SHA512"})
"""Anybody can construct other data with the same CRC or xxHash."""
_MD5_ETAG_KINDS: Final = (None, EncryptionKind.SSE_S3)


def can_verify_copy(record: ObjectRecord, now_ms: int) -> bool:
    """Return whether a version has a digest with which a copy of its data can be verified."""
    kind, _ = _visible_encryption(record)
    if kind is EncryptionKind.SSE_C or isinstance(content_of(record), Appended):
        return False
    return kind in _MD5_ETAG_KINDS or _is_checksum_enough(record, now_ms)


def is_equal_copy(lost: ObjectRecord, copy: ObjectRecord, now_ms: int) -> bool:
    """Return whether an upload has a version's bytes, parts and encryption."""
    encryption = _visible_encryption(lost)
    allowed = [encryption] if encryption[0] else [encryption, (EncryptionKind.SSE_S3, "")]
    if not can_verify_copy(lost, now_ms) or _visible_encryption(copy) not in allowed:
        return False
    if (lost.size_bytes, lost.etag_parts) != (copy.size_bytes, copy.etag_parts):
        return False
    if lost.checksum is not None and lost.checksum != copy.checksum:
        return False
    # An encrypted version may have adopted its ETag from the source of an import.
    is_opaque = encryption[0] not in _MD5_ETAG_KINDS or bool(lost.encryption and lost.imported)
    return lost.etag == copy.etag or (is_opaque and _is_checksum_enough(lost, now_ms))


def build_restore(
    lost: ObjectEntry, copy: ObjectRecord, now_ms: int, *, reduced_width: bool
) -> RecordChange:
    """Return the change that gives a version the blobs of an equal copy."""
    key, object_key = lost.record_key, keys.current_key_of_version(lost.record_key)
    record = replace(
        with_content(lost.record, content_of(copy)),
        group=copy.group,
        group_owner=b"" if key == object_key else object_key,
        encryption=copy.encryption,
    )
    marker = keys.reencode_marker_key(key)
    writes = (
        *replace_record_writes(key, record, encode(record), lost.record, now_ms),
        Put(marker, b"") if reduced_width else DeleteRange(marker),
    )
    return RecordChange(record, lost, (key_unchanged_condition(key, lost.mod_revision),), writes)


def _is_checksum_enough(record: ObjectRecord, now_ms: int) -> bool:
    if record.checksum is None:
        return False
    lock = ObjectLock(record.retention, record.hold)
    is_protected = is_locked(lock, now_ms=now_ms, bypass=False)
    return record.checksum.algorithm in _ONE_WAY_CHECKSUMS or not is_protected


def _visible_encryption(record: ObjectRecord) -> tuple[EncryptionKind | None, str]:
    """Return the kind of encryption that clients see, and the name of its KMS key."""
    envelope = decode(EncryptionEnvelope, record.encryption) if record.encryption else None
    if envelope is None or (kind := EncryptionKind(envelope.kind)) is EncryptionKind.AT_REST:
        return None, ""
    return kind, envelope.key_id if kind is EncryptionKind.SSE_KMS else ""
