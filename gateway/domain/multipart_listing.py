"""ListMultipartUploads: order, markers, prefix and delimiter. The caller supplies the reads.

Uploads come in order of their keys, then of their ids (which begin with the time, so that is the
order of initiation). Source: S3 API Reference, ListMultipartUploads.
"""

from dataclasses import dataclass, field
from typing import Protocol, TypeVar

import msgspec

from gateway.domain.listing import FIRST_PAGE_KEYS_WITH_DELIMITER, PAGE_KEYS_MIN, common_prefix

UPLOADS_MAX = 1000
"""Maximum number of uploads and common prefixes in one response."""

T = TypeVar("T")


class PositionAfterUpload(msgspec.Struct, frozen=True):
    """The listing position after one upload of a key."""

    key: bytes
    upload_id: bytes


class PositionAfterKey(msgspec.Struct, frozen=True):
    """The listing position after all uploads of a key."""

    key: bytes


class PositionAfterPrefix(msgspec.Struct, frozen=True):
    """The listing position after all keys that begin with a prefix."""

    prefix: bytes


UploadPosition = PositionAfterUpload | PositionAfterKey | PositionAfterPrefix


@dataclass(frozen=True, slots=True)
class UploadItem[T]:
    """A multipart upload in a listing. `value` is None if it is completed and must be skipped."""

    key: bytes
    upload_id: bytes
    value: T | None


@dataclass(frozen=True, slots=True)
class UploadPage[T]:
    """A page of sorted uploads. `more` is true if further uploads have the prefix."""

    items: list[UploadItem[T]]
    more: bool


class UploadPageSource(Protocol[T]):
    """Supplies the pages of uploads from which an upload listing is built."""

    async def page(self, prefix: bytes, after: UploadPosition | None, limit: int) -> UploadPage[T]:
        """Return up to `limit` uploads after `after` whose keys begin with `prefix`."""
        ...


class UploadQuery(msgspec.Struct, frozen=True):
    """The parameters of ListMultipartUploads. `uploads_max` is 0 to 1,000."""

    prefix: bytes = b""
    delimiter: bytes = b""
    after: UploadPosition | None = None
    uploads_max: int = UPLOADS_MAX


@dataclass(slots=True)
class UploadListing[T]:
    """The result of an upload listing. `next` is where to continue if it is truncated."""

    items: list[UploadItem[T]] = field(default_factory=list)
    prefixes: list[bytes] = field(default_factory=list)
    next: PositionAfterUpload | PositionAfterPrefix | None = None


def position_after_markers(
    key_marker: bytes, upload_id_marker: bytes, prefix: bytes, delimiter: bytes
) -> UploadPosition | None:
    """Return the start position for a key marker and an upload id marker.

    The upload id is ignored without a key. If the key falls under a common prefix, the listing
    starts after all keys with that prefix.
    """
    if not key_marker:
        return None
    rolled = common_prefix(key_marker, prefix, delimiter) if delimiter else None
    if rolled is not None:
        return PositionAfterPrefix(rolled)
    if upload_id_marker:
        return PositionAfterUpload(key_marker, upload_id_marker)
    return PositionAfterKey(key_marker)


async def list_uploads[T](source: UploadPageSource[T], query: UploadQuery) -> UploadListing[T]:
    """List uploads and common prefixes, seeking past a common prefix when a page ends inside it."""
    assert 0 <= query.uploads_max <= UPLOADS_MAX
    listing: UploadListing[T] = UploadListing()
    if query.uploads_max == 0:
        return listing
    position = query.after
    last: PositionAfterUpload | PositionAfterPrefix | None = None
    limit = FIRST_PAGE_KEYS_WITH_DELIMITER if query.delimiter else query.uploads_max + 1
    while True:
        limit = min(limit, query.uploads_max + 1)
        page = await source.page(query.prefix, position, limit)
        was_wasted = False
        for item in page.items:
            if isinstance(position, PositionAfterPrefix) and item.key.startswith(position.prefix):
                was_wasted = True
                continue
            was_wasted = False
            position = PositionAfterUpload(item.key, item.upload_id)
            if item.value is None:
                continue
            if len(listing.items) + len(listing.prefixes) == query.uploads_max:
                listing.next = last
                return listing
            rolled = None
            if query.delimiter:
                rolled = common_prefix(item.key, query.prefix, query.delimiter)
            if rolled is None:
                listing.items.append(item)
                last = position
            else:
                listing.prefixes.append(rolled)
                last = position = PositionAfterPrefix(rolled)
        if not page.more:
            return listing
        # A page that ended inside a common prefix was mostly wasted, so read less next time.
        limit = max(limit // 4, PAGE_KEYS_MIN) if was_wasted else limit * 4
