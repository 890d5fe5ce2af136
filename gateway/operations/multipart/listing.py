"""ListParts and ListMultipartUploads."""

from gateway.context import Context
from gateway.domain.imports import ImportRequest
from gateway.domain.multipart_listing import (
    UPLOADS_MAX,
    PositionAfterPrefix,
    PositionAfterUpload,
    UploadQuery,
    list_uploads,
    position_after_markers,
)
from gateway.metadata.multipart import uploads
from gateway.metadata.records import UploadRecord
from gateway.operation import (
    Operation,
    ResourceKind,
    RouteMatch,
    decode_import_request,
    get_principal,
)
from gateway.operations.acl_grants import account_element, look_up_accounts
from gateway.operations.bucket_settings import find_bucket
from gateway.operations.buckets.listing import key_element, parse_encoding_type, prefix_elements
from gateway.operations.multipart.parts import (
    decode_upload_target,
    find_unfinished_upload,
    no_such_upload,
    part_response_checksum,
)
from gateway.operations.objects.expiration import lifecycle_abort_headers
from gateway.s3.checksums import encode_base64
from gateway.s3.errors import invalid_argument
from gateway.s3.headers import format_modified_time, parse_digits, quote_etag
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import boolean_element, element, xml_response

PARTS_MAX = 1000
_INTEGER_PARAMETER_MAX = 2**31 - 1


def _parse_integer(request: S3Request, name: str, default: int) -> int:
    """Parse a nonnegative integer query parameter."""
    text = request.query.get(name)
    if not text:
        return default
    number = parse_digits(text, 10)
    if number is None or number > _INTEGER_PARAMETER_MAX:
        raise invalid_argument(
            name, text, f"Argument {name} must be an integer between 0 and {_INTEGER_PARAMETER_MAX}"
        )
    return number


def _checksum_elements(upload: UploadRecord) -> str:
    if not upload.checksum_algorithm:
        return ""
    return element("ChecksumAlgorithm", upload.checksum_algorithm) + element(
        "ChecksumType", upload.checksum_type
    )


# ListParts


async def _list_parts(context: Context, request: S3Request) -> S3Response:
    target, marker = decode_upload_target(request), _parse_integer(request, "part-number-marker", 0)
    parts_max = min(_parse_integer(request, "max-parts", PARTS_MAX), PARTS_MAX)
    url_encoded = parse_encoding_type(request)

    bucket, entry = await find_unfinished_upload(context, target)
    parts = await uploads.page_of_parts(
        context.metadata, bucket, entry, after=marker, limit=parts_max
    )
    if parts is None:  # the upload was completed or aborted concurrently
        raise no_such_upload(target)
    upload = entry.record
    accounts = await look_up_accounts(context, (upload.owner, upload.initiator), target.principal)

    last = parts.entries[-1].number if parts.entries else 0
    lines = [
        element("Bucket", target.bucket),
        key_element("Key", target.key, url_encoded),
        element("UploadId", target.upload_id),
        account_element("Initiator", accounts[upload.initiator]),
        account_element("Owner", accounts[upload.owner]),
        element("StorageClass", upload.storage_class or "STANDARD"),
        element("PartNumberMarker", str(marker)),
        element("NextPartNumberMarker", str(last)),
        element("MaxParts", str(parts_max)),
        "<EncodingType>url</EncodingType>" if url_encoded else "",
        boolean_element("IsTruncated", parts.more),
        _checksum_elements(upload),
    ]
    for number, part in parts.entries:
        algorithm, value = part_response_checksum(upload, part)
        lines.append(
            f"<Part><PartNumber>{number}</PartNumber>"
            f"<LastModified>{format_modified_time(part.modified_ms)}</LastModified>"
            f"{element('ETag', quote_etag(part.etag.hex()))}"
            f"<Size>{part.size_bytes}</Size>"
            f"{element(algorithm.element, encode_base64(value))}</Part>"
        )
    headers = lifecycle_abort_headers(bucket, target.key, upload.created_ms)
    return xml_response("ListPartsResult", lines, headers)


# ListMultipartUploads


def _import_element(upload: UploadRecord, imported: ImportRequest | None) -> str:
    """Render the XML element by which `ostraka import` recognizes an upload that it started."""
    if imported is None or not upload.imported.startswith(imported.source):
        return ""
    return element("Import", upload.imported.removeprefix(imported.source).hex())


async def _list_uploads(context: Context, request: S3Request) -> S3Response:
    query = request.query
    prefix, delimiter = query.get("prefix", ""), query.get("delimiter", "")
    key_marker, id_marker = query.get("key-marker", ""), query.get("upload-id-marker", "")
    upload_id = uploads.parse_upload_id(id_marker)
    if key_marker and id_marker and upload_id is None:
        raise invalid_argument("upload-id-marker", id_marker, "Invalid uploadId marker")
    after = position_after_markers(
        key_marker.encode(), upload_id or b"", prefix.encode(), delimiter.encode()
    )
    uploads_max = min(_parse_integer(request, "max-uploads", UPLOADS_MAX), UPLOADS_MAX)
    question = UploadQuery(prefix.encode(), delimiter.encode(), after, uploads_max)
    url_encoded, imported = parse_encoding_type(request), decode_import_request(request)

    bucket = await find_bucket(context, request)
    source = uploads.UploadListingSource(context.metadata, bucket)
    listing = await list_uploads(source, question)
    records = [item.value for item in listing.items if item.value is not None]
    ids = {record.owner for record in records} | {record.initiator for record in records}
    accounts = await look_up_accounts(context, ids, get_principal(request))

    next_key, next_id = "", ""
    match listing.next:
        case PositionAfterUpload() as last:
            next_key, next_id = last.key.decode(), last.upload_id.hex()
        case PositionAfterPrefix(common_prefix):
            next_key = common_prefix.decode()
        case None if listing.items:
            # S3 returns the next markers even on the last page.
            next_key, next_id = listing.items[-1].key.decode(), listing.items[-1].upload_id.hex()
        case None:
            pass
    lines = [
        element("Bucket", bucket.name),
        key_element("KeyMarker", key_marker, url_encoded),
        element("UploadIdMarker", id_marker),
        key_element("NextKeyMarker", next_key, url_encoded),
        element("NextUploadIdMarker", next_id),
    ]
    if prefix:
        lines.append(key_element("Prefix", prefix, url_encoded))
    if delimiter:
        lines.append(key_element("Delimiter", delimiter, url_encoded))
    lines.append(element("MaxUploads", str(uploads_max)))
    if url_encoded:
        lines.append("<EncodingType>url</EncodingType>")
    lines.append(boolean_element("IsTruncated", listing.next is not None))
    for item in listing.items:
        record = item.value
        assert record is not None
        account_elements = account_element("Initiator", accounts[record.initiator])
        account_elements += account_element("Owner", accounts[record.owner])
        lines.append(
            f"<Upload>{key_element('Key', item.key.decode(), url_encoded)}"
            f"<UploadId>{item.upload_id.hex()}</UploadId>{account_elements}"
            f"{element('StorageClass', record.storage_class or 'STANDARD')}"
            f"<Initiated>{format_modified_time(record.created_ms)}</Initiated>"
            f"{_checksum_elements(record)}{_import_element(record, imported)}</Upload>"
        )
    return xml_response(
        "ListMultipartUploadsResult", [*lines, *prefix_elements(listing.prefixes, url_encoded)]
    )


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="ListParts",
        match=RouteMatch("GET", ResourceKind.OBJECT, query=("uploadId",)),
        permission="s3:ListMultipartUploadParts",
        handle=_list_parts,
    ),
    Operation(
        name="ListMultipartUploads",
        match=RouteMatch("GET", ResourceKind.BUCKET, query=("uploads",)),
        permission="s3:ListBucketMultipartUploads",
        handle=_list_uploads,
    ),
)
