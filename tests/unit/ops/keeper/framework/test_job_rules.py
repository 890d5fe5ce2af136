"""The framework applies what a job declares: deletion, giving way and a saved position."""

import asyncio
import math
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from gateway.metadata.errors import SiteIsReadOnly
from gateway.metadata.records import CurrentMapEpochRecord as Position
from ops.keeper.framework.job import Job, StepResult
from ops.keeper.framework.position import SavedPosition
from ops.keeper.framework.roster import KeeperReport
from ops.keeper.framework.share import Share
from ops.keeper.framework.steps import SAVE_INTERVAL_SECONDS, JobSteps, StoreConditions
from ops.keeper.jobs import BackgroundJobs
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import Put, Txn
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.metadata_doubles import TestClock


async def test_deleting_job_needs_trusted_metadata_and_the_lead_after_a_long_check() -> None:
    clock, work = TestClock(), AsyncMock(return_value=False)

    async def take_long() -> None:
        clock.seconds += 60

    def steps(*answers: bool, verify=take_long) -> JobSteps:
        conditions = StoreConditions(AsyncMock(side_effect=answers), verify)
        return JobSteps(Job("some", work, 1.0, deletes=True), clock, conditions)

    assert await steps(False).run_step() is StepResult.PAUSED
    assert await steps(True, False).run_step() is StepResult.PAUSED
    assert await steps(True, True).run_step(lambda: False) is StepResult.RUNS_ELSEWHERE
    with pytest.raises(MetastoreUnavailable):
        await steps(True, verify=AsyncMock(side_effect=MetastoreUnavailable("lost"))).run_step()
    assert not work.await_count
    assert await steps(True, True).run_step() is StepResult.CAUGHT_UP


async def test_job_gives_way_to_a_rebuild_but_is_not_starved() -> None:
    clock, work, drop = TestClock(), AsyncMock(return_value=True), AsyncMock()
    is_rebuilding = True
    job = Job("some", work, 1.0, gives_way=True, drop=drop)
    steps = JobSteps(job, clock, StoreConditions(is_rebuilding=lambda: is_rebuilding))
    for minute in range(121):
        await steps.run_step()
        clock.seconds += 60
        assert work.await_count == 0 or minute >= 55
    assert (work.await_count, drop.await_count) == (10, 3)
    is_rebuilding = False
    assert await steps.run_step() is StepResult.MORE_DUE


def counting_job(metastore: MemoryMetastore, clock: TestClock, visited: list[int]) -> JobSteps:
    position = SavedPosition(metastore, b"h/position", Position)

    async def work() -> bool:
        visited.append(position.value.epoch if position.value else 0)
        position.value = Position(epoch=visited[-1] + 1)
        clock.seconds += SAVE_INTERVAL_SECONDS / 2
        await asyncio.sleep(0)
        return True

    return JobSteps(Job("some", work, 1.0, position=position), clock, StoreConditions())


async def test_position_is_resumed_and_a_former_leader_cannot_set_it_back() -> None:
    clock, visited = TestClock(), list[int]()
    metastore = MemoryMetastore(clock)
    await metastore.txn(Txn((), (Put(b"h/position", b"damaged"),)))
    former, later = counting_job(metastore, clock, visited), counting_job(metastore, clock, visited)
    for steps in [former] * 4 + [later] * 5 + [former] * 2:
        await steps.run_step()
    assert visited == [0, 1, 2, 3, 3, 4, 5, 6, 7, 4, 8]


def test_shares_cover_every_key_once() -> None:
    share, spans = Share(), []
    for share.ranges in (range(21), range(21, 42), range(42, 64)):
        spans.append(share.key_span(b"g/"))
    assert spans == [(b"g/", b"g/\x54"), (b"g/\x54", b"g/\xa8"), (b"g/\xa8", b"g0")]


def test_only_a_rebuild_that_advances_makes_other_jobs_give_way() -> None:
    clock, reports = TestClock(), list[KeeperReport]()
    jobs: Any = SimpleNamespace(
        repair=SimpleNamespace(totals=reports.pop),
        _clients=SimpleNamespace(clock=clock),
        _rebuilt_shards=0,
        _rebuilt_at=-math.inf,
    )
    for seconds, report, is_rebuilding in (
        (0, KeeperReport(moved=9, partitions_left=5), False),
        (5, KeeperReport(rebuilt=1, partitions_left=5), True),
        (50, KeeperReport(rebuilt=1, partitions_left=5), True),
        (50, KeeperReport(rebuilt=1, partitions_left=5), False),
        (5, KeeperReport(rebuilt=7, partitions_left=0), False),
    ):
        clock.seconds += seconds
        reports.append(report)
        assert BackgroundJobs._is_rebuilding(jobs) == is_rebuilding, report


async def test_a_job_that_changes_objects_pauses_if_its_site_hands_over_during_a_step() -> None:
    work, drop = AsyncMock(side_effect=SiteIsReadOnly), AsyncMock()
    job = Job("some", work, 1.0, drop=drop, changes_objects=True)
    assert await JobSteps(job, TestClock(), StoreConditions()).run_step() is StepResult.PAUSED
    drop.assert_awaited_once()
    with pytest.raises(SiteIsReadOnly):
        await JobSteps(Job("other", work, 1.0), TestClock(), StoreConditions()).run_step()
