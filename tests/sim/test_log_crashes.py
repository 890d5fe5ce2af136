"""The storage process loses no acknowledged transaction in random crashes.

The simulation must also detect every mutation of the metadata log.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from placement.errors import MetastoreUnavailable
from placement.metastore.interface import KeyValue, Put, Txn
from placement.metastore.sqlite.commit_log import LogRecord
from placement.metastore.sqlite.log_state import LogState
from placement.metastore.sqlite.log_writer import DriveLogWriter
from storage_node.drive.committer import Committer
from storage_node.metadata_log import log as metadata_log
from storage_node.metadata_log import recovery as log_recovery
from storage_node.metadata_log.log import MetadataLog
from tests.sim.log_simulation import (
    FIXED_SEEDS,
    ROOTS,
    SECRET,
    LogSimulation,
    run_log_seed,
    run_upgrade_seed,
)
from tests.sim.worker import TIMEOUT_SECONDS, Worker
from tests.support.doubles.failing_connection import FailingConnection
from tests.support.sampling import sample_cases

Patch = pytest.MonkeyPatch


REGRESSION_SEEDS = (5071, 10429, 10435, 20405)


@pytest.mark.parametrize("seed", [0, *REGRESSION_SEEDS])
def test_nothing_acknowledged_is_lost(tmp_path: Path, seed: int) -> None:
    run_log_seed(tmp_path, seed)


@pytest.mark.parametrize("seed", [100, 103])
def test_nothing_is_lost_when_startup_changes_metadata(tmp_path: Path, seed: int) -> None:
    run_log_seed(tmp_path, seed, changes_at_starts=True)


@pytest.mark.parametrize("seed", [200, 201])
def test_nothing_is_lost_when_drives_are_full_and_the_scheme_changes(
    tmp_path: Path, seed: int
) -> None:
    run_log_seed(tmp_path, seed, changes_at_starts=True, fills=True)


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
@pytest.mark.parametrize(
    ("seeds", "changes_at_starts", "fills"),
    [
        pytest.param(range(1, 300), False, False, id="crashes"),
        pytest.param(range(104, 300), True, False, id="startup changes"),
        pytest.param(range(202, 400), True, True, id="full drives"),
    ],
)
def test_nothing_is_lost_with_more_seeds(
    worker: Worker, tmp_path: Path, seeds: range, changes_at_starts: bool, fills: bool
) -> None:
    for seed in sample_cases(seeds, 40):
        worker.run(run_log_seed, tmp_path, seed, changes_at_starts=changes_at_starts, fills=fills)


@pytest.mark.parametrize("operations", range(0, 24, 2))
def test_power_cut_during_the_upgrade_to_a_log_loses_nothing(
    tmp_path: Path, operations: int
) -> None:
    for seed in range(2):
        run_upgrade_seed(tmp_path / str(seed), seed, operations + seed)


async def test_log_skips_a_draining_drive(tmp_path: Path) -> None:
    """As a result, the log records on the drive soon become unnecessary."""
    world = LogSimulation(tmp_path, 1)
    await world.open()
    await world.work()

    def newest() -> int:
        records = metadata_log.read_last_log_records(world.files, ROOTS[0], SECRET, 1, 0)
        return max(record.after for record in records)

    world.node.leaving = frozenset({world.ids[0]})
    before = newest()
    for _ in range(8):
        await world.work()
    assert newest() == before < world.owner.revision
    await world.owner.close()
    await world.node.close()


async def test_logged_transaction_that_sqlite_rejects_is_not_recovered(tmp_path: Path) -> None:
    world = LogSimulation(tmp_path, 1)
    await world.open()
    owner = world.owner
    owner._database.connection = FailingConnection(owner._database.connection, "UPDATE meta")  # type: ignore[assignment]
    with pytest.raises(MetastoreUnavailable):
        await owner.txn(Txn((), (Put(b"refused", b""),)))
    await owner.txn(Txn((), (Put(b"taken", b""),)))
    await world.kill()
    world.restore_database_files({}, cut=False)  # forces recovery from the drives alone
    await world.open()
    refused, taken = await world.owner.get_many([b"refused", b"taken"])
    assert refused is None
    assert taken is not None
    await world.owner.close()
    await world.node.close()


async def test_startup_change_wins_over_an_earlier_torn_batch(tmp_path: Path) -> None:
    """The startup change and the torn batch begin at the same revision."""
    world = LogSimulation(tmp_path, 1)
    await world.open()
    await world.owner.txn(Txn((), (Put(b"before", b""),)))
    revision, place = world.owner.revision, world.owner._database.log_state.place
    torn = KeyValue(b"torn", b"", revision + 1, revision + 1, 1)
    world.node.leaving = frozenset(world.ids[number] for number in range(3))
    stored: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
    MetadataLog(world.node, SECRET, 3, 4).append(
        LogRecord(*place, revision, revision + 1, 3, [torn], needs=[b"n" * 16]),
        (),
        stored.set_result,
    )
    assert not await stored, "only one drive has the record"
    await world.kill()
    await world.open(first=Txn((), (Put(b"early", b""),)))
    await world.owner.txn(Txn((), (Put(b"later", b""),)))
    await world.kill()
    world.restore_database_files({}, cut=False)  # forces recovery from the drives alone
    await world.open()
    found = await world.owner.get_many([b"before", b"torn", b"early", b"later"])
    assert [kv is not None for kv in found] == [True, False, True, True]
    await world.owner.close()
    await world.node.close()


def flushes_are_skipped(patch: Patch) -> None:
    """Acknowledge a group commit without flushing it."""

    async def nothing(self: Committer, drives: Any) -> None:
        pass

    patch.setattr(Committer, "_flush_all", nothing)


def terms_are_ignored(patch: Patch) -> None:
    """Ignore log terms, so that recovery can overturn the result of an earlier recovery."""
    follow = log_recovery.select_log_records  # type: ignore[attr-defined]

    def flat(found: Any, revision: int, place: Any, *rest: Any) -> Any:
        import msgspec

        same = [msgspec.structs.replace(r, term=0) for r in found]
        end = follow(same, revision, place._replace(term=0), *rest)
        return end._replace(newest=place)

    patch.setattr(log_recovery, "select_log_records", flat)


def missing_shards_are_ignored(patch: Patch) -> None:
    """Accept the last batch even if its shards are missing."""
    patch.setattr(log_recovery.LogTail, "_are_blobs_readable", lambda self, record: True)


def failed_batches_are_not_voided(patch: Patch) -> None:
    """Leave a batch in the log although one of its shards failed."""
    patch.setattr(DriveLogWriter, "cancel_last_record", lambda self, revision, then: then())


def one_copy(patch: Patch) -> None:
    """Acknowledge a record as soon as a single drive has it."""
    submit = metadata_log._LogAppend._submit
    patch.setattr(
        metadata_log._LogAppend,
        "_submit",
        lambda self, shards, drives: submit(self, shards, drives[:1]),
    )
    patch.setattr(metadata_log._LogAppend, "_finish_or_retry", lambda self: self._done(True))


def backlog_is_dropped(patch: Patch) -> None:
    """Never resend records that too few drives have stored."""
    patch.setattr(LogState, "add_to_backlog", lambda self, record: None)


MUTATIONS: dict[Callable[[Patch], None], int] = {
    flushes_are_skipped: 1000,
    terms_are_ignored: 1000,
    missing_shards_are_ignored: 1001,
    failed_batches_are_not_voided: 1000,
    one_copy: 1000,
    backlog_is_dropped: 1002,
}
"""Mutations of the metadata log, each with a seed that detects it."""


@pytest.mark.parametrize("rule", MUTATIONS, ids=lambda mutation: mutation.__name__)
def test_log_mutation_is_detected(
    rule: Callable[[Patch], None], tmp_path: Path, monkeypatch: Patch
) -> None:
    assert MUTATIONS[rule] in FIXED_SEEDS
    rule(monkeypatch)
    with pytest.raises(AssertionError):
        run_log_seed(tmp_path, MUTATIONS[rule])
