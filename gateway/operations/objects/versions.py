"""Finds the requested version of an object and builds the version headers.

Reading a key whose current version is a delete marker returns 404. Requesting a marker by its ID,
or modifying one, returns 405. Both responses include x-amz-delete-marker. Source: S3 User Guide,
"Working with delete markers".
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from gateway.context import Context
from gateway.domain.imports import ImportRequest
from gateway.domain.versions import NULL_VERSION, format_version_id
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import NoSuchKey
from gateway.metadata.records import ObjectRecord
from gateway.metadata.unreadable import require_readable
from gateway.operation import decode_import_request, get_principal
from gateway.operations.objects.headers import Headers, http_date, parse_version_parameter
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Principal, S3Request
from placement.runtime.stages import require_task

VERSION_ID = "x-amz-version-id"
DELETE_MARKER = "x-amz-delete-marker"

FindObject = Callable[
    [Context, str, str, Principal, bytes | None], Awaitable[tuple[BucketEntry, ObjectEntry]]
]
"""A function that looks up the object to read, with the arguments of `find_version`."""


@dataclass(frozen=True, slots=True)
class ObjectTarget:
    """The object that a request addresses, and the caller. A `version` of None is current."""

    bucket: str
    key: str
    principal: Principal
    version: bytes | None
    imported: ImportRequest | None = None


def decode_object_target(request: S3Request) -> ObjectTarget:
    """Decode the request's object, version and caller. Raises InvalidArgument."""
    assert request.bucket is not None
    assert request.key is not None
    return ObjectTarget(
        request.bucket,
        request.key,
        get_principal(request),
        parse_version_parameter(request),
        decode_import_request(request),
    )


async def find_version(
    context: Context,
    bucket: str,
    key: str,
    principal: Principal,
    version: bytes | None,
    *,
    changing: str = "",
) -> tuple[BucketEntry, ObjectEntry]:
    """Look up the given version of an object, or its current version if `version` is None.

    `changing` is the HTTP method if the request modifies the version. Raises NoSuchKey,
    NoSuchVersion, or MethodNotAllowed for a delete marker that is requested by ID or would be
    modified.
    """
    if version is None:
        entry, current = await context.metadata.lookup(bucket, key, principal)
        if current is None:
            raise await missing_object_error(context, entry, key, changing=changing)
        require_readable(current)
        return entry, current
    await require_task()
    entry, version_entry = await context.metadata.versions.lookup(bucket, key, principal, version)
    if version_entry is None:
        raise no_such_version(key, version)
    require_readable(version_entry)
    if version_entry.record.delete_marker:
        raise _delete_marker_method_error(version_entry.record, changing or "GET")
    return entry, version_entry


async def missing_object_error(
    context: Context, entry: BucketEntry, key: str, *, changing: str = ""
) -> Exception:
    """Return the error for a key with no current object, noting a delete marker if there is one."""
    if entry.record.versioning:
        await require_task()
        marker = await context.metadata.versions.current_delete_marker(entry, key)
        if marker is not None and changing:
            return _delete_marker_method_error(marker.record, changing)
        if marker is not None:
            return S3Error(
                ErrorCode.NO_SUCH_KEY,
                details={"Key": key},
                headers=dict(delete_marker_headers(marker.record)),
            )
    return NoSuchKey(key.encode())


def _delete_marker_method_error(marker: ObjectRecord, method: str) -> S3Error:
    """Return the MethodNotAllowed error for a delete marker, which can only be deleted."""
    return S3Error(
        ErrorCode.METHOD_NOT_ALLOWED,
        details={"Method": method, "ResourceType": "DeleteMarker"},
        headers={
            **dict(delete_marker_headers(marker)),
            "Allow": "DELETE",
            "Last-Modified": http_date(marker.modified_ms // 1000),
        },
    )


def no_such_version(key: str, version: bytes) -> S3Error:
    return S3Error(
        ErrorCode.NO_SUCH_VERSION, details={"Key": key, "VersionId": format_version_id(version)}
    )


def delete_marker_headers(marker: ObjectRecord) -> Headers:
    return [(DELETE_MARKER, "true"), (VERSION_ID, format_version_id(marker.public_version_id))]


def response_version_id(entry: BucketEntry, record: ObjectRecord) -> str:
    """Return the version ID for a response, or "" if the bucket has never had versioning."""
    return format_version_id(record.public_version_id) if entry.record.versioning else ""


def requested_version_headers(
    entry: BucketEntry, record: ObjectRecord, target: ObjectTarget
) -> Headers:
    """Return the version header for a request that reads or changes a version's settings.

    If the client requested the null version, "null" is returned even in an unversioned bucket.
    """
    fallback = "" if target.version is None else NULL_VERSION
    return version_headers(response_version_id(entry, record) or fallback)


def written_version_id(record: ObjectRecord) -> str:
    """Return the version ID for the response to a write. As in S3, the null version yields ""."""
    return format_version_id(record.public_version_id) if record.version_id else ""


def version_headers(version_id: str) -> Headers:
    return [(VERSION_ID, version_id)] if version_id else []
