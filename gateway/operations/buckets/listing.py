"""ListObjects and ListObjectsV2, and helpers shared with the other listing operations."""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from time import gmtime, strftime
from urllib.parse import quote

from gateway.access.authorization import ANONYMOUS_ACCOUNT_ID
from gateway.context import Context
from gateway.domain.listing import (
    KEYS_MAX,
    KeyListing,
    ListingPosition,
    ListingQuery,
    PageSource,
    StartMode,
    list_keys,
    position_after_marker,
    position_for_start_after,
)
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import ListedChecksum, ListedObject
from gateway.metadata.unreadable import decode_objects_for_listing, record_or_placeholder
from gateway.operation import Operation, ResourceKind, RouteMatch, get_principal
from gateway.operations.acl_grants import owner_elements
from gateway.operations.buckets.listed_metadata import MetadataRenderer, wants_metadata
from gateway.operations.continuation_tokens import invalid_token_error
from gateway.s3.errors import invalid_argument
from gateway.s3.headers import parse_digits
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.xml import boolean_element, element, escape, xml_response

_MAX_KEYS_LIMIT = 2**31 - 1
_TOKEN_VERSION = 1
_URL_SAFE = "/*"
_OPTIONAL_ATTRIBUTES_HEADER = "x-amz-optional-object-attributes"
_TOKEN_LENGTH_MAX = 4096
_TOKEN_BYTE_BY_START_MODE = {StartMode.AFTER: 0, StartMode.PAST: 1}
_START_MODE_BY_TOKEN_BYTE = {number: origin for origin, number in _TOKEN_BYTE_BY_START_MODE.items()}


@dataclass(frozen=True, slots=True)
class ListObjectsInput:
    """Input of ListObjects and ListObjectsV2."""

    bucket: str
    principal: Principal
    prefix: str
    delimiter: str
    marker: str
    """The marker or start-after parameter, as the client sent it."""
    query: ListingQuery
    url_encoded: bool
    token: str | None = None
    fetch_owner: bool = False
    metadata_request: S3Request | None = None
    """The request, if the listing must include each object's metadata and tags."""


@dataclass(frozen=True, slots=True)
class ListObjectsResult:
    """A page of objects. `owners` is empty if none are shown."""

    listing: KeyListing
    records: Sequence[ListedObject]
    owners: dict[str, str]
    metadata: Sequence[str] = ()
    """The rendered metadata and tags of each object, if they were requested."""


ReadPage = Callable[[Context, ListObjectsInput], Awaitable[ListObjectsResult]]


# Decoding


def parse_encoding_type(request: S3Request) -> bool:
    """Return whether the request has encoding-type=url. Raises InvalidArgument for other values."""
    encoding = request.query.get("encoding-type")
    if encoding is not None and encoding != "url":
        raise invalid_argument(
            "encoding-type", encoding, "Invalid Encoding Method specified in Request"
        )
    return encoding is not None


def parse_listing_options(request: S3Request) -> bool:
    """Validate an object listing's options, and return whether its keys are to be URL-encoded.

    Raises InvalidArgument for an unknown encoding or optional attribute.
    """
    url_encoded = parse_encoding_type(request)
    for attribute in request.headers.get(_OPTIONAL_ATTRIBUTES_HEADER, "RestoreStatus").split(","):
        # Objects are never archived, so there is no restore status to report.
        if attribute.strip() != "RestoreStatus":
            raise invalid_argument(
                _OPTIONAL_ATTRIBUTES_HEADER,
                attribute,
                "Invalid optional object attribute specified",
            )
    return url_encoded


def _decode_request(
    request: S3Request, marker_name: str, *, token: str | None = None
) -> ListObjectsInput:
    assert request.bucket is not None
    query = request.query
    url_encoded = parse_listing_options(request)
    prefix, delimiter = query.get("prefix", ""), query.get("delimiter", "")
    marker = query.get(marker_name, "")
    prefix_bytes, delimiter_bytes = prefix.encode(), delimiter.encode()
    if token:  # an empty token is echoed but otherwise ignored
        after: ListingPosition | None = _parse_token(token)
    else:
        position_of = position_after_marker if marker_name == "marker" else position_for_start_after
        after = position_of(marker.encode(), prefix_bytes, delimiter_bytes)
    return ListObjectsInput(
        bucket=request.bucket,
        principal=get_principal(request),
        prefix=prefix,
        delimiter=delimiter,
        marker=marker,
        query=ListingQuery(
            prefix_bytes, delimiter_bytes, after, parse_max_keys(query.get("max-keys"))
        ),
        url_encoded=url_encoded,
        token=token,
        # ListObjects (V1) always includes the owner.
        fetch_owner=marker_name == "marker" or query.get("fetch-owner", "").lower() == "true",
        metadata_request=request if wants_metadata(request) else None,
    )


def parse_max_keys(text: str | None) -> int:
    """Parse the max-keys parameter. As in S3, the result is capped at 1,000."""
    if not text:
        return KEYS_MAX
    digits = text.removeprefix("-")
    if parse_digits(digits, 10) is None:
        raise invalid_argument(
            "max-keys", text, "Provided max-keys not an integer or within integer range"
        )
    number = int(text)
    if not 0 <= number <= _MAX_KEYS_LIMIT:
        raise invalid_argument(
            "max-keys", text, "Argument maxKeys must be an integer between 0 and 2147483647"
        )
    return min(number, KEYS_MAX)


def encode_continuation_token(position: ListingPosition) -> str:
    """Encode a listing position as a continuation token that survives restarts and deletes."""
    raw = bytes((_TOKEN_VERSION, _TOKEN_BYTE_BY_START_MODE[position.origin])) + position.key
    return urlsafe_b64encode(raw).decode()


def _parse_token(token: str) -> ListingPosition:
    try:
        if 0 < len(token) <= _TOKEN_LENGTH_MAX and token.isascii():
            raw = urlsafe_b64decode(token, padded=True)
            if len(raw) > 2 and raw[0] == _TOKEN_VERSION and raw[1] in _START_MODE_BY_TOKEN_BYTE:
                raw[2:].decode()
                return ListingPosition(_START_MODE_BY_TOKEN_BYTE[raw[1]], raw[2:])
    except binascii.Error, ValueError:
        pass
    raise invalid_token_error(token)


# Handling


async def _list_bucket_objects(context: Context, params: ListObjectsInput) -> ListObjectsResult:
    entry = await context.metadata.bucket(params.bucket, params.principal)
    result = await list_objects(context, params, entry, context.metadata.pages(entry))
    if params.metadata_request is None:
        return result
    renderer = MetadataRenderer(params.metadata_request, entry)
    metadata = []
    for key, value in zip(result.listing.keys, result.listing.values, strict=True):
        record = record_or_placeholder(entry.object_key(key.decode()), value)
        metadata.append(await renderer.render(key.decode(), record))
    return replace(result, metadata=metadata)


async def list_objects(
    context: Context, params: ListObjectsInput, entry: BucketEntry, pages: PageSource
) -> ListObjectsResult:
    """List one page of the objects in `pages`. The caller has authorized the request."""
    listing = await list_keys(pages, params.query)
    records = decode_objects_for_listing(listing.values)
    owners: dict[str, str] = {}
    # S3 does not reveal owners to anonymous callers.
    if params.fetch_owner and params.principal.account_id != ANONYMOUS_ACCOUNT_ID:
        owners = await owner_elements(context, entry, records, params.principal)
    return ListObjectsResult(listing, records, owners)


# Encoding


def _escape_url(text: str) -> str:
    """URL-encode text like S3, except that a space becomes %20, which every decoder understands."""
    return quote(text, safe=_URL_SAFE)


def key_escaper(url_encoded: bool) -> Callable[[str], str]:
    """Return the function that escapes a key for this listing's response."""
    return _escape_url if url_encoded else escape


def escape_keys(keys: list[bytes], url_encoded: bool) -> list[str]:
    """Escape all keys for a listing response in one pass, which is much faster than one by one."""
    joined = b"\n".join(keys).decode()
    escaped = quote(joined, safe=_URL_SAFE + "\n") if url_encoded else escape(joined)
    names = escaped.split("\n")
    if len(names) == len(keys):
        return names
    text = key_escaper(url_encoded)  # a key contains a line break
    return [text(key.decode()) for key in keys]


def render_checksum_elements(checksum: ListedChecksum | None) -> str:
    """Render the checksum algorithm and type elements of a listed object."""
    if checksum is None:
        return ""
    return (
        f"<ChecksumAlgorithm>{checksum.algorithm}</ChecksumAlgorithm>"
        f"<ChecksumType>{checksum.type}</ChecksumType>"
    )


def _contents_elements(output: ListObjectsResult, url_encoded: bool) -> list[str]:
    """Render one `<Contents>` element per key. This is the hot loop of a listing."""
    names = escape_keys(output.listing.keys, url_encoded)
    owners = output.owners
    owner, summary, second, stamp = "", "", -1, ""
    previous_checksum: ListedChecksum | None = None
    lines: list[str] = []
    for key, record in zip(names, output.records, strict=True):
        if owners:
            owner = owners[record.owner]
        moment = record.modified_ms // 1000  # whole seconds: see `format_modified_time`
        if moment != second:
            second, stamp = moment, strftime("%Y-%m-%dT%H:%M:%S.000Z", gmtime(moment))
        etag = record.etag.hex()
        if record.etag_parts:
            etag = f"{etag}-{record.etag_parts}"
        if record.checksum != previous_checksum:
            previous_checksum = record.checksum
            summary = render_checksum_elements(previous_checksum)
        lines.append(
            f"<Contents><Key>{key}</Key>"
            f"<LastModified>{stamp}</LastModified>"
            f"<ETag>&quot;{etag}&quot;</ETag>{summary}"
            f"<Size>{record.size_bytes}</Size>{owner}"
            f"<StorageClass>{record.storage_class or 'STANDARD'}</StorageClass></Contents>"
        )
    if output.metadata:
        return [
            f"{line.removesuffix('</Contents>')}{metadata}</Contents>"
            for line, metadata in zip(lines, output.metadata, strict=True)
        ]
    return lines


def prefix_elements(prefixes: Sequence[bytes], url_encoded: bool) -> list[str]:
    text = key_escaper(url_encoded)
    return [
        f"<CommonPrefixes><Prefix>{text(prefix.decode())}</Prefix></CommonPrefixes>"
        for prefix in prefixes
    ]


def key_element(name: str, text: str, url_encoded: bool) -> str:
    """Render an element that holds a key, prefix or delimiter, in the listing's encoding."""
    return f"<{name}>{key_escaper(url_encoded)(text)}</{name}>"


def pagination_elements(
    keys_max: int, delimiter: str, url_encoded: bool, *, is_truncated: bool
) -> list[str]:
    """Render the MaxKeys, Delimiter, EncodingType and IsTruncated elements."""
    tail = [element("MaxKeys", str(keys_max))]
    if delimiter:
        tail.append(key_element("Delimiter", delimiter, url_encoded))
    if url_encoded:
        tail.append("<EncodingType>url</EncodingType>")
    tail.append(boolean_element("IsTruncated", is_truncated))
    return tail


def _encode_response(
    params: ListObjectsInput, output: ListObjectsResult, markers: list[str]
) -> S3Response:
    """Build a listing's response. `markers` are the elements in which V1 and V2 differ."""
    url_encoded, is_truncated = params.url_encoded, output.listing.next is not None
    children = [
        element("Name", params.bucket),
        key_element("Prefix", params.prefix, url_encoded),
        *markers,
        *pagination_elements(
            params.query.keys_max, params.delimiter, url_encoded, is_truncated=is_truncated
        ),
        *_contents_elements(output, url_encoded),
        *prefix_elements(output.listing.prefixes, url_encoded),
    ]
    return xml_response("ListBucketResult", children)


async def list_objects_v1(
    context: Context, request: S3Request, read: ReadPage = _list_bucket_objects
) -> S3Response:
    kind = request.query.get("list-type", "")
    if kind not in ("", "1"):
        raise invalid_argument("list-type", kind, "Invalid List Type specified in Request")
    params = _decode_request(request, "marker")
    output = await read(context, params)
    position = output.listing.next
    markers = [key_element("Marker", params.marker, params.url_encoded)]
    if position is not None and (params.delimiter or not output.listing.keys):
        markers.append(key_element("NextMarker", position.key.decode(), params.url_encoded))
    return _encode_response(params, output, markers)


async def list_objects_v2(
    context: Context, request: S3Request, read: ReadPage = _list_bucket_objects
) -> S3Response:
    params = _decode_request(request, "start-after", token=request.query.get("continuation-token"))
    output = await read(context, params)
    listing, markers = output.listing, []
    if params.token is not None:
        markers.append(element("ContinuationToken", params.token))
    if listing.next is not None:
        markers.append(element("NextContinuationToken", encode_continuation_token(listing.next)))
    if params.marker:
        markers.append(key_element("StartAfter", params.marker, params.url_encoded))
    markers.append(element("KeyCount", str(len(listing.keys) + len(listing.prefixes))))
    return _encode_response(params, output, markers)


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="ListObjects",
        match=RouteMatch("GET", ResourceKind.BUCKET),
        permission="s3:ListBucket",
        handle=list_objects_v1,
    ),
    Operation(
        name="ListObjectsV2",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("list-type=2",)),
        permission="s3:ListBucket",
        handle=list_objects_v2,
    ),
)
