"""Retries of transactions whose answer was lost."""

import asyncio

import pytest

from gateway.metadata.transactions.retry import (
    UNKNOWN_SECONDS_MAX,
    UNKNOWN_TRIES,
    Transactions,
    TxnOutcome,
)
from placement.errors import MetastoreFull, MetastoreUnavailable, OutcomeUnknown
from placement.metastore.interface import Txn, TxnResult


class Time:
    """A clock that moves when somebody waits."""

    def __init__(self) -> None:
        self.seconds = 0.0

    def now_ns(self) -> int:
        return int(self.seconds * 1e9)

    def now_ms(self) -> int:
        return self.now_ns() // 1_000_000

    def monotonic(self) -> float:
        return self.seconds

    async def sleep(self, seconds: float) -> None:
        self.seconds += seconds

    def uniform(self) -> float:
        return 0.5

    def token(self, size_bytes: int) -> bytes:
        return bytes(size_bytes)


class SilentStore:
    """Answers nothing for the first `lost` tries, each of which lasts `try_seconds`."""

    def __init__(self, time: Time, *, lost: int, try_seconds: float) -> None:
        self.time, self.lost, self.try_seconds = time, lost, try_seconds
        self.tries = 0

    async def txn(self, txn: Txn) -> TxnResult:
        self.tries += 1
        if self.tries <= self.lost:
            await self.time.sleep(self.try_seconds)
            raise OutcomeUnknown("no answer")
        return TxnResult(True, 7, ())


def run(store: SilentStore) -> TxnOutcome:
    transactions = Transactions(store, clock=store.time, randomness=store.time)  # type: ignore[arg-type]
    return asyncio.run(transactions.run(Txn()))


def test_answers_that_are_lost_with_their_connection_are_asked_for_again() -> None:
    store = SilentStore(Time(), lost=UNKNOWN_TRIES - 1, try_seconds=0.01)
    assert run(store) == TxnOutcome(True, True, 7)
    assert store.tries == UNKNOWN_TRIES


def test_a_store_that_never_answers_is_given_up_after_one_long_try() -> None:
    store = SilentStore(Time(), lost=100, try_seconds=30.0)
    with pytest.raises(OutcomeUnknown):
        run(store)
    assert store.tries == 1
    assert store.time.seconds == 30.0


def test_tries_go_on_only_for_so_long() -> None:
    store = SilentStore(Time(), lost=100, try_seconds=UNKNOWN_SECONDS_MAX / 2.5)
    with pytest.raises(OutcomeUnknown):
        run(store)
    assert store.tries == 3


def test_what_was_never_sent_is_known_not_to_have_happened() -> None:
    class Absent(SilentStore):
        async def txn(self, txn: Txn) -> TxnResult:
            self.tries += 1
            raise MetastoreUnavailable("not connected")

    store = Absent(Time(), lost=0, try_seconds=0.0)
    with pytest.raises(MetastoreUnavailable) as raised:
        run(store)
    assert not isinstance(raised.value, OutcomeUnknown)
    assert store.tries == 1


def test_a_store_that_dies_with_an_answer_is_asked_again_when_it_is_back() -> None:
    class Restarting(SilentStore):
        async def txn(self, txn: Txn) -> TxnResult:
            if self.tries and self.time.seconds < 5.0:
                raise MetastoreUnavailable("not connected")
            return await super().txn(txn)

    store = Restarting(Time(), lost=1, try_seconds=0.01)
    assert run(store) == TxnOutcome(True, True, 7)
    assert store.tries == 2
    assert store.time.seconds < 6.0


def test_a_store_that_dies_with_an_answer_and_stays_away_is_given_up() -> None:
    class Gone(SilentStore):
        async def txn(self, txn: Txn) -> TxnResult:
            if self.tries:
                raise MetastoreUnavailable("not connected")
            return await super().txn(txn)

    store = Gone(Time(), lost=1, try_seconds=0.01)
    with pytest.raises(OutcomeUnknown):
        run(store)
    assert UNKNOWN_SECONDS_MAX <= store.time.seconds < UNKNOWN_SECONDS_MAX + 1


def test_a_store_that_fills_up_with_a_write_is_not_waited_for() -> None:
    """Somebody has to make room. Meanwhile every write that met it held its client for the whole time."""

    class Full(SilentStore):
        async def txn(self, txn: Txn) -> TxnResult:
            if self.tries:
                raise MetastoreFull("etcd is out of space")
            return await super().txn(txn)

    store = Full(Time(), lost=1, try_seconds=0.01)
    with pytest.raises(OutcomeUnknown):
        run(store)
    assert store.time.seconds < 2.0
