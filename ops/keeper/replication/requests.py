"""The requests that copy a version of an object to another store. Pure.

Source: S3 User Guide, "What does Amazon S3 replicate?"; S3 API Reference, PutObject,
CreateMultipartUpload, CompleteMultipartUpload.
"""

from base64 import b64encode
from collections.abc import Iterable, Mapping, Sequence
from hashlib import md5, sha256
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec

from gateway.domain.encryption import EncryptionKind
from gateway.domain.multipart import etag_of_parts
from gateway.domain.object_lock import GOVERNANCE, Retention, may_change_retention
from gateway.domain.replication import REPLICA_HEADER, Replica, ReplicationRule, replica_text
from gateway.domain.tags import Tags
from gateway.domain.versions import ENABLED, RANDOM_SIZE_BYTES, new_stamp
from gateway.metadata.records import Checksum, ObjectRecord
from gateway.operations.objects.encryption import decode_envelope
from gateway.operations.objects.lock_headers import HOLD, MODE, UNTIL, format_legal_hold
from gateway.s3.headers import format_iso8601, parse_iso8601
from gateway.s3.xml import document, element

_BY_DEFAULT = "CRC64NVME"
"""Stores compute this one without being asked, or do not know it."""

_TAGGING_SIZE_MAX = 4096


class SentPart(NamedTuple):
    """A part that the other store has taken; `checksum` as an element, or "". The ETag of one that it has
    encrypted may tell nothing."""

    number: int
    etag: str
    checksum: str = ""
    is_encrypted: bool = False


def without_past_retention(record: ObjectRecord, now_ms: int) -> ObjectRecord:
    """Stores refuse a retention that is over."""
    if record.retention is None or record.retention[1] > now_ms:
        return record
    return msgspec.structs.replace(record, retention=None)


def id_there(record: ObjectRecord) -> bytes:
    """The id that the version has there. That of a null version follows from what never changes of it, its
    date above all, so that it has its place and is there once."""
    if record.version_id:
        return record.version_id
    order = record.order or record.modified_ms * 10**6
    random = sha256(record.etag + order.to_bytes(8, "big")).digest()[:RANDOM_SIZE_BYTES]
    return new_stamp(ENABLED, above=-1, now_ns=order, random=random).version_id


def replica_header(record: ObjectRecord) -> dict[str, str]:
    """Which version it is, and when it was made. Stores that do not know the header give an id and a date
    of their own."""
    return {REPLICA_HEADER: replica_text(Replica(id_there(record), record.modified_ms))}


def headers_of_object(record: ObjectRecord, rule: ReplicationRule) -> dict[str, str]:
    """All that a PutObject or CreateMultipartUpload says of the object."""
    headers = dict(record.headers)
    if record.content_type:
        headers["content-type"] = record.content_type
    headers |= {f"x-amz-meta-{name}": value for name, value in record.metadata}
    if record.tags and not has_long_tags(record):
        headers["x-amz-tagging"] = urlencode(record.tags)
    if storage_class := rule.storage_class or record.storage_class:
        headers["x-amz-storage-class"] = storage_class
    if record.retention is not None:
        headers[MODE] = record.retention[0]
        headers[UNTIL] = format_iso8601(record.retention[1])
    if record.legal_hold:
        headers[HOLD] = format_legal_hold(hold=True)
    envelope = decode_envelope(record.encryption)
    if envelope is not None and envelope.kind == EncryptionKind.SSE_S3.value:
        headers["x-amz-server-side-encryption"] = EncryptionKind.SSE_S3.value
    return headers


def has_long_tags(record: ObjectRecord) -> bool:
    """Whether the tags must be sent by a request of their own: S3 takes 8 KB of headers."""
    return len(urlencode(record.tags)) > _TAGGING_SIZE_MAX


def headers_of_body(record: ObjectRecord) -> dict[str, str]:
    """By which the other store proves that it has the bytes of an object that was sent whole."""
    headers = {"content-md5": b64encode(record.etag).decode()}
    checksum = record.checksum
    if checksum is not None and checksum.algorithm != _BY_DEFAULT:
        name = f"x-amz-checksum-{checksum.algorithm.lower()}"
        headers[name] = b64encode(checksum.value).decode()
    return headers


def headers_of_upload(record: ObjectRecord, *, is_wanted: bool = False) -> dict[str, str]:
    """Which checksums the parts of an upload have; `is_wanted` as `part_checksum` has it."""
    checksum = _checksum_of_parts(record, is_wanted=is_wanted)
    if checksum is None:
        return {}
    return {
        "x-amz-checksum-algorithm": checksum.algorithm,
        "x-amz-checksum-type": checksum.type,
    }


def is_locked(record: ObjectRecord) -> bool:
    """Whether it comes with a retention or a legal hold: each part must then have a checksum."""
    return record.legal_hold or record.retention is not None


def _checksum_of_parts(record: ObjectRecord, *, is_wanted: bool = False) -> Checksum | None:
    """The one that is told, if any."""
    checksum = record.checksum
    if checksum is None or (
        checksum.algorithm == _BY_DEFAULT and not (is_wanted or is_locked(record))
    ):
        return None
    return checksum


def part_checksum(
    record: ObjectRecord, value: bytes, *, is_wanted: bool = False
) -> tuple[dict[str, str], str]:
    """The header that a part is sent with, and what the completion says of it. `is_wanted`: the other
    store takes no part without a checksum, be it the one that it computes by default."""
    checksum = _checksum_of_parts(record, is_wanted=is_wanted)
    if checksum is None or not value:
        return {}, ""
    text = b64encode(value).decode()
    said = element(f"Checksum{checksum.algorithm}", text)
    return {f"x-amz-checksum-{checksum.algorithm.lower()}": text}, said


def is_same(record: ObjectRecord, parts: Sequence[SentPart]) -> bool:
    """Whether the parts that the other store has are those of the object, as far as ETags can tell."""
    if any(part.is_encrypted for part in parts):
        return True
    try:
        etags = [bytes.fromhex(part.etag.strip('"')) for part in parts]
    except ValueError:
        return False
    return etag_of_parts(etags) == record.etag


def completion(parts: Iterable[SentPart]) -> bytes:
    """The body of CompleteMultipartUpload."""
    return document(
        "CompleteMultipartUpload",
        (
            f"<Part>{element('PartNumber', str(part.number))}{element('ETag', part.etag)}"
            f"{part.checksum}</Part>"
            for part in parts
        ),
    )


def proof_of(body: bytes) -> dict[str, str]:
    """By which the other store knows that it has a document whole; some it takes only so."""
    if not body:
        return {}
    return {"content-md5": b64encode(md5(body, usedforsecurity=False).digest()).decode()}


def tagging(tags: Tags) -> bytes:
    """The body of PutObjectTagging."""
    shown = (f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in tags)
    return document("Tagging", ("<TagSet>", *shown, "</TagSet>"))


def yields_governance(there: Mapping[str, str], wanted: Retention | None, now_ms: int) -> bool:
    """Whether the version is kept there in governance mode, by the headers that tell of it, and would be
    for less time, or otherwise: who asks for that must say so, and be allowed to."""
    until_ms = parse_iso8601(there.get(UNTIL, ""))
    if there.get(MODE) != GOVERNANCE or until_ms is None:
        return False
    return not may_change_retention((GOVERNANCE, until_ms), wanted, now_ms=now_ms, bypass=False)


def retention(kept: Retention | None) -> bytes:
    """The body of PutObjectRetention; one that says nothing ends it."""
    if kept is None:
        return document("Retention", ())
    mode, until_ms = kept
    return document(
        "Retention", (element("Mode", mode), element("RetainUntilDate", format_iso8601(until_ms)))
    )


def legal_hold(record: ObjectRecord) -> bytes:
    """The body of PutObjectLegalHold."""
    return document("LegalHold", (element("Status", format_legal_hold(hold=record.legal_hold)),))
