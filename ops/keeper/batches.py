"""Splits a job's work into batches, and commits independent transactions together.

The transactions become the children of one parent. Each child keeps its own comparisons, so a child
that fails does not affect the others.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence

from placement.metastore.coalesce import QueuedWrite, pop_write_batch
from placement.metastore.interface import Metastore, Txn, TxnResult
from placement.metastore.wire import encode_txn
from placement.runtime.supervised_tasks import gather_all

BATCH_TXNS = 100
"""The number of transactions that a job prepares and commits at a time."""


def chunks[T](items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    for start in range(0, len(items), size):
        yield items[start : start + size]


async def run_concurrently[T](
    work: Callable[[T], Awaitable[None]], items: Iterator[T], workers: int
) -> None:
    """Pass each item to `work` in one of `workers` tasks. A task stops at its first error, which is
    raised when all have finished.
    """

    async def run_worker() -> None:
        for item in items:
            await work(item)

    await gather_all(run_worker() for _ in range(workers))


def plan_batches(txns: Sequence[Txn]) -> Iterator[list[int]]:
    """Yield the positions of transactions that can be committed together.

    Transactions go into different batches if one writes a key that the other uses, or if together
    they exceed the store's limits.
    """
    positions = {QueuedWrite(txn, encode_txn(txn)): at for at, txn in enumerate(txns)}
    waiting = deque(positions)
    while waiting:
        yield [positions[write] for write in pop_write_batch(waiting)]


async def commit_batch(metastore: Metastore, batch: Sequence[Txn]) -> list[int]:
    """Commit a planned batch. Return each transaction's revision, or 0 if its comparisons failed."""
    parent = await metastore.txn(Txn((), tuple(batch)))
    return [
        parent.revision if isinstance(child, TxnResult) and child.succeeded else 0
        for child in parent.results
    ]


async def commit_all(metastore: Metastore, txns: Sequence[Txn]) -> list[int]:
    """Commit transactions in few batches. Return each one's revision, or 0 if it did not apply."""
    revisions = [0] * len(txns)
    for positions in plan_batches(txns):
        committed = await commit_batch(metastore, [txns[at] for at in positions])
        for at, revision in zip(positions, committed, strict=True):
            revisions[at] = revision
    return revisions
