"""Lists a bucket in both stores, and merges the two ordered listings key by key.

Memory holds two pages of each listing and the versions of one key.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from http import HTTPStatus
from typing import Final, NamedTuple, TypeVar
from urllib.parse import parse_qsl, unquote_plus
from xml.etree.ElementTree import Element

from gateway.domain.imports import (
    IMPORT_HEADER,
    ImportRequest,
    VersionOrigin,
    format_import_header,
)
from gateway.domain.versions import RANDOM_SIZE_BYTES, version_bytes
from gateway.s3.headers import parse_digits, parse_iso8601
from ops.importing.stores import ImportFailure, Query, Store, parse_xml
from ops.importing.versions import SourceVersion, StoredVersion, token_and_order

PAGE_SIZE: Final = 1000
_ITEMS: Final = frozenset({"Version", "DeleteMarker", "Contents"})
_NEXT_PAGE: Final = {
    "ListVersionsResult": {
        "key-marker": "NextKeyMarker",
        "version-id-marker": "NextVersionIdMarker",
    },
    "ListBucketResult": {"continuation-token": "NextContinuationToken"},
    "ListMultipartUploadsResult": {
        "key-marker": "NextKeyMarker",
        "upload-id-marker": "NextUploadIdMarker",
    },
    "ListPartsResult": {"part-number-marker": "NextPartNumberMarker"},
    "ListAllMyBucketsResult": {"continuation-token": "ContinuationToken"},
}
"""For each kind of listing, the parameters that continue it and the elements with their values."""

V = TypeVar("V", SourceVersion, StoredVersion)


class BucketPair(NamedTuple):
    """A bucket's name in both stores. `source_id` marks the versions that come from this bucket."""

    name: str
    source_id: bytes
    source: Store
    destination: Store

    @property
    def import_headers(self) -> dict[str, str]:
        """The headers that confine a request in Ostraka to what was imported from this bucket."""
        return {IMPORT_HEADER: format_import_header(ImportRequest(self.source_id))}


async def merged_keys(
    bucket: BucketPair, *, with_metadata: bool
) -> AsyncIterator[tuple[list[SourceVersion], list[StoredVersion]]]:
    """Yield the versions that each key has in the source and in Ostraka, newest first.

    `with_metadata` asks MinIO for tags and locks. That makes its listing three times as slow, but
    saves a HEAD request for each version.
    """
    stored_keys = _group_by_key(_stored_pages(bucket))
    stored, last_key = await anext(stored_keys, None), ""
    async for versions in _group_by_key(_source_pages(bucket, with_metadata=with_metadata)):
        key = versions[0].key
        if key <= last_key:  # some stores do not sort by bytes
            found: list[StoredVersion] = await anext(_group_by_key(_stored_pages(bucket, key)), [])
            yield versions, [each for each in found if each.key == key]
            continue
        last_key = key
        while stored is not None and stored[0].key < key:
            yield [], stored
            stored = await anext(stored_keys, None)
        if stored is not None and stored[0].key == key:
            same_key, stored = stored, await anext(stored_keys, None)
            yield versions, same_key
        else:
            yield versions, []
    while stored is not None:
        yield [], stored
        stored = await anext(stored_keys, None)


async def source_versions_of(bucket: BucketPair, key: str) -> list[SourceVersion]:
    """Return the versions that one key has in the source, newest first."""
    versions: list[SourceVersion] = await anext(_group_by_key(_source_pages(bucket, key)), [])
    return [each for each in versions if each.key == key]


async def list_pages(
    store: Store, bucket: str, key: str, query: Query, headers: Mapping[str, str] | None = None
) -> AsyncIterator[Element]:
    """Yield the pages of any kind of listing, fetching one page ahead. Raises ImportFailure."""

    async def fetch(position: Query) -> Element:
        return parse_xml(
            (await store.request("GET", bucket, key, [*query, *position], headers)).body
        )

    page, position = await fetch(()), None
    while (position := _next_position(store, page, position)) is not None:
        fetching = asyncio.create_task(fetch(position))
        try:
            yield page
            page = await fetching
        finally:
            if not fetching.cancel() and not fetching.cancelled():
                fetching.exception()  # a reader that stopped early does not need it logged
    yield page


def _next_position(store: Store, page: Element, previous: Query | None) -> Query | None:
    """Return the parameters that continue a listing, or None after its last page."""
    if page.tag not in _NEXT_PAGE:
        raise ImportFailure(f"{store.name} sent {page.tag} instead of a listing.")
    position = [
        (parameter, key_decoder(page)(text) if parameter == "key-marker" else text)
        for parameter, name in _NEXT_PAGE[page.tag].items()
        if (text := page.findtext(name))
    ]
    if page.tag == "ListAllMyBucketsResult":
        return position or None
    if page.findtext("IsTruncated") != "true":
        return None
    if not position or position == previous:
        raise ImportFailure(f"{store.name} truncated a listing and did not continue it.")
    return position


def key_decoder(page: Element) -> Callable[[str], str]:
    return unquote_plus if page.findtext("EncodingType") == "url" else str


async def _group_by_key(pages: AsyncIterator[list[V]]) -> AsyncIterator[list[V]]:
    group: list[V] = []
    async for page in pages:
        for version in page:
            if group and group[0].key != version.key:
                yield group
                group = []
            group.append(version)
    if group:
        yield group


def _listing_options(prefix: str) -> list[tuple[str, str]]:
    options = [("encoding-type", "url"), ("max-keys", str(PAGE_SIZE))]
    return [*options, ("prefix", prefix)] if prefix else options


async def _source_pages(
    bucket: BucketPair, prefix: str = "", *, with_metadata: bool = False
) -> AsyncIterator[list[SourceVersion]]:
    store, options = bucket.source, _listing_options(prefix)
    metadata = [("metadata", "true")] if with_metadata and store.is_minio else []
    pages = list_pages(store, bucket.name, "", [("versions", ""), *options, *metadata])
    try:
        page: Element | None = await anext(pages)
    except ImportFailure as failure:
        if failure.status != HTTPStatus.NOT_IMPLEMENTED:
            raise
        page = None
    if page is None or page.tag != "ListVersionsResult":
        store.lists_versions = False
        pages = list_pages(store, bucket.name, "", [("list-type", "2"), *options])
        page = await anext(pages)
    while page is not None:
        decode = key_decoder(page)
        yield [
            _parse_source_version(item, decode, is_ostraka=store.is_ostraka)
            for item in page
            if item.tag in _ITEMS
        ]
        page = await anext(pages, None)


def _parse_source_version(
    item: Element, decode: Callable[[str], str], *, is_ostraka: bool
) -> SourceVersion:
    key, version_id = decode(item.findtext("Key", "")), item.findtext("VersionId", "")
    modified_ms = parse_iso8601(item.findtext("LastModified", ""))
    size_bytes = parse_digits(item.findtext("Size") or "0", 18)
    if not key or modified_ms is None or size_bytes is None:
        raise ImportFailure(f"The source lists the key {key!r} with an invalid time or size.")
    token, order = token_and_order(version_id, is_ostraka=is_ostraka)
    headers, tags = None, None
    if (metadata := item.find("UserMetadata")) is not None:
        headers = {each.tag.lower(): each.text or "" for each in metadata}
        tagging = item.findtext("UserTags")
        tags = tuple(parse_qsl(tagging, keep_blank_values=True)) if tagging else ()
    etag, is_marker = item.findtext("ETag", "").strip('"'), item.tag == "DeleteMarker"
    return SourceVersion(
        key, version_id, token, modified_ms, etag, size_bytes, is_marker, order, headers, tags
    )


async def _stored_pages(bucket: BucketPair, prefix: str = "") -> AsyncIterator[list[StoredVersion]]:
    query = [("versions", ""), *_listing_options(prefix)]
    try:
        async for page in list_pages(
            bucket.destination, bucket.name, "", query, bucket.import_headers
        ):
            if page.find("ImportSource") is None:
                raise ImportFailure("A gateway runs an earlier release of Ostraka. Upgrade it.")
            yield [_parse_stored_version(item) for item in page if item.tag in _ITEMS]
    except ImportFailure as failure:
        if failure.code != "NoSuchBucket":  # a dry run creates no bucket
            raise


def _parse_stored_version(item: Element) -> StoredVersion:
    details = item.find("Import")
    assert details is not None
    fields = details.attrib
    return StoredVersion(
        key=unquote_plus(item.findtext("Key", "")),
        version_id=item.findtext("VersionId", ""),
        full_id=fields["id"],
        token=version_bytes(fields["id"])[-RANDOM_SIZE_BYTES:],
        order=int(fields["order"]),
        modified_ms=int(fields["modified"]),
        origin=VersionOrigin(fields["origin"]),
        etag=fields.get("etag") or item.findtext("ETag", "").strip('"'),
        size_bytes=int(item.findtext("Size", "0")),
        is_marker=item.tag == "DeleteMarker",
        state=bytes.fromhex(fields["state"]),
        imported_state=bytes.fromhex(fields.get("imported-state", "")),
        has_new_etag=bool(fields.get("etag")),
    )
