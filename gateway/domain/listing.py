"""Object listings: prefix, delimiter, markers and page size. The caller supplies the reads.

Works on keys as UTF-8 bytes, whose byte order is S3's listing order. Source: S3 API Reference,
ListObjectsV2 and ListObjects ("All of the keys that roll up into a common prefix count as a single
return when calculating the number of returns").
"""

from bisect import bisect_left
from dataclasses import dataclass
from enum import Enum
from typing import Protocol

import msgspec

KEYS_MAX = 1000
"""Maximum number of keys and common prefixes in one response."""
FIRST_PAGE_KEYS_WITH_DELIMITER = 128
PAGE_KEYS_MIN = 16


class StartMode(Enum):
    """Whether a listing starts at a key, after it, or after all keys with it as their prefix."""

    AT = "at"
    """Start at the key itself."""
    AFTER = "after"
    """Start after the key."""
    PAST = "past"
    """Start after all keys that begin with the key."""


class ListingPosition(msgspec.Struct, frozen=True):
    """The point at which a listing starts or continues."""

    origin: StartMode
    key: bytes


class KeyPage(msgspec.Struct, frozen=True):
    """A page of sorted keys and their values. `more` is true if further keys have the prefix.

    A source that has done all the work that one request may cause sets `searched_to`, the key after
    which to continue. The page may then be short or empty, and `more` only says that keys may follow.
    """

    keys: list[bytes]
    values: list[bytes]
    more: bool
    searched_to: bytes | None = None


class PageSource(Protocol):
    """Supplies the pages of keys from which an object listing is built."""

    async def page(self, prefix: bytes, start: ListingPosition, limit: int) -> KeyPage:
        """Return up to `limit` (at least 1) keys that begin with `prefix`, from `start` on."""
        ...


@dataclass(frozen=True, slots=True)
class ListingQuery:
    """The parameters of an object listing.

    `after` comes from the marker, start-after or continuation token. `keys_max` is 0 to 1,000.
    """

    prefix: bytes = b""
    delimiter: bytes = b""
    after: ListingPosition | None = None
    keys_max: int = KEYS_MAX


class KeyListing(msgspec.Struct):
    """The result of an object listing. `next` is where to continue if it is truncated."""

    keys: list[bytes]
    values: list[bytes]
    prefixes: list[bytes]
    next: ListingPosition | None


def position_after_marker(marker: bytes, prefix: bytes, delimiter: bytes) -> ListingPosition | None:
    """Return the start position for a ListObjects marker, or None if the marker is empty.

    If the marker is or falls under a common prefix, the listing starts after all keys with that
    prefix, as in S3.
    """
    rolled = common_prefix(marker, prefix, delimiter) if delimiter else None
    if rolled is not None:
        return ListingPosition(StartMode.PAST, rolled)
    return ListingPosition(StartMode.AFTER, marker) if marker else None


def position_for_start_after(
    start: bytes, prefix: bytes, delimiter: bytes
) -> ListingPosition | None:
    """Return the start position for ListObjectsV2's start-after, or None if it is empty.

    If it falls under a common prefix, that prefix is still listed for its remaining keys. If it is
    a common prefix itself, the listing starts after all keys with that prefix.
    """
    if not start:
        return None
    if delimiter and common_prefix(start, prefix, delimiter) == start:
        return ListingPosition(StartMode.PAST, start)
    return ListingPosition(StartMode.AFTER, start)


def common_prefix(key: bytes, prefix: bytes, delimiter: bytes) -> bytes | None:
    """Return the key up to and including the first delimiter after `prefix`, or None."""
    if not key.startswith(prefix):
        return None
    found = key.find(delimiter, len(prefix))
    return None if found < 0 else key[: found + len(delimiter)]


async def list_keys(source: PageSource, query: ListingQuery) -> KeyListing:
    """List keys and common prefixes.

    The listing seeks past each common prefix, so it reads about as many keys as it returns.
    """
    assert 0 <= query.keys_max <= KEYS_MAX
    if query.keys_max == 0:
        return KeyListing([], [], [], None)
    start = query.after or ListingPosition(StartMode.AT, query.prefix)
    if query.delimiter:
        return await _list_with_common_prefixes(source, query, start)
    page = await source.page(query.prefix, start, query.keys_max)
    more = _position_after_last(page.keys, [], page.searched_to) if page.more else None
    return KeyListing(page.keys, page.values, [], more)


async def _list_with_common_prefixes(
    source: PageSource, query: ListingQuery, start: ListingPosition
) -> KeyListing:
    prefix, delimiter, keys_max = query.prefix, query.delimiter, query.keys_max
    listing = KeyListing([], [], [], None)
    keys, values, prefixes = listing.keys, listing.values, listing.prefixes
    limit = min(keys_max + 1, FIRST_PAGE_KEYS_WITH_DELIMITER)
    skip, size_delimiter = len(prefix), len(delimiter)
    while True:
        page = await source.page(prefix, start, limit)
        found_keys, found_values = page.keys, page.values
        index, end, sought = 0, len(found_keys), False
        room = keys_max - len(keys) - len(prefixes)
        while index < end:
            if room == 0:
                listing.next = _position_after_last(keys, prefixes)
                return listing
            room -= 1
            key = found_keys[index]
            cut = key.find(delimiter, skip)
            if cut < 0:
                keys.append(key)
                values.append(found_values[index])
                index += 1
                continue
            rolled = key[: cut + size_delimiter]
            prefixes.append(rolled)
            index += 1
            if index < end and found_keys[index].startswith(rolled):
                index = _first_index_after_prefix(found_keys, rolled, index)
                sought = index == end
        if not page.more:
            return listing
        start = _position_after_last(keys, prefixes, page.searched_to)
        if page.searched_to is not None:
            listing.next = start
            return listing
        # A page that ended inside a common prefix was mostly wasted, so read less next time.
        limit = max(limit // 4, PAGE_KEYS_MIN) if sought else limit * 4
        limit = min(limit, room + 1)


def _first_index_after_prefix(keys: list[bytes], prefix: bytes, start: int) -> int:
    """Return the index of the first key from `start` on that does not begin with the prefix."""
    return bisect_left(keys, 1, start, key=lambda key: not key.startswith(prefix))


def _position_after_last(
    keys: list[bytes], prefixes: list[bytes], searched_to: bytes | None = None
) -> ListingPosition:
    """Return the position after the last key or common prefix listed, or else after `searched_to`."""
    if searched_to is not None and not keys and not prefixes:
        return ListingPosition(StartMode.AFTER, searched_to)
    if prefixes and (not keys or prefixes[-1] > keys[-1]):
        return ListingPosition(StartMode.PAST, prefixes[-1])
    return ListingPosition(StartMode.AFTER, keys[-1])
