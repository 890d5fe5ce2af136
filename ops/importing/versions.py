"""Versions as the source and the destination list them, and the attributes that they carry."""

from collections.abc import Mapping
from hashlib import sha256
from typing import Final, NamedTuple
from urllib.parse import quote, urlencode

from gateway.domain.encryption import ENCRYPTION_HEADER, KEY_ID_HEADER
from gateway.domain.imports import DataState, VersionOrigin, tags_and_lock_digest
from gateway.domain.tags import Tags
from gateway.domain.versions import (
    NULL_VERSION,
    RANDOM_SIZE_BYTES,
    VersionIdKind,
    classify_version_id,
    is_minio_version_id,
    order_from_version_id,
    version_bytes,
)
from gateway.s3.checksums import ALGORITHM_BY_HEADER, ChecksumAlgorithm, ChecksumType
from gateway.s3.headers import METADATA_PREFIX, parse_iso8601

STORAGE_CLASS: Final = "x-amz-storage-class"
LOCK_MODE_HEADER: Final = "x-amz-object-lock-mode"
RETAIN_UNTIL_HEADER: Final = "x-amz-object-lock-retain-until-date"
LEGAL_HOLD_HEADER: Final = "x-amz-object-lock-legal-hold"
_COPIED_HEADERS: Final = frozenset(
    {
        *("cache-control", "content-disposition", "content-encoding", "content-language"),
        *("content-type", "expires", "x-amz-website-redirect-location"),
        *(
            STORAGE_CLASS,
            ENCRYPTION_HEADER,
            KEY_ID_HEADER,
            LOCK_MODE_HEADER,
            RETAIN_UNTIL_HEADER,
            LEGAL_HOLD_HEADER,
        ),
    }
)
_MINIO_KEY_PREFIX: Final = "arn:aws:kms:"


class SourceVersion(NamedTuple):
    """A version or delete marker in the source.

    `version_id` is "" if the source cannot list versions. `token` holds the 16 bytes that end the
    version's id in Ostraka, or b"" for the null version. `order` is set if the id prescribes it.
    `headers` and `tags` are None unless the listing includes them, as MinIO's does.
    `accepts_gzip` is set once the source has decompressed the version for a request without that.
    """

    key: str
    version_id: str
    token: bytes
    modified_ms: int
    etag: str = ""
    size_bytes: int = 0
    is_marker: bool = False
    order: int | None = None
    headers: Mapping[str, str] | None = None
    tags: Tags | None = None
    is_latest: bool = True
    storage_class: str = ""
    is_generation: bool = False
    accepts_gzip: bool = False

    @property
    def is_id_preserved(self) -> bool:
        """Whether the version has the same id in Ostraka."""
        return not self.token or self.order is not None or is_minio_version_id(self.version_id)

    @property
    def query(self) -> list[tuple[str, str]]:
        """The query parameters that select this version in the source."""
        name = "generation" if self.is_generation else "versionId"
        return [(name, self.version_id)] if self.version_id else []


class StoredVersion(NamedTuple):
    """A version or delete marker in Ostraka.

    `version_id` is the id that clients see, and `full_id` the one that locates the record. `etag`
    is the ETag that the version had in its source, which `has_new_etag` says it could not keep.
    `state` is the digest of its tags and lock, and `imported_state` the one that an import gave it.
    `data_state` is None if the listing did not check the data. `is_replicated` is whether a
    replication rule has queued the version for any destination.
    """

    key: str
    version_id: str
    full_id: str
    token: bytes
    order: int
    modified_ms: int
    origin: VersionOrigin
    etag: str = ""
    size_bytes: int = 0
    is_marker: bool = False
    state: bytes = b""
    imported_state: bytes = b""
    has_new_etag: bool = False
    source_id: bytes = b""
    data_state: DataState | None = None
    is_replicated: bool = False

    @property
    def is_unchanged_import(self) -> bool:
        return self.origin is VersionOrigin.IMPORT and self.state == self.imported_state


def derive_version_token_and_order(
    version_id: str, *, is_ostraka: bool
) -> tuple[bytes, int | None]:
    """Derive a version's id suffix and optional sort key in Ostraka from its id in the source.

    UUIDs and Ostraka's ids are kept. Any other id is hashed, so that each run derives the same one.
    """
    if version_id in ("", NULL_VERSION):
        return b"", None
    if is_minio_version_id(version_id):
        return version_bytes(version_id), None
    if is_ostraka and classify_version_id(version_id) is VersionIdKind.NAMED:
        full_id = version_bytes(version_id)
        return full_id[-RANDOM_SIZE_BYTES:], order_from_version_id(full_id)
    return sha256(version_id.encode()).digest()[:RANDOM_SIZE_BYTES], None


def source_state_digest(headers: Mapping[str, str], tags: Tags) -> bytes:
    """Return the digest of a source version's tags and lock, to compare with a stored `state`."""
    mode, until_ms = (
        headers.get(LOCK_MODE_HEADER),
        parse_iso8601(headers.get(RETAIN_UNTIL_HEADER, "")),
    )
    retention = (mode.upper(), until_ms) if mode and until_ms is not None else None
    return tags_and_lock_digest(tags, retention, headers.get(LEGAL_HOLD_HEADER, "").upper() == "ON")


def headers_for_copy(headers: Mapping[str, str], tags: Tags) -> dict[str, str]:
    """Return the headers that give a new version the attributes in the source's response."""
    copied = {
        name: value
        for name, value in headers.items()
        if name.startswith(METADATA_PREFIX) or (name in _COPIED_HEADERS and value)
    }
    for name in copied.keys() & {LOCK_MODE_HEADER, LEGAL_HOLD_HEADER}:
        copied[name] = copied[name].upper()
    if KEY_ID_HEADER in copied:
        copied[KEY_ID_HEADER] = kms_key_name(copied[KEY_ID_HEADER])
    if tags:
        copied["x-amz-tagging"] = urlencode(tags, quote_via=quote)
    return copied


def kms_key_name(key_id: str) -> str:
    """Return the name in Ostraka of a KMS key that MinIO or AWS identifies by an ARN."""
    if not key_id.startswith(_MINIO_KEY_PREFIX):
        return key_id
    return key_id.removeprefix(_MINIO_KEY_PREFIX).rpartition(":key/")[2]


def checksum_of(headers: Mapping[str, str]) -> tuple[ChecksumAlgorithm, str] | None:
    """Return the additional checksum in a response. A composite checksum ends in "-N"."""
    for name in sorted(headers.keys() & ALGORITHM_BY_HEADER.keys()):
        if headers[name]:
            return ALGORITHM_BY_HEADER[name], headers[name]
    return None


def multipart_checksums(
    headers: Mapping[str, str], count: int, *, is_minio: bool
) -> list[tuple[ChecksumAlgorithm, str]]:
    """Return the interpretations of a multipart object's checksum, the likeliest first.

    Garage marks a composite checksum neither with "-N" nor with its type.
    """
    checksum = checksum_of(headers)
    if checksum is None:
        return []
    (algorithm, value), kind = checksum, headers.get("x-amz-checksum-type")
    if part_count(value) or not count or algorithm is ChecksumAlgorithm.CRC64NVME:
        return [checksum]
    composite = (algorithm, f"{value}-{count}")
    if kind == ChecksumType.COMPOSITE or not algorithm.is_crc:
        return [composite]
    return [checksum] if kind or is_minio else [composite, checksum]


def part_count(etag: str) -> int:
    """Return the number of parts that an ETag indicates, or 0 for a single-part object."""
    _, dash, count = etag.rpartition("-")
    return int(count) if dash and count.isascii() and count.isdigit() and len(count) <= 5 else 0
