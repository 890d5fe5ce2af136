"""The rules for versions that `ostraka import` copies from another store.

A request with IMPORT_HEADER can replace, change or delete only what an import from the same source
created. Together with REPLICA_HEADER, which requires the permissions for replication, it creates a
version with the id, time and position that the version has in the source. A restore instead
supplies the lost data of any existing version (`gateway.metadata.objects.restores`).
"""

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable
from enum import StrEnum
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from gateway.domain.object_lock import Retention
from gateway.domain.replication import ReplicaVersionStamp
from gateway.domain.tags import Tags
from gateway.domain.versions import RANDOM_SIZE_BYTES, order_from_version_id

IMPORT_HEADER: Final = "x-ostraka-import"
CHECK_DATA_HEADER: Final = "x-ostraka-check-data"
"""Adds the `DataState` of each version to an import's listing."""
DIGEST_SIZE_BYTES: Final = 8
LIFECYCLE_MARKER_HEADERS: Final = (("made-by", "lifecycle"),)
"""The stored headers that identify a delete marker as created by a lifecycle rule."""
_IMPORT_HEADER_PATTERN: Final = re.compile(
    r"source=(?P<source>[0-9a-f]{16})"
    r"(?:;upload=(?P<upload>[0-9a-f]{32}))?"
    r"(?:;order=(?P<order>[0-9]{1,19})(?P<uuid>;uuid)?;etag=(?P<etag>[\w=-]{0,256})"
    r"(?P<restore>;restore)?)?",
    re.ASCII,
)
_VERSION_ORDER_MAX: Final = 1 << 63


class ImportMark(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Marks a version as copied by `ostraka import`. This is a stored format: only append fields.

    `source` identifies the source bucket. `state` is the `tags_and_lock_digest` last given to
    the version. `has_uuid` means that clients see the UUID at the end of the version id.
    `source_etag` is the ETag in the source if the version could not keep it.
    """

    source: bytes
    state: bytes
    has_uuid: bool = False
    source_etag: str = ""


class ImportedVersion(NamedTuple):
    """An imported version's id and time in the source store. The id b"" is the null version."""

    version_id: bytes
    modified_ms: int
    order: int
    has_uuid: bool
    etag: str


class ImportRequest(NamedTuple):
    """The parsed header that marks a request as sent by `ostraka import`.

    `version` is set if the request creates a version. `upload` identifies the content of a new
    multipart upload, so that a later run can continue it. With `is_restore`, `version` exists and
    has lost its data.
    """

    source: bytes
    version: ImportedVersion | None = None
    upload: bytes = b""
    is_restore: bool = False


class DataState(StrEnum):
    """Whether the drives hold enough shards of a version's data, from best to worst."""

    PRESENT = "present"
    UNKNOWN = "unknown"
    """Offline or recovering drives may hold the missing shards."""
    LOST = "lost"
    IRREPLACEABLE = "irreplaceable"
    """The data is lost, and the version has no digest with which to verify a copy."""


_DATA_STATES: Final = tuple(DataState)


def worst_data_state(states: Iterable[DataState]) -> DataState:
    return max(states, key=_DATA_STATES.index, default=DataState.PRESENT)


class VersionOrigin(StrEnum):
    """The origin of a version, which decides whether an import may replace it."""

    IMPORT = "import"
    LIFECYCLE = "lifecycle"
    CLIENT = "client"
    """The version was written by an S3 client, or imported from another source."""


def format_import_header(request: ImportRequest) -> str:
    """Format an IMPORT_HEADER value. The version's id and time go into REPLICA_HEADER."""
    text = f"source={request.source.hex()}"
    if request.upload:
        text += f";upload={request.upload.hex()}"
    if (version := request.version) is not None:
        etag = urlsafe_b64encode(version.etag.encode()).decode()
        text += f";order={version.order}{';uuid' if version.has_uuid else ''};etag={etag}"
    return f"{text};restore" if request.is_restore else text


def parse_import_header(text: str, replica: ReplicaVersionStamp | None) -> ImportRequest | None:
    """Parse an IMPORT_HEADER value. Return None if it is malformed or contradicts `replica`."""
    match = _IMPORT_HEADER_PATTERN.fullmatch(text)
    if match is None or (match["order"] is None) != (replica is None):
        return None
    request = ImportRequest(
        bytes.fromhex(match["source"]), upload=bytes.fromhex(match["upload"] or "")
    )
    if replica is None:
        return request
    order, has_uuid = int(match["order"]), match["uuid"] is not None
    if replica.version_id:
        is_consistent = order == order_from_version_id(replica.version_id)
    else:
        is_consistent = order <= _VERSION_ORDER_MAX and not has_uuid
    try:
        etag = urlsafe_b64decode(match["etag"]).decode()
    except ValueError:
        return None
    if not is_consistent or not etag.isprintable():
        return None
    version = ImportedVersion(*replica, order, has_uuid, etag)
    return request._replace(version=version, is_restore=match["restore"] is not None)


def tags_and_lock_digest(tags: Tags, retention: Retention | None, is_held: bool) -> bytes:
    """Return a digest of a version's tags and lock, to detect changes after its import."""
    state = msgspec.msgpack.encode((sorted(tags), retention, is_held))
    return sha256(state).digest()[:DIGEST_SIZE_BYTES]


def version_origin(
    source: bytes, mark: ImportMark | None, headers: tuple[tuple[str, str], ...]
) -> VersionOrigin:
    """Return whether an import from `source`, a lifecycle rule or a client created a version."""
    if mark is not None and mark.source == source:
        return VersionOrigin.IMPORT
    return VersionOrigin.LIFECYCLE if headers == LIFECYCLE_MARKER_HEADERS else VersionOrigin.CLIENT


def public_version_id(version_id: bytes, mark: ImportMark | None) -> bytes:
    """Return the id that clients see, which is the UUID for a version imported from MinIO."""
    return version_id[-RANDOM_SIZE_BYTES:] if mark is not None and mark.has_uuid else version_id
