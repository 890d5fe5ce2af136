"""GetObject and HeadObject: conditions, ranges, parts and response overrides."""

import msgspec

from gateway.context import Context
from gateway.domain.conditions import ReadConditions, Verdict, judge_read
from gateway.metadata.entries import BucketEntry, ObjectEntry, etag_text
from gateway.metadata.errors import NoSuchKey, PreconditionFailed
from gateway.metadata.records import BlobRef, Checksum, ObjectRecord, PartRef
from gateway.metadata.unreadable import demand_readable
from gateway.objects.errors import BlobDamaged, BlobOutOfReach
from gateway.objects.manifest import shown_parts
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch, get_principal
from gateway.operations.objects.encryption import (
    EncryptionAsked,
    demand_key_to_read,
    encryption_asked,
    encryption_headers,
    key_to_read,
)
from gateway.operations.objects.expiration import expiration_headers, expiration_of
from gateway.operations.objects.headers import (
    Headers,
    checksum_headers,
    describing_headers,
    not_modified_headers,
    read_conditions,
    read_part_number,
    version_argument,
)
from gateway.operations.objects.lock_headers import lock_headers
from gateway.operations.objects.ranges import read_range
from gateway.operations.objects.versions import (
    VERSION_ID,
    find_version,
    shown_version,
    version_headers,
)
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.headers import ByteRange, parse_range, range_applies, response_overrides
from gateway.s3.message import Principal, ResponseStream, S3Request, S3Response

_READS_MAX = 3
"""Maximum attempts to read an object whose blob turns out to be replaced or unreadable."""


class Read(msgspec.Struct, frozen=True, gc=False):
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
    encryption: EncryptionAsked | None = None


class Window(msgspec.Struct, frozen=True, gc=False):
    """The byte range of an object that a response covers. A `partial` range gets status 206."""

    offset: int
    length: int
    partial: bool = False
    part: PartRef | None = None
    parts_count: int = 0


class Found(msgspec.Struct, frozen=True, gc=False):
    """Result of GetObject and HeadObject.

    `window` is None for 304 Not Modified. `version` is the version ID, or "" in an unversioned
    bucket. `expiration` is the x-amz-expiration value.
    """

    record: ObjectRecord
    asked: Read
    window: Window | None
    version: str
    body: bytes | ResponseStream = b""
    expiration: str = ""


def _decode(request: S3Request) -> Read:
    assert request.bucket is not None
    assert request.key is not None
    query, headers = request.query, request.headers
    overrides: dict[str, str] | None = None
    part_number: int | None = None
    version: bytes | None = None
    if query:
        version = version_argument(request)
        overrides = response_overrides(query) or None
        if "partNumber" in query and "range" in headers:
            raise S3Error(
                ErrorCode.INVALID_REQUEST,
                "Cannot specify both Range header and partNumber query parameter",
            )
        if "partNumber" in query:
            part_number = read_part_number(query["partNumber"])
    text = headers.get("range")
    byte_range = None if text is None else parse_range(text, headers.get("if-range", ""))
    return Read(
        request.bucket,
        request.key,
        get_principal(request),
        read_conditions(headers),
        byte_range,
        part_number,
        overrides,
        headers.get("x-amz-checksum-mode", "").upper() == "ENABLED",
        version,
        encryption_asked(request),
    )


def _head_now(context: Context, asked: Read) -> Found | None:
    found = _current_now(context, asked)
    if found is None:
        return None
    entry, current = found
    record = current.record
    if record.encryption or asked.encryption is not None:
        demand_key_to_read(context, record.encryption, asked.encryption)
    version = shown_version(entry, record)
    if _not_modified(context, asked, record):
        return Found(record, asked, None, version)
    expiration = _expiration(entry, current, asked) if entry.lifecycle else ""
    return Found(record, asked, _window_of_bytes(asked, record), version, b"", expiration)


async def _head(context: Context, asked: Read) -> Found:
    entry, current = await _current(context, asked)
    record, version = current.record, shown_version(entry, current.record)
    if record.encryption or asked.encryption is not None:
        demand_key_to_read(context, record.encryption, asked.encryption)
    if _not_modified(context, asked, record):
        return Found(record, asked, None, version)
    window = await _window(context, asked, record)
    expiration = _expiration(entry, current, asked) if entry.lifecycle else ""
    return Found(record, asked, window, version, expiration=expiration)


def _get_now(context: Context, asked: Read) -> Found | None:
    """Serve GetObject synchronously for an unencrypted single-blob object.

    Return None for other objects, or if reading the metadata or shards would have to wait.
    """
    found = None if asked.encryption is not None else _current_now(context, asked)
    if found is None:
        return None
    entry, current = found
    record = current.record
    if record.data is None or record.encryption:
        return None
    version = shown_version(entry, record)
    if _not_modified(context, asked, record):
        return Found(record, asked, None, version)
    window = _window_of_bytes(asked, record)
    body = _body_now(context, record.data, window)
    if body is None:
        return None
    expiration = _expiration(entry, current, asked) if entry.lifecycle else ""
    return Found(record, asked, window, version, body, expiration)


async def _get(context: Context, asked: Read) -> Found:
    unreadable: ObjectEntry | None = None
    for _ in range(_READS_MAX):
        entry, current = await _current(context, asked)
        record, version = current.record, shown_version(entry, current.record)
        data_key: bytes | None = None
        if record.encryption or asked.encryption is not None:
            data_key = await key_to_read(context, record.encryption, asked.encryption)
        if _not_modified(context, asked, record):
            return Found(record, asked, None, version)
        try:
            window = await _window(context, asked, record)
            body = await _body(context, record, window, data_key)
            expiration = _expiration(entry, current, asked) if entry.lifecycle else ""
            return Found(record, asked, window, version, body, expiration)
        except BlobDamaged:
            # The object may have been replaced or deleted while its shards were being read.
            if unreadable is not None and unreadable.record.group == current.record.group:
                raise
            unreadable = current
    raise BlobOutOfReach("the object is being replaced faster than it can be read")


def _current_now(context: Context, asked: Read) -> tuple[BucketEntry, ObjectEntry] | None:
    """Look up the current version synchronously. Raises NoSuchKey.

    Return None if the lookup would have to wait, or if the request specifies a version or part.
    """
    if asked.version is not None or asked.part_number is not None:
        return None
    found = context.metadata.lookup_now(asked.bucket, asked.key, asked.principal)
    if found is None:
        return None
    entry, current = found
    if current is None:
        if entry.record.versioning:
            return None
        raise NoSuchKey(asked.key.encode())
    demand_readable(current)
    return entry, current


async def _current(context: Context, asked: Read) -> tuple[BucketEntry, ObjectEntry]:
    return await find_version(context, asked.bucket, asked.key, asked.principal, asked.version)


def _expiration(entry: BucketEntry, found: ObjectEntry, asked: Read) -> str:
    """Return the x-amz-expiration value, which applies only to reads without a version ID."""
    key = found.key
    if asked.version is not None or found.record_key != entry.object_key(key):
        return ""
    return expiration_of(entry, key, found.record)


def _not_modified(context: Context, asked: Read, record: ObjectRecord) -> bool:
    """Evaluate the read's conditions and return whether to send 304. Raises PreconditionFailed."""
    if asked.conditions is None:
        return False
    conditions = asked.conditions.at(context.clock.now_ms())
    judgement = judge_read(conditions, etag=etag_text(record), modified_ms=record.modified_ms)
    if judgement.verdict is Verdict.FAILED:
        raise PreconditionFailed(judgement.header)
    return judgement.verdict is Verdict.NOT_MODIFIED


def _window_of_bytes(asked: Read, record: ObjectRecord) -> Window:
    """Return the byte range for a request without a part number. Raises InvalidRange."""
    wanted = asked.range
    if wanted is None or (
        wanted.if_range
        and not range_applies(
            wanted.if_range, etag=etag_text(record), modified_ms=record.modified_ms
        )
    ):
        return Window(0, record.size_bytes)
    offset, length = wanted.resolve(record.size_bytes)
    return Window(offset, length, partial=length > 0)


async def _window(context: Context, asked: Read, record: ObjectRecord) -> Window:
    """Return the byte range for a read. Raises InvalidRange or InvalidPartNumber.

    A part number is a position in the object, because clients read parts 1 to x-amz-mp-parts-count
    even if the uploaded part numbers have gaps.
    """
    if asked.part_number is None:
        return _window_of_bytes(asked, record)
    size = record.size_bytes
    parts = await shown_parts(record, context.objects)
    if not parts:
        if asked.part_number == 1:
            return Window(0, size, partial=size > 0)
        raise _no_such_part(asked.part_number, 1)
    if asked.part_number > len(parts):
        raise _no_such_part(asked.part_number, len(parts))
    offset = sum(part.size_bytes for part in parts[: asked.part_number - 1])
    part = parts[asked.part_number - 1]
    return Window(offset, part.size_bytes, part.size_bytes > 0, part, len(parts))


def _no_such_part(number: int, count: int) -> S3Error:
    return S3Error(
        ErrorCode.INVALID_PART_NUMBER,
        details={"ActualPartCount": str(count), "PartNumberRequested": str(number)},
    )


async def _body(
    context: Context, record: ObjectRecord, window: Window, data_key: bytes | None
) -> bytes | ResponseStream:
    """Read a range as bytes if available immediately, or as a stream whose start is verified."""
    if data_key is not None:
        return await read_range(context, record, data_key, window.offset, window.length)
    if record.data is not None:
        whole = context.objects.read_now(record.data)
        if whole is None:
            whole = await context.objects.read_small(record.data)
        if whole is not None:
            return _within(whole, window)
    return await read_range(context, record, None, window.offset, window.length)


def _body_now(context: Context, data: BlobRef, window: Window) -> bytes | None:
    """Return the range's bytes if they can be read without waiting, otherwise None."""
    whole = context.objects.read_now(data)
    return None if whole is None else _within(whole, window)


def _within(whole: bytes, window: Window) -> bytes:
    return whole[window.offset : window.offset + window.length] if window.partial else whole


def _headers(found: Found, window: Window) -> Headers:
    record, asked = found.record, found.asked
    headers = describing_headers(record, asked.overrides)
    if window.partial:
        last = window.offset + window.length - 1
        headers.append(("Content-Range", f"bytes {window.offset}-{last}/{record.size_bytes}"))
    if found.version:
        headers.append((VERSION_ID, found.version))
        headers += lock_headers(record)
    if record.encryption:
        headers += encryption_headers(record.encryption)
    if found.expiration:
        headers += expiration_headers(found.expiration)
    if record.replication:
        headers.append(("x-amz-replication-status", record.replication))
    if record.tags:
        headers.append(("x-amz-tagging-count", str(len(record.tags))))
    if window.parts_count:
        headers.append(("x-amz-mp-parts-count", str(window.parts_count)))
    if asked.with_checksum and record.checksum is not None:
        headers += checksum_headers(_checksum_of(record.checksum, window, record.size_bytes))
    return headers


def _checksum_of(checksum: Checksum, window: Window, size_bytes: int) -> Checksum | None:
    """Return the checksum for a response: the object's, the part's, or None for other ranges."""
    if window.part is not None:
        if not window.part.checksum:
            return None
        return Checksum(
            algorithm=checksum.algorithm, type=checksum.type, value=window.part.checksum
        )
    return checksum if window.length == size_bytes else None


def _not_modified_response(found: Found) -> S3Response:
    headers = not_modified_headers(found.record, found.asked.overrides)
    return S3Response(304, headers + version_headers(found.version))


def _encode_get(found: Found) -> S3Response:
    window = found.window
    if window is None:
        return _not_modified_response(found)
    status = 206 if window.partial else 200
    return S3Response(status, _headers(found, window), found.body)


def _encode_head(found: Found) -> S3Response:
    window = found.window
    if window is None:
        return _not_modified_response(found)
    status = 206 if window.partial else 200
    return S3Response(status, _headers(found, window), b"", content_length=window.length)


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="GetObject",
        match=RouteMatch("GET", ResourceKind.OBJECT),
        permission="s3:GetObject",
        decode=_decode,
        handle=_get,
        handle_now=_get_now,
        encode=_encode_get,
    ),
    Operation(
        name="HeadObject",
        match=RouteMatch("HEAD", ResourceKind.OBJECT),
        permission="s3:GetObject",
        decode=_decode,
        handle=_head,
        handle_now=_head_now,
        encode=_encode_head,
    ),
)
