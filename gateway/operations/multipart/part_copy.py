"""UploadPartCopy: reads a range of an object and stores it as a part."""

from dataclasses import dataclass
from typing import NamedTuple

from gateway.context import Context
from gateway.domain.multipart import PART_SIZE_BYTES_MAX
from gateway.metadata.entries import ObjectEntry
from gateway.objects.bodies import StreamBody
from gateway.objects.errors import BlobDamaged
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.keepalive_responses import Announce, Headers, encode_in_time, in_time
from gateway.operations.multipart.parts import (
    NewPart,
    UploadNamed,
    algorithm_of,
    find_open,
    key_for_part,
    shown_checksum,
    store_part,
    upload_named,
)
from gateway.operations.objects.copy_object import (
    COPY_SOURCE,
    SOURCE_VERSION,
    CopySource,
    copy_source,
    find_source,
)
from gateway.operations.objects.encryption import (
    EncryptionAsked,
    encryption_asked,
    encryption_headers,
    source_key,
)
from gateway.operations.objects.headers import read_part_number
from gateway.operations.objects.ranges import stream_range
from gateway.operations.objects.versions import made_version
from gateway.s3.checksums import Digests, encode_base64
from gateway.s3.errors import UNEXPECTED_BODY_MESSAGE, ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import ByteRange, format_modified, parse_copy_range, quote_etag
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response

_COPY_RANGE = "x-amz-copy-source-range"
_TRIES = 3


@dataclass(frozen=True, slots=True)
class CopyPart:
    """Input of UploadPartCopy. If `range` is None, the whole source is copied."""

    named: UploadNamed
    number: int
    source: CopySource
    range: ByteRange | None
    encryption: EncryptionAsked | None


def _decode(request: S3Request) -> CopyPart:
    if request.body.size_bytes:
        raise S3Error(ErrorCode.INVALID_REQUEST, UNEXPECTED_BODY_MESSAGE)
    text = request.headers.get(_COPY_RANGE)
    return CopyPart(
        upload_named(request),
        read_part_number(request.query["partNumber"]),
        copy_source(request.headers),
        None if text is None else parse_copy_range(text),
        encryption_asked(request),
    )


def _window(asked: CopyPart, source: ObjectEntry) -> tuple[int, int]:
    """Return the (offset, length) to copy. The range must be entirely within the source."""
    size_bytes = source.record.size_bytes
    offset, length = 0, size_bytes
    if asked.range is not None:
        assert asked.range.last is not None
        if asked.range.last >= size_bytes:
            raise invalid_argument(
                _COPY_RANGE,
                asked.range.text,
                f"Range specified is not valid for source object of size: {size_bytes}",
            )
        offset, length = asked.range.resolve(size_bytes)
    if length > PART_SIZE_BYTES_MAX:
        raise S3Error(
            ErrorCode.INVALID_REQUEST,
            "The specified copy source is larger than the maximum allowable size for a copy "
            f"source: {PART_SIZE_BYTES_MAX}",
        )
    return offset, length


class CopiedPart(NamedTuple):
    """Result of UploadPartCopy: the new part and the source's version ID."""

    part: NewPart
    source_version: str


async def _copy(context: Context, asked: CopyPart, announce: Announce) -> CopiedPart:
    found = await find_open(context, asked.named)
    data_key = await key_for_part(context, found[1].record, asked.encryption)
    for _ in range(_TRIES):
        _, source = await find_source(context, asked.source, asked.named.principal)
        offset, length = _window(asked, source)
        opening = await source_key(context, source.record.encryption, asked.encryption)
        version = made_version(source.record)
        announce(_headers(found[1].record.encryption, version))
        digests = Digests(algorithm_of(found[1].record))
        try:
            body = StreamBody(await stream_range(context, source.record, offset, length, opening))
            part = await store_part(
                context,
                asked.named,
                found,
                asked.number,
                body,
                digests,
                _nothing_announced,
                data_key,
            )
            return CopiedPart(part, version)
        except BlobDamaged:
            # Retry if the source was replaced concurrently. Otherwise its data is unreadable.
            _, again = await find_source(context, asked.source, asked.named.principal)
            if again.mod_revision == source.mod_revision:
                raise
    raise S3Error(ErrorCode.OPERATION_ABORTED)


def _nothing_announced() -> None:
    """Do nothing, because copied bytes are verified as they are read."""


def _headers(encryption: bytes, source_version: str) -> Headers:
    headers = encryption_headers(encryption)
    if source_version:
        headers.append((SOURCE_VERSION, source_version))
    return headers


def _encode(copied: CopiedPart) -> S3Response:
    part = copied.part
    checksum = ""
    if part.upload.checksum_algorithm:  # S3 returns a checksum only if the upload requested one.
        algorithm, value = shown_checksum(part.upload, part.record)
        checksum = element(algorithm.element, encode_base64(value))
    response = xml_response(
        "CopyPartResult",
        (
            element("LastModified", format_modified(part.record.modified_ms)),
            element("ETag", quote_etag(part.record.etag.hex())),
            checksum,
        ),
    )
    response.headers += _headers(part.record.encryption, copied.source_version)
    return response


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="UploadPartCopy",
        match=RouteMatch(
            "PUT", ResourceKind.OBJECT, query=("partNumber", "uploadId"), headers=(COPY_SOURCE,)
        ),
        permission="s3:PutObject",
        decode=_decode,
        handle=in_time(_copy),
        encode=encode_in_time(_encode),
    ),
)
