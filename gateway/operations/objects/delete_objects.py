"""DeleteObject and DeleteObjects."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from gateway.authorization import get_authorizer, is_action_allowed
from gateway.context import Context
from gateway.domain.conditions import DeleteConditions
from gateway.domain.notifications import Cause
from gateway.domain.versions import VersionAsked, version_asked, version_text
from gateway.metadata.entries import BucketEntry, Deleted, ObjectEntry
from gateway.metadata.errors import MetadataError
from gateway.metadata.objects.commits import Deletion
from gateway.operation import (
    AnyOperation,
    Operation,
    ResourceKind,
    RouteMatch,
    change_cause,
    get_principal,
)
from gateway.operations.error_map import to_s3_error
from gateway.operations.objects.headers import named_version, version_argument
from gateway.operations.objects.lock_headers import bypasses_governance
from gateway.operations.objects.versions import DELETE_MARKER, version_headers
from gateway.s3.addressing import check_key_length
from gateway.s3.documents.requests import (
    DELETE_DOCUMENT_LIMIT_BYTES,
    ObjectIdentifier,
    parse_delete,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import parse_digits, parse_etags, parse_http_date, parse_iso8601
from gateway.s3.message import ObjectAccess, Principal, S3Request, S3Response
from gateway.s3.payload import Payload
from gateway.s3.unrepresentable import replace_forbidden_characters
from gateway.s3.xml import escape, xml_response
from placement.errors import PlacementError

REMOVED = "ObjectRemoved"
_PERMISSION = "s3:DeleteObject"
_BYPASS_PERMISSION = "s3:BypassGovernanceRetention"
_OF_REPLICAS = (_PERMISSION, "s3:ReplicateDelete")
_CONCURRENT_DELETES = 32
_IF_SIZE = "x-amz-if-match-size"
_IF_MODIFIED = "x-amz-if-match-last-modified-time"


class Wanted(NamedTuple):
    """One key or version to delete.

    `version` is None if unspecified and b"" for the null version. `bypass` is true if the request
    bypasses governance retention.
    """

    key: str
    version: bytes | None
    conditions: DeleteConditions | None
    bypass: bool


@dataclass(frozen=True, slots=True)
class Delete:
    """Input of DeleteObject."""

    bucket: str
    principal: Principal
    cause: Cause
    wanted: Wanted


@dataclass(frozen=True, slots=True)
class DeleteMany:
    """Input of DeleteObjects."""

    bucket: str
    principal: Principal
    cause: Cause
    objects: tuple[ObjectIdentifier, ...]
    quiet: bool
    bypass: bool


class Removed(NamedTuple):
    """The result of deleting one key or version.

    `version` is the requested version ID or that of the new delete marker, or "" if there is none.
    `marker` is true if a delete marker was created or removed. `was_there` is true if an existing
    version was removed.
    """

    version: str = ""
    marker: bool = False
    was_there: bool = False


@dataclass(frozen=True, slots=True)
class DeletedMany:
    """Result of DeleteObjects: a result or an error for each key in the request."""

    asked: DeleteMany
    outcomes: tuple[Removed | S3Error, ...]


def _decode_one(request: S3Request) -> Delete:
    assert request.bucket is not None
    assert request.key is not None
    wanted = Wanted(
        request.key,
        version_argument(request),
        _conditions(request.headers),
        bypasses_governance(request.headers),
    )
    return Delete(request.bucket, get_principal(request), change_cause(request, REMOVED), wanted)


def _conditions(headers: Mapping[str, str]) -> DeleteConditions | None:
    match = headers.get("if-match")
    size, modified = headers.get(_IF_SIZE), headers.get(_IF_MODIFIED)
    if match is None and size is None and modified is None:
        return None
    size_bytes = None if size is None else parse_digits(size, 19)
    if size is not None and size_bytes is None:
        raise invalid_argument(_IF_SIZE, size, "The size is not a number of bytes.")
    seconds = None if modified is None else parse_http_date(modified)
    if modified is not None and seconds is None:
        raise invalid_argument(_IF_MODIFIED, modified, "The time is not an HTTP date.")
    return DeleteConditions(
        if_match=None if match is None else parse_etags(match),
        if_match_size_bytes=size_bytes,
        if_match_last_modified=seconds,
    )


async def _delete_one(context: Context, delete: Delete) -> Removed:
    wanted, cause = delete.wanted, delete.cause
    entry, current = await context.metadata.lookup(delete.bucket, wanted.key, delete.principal)
    if wanted.version is not None:
        _demand_bypass(entry, delete.principal, wanted)
        removed = await _delete_version(
            context, entry, wanted, current, cause._replace(replica=None)
        )
        if cause.replica is None or removed.was_there or not entry.record.versioning:
            return removed
        # MinIO sends the same request to create a delete marker as to remove one.
        if not all(
            is_action_allowed(delete.principal, entry, each, wanted.key) for each in _OF_REPLICAS
        ):
            raise S3Error(ErrorCode.ACCESS_DENIED)
    deleted = await context.metadata.commits.delete(
        entry,
        entry.object_key(wanted.key),
        previous=current,
        conditions=wanted.conditions,
        cause=cause,
    )
    return _with_marker(deleted)


def _with_marker(deleted: Deleted) -> Removed:
    if deleted.marker is None:
        return Removed()
    return Removed(version_text(deleted.marker.version_id), marker=True)


async def _delete_version(
    context: Context,
    entry: BucketEntry,
    wanted: Wanted,
    current: ObjectEntry | None,
    cause: Cause,
) -> Removed:
    """Delete one version, succeeding if it does not exist.

    `current` is used only in buckets that have never had versioning.
    """
    assert wanted.version is not None
    text = version_text(wanted.version)
    if entry.record.versioning:
        ended = await context.metadata.versions.delete_version(
            entry,
            wanted.key,
            wanted.version,
            conditions=wanted.conditions,
            bypass_governance=wanted.bypass,
            cause=cause,
        )
        if ended is not None:
            return Removed(text, marker=ended.record.delete_marker, was_there=True)
    elif not wanted.version and current is not None:  # only the null version can exist
        await context.metadata.commits.delete(
            entry,
            current.record_key,
            previous=current,
            conditions=wanted.conditions,
            cause=cause,
        )
    return Removed(text)


def _encode_one(removed: Removed) -> S3Response:
    headers = version_headers(removed.version)
    if removed.marker:
        headers.append((DELETE_MARKER, "true"))
    return S3Response(204, headers)


def _decode_many(request: S3Request) -> DeleteMany:
    assert request.bucket is not None
    assert isinstance(request.body, Payload)
    if not request.body.has_integrity:
        raise S3Error(
            ErrorCode.INVALID_REQUEST,
            "Missing required header for this request: Content-MD5 OR x-amz-checksum-*",
        )
    parsed = parse_delete(request.document)
    return DeleteMany(
        request.bucket,
        get_principal(request),
        change_cause(request, REMOVED),
        parsed.objects,
        parsed.quiet,
        bypasses_governance(request.headers),
    )


async def _delete_many(context: Context, delete: DeleteMany) -> DeletedMany:
    entry = await context.metadata.bucket(delete.bucket, delete.principal)
    outcomes: list[Removed | S3Error] = [Removed()] * len(delete.objects)
    wanted: list[tuple[int, Wanted]] = []
    for position, each in enumerate(delete.objects):
        try:
            one = _wanted(each, bypass=delete.bypass)
            await _demand(context, entry, delete.principal, one)
            wanted.append((position, one))
        except S3Error as error:
            outcomes[position] = error
    if entry.record.versioning:
        await _delete_versions(context, entry, wanted, outcomes, delete.cause)
    else:
        await _delete_plain(context, entry, wanted, outcomes, delete.cause)
    return DeletedMany(delete, tuple(outcomes))


async def _demand(
    context: Context, entry: BucketEntry, principal: Principal, wanted: Wanted
) -> None:
    """Raise AccessDenied unless the caller may delete this key of a DeleteObjects request."""
    admission = get_authorizer(principal)
    if admission is None:
        return
    version_id = None if wanted.version is None else version_text(wanted.version)
    # Look up the object, because the ACL check depends on its owner.
    await context.metadata.lookup(
        entry.name, wanted.key, admission.for_key(wanted.key, _PERMISSION, version_id)
    )
    _demand_bypass(entry, principal, wanted)


def _demand_bypass(entry: BucketEntry, principal: Principal, wanted: Wanted) -> None:
    """Raise AccessDenied if the delete bypasses governance retention without permission."""
    if wanted.bypass and not is_action_allowed(principal, entry, _BYPASS_PERMISSION, wanted.key):
        raise S3Error(ErrorCode.ACCESS_DENIED)


async def _delete_plain(
    context: Context,
    entry: BucketEntry,
    wanted: Sequence[tuple[int, Wanted]],
    outcomes: list[Removed | S3Error],
    cause: Cause,
) -> None:
    """Delete keys from an unversioned bucket, a hundred per transaction."""
    # No version but the null version exists, so deleting any other succeeds trivially.
    present = [(position, each) for position, each in wanted if not each.version]
    deletions = [Deletion(entry.object_key(each.key), each.conditions) for _, each in present]
    results: Sequence[MetadataError | None] = ()
    if deletions:
        results = await context.metadata.commits.delete_many(entry, deletions, cause)
    for (position, _), result in zip(present, results, strict=True):
        if result is not None:
            outcomes[position] = to_s3_error(result) or S3Error(ErrorCode.INTERNAL_ERROR)


async def _delete_versions(
    context: Context,
    entry: BucketEntry,
    wanted: Sequence[tuple[int, Wanted]],
    outcomes: list[Removed | S3Error],
    cause: Cause,
) -> None:
    """Delete from a versioned bucket with one commit each, in request order for each key."""
    by_key: dict[str, list[tuple[int, Wanted]]] = {}
    for position, each in wanted:
        by_key.setdefault(each.key, []).append((position, each))
    keys = list(by_key.values())

    async def work() -> None:
        while keys:
            for position, each in keys.pop():
                outcomes[position] = await _delete_wanted(context, entry, each, cause)

    async with asyncio.TaskGroup() as group:
        for _ in range(min(len(keys), _CONCURRENT_DELETES)):
            group.create_task(work())


async def _delete_wanted(
    context: Context, entry: BucketEntry, wanted: Wanted, cause: Cause
) -> Removed | S3Error:
    try:
        if wanted.version is not None:
            return await _delete_version(context, entry, wanted, None, cause)
        return _with_marker(
            await context.metadata.versions.delete(
                entry, wanted.key, conditions=wanted.conditions, cause=cause
            )
        )
    except (MetadataError, PlacementError) as error:
        return to_s3_error(error) or S3Error(ErrorCode.INTERNAL_ERROR)


def _wanted(asked: ObjectIdentifier, *, bypass: bool) -> Wanted:
    check_key_length(asked.key)
    if version_asked(asked.version_id) is VersionAsked.MALFORMED:
        raise S3Error(ErrorCode.NO_SUCH_VERSION)
    version = named_version(asked.version_id)
    if asked.etag is None and asked.size is None and asked.last_modified is None:
        return Wanted(asked.key, version, None, bypass)
    conditions = DeleteConditions(
        if_match=None if asked.etag is None else parse_etags(asked.etag),
        if_match_size_bytes=_size(asked.size),
        if_match_last_modified=_seconds(asked.last_modified),
    )
    return Wanted(asked.key, version, conditions, bypass)


def _size(text: str | None) -> int | None:
    if text is None:
        return None
    size_bytes = parse_digits(text.strip(), 19)
    if size_bytes is None:
        raise S3Error(ErrorCode.MALFORMED_XML)
    return size_bytes


def _seconds(text: str | None) -> int | None:
    if text is None:
        return None
    milliseconds = parse_iso8601(text)
    if milliseconds is not None:
        return milliseconds // 1000
    seconds = parse_http_date(text)
    if seconds is None:
        raise S3Error(ErrorCode.MALFORMED_XML)
    return seconds


def _logged(each: ObjectIdentifier, outcome: Removed | S3Error) -> ObjectAccess:
    if isinstance(outcome, S3Error):
        code = outcome.code
        return ObjectAccess(each.key, each.version_id or "", code.status, code.code)
    return ObjectAccess(each.key, each.version_id or "", 204)


def _encode_many(deleted: DeletedMany) -> S3Response:
    parts: list[str] = []
    for each, outcome in zip(deleted.asked.objects, deleted.outcomes, strict=True):
        key, version = escape(replace_forbidden_characters(each.key)), ""
        if each.version_id is not None:
            version = f"<VersionId>{escape(each.version_id)}</VersionId>"
        if isinstance(outcome, S3Error):
            parts.append(
                f"<Error><Key>{key}</Key>{version}<Code>{outcome.code.code}</Code>"
                f"<Message>{escape(outcome.message)}</Message></Error>"
            )
        elif not deleted.asked.quiet:
            marker = ""
            if outcome.marker:
                marker = (
                    "<DeleteMarker>true</DeleteMarker>"
                    f"<DeleteMarkerVersionId>{outcome.version}</DeleteMarkerVersionId>"
                )
            parts.append(f"<Deleted><Key>{key}</Key>{version}{marker}</Deleted>")
    response = xml_response("DeleteResult", parts)
    response.deletes = list(map(_logged, deleted.asked.objects, deleted.outcomes))
    return response


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="DeleteObject",
        match=RouteMatch("DELETE", ResourceKind.OBJECT),
        permission=_PERMISSION,
        decode=_decode_one,
        handle=_delete_one,
        encode=_encode_one,
    ),
    Operation(
        name="DeleteObjects",
        match=RouteMatch("POST", ResourceKind.BUCKET, query=("delete",)),
        permission=_PERMISSION,
        decode=_decode_many,
        handle=_delete_many,
        encode=_encode_many,
        document_limit_bytes=DELETE_DOCUMENT_LIMIT_BYTES,
    ),
)
