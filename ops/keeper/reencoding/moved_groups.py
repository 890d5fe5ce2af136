"""Remembers the re-encoded copy of a shared blob group, so that its other users can share the copy.

An entry is only a hint, and keeps neither group alive. Whoever follows it must prove in the same
transaction that the copy is still in use.
"""

from typing import Final

from gateway.metadata import keys
from gateway.metadata.records import ObjectRecord, Record, encode
from gateway.metadata.transactions.blob_groups import find_used_groups
from ops.keeper.batches import commit_batch
from ops.keeper.tolerant_reads import try_decode
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)

_ENTRIES_PER_STEP: Final = 50


class MovedGroup(Record, frozen=True, kw_only=True):
    """A group, its first owner, and a record of the copy that includes the groups below it."""

    group: bytes
    owner_key: bytes
    copy: ObjectRecord


def moved_group_write(moved: MovedGroup, target: bytes) -> Put:
    return Put(keys.MOVED_GROUPS + moved.group + target, encode(moved))


async def find_copy(metastore: Metastore, group: bytes, target: bytes) -> ObjectRecord | None:
    """Return the copy of a group that was made for `target`, if it is still in use."""
    (found,) = await metastore.get_many([keys.MOVED_GROUPS + group + target])
    moved = try_decode(MovedGroup, found)
    return moved.copy if moved and await prove_group_in_use(metastore, moved.copy) else None


async def prove_group_in_use(
    metastore: Metastore, record: ObjectRecord, *, other_than: bytes = b""
) -> Compare | None:
    """Return a condition that holds only while some record uses the group of `record`.

    Return None if none does, apart from the one at the key `other_than`.
    """
    prefix = keys.group_references_prefix(record.group)
    references, owner = await metastore.read(
        [
            Range(prefix, prefix_end(prefix), limit=2, keys_only=True),
            Range(record.group_owner or other_than),
        ]
    )
    users = [kv for kv in references.kvs if kv.key != prefix + other_than]
    for kv in owner.kvs:
        first = try_decode(ObjectRecord, kv)
        if first is not None and first.group == record.group and kv.key != other_than:
            users.append(kv)
    return key_unchanged_condition(users[0].key, users[0].mod_revision) if users else None


class MovedGroupCleanup:
    """The job that deletes the entries whose group or copy is no longer in use."""

    def __init__(self, metastore: Metastore) -> None:
        self._metastore = metastore
        self._position = keys.MOVED_GROUPS

    async def work(self) -> bool:
        """Check a page of entries. Return True if it had obsolete ones, and more follow."""
        end = prefix_end(keys.MOVED_GROUPS)
        page = await self._metastore.range(Range(self._position, end, limit=_ENTRIES_PER_STEP))
        self._position = page.next_key or keys.MOVED_GROUPS
        entries = [try_decode(MovedGroup, kv) for kv in page.kvs]
        owners = {one.group: one.owner_key for one in entries if one}
        owners |= {one.copy.group: one.copy.group_owner for one in entries if one}
        used = await find_used_groups(self._metastore, owners)
        deletes = [
            Txn((key_unchanged_condition(kv.key, kv.mod_revision),), (DeleteRange(kv.key),))
            for kv, one in zip(page.kvs, entries, strict=True)
            if one is None or not {one.group, one.copy.group} <= used
        ]
        if deletes:
            await commit_batch(self._metastore, deletes)
        return bool(deletes) and page.more
