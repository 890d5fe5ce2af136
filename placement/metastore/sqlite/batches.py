"""Which of the transactions that wait go into the next batch of the embedded metastore."""

from collections.abc import Callable
from typing import Any, NamedTuple

from placement.metastore.commit_log import AttachedShards
from placement.metastore.history import Change
from placement.metastore.interface import Txn

BATCH_MAX = 512
BACKGROUND_TXNS_MIN = 16
"""So many of the keeper's transactions go with a batch, or twice as many as there are of clients, whose deletes
leave it two each. One takes some 0.1 ms, in which clients wait."""

BatchWork = Callable[[int], tuple[object, list[Change]]]


class QueuedTxn(NamedTuple):
    """A transaction, or other work, and who is told of it. `is_background`: no client waits for it."""

    work: Txn | BatchWork
    promise: Any
    cargo: AttachedShards | None = None
    is_background: bool = False


class AppliedTxn(NamedTuple):
    """One of the running batch."""

    member: QueuedTxn
    result: object
    has_changed: bool


def count_client_txns(waiting: list[QueuedTxn]) -> int:
    """How many of these are for clients."""
    return len(waiting) - sum([one.is_background for one in waiting])


def split_next_batch(waiting: list[QueuedTxn]) -> tuple[list[QueuedTxn], list[QueuedTxn]]:
    """What goes now, and what waits on."""
    duties = [one for one in waiting if one.is_background]
    allowed = max(BACKGROUND_TXNS_MIN, 2 * (len(waiting) - len(duties)))
    if len(duties) <= allowed:
        return waiting[:BATCH_MAX], waiting[BATCH_MAX:]
    clients = [one for one in waiting if not one.is_background]
    now = clients[:BATCH_MAX] + duties[:allowed]
    return now, clients[BATCH_MAX:] + duties[allowed:]
