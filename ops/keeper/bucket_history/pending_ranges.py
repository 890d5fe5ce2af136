"""Reads and deletes changes that await sequence numbers by key range, which halves etcd's work.

Changes that are numbered together are nearly always adjacent, because their keys start with their
time.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple

from ops.keeper.bucket_history.head_updates import HeadChanged
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    KeyValue,
    Metastore,
    Range,
    no_puts_since_condition,
)
from placement.metastore.pages import get_all

RANGE_DELETE_KEYS_MIN = 16
"""The fewest adjacent keys that are deleted as a range, since each range needs a condition."""
_OTHER_KEYS_MAX = 64


class PendingBatch(NamedTuple):
    """Changes that await sequence numbers, read at `revision`, and all keys in their range."""

    pending: list[KeyValue]
    neighbors: list[bytes]
    revision: int

    def range_deletes(self, some: Sequence[KeyValue]) -> tuple[list[DeleteRange], list[Compare]]:
        """Return range deletes for these changes, and conditions that no key was added in them."""
        left = {kv.key for kv in some}
        deletes: list[DeleteRange] = []
        compares: list[Compare] = []
        runs = [list(run) for is_own, run in groupby(self.neighbors, left.__contains__) if is_own]
        for run in runs:
            if len(run) >= RANGE_DELETE_KEYS_MIN:
                start, end = run[0], run[-1] + b"\x00"
                deletes.append(DeleteRange(start, end))
                compares.append(no_puts_since_condition(start, self.revision, end))
                left.difference_update(run)
        return [*deletes, *map(DeleteRange, sorted(left))], compares


async def read_pending(metastore: Metastore, wanted: Sequence[bytes]) -> PendingBatch:
    """Read unnumbered changes by key, in the given order. Raises HeadChanged if one is missing."""
    request = Range(min(wanted), max(wanted) + b"\x00", limit=len(wanted) + _OTHER_KEYS_MAX)
    result = await metastore.range(request)
    found = {kv.key: kv for kv in result.kvs}
    neighbors = list(found)
    for kv in await get_all(metastore, [key for key in wanted if key not in found]):
        if kv is None:
            raise HeadChanged
        found[kv.key] = kv
    return PendingBatch([found[key] for key in wanted], neighbors, result.revision)
