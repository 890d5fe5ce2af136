"""PutBucketVersioning, GetBucketVersioning and ListObjectVersions."""

import msgspec

from gateway.access.authorization import access_denied, is_action_allowed
from gateway.context import Context
from gateway.domain.imports import (
    CHECK_DATA_HEADER,
    ImportRequest,
    public_version_id,
    tags_and_lock_digest,
    version_origin,
)
from gateway.domain.listing import StartMode
from gateway.domain.tags import Tags
from gateway.domain.version_listing import (
    VersionItem,
    VersionListing,
    VersionPosition,
    VersionQuery,
    list_versions,
    position_after_key_marker,
)
from gateway.domain.versions import (
    ENABLED,
    RANDOM_SIZE_BYTES,
    format_version_id,
    order_from_version_id,
)
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BucketRecord, ListedVersion
from gateway.operation import (
    Operation,
    ResourceKind,
    RouteMatch,
    decode_import_request,
    get_principal,
)
from gateway.operations.acl_grants import owner_elements
from gateway.operations.bucket_settings import BucketSetting, find_bucket, update_bucket_record
from gateway.operations.buckets.listed_metadata import MetadataRenderer, wants_metadata
from gateway.operations.buckets.listing import (
    escape_keys,
    key_element,
    pagination_elements,
    parse_listing_options,
    parse_max_keys,
    prefix_elements,
    render_checksum_elements,
)
from gateway.operations.objects.headers import parse_version_id
from gateway.operations.objects.lost_data import check_listed_versions
from gateway.s3.documents.requests import parse_versioning
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import format_modified_time
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import boolean_element, element, escape, xml_response

# Versioning state


async def _put_versioning(context: Context, request: S3Request) -> None:
    settings = parse_versioning(request.document)
    state = settings.get("Status")
    if state is None:
        raise S3Error(ErrorCode.ILLEGAL_VERSIONING, "The Versioning element must be specified")
    if settings.get("MfaDelete") == "Enabled":
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, details={"Element": "MfaDelete"})

    def change(record: BucketRecord) -> BucketRecord:
        if record.object_lock and state != ENABLED:
            raise S3Error(
                ErrorCode.INVALID_BUCKET_STATE,
                "An Object Lock configuration is present on this bucket, so the versioning state "
                "cannot be changed.",
            )
        if record.replication and state != ENABLED:
            raise S3Error(
                ErrorCode.INVALID_BUCKET_STATE,
                "A replication configuration is present on this bucket, so you cannot change the "
                "versioning state. To change the versioning state, first delete the replication "
                "configuration.",
            )
        return msgspec.structs.replace(record, versioning=state)

    await update_bucket_record(context, request, change)


def _render_versioning(entry: BucketEntry) -> S3Response:
    state = entry.record.versioning
    return xml_response("VersioningConfiguration", [element("Status", state)] if state else [])


# ListObjectVersions


async def _list_versions(context: Context, request: S3Request) -> S3Response:
    query, principal = request.query, get_principal(request)
    prefix, delimiter = query.get("prefix", ""), query.get("delimiter", "")
    key_marker, version_marker = query.get("key-marker", ""), query.get("version-id-marker", "")
    marker_version = parse_version_id(version_marker or None)
    if version_marker and not key_marker:
        raise invalid_argument(
            "version-id-marker",
            version_marker,
            "A version-id marker cannot be specified without a key marker.",
        )
    keys_max, url_encoded = parse_max_keys(query.get("max-keys")), parse_listing_options(request)
    imported, with_metadata = decode_import_request(request), wants_metadata(request)

    entry = await find_bucket(context, request)
    if imported is not None and not is_action_allowed(
        principal, entry, "s3:ReplicateObject", f"{prefix}*"
    ):
        raise access_denied()
    after_key = position_after_key_marker(key_marker.encode(), prefix.encode(), delimiter.encode())
    start = await _start_position(context, entry, key_marker, marker_version, after_key)
    question = VersionQuery(prefix.encode(), delimiter.encode(), start, keys_max)
    listing = await list_versions(context.metadata.versions.pages(entry), question)
    states = []
    if imported is not None and CHECK_DATA_HEADER in request.headers and not delimiter:
        states = await check_listed_versions(context, entry, listing.items)
        if len(states) < len(listing.items):
            checked = listing.items[: len(states)]
            listing = VersionListing(checked, [], checked[-1])
    owners = await owner_elements(context, entry, [item.value for item in listing.items], principal)
    metadata = [""] * len(listing.items)
    if with_metadata:
        renderer = MetadataRenderer(request, entry)
        metadata = [await renderer.render_version(item) for item in listing.items]
    for number, state in enumerate(states):
        metadata[number] += element("ImportData", state.value)

    head = [
        element("Name", entry.name),
        key_element("Prefix", prefix, url_encoded),
        key_element("KeyMarker", key_marker, url_encoded),
        element("VersionIdMarker", version_marker),
        *_next_marker_elements(listing, url_encoded),
        *pagination_elements(
            keys_max, delimiter, url_encoded, is_truncated=listing.last is not None
        ),
    ]
    if imported is not None:
        head.append(element("ImportSource", imported.source.hex()))
    names = escape_keys([item.key for item in listing.items], url_encoded)
    versions = [
        _render_version_element(name, item, owners[item.value.owner], imported, rendered)
        for name, item, rendered in zip(names, listing.items, metadata, strict=True)
    ]
    prefixes = prefix_elements(listing.prefixes, url_encoded)
    return xml_response("ListVersionsResult", [*head, *versions, *prefixes])


async def _start_position(
    context: Context,
    entry: BucketEntry,
    key_marker: str,
    version: bytes | None,
    after_key: VersionPosition | None,
) -> VersionPosition | None:
    """Return where a version listing resumes. `after_key` skips all versions of `key_marker`."""
    key = key_marker.encode()
    if version is None or (after_key is not None and after_key.origin is StartMode.PAST):
        return after_key
    if len(version) > RANDOM_SIZE_BYTES:
        return VersionPosition(StartMode.AT, key, order_from_version_id(version))
    marker_entry = await context.metadata.versions.find(entry, key_marker, version)
    # If the marker's null version has been deleted, its position is unknown. Repeating some
    # versions of the key is safer than skipping any.
    return VersionPosition(
        StartMode.AT, key, None if marker_entry is None else marker_entry.record.order
    )


def _next_marker_elements(listing: VersionListing[ListedVersion], url_encoded: bool) -> list[str]:
    """Render the markers for the next page, from the last version or common prefix listed."""
    match listing.last:
        case None:
            return []
        case VersionItem() as item:
            return [
                key_element("NextKeyMarker", item.key.decode(), url_encoded),
                element("NextVersionIdMarker", format_version_id(item.value.version_id)),
            ]
        case prefix:
            return [key_element("NextKeyMarker", prefix.decode(), url_encoded)]


def _render_version_element(
    name: str,
    item: VersionItem[ListedVersion],
    owner: str,
    imported: ImportRequest | None,
    metadata: str,
) -> str:
    record = item.value
    version_id = format_version_id(public_version_id(record.version_id, record.imported))
    head = (
        f"<Key>{name}</Key><VersionId>{version_id}</VersionId>"
        f"{boolean_element('IsLatest', item.latest)}"
        f"<LastModified>{format_modified_time(record.modified_ms)}</LastModified>"
    )
    if imported is not None:
        head += _render_import_element(record, imported.source)
    if record.delete_marker:
        return f"<DeleteMarker>{head}{owner}</DeleteMarker>"
    etag = record.etag.hex()
    if record.etag_parts:
        etag = f"{etag}-{record.etag_parts}"
    return (
        f"<Version>{head}<ETag>&quot;{etag}&quot;</ETag>{render_checksum_elements(record.checksum)}"
        f"<Size>{record.size_bytes}</Size>{owner}"
        f"<StorageClass>{record.storage_class or 'STANDARD'}</StorageClass>{metadata}</Version>"
    )


def _render_import_element(record: ListedVersion, source: bytes) -> str:
    """Render the XML element by which `ostraka import` compares a listed version to its source."""
    decode, mark = msgspec.msgpack.decode, record.imported
    origin = version_origin(source, mark, decode(record.headers, type=Tags))
    state = tags_and_lock_digest(
        decode(record.tags), decode(record.retention), decode(record.legal_hold)
    )
    attributes = (
        f'id="{format_version_id(record.version_id)}" order="{record.order}" origin="{origin}" '
        f'modified="{record.modified_ms}" state="{state.hex()}"'
    )
    if record.replication and (status := decode(record.replication)):
        attributes += f' replication="{status}"'
    if mark is not None:
        attributes += f' imported-state="{mark.state.hex()}" etag="{escape(mark.source_etag)}"'
        attributes += f' source="{mark.source.hex()}"'
    return f"<Import {attributes}/>"


_VERSIONING = BucketSetting("versioning")
OPERATIONS: tuple[Operation, ...] = (
    _VERSIONING.put("PutBucketVersioning", "s3:PutBucketVersioning", _put_versioning),
    _VERSIONING.get("GetBucketVersioning", "s3:GetBucketVersioning", _render_versioning),
    Operation(
        name="ListObjectVersions",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("versions",)),
        permission="s3:ListBucketVersions",
        handle=_list_versions,
    ),
)
