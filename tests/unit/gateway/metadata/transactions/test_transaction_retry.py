"""Retries of transactions whose response was lost."""

import asyncio

import pytest

from gateway.metadata.transactions.retry import (
    UNKNOWN_OUTCOME_ATTEMPTS_MAX,
    UNKNOWN_OUTCOME_TIMEOUT_SECONDS,
    Transactions,
    TxnOutcome,
)
from placement.errors import MetastoreFull, MetastoreUnavailable, OutcomeUnknown
from placement.metastore.interface import Txn, TxnResult
from placement.runtime.clock import SystemRandomness
from tests.support.doubles.fake_clock import FakeClock


class MedianRandomness(SystemRandomness):
    def uniform(self) -> float:
        return 0.5


class SilentStore:
    """A store that loses the first `lost` responses. Each attempt takes `try_seconds`."""

    def __init__(self, time: FakeClock, *, lost: int, try_seconds: float) -> None:
        self.time, self.lost, self.try_seconds = time, lost, try_seconds
        self.tries = 0

    async def txn(self, txn: Txn) -> TxnResult:
        self.tries += 1
        if self.tries <= self.lost:
            await self.time.sleep(self.try_seconds)
            raise OutcomeUnknown("no response")
        return TxnResult(True, 7, ())


def run(store: SilentStore) -> TxnOutcome:
    transactions = Transactions(store, clock=store.time, randomness=MedianRandomness())  # type: ignore[arg-type]
    return asyncio.run(transactions.run(Txn()))


def test_transaction_is_retried_after_a_lost_connection() -> None:
    store = SilentStore(FakeClock(0.0), lost=UNKNOWN_OUTCOME_ATTEMPTS_MAX - 1, try_seconds=0.01)
    assert run(store) == TxnOutcome(True, True, 7)
    assert store.tries == UNKNOWN_OUTCOME_ATTEMPTS_MAX


def test_unresponsive_store_fails_after_one_long_attempt() -> None:
    store = SilentStore(FakeClock(0.0), lost=100, try_seconds=30.0)
    with pytest.raises(OutcomeUnknown):
        run(store)
    assert store.tries == 1
    assert store.time.seconds == 30.0


def test_retries_stop_at_the_deadline() -> None:
    store = SilentStore(FakeClock(0.0), lost=100, try_seconds=UNKNOWN_OUTCOME_TIMEOUT_SECONDS / 2.5)
    with pytest.raises(OutcomeUnknown):
        run(store)
    assert store.tries == 3


def test_unsent_transaction_is_a_definite_failure() -> None:
    class Absent(SilentStore):
        async def txn(self, txn: Txn) -> TxnResult:
            self.tries += 1
            raise MetastoreUnavailable("not connected")

    store = Absent(FakeClock(0.0), lost=0, try_seconds=0.0)
    with pytest.raises(MetastoreUnavailable) as raised:
        run(store)
    assert not isinstance(raised.value, OutcomeUnknown)
    assert store.tries == 1


def test_transaction_is_retried_after_the_store_restarts() -> None:
    class Restarting(SilentStore):
        async def txn(self, txn: Txn) -> TxnResult:
            if self.tries and self.time.seconds < 5.0:
                raise MetastoreUnavailable("not connected")
            return await super().txn(txn)

    store = Restarting(FakeClock(0.0), lost=1, try_seconds=0.01)
    assert run(store) == TxnOutcome(True, True, 7)
    assert store.tries == 2
    assert store.time.seconds < 6.0


def test_retries_stop_if_the_store_stays_offline() -> None:
    class Offline(SilentStore):
        async def txn(self, txn: Txn) -> TxnResult:
            if self.tries:
                raise MetastoreUnavailable("not connected")
            return await super().txn(txn)

    store = Offline(FakeClock(0.0), lost=1, try_seconds=0.01)
    with pytest.raises(OutcomeUnknown):
        run(store)
    assert (
        UNKNOWN_OUTCOME_TIMEOUT_SECONDS <= store.time.seconds < UNKNOWN_OUTCOME_TIMEOUT_SECONDS + 1
    )


def test_full_store_is_not_retried() -> None:
    """A full store needs an operator, so retrying would only keep the client waiting."""

    class Full(SilentStore):
        async def txn(self, txn: Txn) -> TxnResult:
            if self.tries:
                raise MetastoreFull("etcd is out of space")
            return await super().txn(txn)

    store = Full(FakeClock(0.0), lost=1, try_seconds=0.01)
    with pytest.raises(OutcomeUnknown):
        run(store)
    assert store.time.seconds < 2.0
