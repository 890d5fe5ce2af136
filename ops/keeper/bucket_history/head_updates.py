"""Commits changes to a bucket's history together with its head, the record that summarizes it.

The sequencer, expiry and purges each require the head to be unchanged and rewrite it. They
therefore never overlap, however many keepers run, and a transaction that arrives twice is applied
once.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import Change, HistoryHead, decode_past_object
from gateway.metadata.records import encode
from gateway.metadata.transactions.blob_groups import release_blob_group_writes
from gateway.metadata.transactions.retry import Transactions
from ops.keeper.batches import chunks
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    Txn,
    key_unchanged_condition,
)

CONCURRENT_BUCKETS = 8
"""The number of buckets that are worked on concurrently, so that their commits share flushes."""
_OPERATIONS_PER_NESTED_TXN = 100


class HeadChanged(Exception):
    """A bucket history's summary record, or another key that a transaction read, has changed."""


@dataclass(slots=True)
class HeadWriter:
    """Updates a bucket history's summary record by compare-and-swap, also requiring `compares`."""

    transactions: Transactions
    bucket_id: bytes
    head: HistoryHead
    mod_revision: int
    compares: tuple[Compare, ...] = ()

    @property
    def unchanged(self) -> tuple[Compare, ...]:
        key = history_keys.head_key(self.bucket_id)
        return (key_unchanged_condition(key, self.mod_revision), *self.compares)

    async def commit(
        self, head: HistoryHead, writes: Sequence[Operation], compares: Sequence[Compare] = ()
    ) -> None:
        """Write `head` and apply up to 2,000 `writes`, of which no two may name the same key.

        Raises HeadChanged, also if the writes were applied and the response was lost.
        """
        # Puts go first, because stores compare each put with every delete that precedes it.
        puts = [write for write in writes if isinstance(write, Put)]
        deletes = [write for write in writes if not isinstance(write, Put)]
        ordered = [Put(history_keys.head_key(self.bucket_id), encode(head)), *puts, *deletes]
        nested = tuple(Txn((), tuple(some)) for some in chunks(ordered, _OPERATIONS_PER_NESTED_TXN))
        outcome = await self.transactions.run(Txn((*self.unchanged, *compares), nested))
        if not outcome.succeeded:
            raise HeadChanged
        self.head, self.mod_revision = head, outcome.revision


def head_with_adjusted_totals(
    head: HistoryHead, changes: Sequence[Change], sign: int
) -> HistoryHead:
    """Return `head` with the changes added to its count and size, or subtracted if `sign` is -1."""
    return msgspec.structs.replace(
        head,
        records=head.records + sign * sum(1 for change in changes if change.key),
        size_bytes=head.size_bytes + sign * sum(change.retained_bytes or 0 for change in changes),
    )


def blob_release_writes(retained: Sequence[KeyValue], now_ms: int) -> list[Operation]:
    """Return the writes that release the blobs of expired object records to garbage collection."""
    writes: dict[bytes, Operation] = {}
    for entry in filter(None, map(decode_past_object, retained)):
        if not entry.record.delete_marker:
            for write in release_blob_group_writes(entry.record_key, entry.record, now_ms):
                assert isinstance(write, Put | DeleteRange)
                writes[write.key] = write  # records that share a group queue it once
    return list(writes.values())
