"""The transaction queue of the embedded metastore, and the batches that are taken from it."""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from placement.metastore.interface import Txn
from placement.metastore.recent_revisions import KeyChangeStates
from placement.metastore.sqlite.commit_log import AttachedShards
from placement.metastore.sqlite.reserve import may_free_space

TXNS_PER_BATCH_MAX = 512
BACKGROUND_TXNS_MIN = 16
"""The number of background transactions that a batch may always include.

The limit rises to twice the number of client transactions, because each client delete causes two
background ones. Each transaction delays clients by about 0.1 ms.
"""

BatchWork = Callable[[int], tuple[object, list[KeyChangeStates]]]


class QueuedTxn(NamedTuple):
    """A queued write and the future for its result. No client waits for an `is_background` one."""

    work: Txn | BatchWork
    promise: Any
    attached_shards: AttachedShards | None = None
    is_background: bool = False

    @property
    def is_delete(self) -> bool:
        return (
            self.attached_shards is None
            and isinstance(self.work, Txn)
            and may_free_space(self.work)
        )


class AppliedTxn(NamedTuple):
    """A transaction that was applied in the current batch but is not committed yet."""

    txn: QueuedTxn
    result: object
    has_changed: bool


class CommitBatch(msgspec.Struct):
    """The transactions that are committed together, and the progress of their commit."""

    txns: list[QueuedTxn]
    applied: list[AppliedTxn] = msgspec.field(default_factory=list)
    has_record: bool = False
    """Whether the batch has a log record. It has one if it changes keys and the store has a log."""
    needs_write: bool = True
    write_error: BaseException | None = None
    started_at: float = 0.0

    def required_shards(self) -> list[AttachedShards]:
        """Return the shards that must be stored before the batch's changes may take effect."""
        return [
            txn.attached_shards
            for txn, _, changed in self.applied
            if changed and txn.attached_shards is not None
        ]


def count_client_txns(waiting: list[QueuedTxn]) -> int:
    return len(waiting) - sum([txn.is_background for txn in waiting])


class TxnQueue:
    """The transactions that are waiting for a batch."""

    def __init__(self) -> None:
        self.waiting: list[QueuedTxn] = []
        self.attached_shard_bytes = 0
        """The size of the shards attached to waiting transactions and to the open batch."""

    def add(self, txn: QueuedTxn) -> None:
        self.waiting.append(txn)
        if txn.attached_shards is not None:
            self.attached_shard_bytes += txn.attached_shards.size_bytes

    def take_batch(self) -> list[QueuedTxn]:
        """Remove and return the next batch, limiting its share of background transactions."""
        waiting = self.waiting
        background = [txn for txn in waiting if txn.is_background]
        allowed = max(BACKGROUND_TXNS_MIN, 2 * (len(waiting) - len(background)))
        if len(background) <= allowed:
            self.waiting = waiting[TXNS_PER_BATCH_MAX:]
            return waiting[:TXNS_PER_BATCH_MAX]
        clients = [txn for txn in waiting if not txn.is_background]
        self.waiting = clients[TXNS_PER_BATCH_MAX:] + background[allowed:]
        return clients[:TXNS_PER_BATCH_MAX] + background[:allowed]

    def put_back(self, txns: list[QueuedTxn]) -> None:
        self.waiting[:0] = txns

    def drop_abandoned(self, txns: list[QueuedTxn]) -> list[QueuedTxn]:
        """Return the transactions whose callers are still waiting, and release the others."""
        active = [txn for txn in txns if not txn.promise.done()]
        if len(active) < len(txns):
            self.release_attached_shards([txn for txn in txns if txn.promise.done()])
        return active

    def release_attached_shards(self, txns: list[QueuedTxn]) -> None:
        """Subtract the shards attached to finished transactions from the queue's memory use."""
        self.attached_shard_bytes -= sum(
            [txn.attached_shards.size_bytes for txn in txns if txn.attached_shards is not None]
        )
