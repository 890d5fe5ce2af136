"""UploadPartCopy: reads a range of an object and stores it as a part."""

from dataclasses import dataclass

from gateway.blobs.errors import BlobDamaged
from gateway.blobs.write.bodies import StreamBody
from gateway.context import Context
from gateway.domain.multipart import PART_SIZE_BYTES_MAX
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.objects.read_leases import ending_read
from gateway.metadata.records import PartRecord, UploadRecord
from gateway.operation import Operation, ResourceKind, RouteMatch
from gateway.operations.keepalive_responses import EarlyHeadersCallback, Headers, with_keepalive
from gateway.operations.multipart.parts import (
    UploadTarget,
    decode_upload_target,
    find_open_upload,
    part_data_key,
    part_response_checksum,
    store_part,
    upload_checksum_algorithm,
)
from gateway.operations.objects.copy_object import (
    COPY_SOURCE_HEADER,
    SOURCE_VERSION_HEADER,
    CopySource,
    find_copy_source,
    parse_copy_source,
)
from gateway.operations.objects.encryption import (
    RequestedEncryption,
    data_key_for_copy_source,
    encryption_headers,
    parse_encryption_headers,
)
from gateway.operations.objects.headers import parse_part_number
from gateway.operations.objects.ranges import build_copy_pacer, stream_range
from gateway.operations.objects.versions import written_version_id
from gateway.s3.checksums import Digests, encode_base64
from gateway.s3.errors import UNEXPECTED_BODY_MESSAGE, ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import ByteRange, format_modified_time, parse_copy_range, quote_etag
from gateway.s3.message import S3Request, S3Response, Throttle
from gateway.s3.xml import element, xml_response
from placement.runtime.attempts import Attempts

_COPY_RANGE = "x-amz-copy-source-range"


@dataclass(frozen=True, slots=True)
class CopyPartInput:
    """Input of UploadPartCopy. If `range` is None, the whole source is copied."""

    target: UploadTarget
    number: int
    source: CopySource
    range: ByteRange | None
    encryption: RequestedEncryption | None
    throttle: Throttle | None = None


def _decode_request(request: S3Request) -> CopyPartInput:
    if request.body.size_bytes:
        raise S3Error(ErrorCode.INVALID_REQUEST, UNEXPECTED_BODY_MESSAGE)
    text = request.headers.get(_COPY_RANGE)
    return CopyPartInput(
        decode_upload_target(request),
        parse_part_number(request.query["partNumber"]),
        parse_copy_source(request.headers),
        None if text is None else parse_copy_range(text),
        parse_encryption_headers(request),
        request.throttle,
    )


def _source_range(params: CopyPartInput, source: ObjectEntry) -> tuple[int, int]:
    """Return the (offset, length) to copy. The range must be entirely within the source."""
    size_bytes = source.record.size_bytes
    offset, length = 0, size_bytes
    if params.range is not None:
        assert params.range.last is not None
        if params.range.last >= size_bytes:
            raise invalid_argument(
                _COPY_RANGE,
                params.range.text,
                f"Range specified is not valid for source object of size: {size_bytes}",
            )
        offset, length = params.range.resolve(size_bytes)
    if length > PART_SIZE_BYTES_MAX:
        raise S3Error(
            ErrorCode.INVALID_REQUEST,
            "The specified copy source is larger than the maximum allowable size for a copy "
            f"source: {PART_SIZE_BYTES_MAX}",
        )
    return offset, length


async def _copy_part(
    context: Context, params: CopyPartInput, announce: EarlyHeadersCallback
) -> S3Response:
    bucket_and_upload = await find_open_upload(context, params.target)
    upload = bucket_and_upload[1].record
    data_key = await part_data_key(context, upload, params.encryption)
    attempts = Attempts(S3Error(ErrorCode.OPERATION_ABORTED), limit=3)
    while await attempts.next():
        source_bucket, source = await find_copy_source(
            context, params.source, params.target.principal
        )
        offset, length = _source_range(params, source)
        decryption_key = await data_key_for_copy_source(
            context, source.record.encryption, params.encryption
        )
        version = written_version_id(source.record)
        headers = _build_response_headers(upload.encryption, version)
        announce(headers)
        digests = Digests(upload_checksum_algorithm(upload))
        try:
            stream = await stream_range(context, source.record, offset, length, decryption_key)
            body = StreamBody(build_copy_pacer(params.throttle, source_bucket)(stream))
            with ending_read(stream):
                part = await store_part(
                    context,
                    params.target,
                    bucket_and_upload,
                    params.number,
                    body,
                    digests,
                    _skip_verification,
                    data_key,
                )
            return _encode_response(upload, part, headers)
        except BlobDamaged:
            # Retry if the source was replaced concurrently. Otherwise its data is unreadable.
            _, reread = await find_copy_source(context, params.source, params.target.principal)
            if reread.mod_revision == source.mod_revision:
                raise


def _skip_verification() -> None:
    """Do nothing, because copied bytes are verified as they are read."""


def _build_response_headers(encryption: bytes, source_version: str) -> Headers:
    headers = encryption_headers(encryption)
    if source_version:
        headers.append((SOURCE_VERSION_HEADER, source_version))
    return headers


def _encode_response(upload: UploadRecord, part: PartRecord, headers: Headers) -> S3Response:
    checksum = ""
    if upload.checksum_algorithm:  # S3 returns a checksum only if the upload requested one.
        algorithm, value = part_response_checksum(upload, part)
        checksum = element(algorithm.element, encode_base64(value))
    return xml_response(
        "CopyPartResult",
        (
            element("LastModified", format_modified_time(part.modified_ms)),
            element("ETag", quote_etag(part.etag.hex())),
            checksum,
        ),
        headers,
    )


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="UploadPartCopy",
        match=RouteMatch(
            "PUT",
            ResourceKind.OBJECT,
            query=("partNumber", "uploadId"),
            headers=(COPY_SOURCE_HEADER,),
        ),
        permission="s3:PutObject",
        handle=with_keepalive(_decode_request, _copy_part),
    ),
)
