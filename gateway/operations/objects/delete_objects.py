"""DeleteObject and DeleteObjects."""

import asyncio
from collections.abc import Mapping, Sequence
from itertools import groupby

import msgspec

from gateway.access.authorization import get_authorizer, is_action_allowed
from gateway.context import Context
from gateway.domain.conditions import DeleteConditions
from gateway.domain.imports import IMPORT_HEADER
from gateway.domain.notifications import EventCause
from gateway.domain.versions import VersionIdKind, classify_version_id, format_version_id
from gateway.metadata.entries import BucketEntry, CommittedDelete, ObjectEntry
from gateway.metadata.errors import MetadataError
from gateway.metadata.objects.commits import DeleteRequest
from gateway.metadata.objects.folders import has_other_records
from gateway.metadata.objects.version_deletes import VersionDelete
from gateway.metadata.record_authorization import check_object_access
from gateway.operation import (
    Operation,
    ResourceKind,
    RouteMatch,
    build_event_cause,
    get_principal,
)
from gateway.operations.bucket_settings import find_bucket
from gateway.operations.error_map import to_s3_error
from gateway.operations.leading_slashes import find_shortened_keys
from gateway.operations.objects.headers import parse_version_id, parse_version_parameter
from gateway.operations.objects.lock_headers import bypasses_governance
from gateway.operations.objects.versions import DELETE_MARKER, version_headers
from gateway.s3.addressing import check_key_length
from gateway.s3.documents.requests import (
    DELETE_DOCUMENT_LIMIT_BYTES,
    DeleteDocument,
    ObjectIdentifier,
    parse_delete_objects_body,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument, not_implemented_header
from gateway.s3.headers import parse_digits, parse_etags, parse_http_date, parse_iso8601
from gateway.s3.message import ObjectAccessLogRecord, Principal, S3Request, S3Response
from gateway.s3.payload import Payload
from gateway.s3.unrepresentable import replace_forbidden_characters
from gateway.s3.unsupported_headers import FORCE_DELETE_HEADER
from gateway.s3.xml import escape, xml_response
from placement.errors import PlacementError

REMOVED_EVENT = "ObjectRemoved"
_PERMISSION = "s3:DeleteObject"
_BYPASS_PERMISSION = "s3:BypassGovernanceRetention"
_REPLICA_ACTIONS = (_PERMISSION, "s3:ReplicateDelete")
_CONCURRENT_DELETES = 32
_IF_MATCH_SIZE_HEADER = "x-amz-if-match-size"
_IF_MATCH_MODIFIED_HEADER = "x-amz-if-match-last-modified-time"
_LookupsByKey = dict[str, tuple[BucketEntry, ObjectEntry | None]]
"""The bucket and the current object of each key that a DeleteObjects request has looked up."""


class DeleteItem(msgspec.Struct, frozen=True):
    """One key or version to delete.

    `version` is None if unspecified and b"" for the null version. `bypass` is true if the request
    bypasses governance retention.
    """

    key: str
    version: bytes | None
    conditions: DeleteConditions | None
    bypass: bool


class DeleteItemResult(msgspec.Struct, frozen=True):
    """The result of deleting one key or version.

    `version` is the requested version ID or that of the new delete marker, or "" if there is none.
    `marker` is true if a delete marker was created or removed. `existed` is true if an existing
    version was removed.
    """

    version: str = ""
    marker: bool = False
    existed: bool = False


async def _handle_delete_object(context: Context, request: S3Request) -> S3Response:
    assert request.bucket is not None
    assert request.key is not None
    item = DeleteItem(
        request.key,
        parse_version_parameter(request) if request.query else None,
        _parse_conditions(request.headers),
        bypasses_governance(request.headers),
    )
    cause = build_event_cause(request, REMOVED_EVENT)
    if request.headers.get(FORCE_DELETE_HEADER, "").lower() not in ("", "false"):
        await _reject_wider_delete(context, request.bucket, get_principal(request), item)
    result = await _delete_object(context, request.bucket, get_principal(request), item, cause)
    headers = version_headers(result.version)
    if result.marker:
        headers.append((DELETE_MARKER, "true"))
    return S3Response(204, headers)


async def _reject_wider_delete(
    context: Context, bucket: str, principal: Principal, item: DeleteItem
) -> None:
    """Raise NotImplemented unless a forced delete has the same result as an ordinary one.

    In MinIO, it removes every version of the key and the folder of that name, and leaves no marker.
    """
    metadata = context.metadata
    entry, _ = await metadata.lookup(bucket, item.key, principal)
    deleted = entry.object_key(item.key)
    if entry.record.versioning:
        if item.version is None:
            raise not_implemented_header(FORCE_DELETE_HEADER, operation="DeleteObject")
        _, version = await metadata.versions.lookup(bucket, item.key, principal, item.version)
        deleted = b"" if version is None else version.record_key
    elif item.version:  # only the null version can exist
        deleted = b""
    if await has_other_records(metadata.metastore, entry, item.key, deleted):
        raise not_implemented_header(FORCE_DELETE_HEADER, operation="DeleteObject")


def _parse_conditions(headers: Mapping[str, str]) -> DeleteConditions | None:
    match = headers.get("if-match")
    size, modified = headers.get(_IF_MATCH_SIZE_HEADER), headers.get(_IF_MATCH_MODIFIED_HEADER)
    if match is None and size is None and modified is None:
        return None
    size_bytes = None if size is None else parse_digits(size, 19)
    if size is not None and size_bytes is None:
        raise invalid_argument(_IF_MATCH_SIZE_HEADER, size, "The size is not a number of bytes.")
    seconds = None if modified is None else parse_http_date(modified)
    if modified is not None and seconds is None:
        raise invalid_argument(_IF_MATCH_MODIFIED_HEADER, modified, "The time is not an HTTP date.")
    return DeleteConditions(
        if_match=None if match is None else parse_etags(match),
        if_match_size_bytes=size_bytes,
        if_match_last_modified=seconds,
    )


async def _delete_object(
    context: Context, bucket: str, principal: Principal, item: DeleteItem, cause: EventCause
) -> DeleteItemResult:
    entry, current = await context.metadata.lookup(bucket, item.key, principal)
    if item.version is not None:
        _authorize_governance_bypass(entry, principal, item)
        result = await _delete_version(context, entry, item, current, cause._replace(replica=None))
        if cause.replica is None or result.existed or not entry.record.versioning:
            return result
        # MinIO sends the same request to create a delete marker as to remove one.
        if not all(
            is_action_allowed(principal, entry, each, item.key) for each in _REPLICA_ACTIONS
        ):
            raise S3Error(ErrorCode.ACCESS_DENIED)
    deleted = await context.metadata.commits.delete(
        entry, entry.object_key(item.key), previous=current, conditions=item.conditions, cause=cause
    )
    return _result_of_delete(deleted)


def _result_of_delete(deleted: CommittedDelete) -> DeleteItemResult:
    if deleted.marker is None:
        return DeleteItemResult()
    return DeleteItemResult(format_version_id(deleted.marker.public_version_id), marker=True)


def _result_of_version_delete(version_id: bytes, deleted: ObjectEntry | None) -> DeleteItemResult:
    text = format_version_id(version_id)
    if deleted is None:
        return DeleteItemResult(text)
    return DeleteItemResult(text, marker=deleted.record.delete_marker, existed=True)


async def _delete_version(
    context: Context,
    entry: BucketEntry,
    item: DeleteItem,
    current: ObjectEntry | None,
    cause: EventCause,
) -> DeleteItemResult:
    """Delete one version, succeeding if it does not exist.

    `current` is used only in buckets that have never had versioning.
    """
    assert item.version is not None
    deleted = None
    if entry.record.versioning:
        deleted = await context.metadata.versions.delete_version(
            entry,
            item.key,
            item.version,
            conditions=item.conditions,
            bypass_governance=item.bypass,
            cause=cause,
        )
    elif not item.version and current is not None:  # only the null version can exist
        await context.metadata.commits.delete(
            entry, current.record_key, previous=current, conditions=item.conditions, cause=cause
        )
    return _result_of_version_delete(item.version, deleted)


async def _handle_delete_objects(context: Context, request: S3Request) -> S3Response:
    assert isinstance(request.body, Payload)
    if not request.body.has_md5_or_checksum:
        raise S3Error(
            ErrorCode.INVALID_REQUEST,
            "Missing required header for this request: Content-MD5 OR x-amz-checksum-*",
        )
    if IMPORT_HEADER in request.headers:
        raise not_implemented_header(IMPORT_HEADER)
    document = parse_delete_objects_body(request.document)
    principal, cause = get_principal(request), build_event_cause(request, REMOVED_EVENT)
    bypass = bypasses_governance(request.headers)

    entry = await find_bucket(context, request)
    outcomes: list[DeleteItemResult | S3Error] = [DeleteItemResult()] * len(document.objects)
    items: list[tuple[int, DeleteItem]] = []
    lookups: _LookupsByKey = {}
    sent = (each.key for each in document.objects) if request.dialect.drops_leading_slashes else ()
    shortened = await find_shortened_keys(context, entry.name, sent)
    for position, each in enumerate(document.objects):
        try:
            item = _parse_item(each, bypass=bypass)
            if item.key in shortened:
                item = msgspec.structs.replace(item, key=shortened[item.key])
            await _authorize_item(context, entry, principal, item, each.etag, lookups)
            items.append((position, item))
        except S3Error as error:
            outcomes[position] = error
    if entry.record.versioning:
        await _delete_versioned(context, entry, items, outcomes, cause)
    else:
        await _delete_unversioned(context, entry, items, outcomes, cause)
    return _encode_delete_objects(document, outcomes)


async def _authorize_item(
    context: Context,
    entry: BucketEntry,
    principal: Principal,
    item: DeleteItem,
    etag: str | None,
    lookups: _LookupsByKey,
) -> None:
    """Raise AccessDenied unless the caller may delete this key of a DeleteObjects request."""
    authorizer = get_authorizer(principal)
    if authorizer is None:
        return
    version_id = None if item.version is None else format_version_id(item.version)
    # Look up the object, because the ACL check depends on its owner.
    caller = authorizer.for_key(item.key, _PERMISSION, version_id, if_match=etag)
    if item.key in lookups:
        check_object_access(*lookups[item.key], caller)
    else:
        lookups[item.key] = await context.metadata.lookup(entry.name, item.key, caller)
    _authorize_governance_bypass(entry, principal, item)


def _authorize_governance_bypass(
    entry: BucketEntry, principal: Principal, item: DeleteItem
) -> None:
    """Raise AccessDenied if the delete bypasses governance retention without permission."""
    if item.bypass and not is_action_allowed(principal, entry, _BYPASS_PERMISSION, item.key):
        raise S3Error(ErrorCode.ACCESS_DENIED)


async def _delete_unversioned(
    context: Context,
    entry: BucketEntry,
    items: Sequence[tuple[int, DeleteItem]],
    outcomes: list[DeleteItemResult | S3Error],
    cause: EventCause,
) -> None:
    """Delete keys from an unversioned bucket, a hundred per transaction."""
    # No version but the null version exists, so deleting any other succeeds trivially.
    present = [(position, each) for position, each in items if not each.version]
    deletions = [DeleteRequest(entry.object_key(each.key), each.conditions) for _, each in present]
    results: Sequence[MetadataError | None] = ()
    if deletions:
        results = await context.metadata.commits.delete_many(entry, deletions, cause)
    for (position, _), result in zip(present, results, strict=True):
        if result is not None:
            outcomes[position] = _item_error(result)


async def _delete_versioned(
    context: Context,
    entry: BucketEntry,
    items: Sequence[tuple[int, DeleteItem]],
    outcomes: list[DeleteItemResult | S3Error],
    cause: EventCause,
) -> None:
    """Delete from a versioned bucket, several keys at a time, keeping each key's items in order."""
    by_key: dict[str, list[tuple[int, DeleteItem]]] = {}
    for position, each in items:
        by_key.setdefault(each.key, []).append((position, each))
    keys = list(by_key.values())

    async def work() -> None:
        while keys:
            positions, of_key = zip(*keys.pop(), strict=True)
            results = await _delete_items_of_key(context, entry, of_key, cause)
            for position, result in zip(positions, results, strict=True):
                outcomes[position] = result

    async with asyncio.TaskGroup() as group:
        for _ in range(min(len(keys), _CONCURRENT_DELETES)):
            group.create_task(work())


async def _delete_items_of_key(
    context: Context, entry: BucketEntry, items: Sequence[DeleteItem], cause: EventCause
) -> list[DeleteItemResult | S3Error]:
    """Run the requested deletes of one key in order, batching consecutive version deletes."""
    outcomes: list[DeleteItemResult | S3Error] = []
    for adds_markers, run in groupby(items, key=lambda item: item.version is None):
        if adds_markers:
            outcomes += [await _add_delete_marker(context, entry, item, cause) for item in run]
            continue
        deletes = [VersionDelete(item.version or b"", item.conditions, item.bypass) for item in run]
        results = await context.metadata.version_deletes.delete(entry, items[0].key, deletes, cause)
        for each, result in zip(deletes, results, strict=True):
            if isinstance(result, Exception):
                outcomes.append(_item_error(result))
            else:
                outcomes.append(_result_of_version_delete(each.version_id, result))
    return outcomes


async def _add_delete_marker(
    context: Context, entry: BucketEntry, item: DeleteItem, cause: EventCause
) -> DeleteItemResult | S3Error:
    try:
        return _result_of_delete(
            await context.metadata.commits.delete(
                entry,
                entry.object_key(item.key),
                previous=None,
                conditions=item.conditions,
                cause=cause,
            )
        )
    except (MetadataError, PlacementError) as error:
        return _item_error(error)


def _item_error(error: MetadataError | PlacementError) -> S3Error:
    return to_s3_error(error) or S3Error(ErrorCode.INTERNAL_ERROR)


def _parse_item(identifier: ObjectIdentifier, *, bypass: bool) -> DeleteItem:
    check_key_length(identifier.key)
    if classify_version_id(identifier.version_id) is VersionIdKind.MALFORMED:
        raise S3Error(ErrorCode.NO_SUCH_VERSION)
    version = parse_version_id(identifier.version_id)
    if identifier.etag is None and identifier.size is None and identifier.last_modified is None:
        return DeleteItem(identifier.key, version, None, bypass)
    conditions = DeleteConditions(
        if_match=None if identifier.etag is None else parse_etags(identifier.etag),
        if_match_size_bytes=_parse_size(identifier.size),
        if_match_last_modified=_parse_time(identifier.last_modified),
    )
    return DeleteItem(identifier.key, version, conditions, bypass)


def _parse_size(text: str | None) -> int | None:
    if text is None:
        return None
    size_bytes = parse_digits(text.strip(), 19)
    if size_bytes is None:
        raise S3Error(ErrorCode.MALFORMED_XML)
    return size_bytes


def _parse_time(text: str | None) -> int | None:
    if text is None:
        return None
    milliseconds = parse_iso8601(text)
    if milliseconds is not None:
        return milliseconds // 1000
    seconds = parse_http_date(text)
    if seconds is None:
        raise S3Error(ErrorCode.MALFORMED_XML)
    return seconds


def _access_log_record(
    each: ObjectIdentifier, outcome: DeleteItemResult | S3Error
) -> ObjectAccessLogRecord:
    if isinstance(outcome, S3Error):
        code = outcome.code
        return ObjectAccessLogRecord(each.key, each.version_id or "", code.status, code.code)
    return ObjectAccessLogRecord(each.key, each.version_id or "", 204)


def _encode_delete_objects(
    document: DeleteDocument, outcomes: Sequence[DeleteItemResult | S3Error]
) -> S3Response:
    parts: list[str] = []
    for each, outcome in zip(document.objects, outcomes, strict=True):
        key, version = escape(replace_forbidden_characters(each.key)), ""
        if each.version_id is not None:
            version = f"<VersionId>{escape(each.version_id)}</VersionId>"
        if isinstance(outcome, S3Error):
            parts.append(
                f"<Error><Key>{key}</Key>{version}<Code>{outcome.code.code}</Code>"
                f"<Message>{escape(outcome.message)}</Message></Error>"
            )
        elif not document.quiet:
            marker = ""
            if outcome.marker:
                marker = (
                    "<DeleteMarker>true</DeleteMarker>"
                    f"<DeleteMarkerVersionId>{outcome.version}</DeleteMarkerVersionId>"
                )
            parts.append(f"<Deleted><Key>{key}</Key>{version}{marker}</Deleted>")
    response = xml_response("DeleteResult", parts)
    response.deletes = list(map(_access_log_record, document.objects, outcomes, strict=True))
    return response


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="DeleteObject",
        match=RouteMatch("DELETE", ResourceKind.OBJECT),
        permission=_PERMISSION,
        handle=_handle_delete_object,
    ),
    Operation(
        name="DeleteObjects",
        match=RouteMatch("POST", ResourceKind.BUCKET, query=("delete",)),
        permission=_PERMISSION,
        handle=_handle_delete_objects,
        document_limit_bytes=DELETE_DOCUMENT_LIMIT_BYTES,
    ),
)
