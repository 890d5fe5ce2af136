"""ListParts and ListMultipartUploads."""

from dataclasses import dataclass

from gateway.context import Context
from gateway.domain.imports import ImportRequest
from gateway.domain.multipart_listing import (
    UPLOADS_MAX,
    PositionAfterPrefix,
    PositionAfterUpload,
    UploadListing,
    UploadQuery,
    list_uploads,
    position_after_markers,
)
from gateway.metadata.multipart import uploads
from gateway.metadata.multipart.uploads import PartList
from gateway.metadata.records import UploadRecord
from gateway.operation import (
    AnyOperation,
    Operation,
    ResourceKind,
    RouteMatch,
    decode_import_request,
    get_principal,
)
from gateway.operations.acl_grants import AccountDisplay, account_element, look_up_accounts
from gateway.operations.buckets.listing import key_element, parse_encoding_type, prefix_elements
from gateway.operations.multipart.parts import (
    UploadTarget,
    decode_upload_target,
    find_unfinished_upload,
    no_such_upload,
    part_response_checksum,
)
from gateway.operations.objects.expiration import lifecycle_abort_headers
from gateway.operations.objects.headers import Headers
from gateway.s3.checksums import encode_base64
from gateway.s3.errors import invalid_argument
from gateway.s3.headers import format_modified_time, parse_digits, quote_etag
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.xml import boolean_element, element, xml_response

PARTS_MAX = 1000
_NUMBER_MAX = 2**31 - 1


def _parse_integer(request: S3Request, name: str, default: int) -> int:
    """Parse a nonnegative integer query parameter."""
    text = request.query.get(name)
    if not text:
        return default
    number = parse_digits(text, 10)
    if number is None or number > _NUMBER_MAX:
        raise invalid_argument(
            name, text, f"Argument {name} must be an integer between 0 and {_NUMBER_MAX}"
        )
    return number


def _checksum_elements(upload: UploadRecord) -> str:
    if not upload.checksum_algorithm:
        return ""
    return element("ChecksumAlgorithm", upload.checksum_algorithm) + element(
        "ChecksumType", upload.checksum_type
    )


# ListParts


@dataclass(frozen=True, slots=True)
class ListPartsInput:
    """Input of ListParts. The listing starts after the part number `marker`."""

    target: UploadTarget
    marker: int
    parts_max: int
    url_encoded: bool


@dataclass(frozen=True, slots=True)
class ListPartsResult:
    """A page of parts and the ListParts input that produced it."""

    params: ListPartsInput
    upload: UploadRecord
    parts: PartList
    accounts: dict[str, AccountDisplay]
    abort_headers: Headers


def _decode_parts(request: S3Request) -> ListPartsInput:
    return ListPartsInput(
        decode_upload_target(request),
        _parse_integer(request, "part-number-marker", 0),
        min(_parse_integer(request, "max-parts", PARTS_MAX), PARTS_MAX),
        parse_encoding_type(request),
    )


async def _list_parts(context: Context, params: ListPartsInput) -> ListPartsResult:
    bucket, upload = await find_unfinished_upload(context, params.target)
    parts = await uploads.page_of_parts(
        context.metadata, bucket, upload, after=params.marker, limit=params.parts_max
    )
    if parts is None:  # the upload was completed or aborted concurrently
        raise no_such_upload(params.target)
    record = upload.record
    accounts = await look_up_accounts(
        context, (record.owner, record.initiator), params.target.principal
    )
    lifecycle_headers = (
        lifecycle_abort_headers(bucket, params.target.key, record.created_ms)
        if bucket.lifecycle
        else []
    )
    return ListPartsResult(params, record, parts, accounts, lifecycle_headers)


def _encode_parts(listed: ListPartsResult) -> S3Response:
    params, upload, parts = listed.params, listed.upload, listed.parts
    target = params.target
    last = parts.entries[-1].number if parts.entries else 0
    lines = [
        element("Bucket", target.bucket),
        key_element("Key", target.key, params),
        element("UploadId", target.upload_id),
        account_element("Initiator", listed.accounts[upload.initiator]),
        account_element("Owner", listed.accounts[upload.owner]),
        element("StorageClass", upload.storage_class or "STANDARD"),
        element("PartNumberMarker", str(params.marker)),
        element("NextPartNumberMarker", str(last)),
        element("MaxParts", str(params.parts_max)),
        "<EncodingType>url</EncodingType>" if params.url_encoded else "",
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
    response = xml_response("ListPartsResult", lines)
    response.headers.extend(listed.abort_headers)
    return response


# ListMultipartUploads


@dataclass(frozen=True, slots=True)
class ListUploadsInput:
    """Input of ListMultipartUploads. The markers are as the client sent them."""

    bucket: str
    principal: Principal
    prefix: str
    delimiter: str
    key_marker: str
    upload_id_marker: str
    question: UploadQuery
    url_encoded: bool
    imported: ImportRequest | None


@dataclass(frozen=True, slots=True)
class ListUploadsResult:
    """A page of uploads and the ListMultipartUploads input that produced it."""

    params: ListUploadsInput
    listing: UploadListing[UploadRecord]
    accounts: dict[str, AccountDisplay]


def _decode_uploads(request: S3Request) -> ListUploadsInput:
    assert request.bucket is not None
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
    return ListUploadsInput(
        bucket=request.bucket,
        principal=get_principal(request),
        prefix=prefix,
        delimiter=delimiter,
        key_marker=key_marker,
        upload_id_marker=id_marker,
        question=UploadQuery(prefix.encode(), delimiter.encode(), after, uploads_max),
        url_encoded=parse_encoding_type(request),
        imported=decode_import_request(request),
    )


async def _list_uploads(context: Context, params: ListUploadsInput) -> ListUploadsResult:
    bucket = await context.metadata.bucket(params.bucket, params.principal)
    source = uploads.UploadListingSource(context.metadata, bucket)
    listing = await list_uploads(source, params.question)
    records = [item.value for item in listing.items if item.value is not None]
    ids = {record.owner for record in records} | {record.initiator for record in records}
    return ListUploadsResult(
        params, listing, await look_up_accounts(context, ids, params.principal)
    )


def _import_element(upload: UploadRecord, imported: ImportRequest | None) -> str:
    """Render the digest by which an import recognizes an upload that it started."""
    if imported is None or not upload.imported.startswith(imported.source):
        return ""
    return element("Import", upload.imported.removeprefix(imported.source).hex())


def _encode_uploads(listed: ListUploadsResult) -> S3Response:
    params, listing = listed.params, listed.listing
    next_key, next_id = "", ""
    match listing.next:
        case PositionAfterUpload(key, upload_id):
            next_key, next_id = key.decode(), upload_id.hex()
        case PositionAfterPrefix(prefix):
            next_key = prefix.decode()
        case None if listing.items:
            # S3 returns the next markers even on the last page.
            next_key, next_id = listing.items[-1].key.decode(), listing.items[-1].upload_id.hex()
        case None:
            pass
    lines = [
        element("Bucket", params.bucket),
        key_element("KeyMarker", params.key_marker, params),
        element("UploadIdMarker", params.upload_id_marker),
        key_element("NextKeyMarker", next_key, params),
        element("NextUploadIdMarker", next_id),
    ]
    if params.prefix:
        lines.append(key_element("Prefix", params.prefix, params))
    if params.delimiter:
        lines.append(key_element("Delimiter", params.delimiter, params))
    lines.append(element("MaxUploads", str(params.question.uploads_max)))
    if params.url_encoded:
        lines.append("<EncodingType>url</EncodingType>")
    lines.append(boolean_element("IsTruncated", listing.next is not None))
    for item in listing.items:
        record = item.value
        assert record is not None
        account_elements = account_element("Initiator", listed.accounts[record.initiator])
        account_elements += account_element("Owner", listed.accounts[record.owner])
        lines.append(
            f"<Upload>{key_element('Key', item.key.decode(), params)}"
            f"<UploadId>{item.upload_id.hex()}</UploadId>{account_elements}"
            f"{element('StorageClass', record.storage_class or 'STANDARD')}"
            f"<Initiated>{format_modified_time(record.created_ms)}</Initiated>"
            f"{_checksum_elements(record)}{_import_element(record, params.imported)}</Upload>"
        )
    return xml_response(
        "ListMultipartUploadsResult", [*lines, *prefix_elements(listing.prefixes, params)]
    )


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="ListParts",
        match=RouteMatch("GET", ResourceKind.OBJECT, query=("uploadId",)),
        permission="s3:ListMultipartUploadParts",
        decode=_decode_parts,
        handle=_list_parts,
        encode=_encode_parts,
    ),
    Operation(
        name="ListMultipartUploads",
        match=RouteMatch("GET", ResourceKind.BUCKET, query=("uploads",)),
        permission="s3:ListBucketMultipartUploads",
        decode=_decode_uploads,
        handle=_list_uploads,
        encode=_encode_uploads,
    ),
)
