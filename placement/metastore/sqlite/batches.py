"""Selects the queued transactions that go into the next batch of the embedded metastore."""

from collections.abc import Callable
from typing import Any, NamedTuple

from placement.metastore.commit_log import AttachedShards
from placement.metastore.history import Change
from placement.metastore.interface import Txn

BATCH_MAX = 512
BACKGROUND_TXNS_MIN = 16
"""The minimum number of background transactions allowed in a batch.

The limit rises to twice the number of client transactions, because each client delete causes two
background ones. Each transaction delays clients by about 0.1 ms.
"""

BatchWork = Callable[[int], tuple[object, list[Change]]]


class QueuedTxn(NamedTuple):
    """A queued transaction or other write, with the promise for its result. `is_background` means
    that no client waits for it.
    """

    work: Txn | BatchWork
    promise: Any
    cargo: AttachedShards | None = None
    is_background: bool = False


class AppliedTxn(NamedTuple):
    """A transaction that was applied in the current batch but is not committed yet."""

    member: QueuedTxn
    result: object
    has_changed: bool


def count_client_txns(waiting: list[QueuedTxn]) -> int:
    """Return the number of transactions that clients are waiting for."""
    return len(waiting) - sum([txn.is_background for txn in waiting])


def split_next_batch(waiting: list[QueuedTxn]) -> tuple[list[QueuedTxn], list[QueuedTxn]]:
    """Split the queue into the next batch and the transactions that keep waiting."""
    duties = [txn for txn in waiting if txn.is_background]
    allowed = max(BACKGROUND_TXNS_MIN, 2 * (len(waiting) - len(duties)))
    if len(duties) <= allowed:
        return waiting[:BATCH_MAX], waiting[BATCH_MAX:]
    clients = [txn for txn in waiting if not txn.is_background]
    batch = clients[:BATCH_MAX] + duties[:allowed]
    return batch, clients[BATCH_MAX:] + duties[allowed:]
