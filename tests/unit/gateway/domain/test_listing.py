"""Listing rules against a plain model, and continuation across pages."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.listing import (
    KeyListing,
    KeyPage,
    ListingPosition,
    ListingQuery,
    StartMode,
    list_keys,
    position_after_marker,
    position_for_start_after,
)


class KeySource:
    """A page source over a list that counts the keys it returns."""

    def __init__(self, keys: list[bytes]) -> None:
        self.keys = sorted(keys)
        self.read = 0

    async def page(self, prefix: bytes, start: ListingPosition, limit: int) -> KeyPage:
        assert limit >= 1
        found = [key for key in self.keys if key.startswith(prefix) and follows(key, start)]
        self.read += min(len(found), limit)
        return KeyPage(found[:limit], [b"v" + key for key in found[:limit]], len(found) > limit)


def follows(key: bytes, start: ListingPosition) -> bool:
    match start.origin:
        case StartMode.AT:
            return key >= start.key
        case StartMode.AFTER:
            return key > start.key
        case StartMode.PAST:
            return key > start.key and not key.startswith(start.key)


def model(keys: list[bytes], query: ListingQuery) -> tuple[list[bytes], list[bytes], bool]:
    """Compute the expected listing naively: group all common prefixes, then truncate."""
    entries: list[tuple[bytes, bool]] = []
    for key in sorted(keys):
        if not key.startswith(query.prefix):
            continue
        if query.after is not None and not follows(key, query.after):
            continue
        cut = key.find(query.delimiter, len(query.prefix)) if query.delimiter else -1
        thing = (key, False) if cut < 0 else (key[: cut + len(query.delimiter)], True)
        if thing not in entries:
            entries.append(thing)
    if query.keys_max == 0:
        return [], [], False
    kept = entries[: query.keys_max]
    return (
        [name for name, rolled in kept if not rolled],
        [name for name, rolled in kept if rolled],
        len(entries) > query.keys_max,
    )


def run_listing(source: KeySource, query: ListingQuery) -> KeyListing:
    return asyncio.run(list_keys(source, query))


text = st.text(alphabet="ab/\x00é", max_size=5).map(str.encode)
names = st.lists(text.filter(bool), max_size=40, unique=True)
delimiters = st.sampled_from([b"", b"/", b"ab", b"//", b"\x00", "é".encode()])


@given(names, text, delimiters, text, st.integers(0, 12))
def test_listing_matches_the_model(
    keys: list[bytes], prefix: bytes, delimiter: bytes, marker: bytes, keys_max: int
) -> None:
    after = position_after_marker(marker, prefix, delimiter)
    query = ListingQuery(prefix, delimiter, after, keys_max)
    listing = run_listing(KeySource(keys), query)
    expected_keys, expected_prefixes, truncated = model(keys, query)
    assert listing.keys == expected_keys
    assert listing.values == [b"v" + key for key in expected_keys]
    assert listing.prefixes == expected_prefixes
    assert (listing.next is not None) == truncated


@given(names, text, delimiters, st.integers(1, 5))
def test_concatenated_pages_equal_the_full_listing(
    keys: list[bytes], prefix: bytes, delimiter: bytes, keys_max: int
) -> None:
    source = KeySource(keys)
    whole = run_listing(source, ListingQuery(prefix, delimiter))
    listed_keys: list[bytes] = []
    listed_prefixes: list[bytes] = []
    after: ListingPosition | None = None
    for _ in range(len(keys) + 1):
        page = run_listing(source, ListingQuery(prefix, delimiter, after, keys_max))
        assert len(page.keys) + len(page.prefixes) <= keys_max
        listed_keys += page.keys
        listed_prefixes += page.prefixes
        after = page.next
        if after is None:
            break
    assert after is None
    assert (listed_keys, listed_prefixes) == (whole.keys, whole.prefixes)


@given(names, delimiters, st.integers(1, 5))
def test_v1_marker_resumes_like_a_position(
    keys: list[bytes], delimiter: bytes, keys_max: int
) -> None:
    """ListObjects' NextMarker is only a string."""
    source = KeySource(keys)
    after: ListingPosition | None = None
    for _ in range(len(keys) + 1):
        page = run_listing(source, ListingQuery(b"", delimiter, after, keys_max))
        if page.next is None:
            return
        after = position_after_marker(page.next.key, b"", delimiter)
        follow = run_listing(source, ListingQuery(b"", delimiter, after))
        assert (follow.keys, follow.prefixes) == (
            run_listing(source, ListingQuery(b"", delimiter, page.next)).keys,
            run_listing(source, ListingQuery(b"", delimiter, page.next)).prefixes,
        )
    pytest.fail("the listing does not end")


def test_listing_seeks_past_common_prefixes() -> None:
    keys = [b"%03d/%05d" % (directory, number) for directory in range(10) for number in range(3000)]
    source = KeySource(keys)
    listing = run_listing(source, ListingQuery(b"", b"/"))
    assert len(listing.prefixes) == 10
    assert source.read < 1000


def test_flat_listing_reads_no_more_keys_than_it_returns() -> None:
    source = KeySource([b"%05d" % number for number in range(3000)])
    listing = run_listing(source, ListingQuery(keys_max=1000))
    assert len(listing.keys) == source.read == 1000
    assert listing.next == ListingPosition(StartMode.AFTER, b"00999")


@pytest.mark.parametrize("marker", [b"a/", b"a/1", b"a/2"])
def test_marker_inside_a_common_prefix_skips_the_whole_prefix(marker: bytes) -> None:
    source = KeySource([b"a/1", b"a/2", b"b"])
    behind = run_listing(source, ListingQuery(b"", b"/", position_after_marker(marker, b"", b"/")))
    assert (behind.prefixes, behind.keys) == ([], [b"b"])


def test_start_after_inside_a_common_prefix_still_lists_the_prefix() -> None:
    source = KeySource([b"a/1", b"a/2", b"b"])
    inside = run_listing(
        source, ListingQuery(b"", b"/", position_for_start_after(b"a/1", b"", b"/"))
    )
    assert inside.prefixes == [b"a/"]
    behind = run_listing(
        source, ListingQuery(b"", b"/", position_for_start_after(b"a/", b"", b"/"))
    )
    assert (behind.prefixes, behind.keys) == ([], [b"b"])
    assert position_for_start_after(b"", b"", b"/") is None
