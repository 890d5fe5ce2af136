"""Reads and deletes damage marks, which record that a write to a partition skipped a drive."""

from collections.abc import AsyncIterator, Collection, Sequence

from gateway.metadata import keys
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    KeyValue,
    Metastore,
    Txn,
    key_unchanged_condition,
)
from placement.metastore.pages import has_keys, iter_pages_with_prefix

MARKS_PER_TXN = 64
MARKS_PER_PAGE = 1000


async def has_marks(metastore: Metastore, ignored_slots: Collection[bytes]) -> bool:
    """Return whether any write has skipped a drive, other than the drives in `ignored_slots`."""
    if not ignored_slots:
        return await has_keys(metastore, keys.DAMAGE_MARKS)
    async for marks in _mark_pages(metastore, ignored_slots, MARKS_PER_PAGE):
        if marks:
            return True
    return False


async def read_marks(
    metastore: Metastore, ignored_slots: Collection[bytes]
) -> tuple[set[int], set[int]]:
    """Return the partitions in which writes have skipped a drive, and those drives' slots."""
    partitions, slots = set[int](), set[int]()
    async for marks in _mark_pages(metastore, ignored_slots, MARKS_PER_PAGE):
        for kv in marks:
            partitions.add(int.from_bytes(kv.key[-4:-2], "big"))
            slots.add(int.from_bytes(keys.slot_of_damage_mark(kv.key), "big"))
    return partitions, slots


async def delete_marks_except(
    metastore: Metastore, ignored_slots: Collection[bytes], led: Sequence[Compare]
) -> None:
    """Delete the markers of writes that skipped a drive, except for drives in `ignored_slots`.

    Markers that are written concurrently may stay. All stay unless the conditions `led` hold.
    """
    async for marks in _mark_pages(metastore, ignored_slots, MARKS_PER_TXN):
        if marks:
            compares = tuple(key_unchanged_condition(kv.key, kv.mod_revision) for kv in marks)
            await metastore.txn(Txn((*led, *compares), tuple(DeleteRange(kv.key) for kv in marks)))


async def _mark_pages(
    metastore: Metastore, ignored_slots: Collection[bytes], page_keys: int
) -> AsyncIterator[list[KeyValue]]:
    async for page in iter_pages_with_prefix(
        metastore, keys.DAMAGE_MARKS, page_keys=page_keys, keys_only=True
    ):
        yield [kv for kv in page.kvs if keys.slot_of_damage_mark(kv.key) not in ignored_slots]
