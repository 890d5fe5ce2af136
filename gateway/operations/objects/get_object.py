"""GetObject and HeadObject: conditions, ranges, parts and response overrides."""

import msgspec

from gateway.blobs.content.compressed import decompress_frame
from gateway.blobs.content.manifest import client_visible_parts
from gateway.blobs.errors import BlobDamaged, BlobUnavailable
from gateway.context import Context
from gateway.domain.conditions import ConditionOutcome, ReadConditions, evaluate_read
from gateway.metadata.entries import BucketEntry, ObjectEntry, etag_text
from gateway.metadata.errors import PreconditionFailed
from gateway.metadata.records import Checksum, ObjectRecord, PartRef
from gateway.operation import Operation, ResourceKind, RouteMatch, get_principal
from gateway.operations.objects.encryption import (
    RequestedEncryption,
    check_customer_key_for_read,
    data_key_for_read,
    encryption_headers,
    parse_encryption_headers,
)
from gateway.operations.objects.expiration import expiration_headers
from gateway.operations.objects.headers import (
    Headers,
    checksum_headers,
    not_modified_headers,
    object_response_headers,
    parse_part_number,
    parse_read_conditions,
    parse_version_parameter,
)
from gateway.operations.objects.lock_headers import lock_headers
from gateway.operations.objects.ranges import is_decoded_at_once, read_range
from gateway.operations.objects.versions import (
    VERSION_ID,
    FindObject,
    find_version,
    response_version_id,
    version_headers,
)
from gateway.s3.dialect import AWS_DIALECT, Dialect
from gateway.s3.errors import ErrorCode, S3Error, invalid_request
from gateway.s3.headers import ByteRange, if_range_matches, parse_range, response_overrides
from gateway.s3.message import Principal, ResponseStream, S3Request, S3Response
from placement.runtime.stages import next_stage, require_task

_ATTEMPTS_MAX = 3
"""Maximum attempts to read an object whose blob turns out to be replaced or unreadable."""
_NEVER_STREAMED_BYTES_MAX = 32 << 10
"""Bodies up to this size ignore `prefers_stream`, because streaming them would save no memory."""


class ReadObjectInput(msgspec.Struct, frozen=True, gc=False):
    """Input of GetObject and HeadObject."""

    bucket: str
    key: str
    principal: Principal
    conditions: ReadConditions | None
    range: ByteRange | None
    part_number: int | None
    overrides: dict[str, str] | None
    with_checksum: bool
    version: bytes | None = None
    encryption: RequestedEncryption | None = None
    prefers_stream: bool = False
    dialect: Dialect = AWS_DIALECT


class ResponseRange(msgspec.Struct, frozen=True, gc=False):
    """The byte range of an object that a response covers. A `partial` range gets status 206."""

    offset: int
    length: int
    partial: bool = False
    part: PartRef | None = None
    parts_count: int = 0


def _decode_request(request: S3Request) -> ReadObjectInput:
    assert request.bucket is not None
    assert request.key is not None
    query, headers = request.query, request.headers
    overrides: dict[str, str] | None = None
    part_number: int | None = None
    version: bytes | None = None
    if query:
        version = parse_version_parameter(request)
        overrides = response_overrides(query) or None
        if "partNumber" in query and "range" in headers:
            raise invalid_request("Cannot specify both Range header and partNumber query parameter")
        if "partNumber" in query:
            part_number = parse_part_number(query["partNumber"])
    text = headers.get("range")
    byte_range = None if text is None else parse_range(text, headers.get("if-range", ""))
    return ReadObjectInput(
        request.bucket,
        request.key,
        get_principal(request),
        parse_read_conditions(headers),
        byte_range,
        part_number,
        overrides,
        headers.get("x-amz-checksum-mode", "").upper() == "ENABLED",
        version,
        parse_encryption_headers(request),
        request.prefers_stream,
        request.dialect,
    )


async def head_object(
    context: Context, request: S3Request, find: FindObject = find_version
) -> S3Response:
    params = _decode_request(request)
    await next_stage()
    entry, current = await find(
        context, params.bucket, params.key, params.principal, params.version
    )
    await next_stage()
    record = current.record
    if record.encryption or params.encryption is not None:
        check_customer_key_for_read(context, record.encryption, params.encryption)
    if _is_not_modified(context, params, record):
        return _not_modified_response(params, entry, record)
    if params.part_number is None:
        window = _resolve_byte_range(params, record)
    else:
        window = await _resolve_part(context, params.part_number, record)
    headers = _build_response_headers(params, entry, current, window)
    return S3Response(206 if window.partial else 200, headers, b"", content_length=window.length)


async def get_object(
    context: Context, request: S3Request, find: FindObject = find_version
) -> S3Response:
    params = _decode_request(request)
    await next_stage()
    unreadable: ObjectEntry | None = None
    for _ in range(_ATTEMPTS_MAX):
        entry, current = await find(
            context, params.bucket, params.key, params.principal, params.version
        )
        await next_stage()
        record = current.record
        data_key: bytes | None = None
        if record.encryption or params.encryption is not None:
            await require_task()
            data_key = await data_key_for_read(context, record.encryption, params.encryption)
        if _is_not_modified(context, params, record):
            return _not_modified_response(params, entry, record)
        try:
            if params.part_number is None:
                window = _resolve_byte_range(params, record)
            else:
                window = await _resolve_part(context, params.part_number, record)
            body = await _read_body(context, params, record, window, data_key)
            await next_stage()
            headers = _build_response_headers(params, entry, current, window)
            return S3Response(206 if window.partial else 200, headers, body)
        except BlobDamaged:
            # The object may have been replaced or deleted while its shards were being read.
            if unreadable is not None and unreadable.record.group == current.record.group:
                raise
            unreadable = current
    raise BlobUnavailable("the object is being replaced faster than it can be read")


def _is_not_modified(context: Context, params: ReadObjectInput, record: ObjectRecord) -> bool:
    """Evaluate the read's conditions and return whether to send 304. Raises PreconditionFailed."""
    if params.conditions is None:
        return False
    conditions = params.conditions.without_future_date(context.clock.now_ms())
    outcome = evaluate_read(conditions, etag=etag_text(record), modified_ms=record.modified_ms)
    if outcome.outcome is ConditionOutcome.FAILED:
        raise PreconditionFailed(outcome.header)
    return outcome.outcome is ConditionOutcome.NOT_MODIFIED


def _resolve_byte_range(params: ReadObjectInput, record: ObjectRecord) -> ResponseRange:
    """Return the byte range for a request without a part number. Raises InvalidRange."""
    byte_range = params.range
    if byte_range is None or (
        byte_range.if_range
        and not if_range_matches(
            byte_range.if_range, etag=etag_text(record), modified_ms=record.modified_ms
        )
    ):
        return ResponseRange(0, record.size_bytes)
    offset, length = byte_range.resolve(record.size_bytes)
    return ResponseRange(offset, length, partial=length > 0)


async def _resolve_part(context: Context, number: int, record: ObjectRecord) -> ResponseRange:
    """Return the byte range of a part. Raises InvalidPartNumber.

    A part number is a position in the object, because clients read parts 1 to x-amz-mp-parts-count
    even if the uploaded part numbers have gaps.
    """
    await require_task()
    size = record.size_bytes
    parts = await client_visible_parts(record, context.objects)
    if not parts:
        if number == 1:
            return ResponseRange(0, size, partial=size > 0)
        raise _no_such_part(number, 1)
    if number > len(parts):
        raise _no_such_part(number, len(parts))
    offset = sum(part.size_bytes for part in parts[: number - 1])
    part = parts[number - 1]
    return ResponseRange(offset, part.size_bytes, part.size_bytes > 0, part, len(parts))


def _no_such_part(number: int, count: int) -> S3Error:
    return S3Error(
        ErrorCode.INVALID_PART_NUMBER,
        details={"ActualPartCount": str(count), "PartNumberRequested": str(number)},
    )


async def _read_body(
    context: Context,
    params: ReadObjectInput,
    record: ObjectRecord,
    window: ResponseRange,
    data_key: bytes | None,
) -> bytes | ResponseStream:
    """Read a range as bytes if available at once, or as a stream with a verified first chunk."""
    is_streamed = params.prefers_stream and window.length > _NEVER_STREAMED_BYTES_MAX
    # This path reads the layout fields itself, because `content_of` would add 1 % to a small GET.
    if (
        data_key is None
        and record.data is not None
        and not is_streamed
        and (
            record.compression is None or is_decoded_at_once(record.size_bytes, record.compression)
        )
    ):
        whole = context.objects.try_read_sync(record.data)
        if whole is None:
            whole = await context.objects.read_small(record.data)
        if whole is not None:
            if record.compression is not None:
                whole = decompress_frame(whole, record.size_bytes)
            return whole[window.offset : window.offset + window.length] if window.partial else whole
    await require_task()
    return await read_range(context, record, data_key, window.offset, window.length)


def _build_response_headers(
    params: ReadObjectInput, entry: BucketEntry, current: ObjectEntry, window: ResponseRange
) -> Headers:
    record = current.record
    headers = object_response_headers(record, params.overrides, params.dialect)
    if window.partial:
        last = window.offset + window.length - 1
        headers.append(("Content-Range", f"bytes {window.offset}-{last}/{record.size_bytes}"))
    if entry.record.versioning:
        headers.append((VERSION_ID, response_version_id(entry, record)))
        headers += lock_headers(record)
    if record.encryption:
        headers += encryption_headers(record.encryption)
    # The expiration applies only to reads of the current object without a version ID.
    if (
        entry.lifecycle
        and params.version is None
        and current.record_key == entry.object_key(current.key)
    ):
        headers += expiration_headers(entry, current.key, record)
    if record.replication:
        headers.append(("x-amz-replication-status", record.replication))
    if record.tags:
        headers.append(("x-amz-tagging-count", str(len(record.tags))))
    if window.parts_count:
        headers.append(("x-amz-mp-parts-count", str(window.parts_count)))
    if params.with_checksum and record.checksum is not None:
        headers += checksum_headers(_range_checksum(record.checksum, window, record.size_bytes))
    return headers


def _range_checksum(checksum: Checksum, window: ResponseRange, size_bytes: int) -> Checksum | None:
    """Return the checksum for a response: the object's, the part's, or None for other ranges."""
    if window.part is not None:
        if not window.part.checksum:
            return None
        return Checksum(
            algorithm=checksum.algorithm, type=checksum.type, value=window.part.checksum
        )
    return checksum if window.length == size_bytes else None


def _not_modified_response(
    params: ReadObjectInput, entry: BucketEntry, record: ObjectRecord
) -> S3Response:
    headers = not_modified_headers(record, params.overrides)
    return S3Response(304, headers + version_headers(response_version_id(entry, record)))


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="GetObject",
        match=RouteMatch("GET", ResourceKind.OBJECT),
        permission="s3:GetObject",
        handle=get_object,
        is_object_read=True,
    ),
    Operation(
        name="HeadObject",
        match=RouteMatch("HEAD", ResourceKind.OBJECT),
        permission="s3:GetObject",
        handle=head_object,
        is_object_read=True,
    ),
)
