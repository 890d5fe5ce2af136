"""Write windows limit how late the first commit of a blob can arrive."""

from unittest.mock import Mock

from gateway.metadata import keys
from gateway.metadata.transactions.blob_groups import queue_garbage_put
from gateway.metadata.transactions.write_windows import find_window_compare, is_open, window_compare
from ops.keeper.gc.garbage import GRACE_SECONDS, RETENTION_SECONDS
from ops.keeper.gc.write_windows import WINDOW_SECONDS, WriteWindowTracker
from ops.store.map_store import MapStore
from placement.metastore.interface import (
    DeleteRange,
    Put,
    Txn,
    TxnResult,
    key_absent_condition,
    key_exists_condition,
)
from tests.support.doubles.garbage_collection import (
    GROUP,
    RECORD_KEY,
    CollectorHarness,
    make_record,
)


async def test_delayed_transaction_does_not_reopen_the_first_closed_window() -> None:
    harness = CollectorHarness()
    sent: list[Txn] = []
    apply = harness.metastore.txn

    async def noting(txn: Txn) -> TxnResult:
        sent.append(txn)
        return await apply(txn)

    harness.metastore.txn = noting  # type: ignore[method-assign]
    windows = WriteWindowTracker(harness.metastore, harness.clock)
    for _ in range(3):
        await windows.read()
        harness.clock.seconds += WINDOW_SECONDS
        await windows.advance()
    assert await harness.numbers() == [2, 3]
    assert [(await apply(txn)).succeeded for txn in sent] == [False] * 3


async def test_only_the_two_newest_windows_are_open() -> None:
    harness = CollectorHarness()
    windows = WriteWindowTracker(harness.metastore, harness.clock)
    before = window_compare(await harness.numbers())
    assert await harness.admits(before)
    for expected in ([1], [1, 2], [2, 3], [3, 4]):
        await windows.read()
        await windows.advance()  # too soon
        harness.clock.seconds += WINDOW_SECONDS
        await windows.advance()
        assert await harness.numbers() == expected
    assert not await harness.admits(before)
    assert not await harness.admits(key_exists_condition(keys.write_window_key(2)))
    assert await harness.admits(key_exists_condition(keys.write_window_key(3)))


async def test_write_in_a_new_store_outlasts_the_keepers_first_advance() -> None:
    harness = CollectorHarness()
    assert await MapStore(harness.metastore).replace(Mock(epoch=1, encode=lambda: b"map"), 0)
    in_progress = window_compare(await harness.numbers())
    windows = WriteWindowTracker(harness.metastore, harness.clock)
    for is_admitted in (True, False):
        await windows.read()
        harness.clock.seconds += WINDOW_SECONDS
        await windows.advance()
        assert await harness.admits(in_progress) is is_admitted
    assert not await harness.admits(window_compare(()))


async def test_map_written_after_the_loss_of_the_last_reopens_no_window() -> None:
    harness = CollectorHarness()
    remains = Put(keys.WRITE_WINDOWS_STARTED, b"1"), Put(keys.write_window_key(6), b"1")
    await harness.metastore.txn(Txn((), remains))
    assert await MapStore(harness.metastore).replace(Mock(epoch=1, encode=lambda: b"map"), 0)
    assert await harness.numbers() == [6]


async def test_new_keeper_restarts_the_wait_before_advancing_the_window() -> None:
    harness = CollectorHarness()
    one, other = (
        WriteWindowTracker(harness.metastore, harness.clock),
        WriteWindowTracker(harness.metastore, harness.clock),
    )
    await one.read()
    await other.read()
    harness.clock.seconds += WINDOW_SECONDS
    await one.advance()
    await other.advance()
    assert await harness.numbers() == [1]
    await other.read()
    await other.advance()
    assert await harness.numbers() == [1]


def test_commit_checks_that_its_window_is_open() -> None:
    assert window_compare(()) == key_absent_condition(keys.WRITE_WINDOWS_STARTED)
    assert window_compare((3, 4)) == key_exists_condition(keys.write_window_key(4))
    assert is_open(key_exists_condition(keys.write_window_key(3)), (3, 4))
    assert not is_open(key_exists_condition(keys.write_window_key(2)), (3, 4))
    assert is_open(key_absent_condition(keys.WRITE_WINDOWS_STARTED), ())
    assert not is_open(key_absent_condition(keys.WRITE_WINDOWS_STARTED), (1,))
    preconditions = (
        key_exists_condition(keys.MAP_CURRENT),
        key_exists_condition(keys.write_window_key(7)),
    )
    assert find_window_compare(preconditions) == key_exists_condition(keys.write_window_key(7))
    assert find_window_compare(preconditions[:1]) is None


async def test_garbage_entry_is_kept_until_windows_open_at_its_claim_are_closed() -> None:
    harness = CollectorHarness()
    await harness.metastore.txn(Txn((), (Put(keys.write_window_key(4), b"\x01"),)))
    await harness.metastore.txn(Txn((), (queue_garbage_put(RECORD_KEY, make_record(), 1),)))
    await harness.work(0.0)
    await harness.work(GRACE_SECONDS)
    entry = await harness.entry()
    assert entry is not None
    assert entry.claimed
    open_then = key_exists_condition(keys.write_window_key(4))
    while await harness.entry() is not None:
        assert (
            await harness.admits(open_then) or harness.clock.seconds < 100.0 + 2 * RETENTION_SECONDS
        )
        await harness.work(3.0)
    assert not await harness.admits(open_then)


async def test_window_does_not_advance_without_garbage() -> None:
    harness = CollectorHarness()
    for _ in range(5):
        await harness.work(2 * WINDOW_SECONDS)
    assert await harness.numbers() == []


async def test_referenced_blob_is_not_claimed_until_its_last_reference_requeues_it() -> None:
    harness = CollectorHarness()
    copy_key = keys.current_object_key(b"b" * 8, b"copy")  # type: ignore[arg-type]
    reference = keys.group_reference_key(GROUP, copy_key)
    queued = queue_garbage_put(RECORD_KEY, make_record(), 1)
    await harness.metastore.txn(Txn((), (queued, Put(reference, b""))))
    await harness.work(0.0)
    await harness.work(GRACE_SECONDS)
    entry = await harness.entry()
    assert entry is not None
    assert not entry.claimed
    assert harness.garbage.pending == 0
    await harness.metastore.txn(Txn((), (queued, DeleteRange(reference))))
    await harness.work(0.0)
    assert harness.garbage.pending == 1
    await harness.work(GRACE_SECONDS)
    entry = await harness.entry()
    assert entry is not None
    assert entry.claimed
