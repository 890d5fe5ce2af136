"""Reads large ranges in pages."""

from collections.abc import AsyncIterator, Callable

from placement.metastore.interface import KeyValue, Metastore, Range, RangeResult, prefix_end


async def iter_keys_with_prefix(
    metastore: Metastore, prefix: bytes, *, page_keys: int, keys_only: bool = False
) -> AsyncIterator[KeyValue]:
    """Yield all keys under a prefix in order. Each page is read from a separate snapshot."""
    async for page in iter_pages_with_prefix(
        metastore, prefix, page_keys=page_keys, keys_only=keys_only
    ):
        for kv in page.kvs:
            yield kv


async def iter_pages_with_prefix(
    metastore: Metastore,
    prefix: bytes,
    *,
    page_keys: int,
    keys_only: bool = False,
    start: bytes = b"",
) -> AsyncIterator[RangeResult]:
    """Yield the keys under a prefix in pages, from the key `start`, reading each page on demand."""
    start, end = start or prefix, prefix_end(prefix)
    while True:
        page = await metastore.range(Range(start, end, limit=page_keys, keys_only=keys_only))
        yield page
        if not page.more:
            return
        start = page.kvs[-1].key + b"\x00"


async def list_key_groups_with_prefix(
    metastore: Metastore, prefix: bytes, group_of: Callable[[bytes], bytes], *, page_keys: int
) -> list[bytes]:
    """Return the distinct groups of the keys under a prefix, in order.

    `group_of` maps a key to its group's prefix. After each page, the rest of its last group is
    skipped. Reading whole pages finds many small groups in one request.
    """
    groups: dict[bytes, None] = {}
    start, end = prefix, prefix_end(prefix)
    while True:
        page = await metastore.range(Range(start, end, limit=page_keys, keys_only=True))
        groups |= dict.fromkeys(group_of(kv.key) for kv in page.kvs)
        if not page.more:
            return list(groups)
        start = prefix_end(group_of(page.kvs[-1].key))
