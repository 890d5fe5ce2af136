"""Retries transactions whose response was lost. Only the identical transaction is sent again."""

from collections.abc import Awaitable, Callable, Coroutine, Iterable
from functools import partial
from types import TracebackType
from typing import Any, Protocol, Self

import msgspec

from gateway.metadata import keys
from gateway.metadata.entries import HistoryBucketCondition, ObjectEntry
from gateway.metadata.errors import (
    BlobGroupReclaimed,
    CommitPreconditionFailed,
    ConditionalConflict,
    MetadataError,
    NoSuchBucket,
    TooMuchContention,
)
from gateway.metadata.transactions.garbage_backlog import GarbageBacklog, count_garbage_entries
from gateway.metadata.transactions.key_locks import KeyLocks
from gateway.metadata.transactions.stored_blob import ShardsAndTxnSender, ShardsNotStored
from placement.errors import MetastoreFull, MetastoreUnavailable, OutcomeUnknown
from placement.metastore.interface import Metastore, Put, Txn
from placement.runtime.attempts import Attempts
from placement.runtime.clock import Clock, Randomness

UNKNOWN_OUTCOME_ATTEMPTS_MAX = 5
UNKNOWN_OUTCOME_TIMEOUT_SECONDS = 20.0
"""Time after which a transaction with an unknown outcome is no longer retried.

Retries are meant for responses lost with a connection. If the store does not respond at all, each
attempt takes a full timeout, and a client would not wait for five. Attempts that could not be sent
do not count, because a crashed store returns within seconds and can then report the outcome.
Otherwise the client would retry and conflict with its own write.
"""
PAUSE_SECONDS_MAX = 0.5
CONFLICT_ATTEMPTS_MAX = 20
"""Maximum attempts to change a bucket, an identity or a setting when concurrent writes conflict."""
OBJECT_CONFLICT_ATTEMPTS_MAX = 40
"""Maximum attempts to commit an object when writes conflict. Many clients may write to one key."""


class TxnOutcome(msgspec.Struct, frozen=True, gc=False):
    """The result of running a transaction with retries.

    `certain` is False if a response was lost and the retry's conditions failed. The first attempt
    may then have been applied, and the caller must check for its effects.
    """

    succeeded: bool
    certain: bool
    revision: int


class ChangeRecorder(Protocol):
    """Extends transactions so that they also log their changes in the bucket's history."""

    async def run(
        self,
        txn: Txn,
        bucket: HistoryBucketCondition,
        known: Iterable[ObjectEntry | None],
        send: Callable[[Txn], Awaitable[TxnOutcome]],
    ) -> TxnOutcome: ...


Fence = Callable[[Txn, Callable[[Txn], Awaitable[TxnOutcome]]], Coroutine[Any, Any, TxnOutcome]]
"""Sends a transaction with at most one more condition, or raises if it is not allowed."""


class UnknownOutcomeGuard:
    """Wraps a write's attempts, and turns errors into OutcomeUnknown once `is_unknown` is set.

    An attempt whose response was lost may still be in transit, and may succeed later even though a
    retry failed. Neither the client nor the code that discards shards may then assume that the
    write failed. The same applies if the metadata store cannot be read to find out.
    """

    def __init__(self) -> None:
        self.is_unknown = False

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Replace an error with OutcomeUnknown if the write may still have succeeded."""
        if not self.is_unknown or isinstance(error, OutcomeUnknown):
            return
        if isinstance(error, MetadataError | MetastoreUnavailable) and not _is_permanent(error):
            raise OutcomeUnknown(
                "an earlier attempt of the write may still be committed"
            ) from error


def _is_permanent(error: Exception) -> bool:
    """Return whether an error proves that the transaction's conditions can never hold again.

    That is true of deleted buckets, reclaimed groups and changed revisions. It is not true of a
    missing request to repair a drive (a damage mark), which can be written again.
    """
    if isinstance(error, CommitPreconditionFailed):
        return not error.key.startswith(keys.DAMAGE_MARKS)
    return isinstance(error, NoSuchBucket | BlobGroupReclaimed)


class Transactions:
    """Runs transactions and retries them after unknown outcomes, with bounded, jittered backoff."""

    def __init__(
        self,
        metastore: Metastore,
        *,
        clock: Clock,
        randomness: Randomness,
        recorder: ChangeRecorder | None = None,
    ) -> None:
        self._metastore = metastore
        self._clock = clock
        self._randomness = randomness
        self.backlog = GarbageBacklog(clock)
        self.key_locks = KeyLocks()
        self._recorder = recorder
        self.fence: Fence | None = None

    def run(
        self,
        txn: Txn,
        carrier: ShardsAndTxnSender | None = None,
        before: Iterable[ObjectEntry | None] = (),
    ) -> Coroutine[Any, Any, TxnOutcome]:
        """Run a transaction, resending it if its response is lost.

        If it requires a bucket with history to be unchanged, its changes to objects are recorded.
        `before` then saves reading the records that it replaces or deletes.

        Raises OutcomeUnknown if no attempt got a response, and MetastoreUnavailable if none was
        sent. Raises ShardsNotStored if shards that were sent with the transaction could not be
        stored, and GarbageBacklogged if the transaction queues garbage while the backlog is full;
        in both cases nothing was applied.
        """
        if self.fence is not None:
            return self.fence(txn, partial(self._record_and_send, carrier, before))
        return self._record_and_send(carrier, before, txn)

    def _record_and_send(
        self, carrier: ShardsAndTxnSender | None, before: Iterable[ObjectEntry | None], txn: Txn
    ) -> Coroutine[Any, Any, TxnOutcome]:
        if HistoryBucketCondition not in map(type, txn.compares):
            return self._send(carrier, txn)
        assert self._recorder is not None
        (bucket,) = [each for each in txn.compares if type(each) is HistoryBucketCondition]
        return self._recorder.run(txn, bucket, before, partial(self._send, carrier))

    def _send(
        self, carrier: ShardsAndTxnSender | None, txn: Txn
    ) -> Coroutine[Any, Any, TxnOutcome]:
        queued = count_garbage_entries(txn.success)
        if queued:
            return self._run_with_garbage_backlog(queued, txn, carrier)
        return self._run_with_retries(txn, carrier)

    async def _run_with_garbage_backlog(
        self, queued: int, txn: Txn, carrier: ShardsAndTxnSender | None
    ) -> TxnOutcome:
        await self.backlog.begin(queued)
        revision = 0
        try:
            applied = await self._run_with_retries(txn, carrier)
            revision = applied.revision if applied.succeeded else 0
            return applied
        finally:
            # A write with an unknown outcome counts once the keeper has seen it.
            self.backlog.end(queued, revision)

    async def _run_with_retries(self, txn: Txn, carrier: ShardsAndTxnSender | None) -> TxnOutcome:
        unknown: OutcomeUnknown | None = None
        began = self._clock.monotonic()
        tries = pauses = 0
        while tries < UNKNOWN_OUTCOME_ATTEMPTS_MAX:
            try:
                if unknown is not None:
                    await self._write_required_damage_marks(txn)
                if carrier is None or carrier.are_shards_stored:
                    result = await self._metastore.txn(txn)
                else:
                    result = await carrier.txn(txn)
            except OutcomeUnknown as error:
                unknown, tries = error, tries + 1
            except MetastoreUnavailable as error:
                if unknown is None:
                    raise
                tries += isinstance(error, MetastoreFull)  # waiting will not free space
            except ShardsNotStored:
                if unknown is None:
                    raise
                break  # this attempt was not applied, but an earlier one may have been
            else:
                succeeded = result.succeeded
                return TxnOutcome(succeeded, succeeded or unknown is None, result.revision)
            if self._clock.monotonic() - began >= UNKNOWN_OUTCOME_TIMEOUT_SECONDS:
                break
            await self.back_off(pauses, first_seconds=0.05)
            pauses += 1
        assert unknown is not None
        raise OutcomeUnknown(
            "the metadata store did not confirm whether the transaction was committed"
        ) from unknown

    async def _write_required_damage_marks(self, txn: Txn) -> None:
        """Write the repair requests (damage marks) that a transaction requires, before a retry.

        The keeper may have removed a mark that the gateway remembers. The retry would then fail
        without proving that the lost attempt cannot succeed, and the client would get an error.
        """
        marks = [each.key for each in txn.compares if each.key.startswith(keys.DAMAGE_MARKS)]
        if marks:
            await self._metastore.txn(
                Txn((), tuple(Put(mark, keys.DAMAGE_MARK_VALUE) for mark in marks))
            )

    def attempts(self, error: Exception, limit: int = CONFLICT_ATTEMPTS_MAX) -> Attempts:
        """Return a retry iterator with backoff, which raises `error` after `limit` attempts."""
        return Attempts(error, limit, self.back_off)

    def commit_attempts(self, operation: str, *, conditional: bool = False) -> Attempts:
        """Return a retry iterator for object or part commits. `operation` names it in the error."""
        kind = ConditionalConflict if conditional else TooMuchContention
        name = f"conditional {operation}" if conditional else operation
        error = kind(f"a {name} conflicted with too many concurrent writes")
        return Attempts(error, OBJECT_CONFLICT_ATTEMPTS_MAX, self.back_off)

    async def back_off(self, attempt: int, *, first_seconds: float = 0.001) -> None:
        """Sleep after failed attempt `attempt` (from 0), with exponential backoff and jitter."""
        longest = min(first_seconds * (1 << min(attempt, 16)), PAUSE_SECONDS_MAX)
        await self._clock.sleep(longest * (0.5 + self._randomness.uniform() / 2))
