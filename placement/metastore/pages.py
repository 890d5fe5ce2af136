"""Reads large ranges in pages."""

from collections.abc import AsyncIterator, Callable

from placement.metastore.interface import KeyValue, Metastore, Range, RangeResult, prefix_end


async def all_under(
    metastore: Metastore, prefix: bytes, *, page_keys: int, keys_only: bool = False
) -> AsyncIterator[KeyValue]:
    """Every key that begins so, in order, each as it is when its page of `page_keys` is read."""
    async for page in pages_under(metastore, prefix, page_keys=page_keys, keys_only=keys_only):
        for kv in page.kvs:
            yield kv


async def pages_under(
    metastore: Metastore, prefix: bytes, *, page_keys: int, keys_only: bool = False
) -> AsyncIterator[RangeResult]:
    """The same as pages, each read only after the caller is done with the one before."""
    start, end = prefix, prefix_end(prefix)
    while True:
        page = await metastore.range(Range(start, end, limit=page_keys, keys_only=keys_only))
        yield page
        if not page.more:
            return
        start = page.kvs[-1].key + b"\x00"


async def groups_under(
    metastore: Metastore, prefix: bytes, group_of: Callable[[bytes], bytes], *, page_keys: int
) -> list[bytes]:
    """The groups of all keys that begin so, in order: `group_of` tells with what the keys of one begin. What
    a page does not hold of a group is passed over. To ask for the first key of each group alone would cost
    etcd a look at all keys behind it (`placement.metastore.etcd.paging`)."""
    groups: dict[bytes, None] = {}
    start, end = prefix, prefix_end(prefix)
    while True:
        page = await metastore.range(Range(start, end, limit=page_keys, keys_only=True))
        groups |= dict.fromkeys(group_of(kv.key) for kv in page.kvs)
        if not page.more:
            return list(groups)
        start = prefix_end(group_of(page.kvs[-1].key))
