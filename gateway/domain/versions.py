"""Version ids: parsing of `versionId`, and how the versions of a key are named and ordered.

An id has 24 bytes, which clients see as 32 characters: the version's order, masked with the first
of the 16 random bytes that follow it. An id therefore locates its record without a scan, and cannot
be guessed. Source: S3 User Guide, "How S3 Versioning works" (opaque strings of at most 1,024 bytes;
the null version's id is "null").

A version replicated or imported from MinIO uses its MinIO UUID as the random bytes, and can also be
looked up by that 16-byte id.
"""

import re
from base64 import b64decode, b64encode
from enum import Enum
from typing import NamedTuple
from uuid import UUID

NULL_VERSION = "null"
ENABLED = "Enabled"
SUSPENDED = "Suspended"
RANDOM_SIZE_BYTES = 16
_ORDER_SIZE_BYTES = 8
_VERSION_ID_PATTERN = re.compile(r"[A-Za-z0-9._]{32}")
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_BASE64_ALTCHARS = b"._"


class VersionIdKind(Enum):
    """The kinds of `versionId` argument."""

    CURRENT = "current"
    """No version id was given."""
    NAMED = "named"
    """A well-formed version id or "null". The version may or may not exist."""
    MALFORMED = "malformed"
    """The argument is not a version id, which gives InvalidArgument."""


def classify_version_id(version_id: str | None) -> VersionIdKind:
    """Classify a `versionId` argument, which is None if it was not given."""
    if version_id is None:
        return VersionIdKind.CURRENT
    if (
        version_id == NULL_VERSION
        or _VERSION_ID_PATTERN.fullmatch(version_id)
        or is_minio_version_id(version_id)
    ):
        return VersionIdKind.NAMED
    return VersionIdKind.MALFORMED


def is_minio_version_id(version_id: str) -> bool:
    """Return whether a version id is a UUID, as MinIO's ids are."""
    return _UUID.fullmatch(version_id) is not None


class VersionStamp(NamedTuple):
    """A version's id (b"" for the null version) and its order among the versions of its key."""

    version_id: bytes
    order: int


UNVERSIONED = VersionStamp(b"", 0)
"""The version id and sort order of every object in a bucket that never had versioning."""


def new_version_stamp(versioning: str, *, above: int, now_ns: int, random: bytes) -> VersionStamp:
    """Return a new version's id and time-based sort order, which always exceeds `above`.

    `versioning` is the bucket's state. A suspended bucket gets a null version.
    """
    if not versioning:
        return UNVERSIONED
    order = max(above + 1, now_ns)
    if versioning != ENABLED:
        return VersionStamp(b"", order)
    return VersionStamp(make_version_id(order, random), order)


def make_version_id(order: int, random: bytes) -> bytes:
    assert len(random) == RANDOM_SIZE_BYTES
    return _scramble_version_order(order, random).to_bytes(_ORDER_SIZE_BYTES, "big") + random


def is_valid_stamp(stamp: VersionStamp, versioning: str, *, above: int) -> bool:
    """Return whether a version's id fits the versioning state and it sorts after `above`."""
    return bool(stamp.version_id) == (versioning == ENABLED) and stamp.order > above


def format_version_id(version_id: bytes) -> str:
    """Format a binary version id as clients see it."""
    if len(version_id) == RANDOM_SIZE_BYTES:
        return str(UUID(bytes=version_id))
    return b64encode(version_id, _BASE64_ALTCHARS).decode() if version_id else NULL_VERSION


def version_bytes(text: str) -> bytes:
    """Convert a well-formed version id to binary form. "null" gives b""."""
    if text == NULL_VERSION:
        return b""
    return UUID(text).bytes if is_minio_version_id(text) else b64decode(text, _BASE64_ALTCHARS)


def order_from_version_id(version_id: bytes) -> int:
    """Return the sort order that a version id encodes. The null version's id has none."""
    return _scramble_version_order(
        int.from_bytes(version_id[:_ORDER_SIZE_BYTES], "big"), version_id[8:]
    )


def _scramble_version_order(order: int, random: bytes) -> int:
    return order ^ int.from_bytes(random[:_ORDER_SIZE_BYTES], "big")
