"""Reads ranges, lists of keys and recent writes that are too large for one request."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing

import msgspec

from placement.metastore.interface import (
    OPERATIONS_MAX,
    KeyValue,
    Metastore,
    Range,
    RangeResult,
    prefix_end,
)
from placement.metastore.transactions import EVERYTHING_AFTER
from placement.runtime.progress import note_progress


async def get_all(metastore: Metastore, keys: Sequence[bytes]) -> list[KeyValue | None]:
    """Read any number of keys, not necessarily at one revision. Missing keys yield None."""
    found: list[KeyValue | None] = []
    for start in range(0, len(keys), OPERATIONS_MAX):
        found += await metastore.get_many(keys[start : start + OPERATIONS_MAX])
    return found


async def has_keys(metastore: Metastore, prefix: bytes) -> bool:
    return bool((await metastore.range(Range(prefix, prefix_end(prefix), 1, keys_only=True))).kvs)


async def iter_pages(metastore: Metastore, request: Range) -> AsyncIterator[RangeResult]:
    """Yield a range in pages of `request.limit` keys, reading each page on demand.

    There is always a first page, which may be empty. Each page is read from a separate snapshot,
    unless the request names a revision.
    """
    while True:
        page = await metastore.range(request)
        yield page
        if not page.more:
            return
        note_progress()
        request = msgspec.structs.replace(request, key=page.next_key)


async def iter_keys(metastore: Metastore, request: Range) -> AsyncIterator[KeyValue]:
    """Yield the keys of the pages of `iter_pages`, in order."""
    async for page in iter_pages(metastore, request):
        for kv in page.kvs:
            yield kv


def iter_pages_with_prefix(
    metastore: Metastore,
    prefix: bytes,
    *,
    page_keys: int,
    keys_only: bool = False,
    start: bytes = b"",
) -> AsyncIterator[RangeResult]:
    """Yield the keys under a prefix in pages, from the key `start`."""
    request = Range(start or prefix, prefix_end(prefix), page_keys, keys_only=keys_only)
    return iter_pages(metastore, request)


def iter_keys_with_prefix(
    metastore: Metastore, prefix: bytes, *, page_keys: int, keys_only: bool = False
) -> AsyncIterator[KeyValue]:
    """Yield all keys under a prefix in order."""
    return iter_keys(metastore, Range(prefix, prefix_end(prefix), page_keys, keys_only=keys_only))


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


async def iter_writes(metastore: Metastore, after: int, until: int) -> AsyncGenerator[KeyValue]:
    """Yield what was written after revision `after`, at least up to `until`. Raises RevisionCompacted."""
    if after >= until:
        return
    # A watch of all keys is sure to report the revision `until`.
    batches = metastore.watch(b"\0", EVERYTHING_AFTER, start_revision=after + 1)
    async with aclosing(batches):  # type: ignore[type-var]
        async for batch in batches:
            for event in batch.events:
                if not event.deleted:
                    yield event.kv
            if batch.revision >= until:
                return
            note_progress()
