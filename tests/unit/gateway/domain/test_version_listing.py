"""ListObjectVersions against a model."""

import asyncio
from collections.abc import Sequence

from hypothesis import given, settings
from hypothesis import strategies as st

from gateway.domain.listing import StartMode
from gateway.domain.version_listing import (
    VersionItem,
    VersionPage,
    VersionPosition,
    VersionQuery,
    list_versions,
    position_after_key_marker,
)

Stored = list[tuple[bytes, int]]
"""Versions as (key, order) pairs, in listing order."""


class Source:
    """A page source that returns at most `limit` versions, and sometimes fewer."""

    def __init__(self, stored: Stored, short_pages: bool) -> None:
        self._stored = stored
        self._stingy = short_pages
        self.reads = 0
        self.versions_read = 0

    async def page(self, prefix: bytes, start: VersionPosition, limit: int) -> VersionPage[str]:
        self.reads += 1
        assert limit >= 1
        rest = [
            each for each in self._stored if each[0].startswith(prefix) and follows(each, start)
        ]
        count = max(1, limit // 2) if self._stingy else limit
        items = [VersionItem(key, order, "", latest=False) for key, order in rest[:count]]
        self.versions_read += len(items)
        after = None
        if len(rest) > count:
            after = VersionPosition(StartMode.AT, items[-1].key, items[-1].order)
        return VersionPage(items, after)


def follows(version: tuple[bytes, int], start: VersionPosition) -> bool:
    key, order = version
    if start.origin is StartMode.PAST:
        return key > start.key and not key.startswith(start.key)
    if start.origin is StartMode.AFTER:
        return key > start.key
    if key == start.key and start.below is not None:
        return order < start.below
    return key >= start.key


def model(stored: Stored, prefix: bytes, delimiter: bytes) -> list[bytes | tuple[bytes, int]]:
    """Return the full expected listing, with versions and common prefixes interleaved."""
    entries: list[bytes | tuple[bytes, int]] = []
    for key, order in stored:
        if not key.startswith(prefix):
            continue
        cut = key.find(delimiter, len(prefix)) if delimiter else -1
        if cut < 0:
            entries.append((key, order))
        elif (rolled := key[: cut + len(delimiter)]) not in entries:
            entries.append(rolled)
    return entries


names = st.text(alphabet="ab/", min_size=1, max_size=4).map(str.encode)


@settings(max_examples=200)
@given(
    st.dictionaries(names, st.integers(1, 4), max_size=8),
    st.sampled_from([b"", b"a", b"a/"]),
    st.sampled_from([b"", b"/", b"b"]),
    st.integers(1, 5),
    st.booleans(),
)
def test_concatenated_pages_equal_the_full_listing(
    counts: dict[bytes, int], prefix: bytes, delimiter: bytes, size: int, short_pages: bool
) -> None:
    stored = [(key, order) for key in sorted(counts) for order in range(10 * counts[key], 0, -10)]
    joined = asyncio.run(joined_pages(Source(stored, short_pages), prefix, delimiter, size))
    assert joined == model(stored, prefix, delimiter)


async def joined_pages(
    source: Source, prefix: bytes, delimiter: bytes, size: int
) -> list[bytes | tuple[bytes, int]]:
    """Concatenate all pages, checking that every page but the last is full."""
    joined: list[bytes | tuple[bytes, int]] = []
    after: VersionPosition | None = None
    while True:
        listing = await list_versions(source, VersionQuery(prefix, delimiter, after, size))
        found = in_order(listing.items, listing.prefixes)
        joined += found
        if listing.last is None:
            assert len(found) <= size
            return joined
        assert len(found) == size
        if isinstance(listing.last, bytes):
            after = position_after_key_marker(listing.last, prefix, delimiter)
        else:
            after = VersionPosition(StartMode.AT, listing.last.key, listing.last.order)


def in_order(
    items: Sequence[VersionItem[str]], prefixes: Sequence[bytes]
) -> list[bytes | tuple[bytes, int]]:
    found: list[tuple[bytes, int, bytes | tuple[bytes, int]]] = [
        (item.key, -item.order, (item.key, item.order)) for item in items
    ]
    found += [(prefix, 0, prefix) for prefix in prefixes]
    return [each for _, _, each in sorted(found, key=lambda one: one[:2])]


def test_zero_max_keys_reads_nothing() -> None:
    source = Source([(b"a", 1)], short_pages=False)
    listing = asyncio.run(list_versions(source, VersionQuery(keys_max=0)))
    assert (listing.items, listing.last, source.reads) == ([], None, 0)


def test_listing_seeks_past_a_common_prefix_of_any_size() -> None:
    stored = [(b"a/%05d" % number, 1) for number in range(10_000)] + [(b"b", 1)]
    source = Source(stored, short_pages=False)
    listing = asyncio.run(list_versions(source, VersionQuery(b"", b"/", None, 5)))
    assert (listing.prefixes, [item.key for item in listing.items]) == ([b"a/"], [b"b"])
    assert source.reads <= 3


def test_many_common_prefixes_cost_little_each() -> None:
    stored = [(b"%04d/%d" % (number // 100, number % 100), 1) for number in range(11_000)]
    source = Source(stored, short_pages=False)
    listing = asyncio.run(list_versions(source, VersionQuery(b"", b"/", None, 100)))
    assert len(listing.prefixes) == 100
    assert source.versions_read < 100 * 20
