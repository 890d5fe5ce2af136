"""GetObjectAttributes."""

from collections.abc import Sequence

import msgspec

from gateway.access.authorization import get_authorizer
from gateway.blobs.content.manifest import client_visible_parts
from gateway.context import Context
from gateway.domain.versions import format_version_id
from gateway.metadata.entries import etag_text
from gateway.metadata.record_authorization import check_object_access
from gateway.metadata.records import Checksum, PartRef
from gateway.operation import (
    Operation,
    ResourceKind,
    RouteMatch,
    get_bucket_name,
    get_object_key,
    get_principal,
)
from gateway.operations.objects.encryption import (
    check_customer_key_for_read,
    parse_encryption_headers,
)
from gateway.operations.objects.headers import checksum_elements, http_date, parse_version_parameter
from gateway.operations.objects.versions import (
    FindObject,
    find_version,
    response_version_id,
    version_headers,
)
from gateway.s3.checksums import ChecksumAlgorithm, encode_base64
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import parse_digits
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import boolean_element, document, element

PARTS_DEFAULT = 1000
_ATTRIBUTES = frozenset({"ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"})


def _parse_attributes(request: S3Request) -> frozenset[str]:
    header = "x-amz-object-attributes"
    text = request.headers.get(header, "")
    attributes = frozenset(name.strip() for name in text.split(",") if name.strip())
    if not attributes:
        raise S3Error(
            ErrorCode.INVALID_REQUEST,
            "The x-amz-object-attributes header specifying the attributes to be retrieved is "
            "either missing or empty",
            details={"ArgumentName": header, "ArgumentValue": text},
        )
    if not attributes <= _ATTRIBUTES:
        raise invalid_argument(header, text, "Invalid attribute name specified.")
    return attributes


def _parse_max_parts(request: S3Request) -> int:
    """Parse x-amz-max-parts. As in S3, an invalid value is ignored."""
    try:
        return min(_parse_integer(request, "x-amz-max-parts", PARTS_DEFAULT), PARTS_DEFAULT)
    except S3Error:
        return PARTS_DEFAULT


def _parse_integer(request: S3Request, header: str, default: int) -> int:
    text = request.headers.get(header)
    if text is None:
        return default
    number = parse_digits(text, 9)
    if number is None:
        raise invalid_argument(header, text, "Provided value is not an integer between 0 and 2^31")
    return number


async def get_object_attributes(
    context: Context, request: S3Request, find: FindObject = find_version
) -> S3Response:
    requested = _parse_attributes(request)
    marker = _parse_integer(request, "x-amz-part-number-marker", 0)
    key, principal = get_object_key(request), get_principal(request)
    version = parse_version_parameter(request)
    entry, current = await find(context, get_bucket_name(request), key, principal, version)
    authorizer = get_authorizer(principal)
    if authorizer is not None:
        version_id = None if version is None else format_version_id(version)
        reader = authorizer.for_key(key, "s3:GetObject", version_id)
        check_object_access(entry, current, reader)
    record = current.record
    check_customer_key_for_read(context, record.encryption, parse_encryption_headers(request))

    children: list[str] = []
    if "ETag" in requested:
        children.append(element("ETag", etag_text(record)))
    if "Checksum" in requested and record.checksum is not None:
        # In this response only, S3 omits the part count from a composite checksum.
        checksum = msgspec.structs.replace(record.checksum, parts=0)
        children.append(f"<Checksum>{checksum_elements(checksum)}</Checksum>")
    if "ObjectParts" in requested and (
        parts := await client_visible_parts(record, context.objects)
    ):
        children.append(_parts_element(parts, record.checksum, marker, _parse_max_parts(request)))
    if "StorageClass" in requested:
        children.append(element("StorageClass", record.storage_class or "STANDARD"))
    if "ObjectSize" in requested:
        children.append(element("ObjectSize", str(record.size_bytes)))
    headers = [
        ("Last-Modified", http_date(record.modified_ms // 1000)),
        ("Content-Type", "application/xml"),
        *version_headers(response_version_id(entry, record)),
    ]
    return S3Response(200, headers, document("GetObjectAttributesResponse", children))


def _parts_element(
    parts: Sequence[PartRef], checksum: Checksum | None, marker: int, parts_max: int
) -> str:
    """Render at most `parts_max` parts after the part number `marker`."""
    after = [part for part in parts if part.number > marker]
    page = after[:parts_max]
    last = page[-1].number if page else 0
    name = None if checksum is None else ChecksumAlgorithm(checksum.algorithm).element
    rows = []
    for part in page:
        digest = ""
        if name is not None and part.checksum:
            digest = element(name, encode_base64(part.checksum))
        rows.append(
            f"<Part>{digest}<PartNumber>{part.number}</PartNumber>"
            f"<Size>{part.size_bytes}</Size></Part>"
        )
    return (
        f"<ObjectParts>{boolean_element('IsTruncated', len(after) > len(page))}"
        f"<MaxParts>{parts_max}</MaxParts>"
        f"<NextPartNumberMarker>{last}</NextPartNumberMarker>{''.join(rows)}"
        f"<PartNumberMarker>{marker}</PartNumberMarker>"
        f"<PartsCount>{len(parts)}</PartsCount></ObjectParts>"
    )


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="GetObjectAttributes",
        match=RouteMatch("GET", ResourceKind.OBJECT, query=("attributes",)),
        permission="s3:GetObjectAttributes",
        handle=get_object_attributes,
    ),
)
