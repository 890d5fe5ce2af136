"""Follows the pages of any kind of S3 listing."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Final
from urllib.parse import unquote_plus
from xml.etree.ElementTree import Element

from ops.importing.stores import ImportFailure, Query, Store, parse_xml
from ops.importing.versions import SourceVersion, StoredVersion

PAGE_SIZE = 1000
_ITEM_ELEMENTS: Final = frozenset({"Version", "DeleteMarker", "Contents"})
_PAGINATION_FIELDS: Final = {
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
    "ListAllMyBucketsResult": {"continuation-token": "NextContinuationToken"},  # R2's
}
"""For each kind of listing, the parameters that continue it and the elements with their values."""


def listing_options(prefix: str = "") -> list[tuple[str, str]]:
    options = [("encoding-type", "url"), ("max-keys", str(PAGE_SIZE))]
    return [*options, ("prefix", prefix)] if prefix else options


async def list_pages(
    store: Store,
    bucket: str,
    key: str,
    query: Query,
    headers: Mapping[str, str] | None = None,
    *,
    is_shifted: bool = False,
) -> AsyncIterator[Element]:
    """Yield the pages of a listing, fetching one page ahead. Raises ImportFailure.

    With `is_shifted`, each page of objects or versions ends one entry earlier than usual.
    """

    async def fetch(overrides: Query) -> Element:
        parameters = list(dict([*query, *overrides]).items())
        return parse_xml((await store.request("GET", bucket, key, parameters, headers)).body)

    page, count, has_raw_markers = await fetch(()), 0, False
    if is_shifted and page.findtext("IsTruncated") == "true" and (size := len(items_of(page))) > 1:
        page = await fetch([("max-keys", str(size - 1))])
    checkpoint: Query = ()
    while True:
        has_raw_markers |= _has_raw_marker(page)
        if (position := _next_position(store, page, has_raw_markers=has_raw_markers)) is None:
            break
        if not position or position == checkpoint:
            raise ImportFailure(f"{store.name} truncated a listing and did not continue it.")
        count += 1
        if count.bit_count() == 1:  # Brent's method, which detects a cycle of any length
            checkpoint = position
        fetching = asyncio.create_task(fetch(position))
        try:
            yield page
            page = await fetching
        finally:
            if not fetching.cancel() and not fetching.cancelled():
                fetching.exception()  # a reader that stopped early does not need it logged
    yield page


def _has_raw_marker(page: Element) -> bool:
    """Return whether a page encodes its keys but not its marker, as Ceph RGW did before 2024."""
    marker = page.findtext("NextKeyMarker", "")
    return key_decoder(page)(marker) != marker and marker == last_key_of(page)


def _next_position(store: Store, page: Element, *, has_raw_markers: bool) -> Query | None:
    """Return the parameters that continue a listing, or None after its last page."""
    if page.tag not in _PAGINATION_FIELDS:
        raise ImportFailure(f"{store.name} sent {page.tag} instead of a listing.")
    truncation = page.findtext("IsTruncated")
    if page.tag == "ListAllMyBucketsResult" and truncation is None:
        token = page.findtext("ContinuationToken")
        return [("continuation-token", token)] if token else None
    if truncation != "true":
        return None
    decode = str if has_raw_markers else key_decoder(page)
    position = [
        (parameter, decode(text) if parameter == "key-marker" else text)
        for parameter, name in _PAGINATION_FIELDS[page.tag].items()
        if (text := page.findtext(name))
    ]
    if not position and page.tag == "ListBucketResult":
        marker = last_key_of(page) or decode(page.findtext("NextMarker", ""))
        if generation := page.findtext("NextGenerationMarker"):  # from Google Cloud Storage
            return [("marker", marker), ("generation-marker", generation)]
        return [("marker", marker)] if marker else []
    return position


def items_of(page: Element) -> list[Element]:
    """Return the objects, versions and delete markers on a page."""
    return [item for item in page if item.tag in _ITEM_ELEMENTS]


def last_key_of(page: Element) -> str:
    items = items_of(page)
    return key_decoder(page)(items[-1].findtext("Key", "")) if items else ""


def key_decoder(page: Element) -> Callable[[str], str]:
    return unquote_plus if page.findtext("EncodingType") == "url" else str


async def group_by_key[V: (SourceVersion, StoredVersion)](
    pages: AsyncIterator[list[V]],
) -> AsyncIterator[list[V]]:
    group: list[V] = []
    async for page in pages:
        for version in page:
            if group and group[0].key != version.key:
                yield group
                group = []
            group.append(version)
    if group:
        yield group


async def list_buckets(store: Store, prefix: str = "") -> dict[str, str]:
    """Return the creation times of a store's buckets, by name. Raises ImportFailure."""
    return {
        bucket.findtext("Name", ""): bucket.findtext("CreationDate", "")
        async for page in list_pages(store, "", "", [("prefix", prefix)] if prefix else [])
        for bucket in page.iter("Bucket")
    }
