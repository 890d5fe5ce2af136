"""ListObjectVersions: like `listing`, but each key has versions, newest first.

Source: S3 API Reference, ListObjectVersions (key-marker, version-id-marker, common prefixes).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import msgspec

from gateway.domain.listing import (
    FIRST_PAGE_KEYS_WITH_DELIMITER,
    KEYS_MAX,
    PAGE_KEYS_MIN,
    StartMode,
    common_prefix,
    position_after_marker,
)


class VersionPosition(NamedTuple):
    """The point at which a version listing starts or continues.

    With mode AT and `below` set, the listing starts at the newest version of `key` whose order is
    lower than `below`.
    """

    origin: StartMode
    key: bytes
    below: int | None = None


@dataclass(frozen=True, slots=True)
class VersionItem[T]:
    """One listed version or delete marker. `order` sorts the versions of a key."""

    key: bytes
    order: int
    value: T
    latest: bool


@dataclass(frozen=True, slots=True)
class VersionPage[T]:
    """A page of sorted versions. `after` is where to continue, or None at the end.

    A page can be empty and still advance the position.
    """

    items: Sequence[VersionItem[T]]
    after: VersionPosition | None


class VersionPageSource[T](Protocol):
    """Supplies the pages of versions from which a version listing is built."""

    async def page(self, prefix: bytes, start: VersionPosition, limit: int) -> VersionPage[T]:
        """Return about `limit` (at least 1) versions of keys with `prefix`, from `start` on."""
        ...


class VersionQuery(msgspec.Struct, frozen=True):
    """The parameters of ListObjectVersions.

    `keys_max`, from 0 to 1,000, counts versions, delete markers and common prefixes.
    """

    prefix: bytes = b""
    delimiter: bytes = b""
    after: VersionPosition | None = None
    keys_max: int = KEYS_MAX


@dataclass(slots=True)
class VersionListing[T]:
    """The result of a version listing. If truncated, `last` is its last version or prefix."""

    items: list[VersionItem[T]]
    prefixes: list[bytes]
    last: VersionItem[T] | bytes | None = None


def position_after_key_marker(
    marker: bytes, prefix: bytes, delimiter: bytes
) -> VersionPosition | None:
    """Return the listing position after all versions of the marker's key."""
    position = position_after_marker(marker, prefix, delimiter)
    return None if position is None else VersionPosition(position.origin, position.key)


async def list_versions[T](source: VersionPageSource[T], query: VersionQuery) -> VersionListing[T]:
    """List versions and common prefixes, seeking past the versions under each common prefix."""
    prefix, keys_max = query.prefix, query.keys_max
    listing: VersionListing[T] = VersionListing([], [])
    if keys_max == 0:
        return listing
    last: VersionItem[T] | bytes | None = None
    start: VersionPosition | None = query.after or VersionPosition(StartMode.AT, prefix)
    limit = FIRST_PAGE_KEYS_WITH_DELIMITER if query.delimiter else keys_max + 1
    while start is not None:
        room = keys_max - len(listing.items) - len(listing.prefixes)
        page = await source.page(prefix, start, min(limit, room + 1))
        start = page.after
        for item in page.items:
            rolled = None
            if query.delimiter:
                rolled = common_prefix(item.key, prefix, query.delimiter)
            if rolled is not None and rolled == last:
                continue
            if room == 0:
                listing.last = last
                return listing
            room -= 1
            if rolled is None:
                listing.items.append(item)
                last = item
            else:
                listing.prefixes.append(rolled)
                last = rolled
        if start is not None and isinstance(last, bytes) and start.key.startswith(last):
            start = VersionPosition(StartMode.PAST, last)
            # Versions read inside a common prefix were wasted, so read less next time.
            limit = max(limit // 4, PAGE_KEYS_MIN)
        else:
            limit *= 4
    return listing
