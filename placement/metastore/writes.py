"""Writes that depend on an earlier read, or that are too large for one request."""

from collections.abc import Callable, Iterator, Sequence

from placement.metastore.interface import (
    OPERATIONS_MAX,
    DeleteRange,
    DeleteResult,
    KeyValue,
    Metastore,
    Operation,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)


async def write_if_unchanged(metastore: Metastore, read: KeyValue, *writes: Operation) -> bool:
    """Apply the writes atomically, or return False if the key has changed since it was `read`."""
    unchanged = key_unchanged_condition(read.key, read.mod_revision)
    return (await metastore.txn(Txn((unchanged,), writes))).succeeded


async def write_all(metastore: Metastore, writes: Sequence[Operation]) -> None:
    """Apply any number of small writes in order, but not atomically."""
    for start in range(0, len(writes), OPERATIONS_MAX):
        await metastore.txn(Txn((), tuple(writes[start : start + OPERATIONS_MAX])))


async def delete_first_keys(metastore: Metastore, prefix: bytes, limit: int) -> int:
    """Delete about `limit` keys from the start of a prefix, and return their number."""
    first = await metastore.range(Range(prefix, prefix_end(prefix), limit, keys_only=True))
    if not first.kvs:
        return 0
    delete = DeleteRange(prefix, first.kvs[-1].key + b"\x00")
    result = (await metastore.txn(Txn((), (delete,)))).results[0]
    assert isinstance(result, DeleteResult)
    return result.deleted


def split_by_weight[T](
    items: Sequence[T], weigh: Callable[[T], int], most: int
) -> Iterator[Sequence[T]]:
    """Split `items` into nonempty slices that weigh at most `most`, unless one item is heavier."""
    start = total = 0
    for at, weight in enumerate(map(weigh, items)):
        if at > start and total + weight > most:
            yield items[start:at]
            start, total = at, 0
        total += weight
    if items:
        yield items[start:]
