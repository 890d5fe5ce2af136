"""A job that stops making progress is a health problem, and no other job is."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count, cycle

import pytest

from ops.health.assess import assess_health
from ops.health.keeper_findings import KeeperFindings, keeper_findings_of
from ops.health.stopping.evidence import gather_stop_evidence
from ops.health.stopping.verdict import judge_next_stop
from ops.keeper.framework.activity import STALL_SECONDS
from ops.keeper.framework.job import Job
from ops.keeper.framework.runner import Keeper
from ops.keeper.framework.steps import StoreConditions
from ops.keeper.job_status import BucketHistoryStatus, JobStatus, JobStatuses
from placement.errors import MetastoreUnavailable
from placement.runtime.progress import note_failure, note_progress
from placement.runtime.supervised_tasks import cancel_and_wait
from tests.sim.loop import Process, VirtualLoop
from tests.support.doubles.health_inputs import cluster, machine

LONG = 3 * STALL_SECONDS


def observe(
    job: Job, conditions: StoreConditions | None = None, seconds: float = LONG
) -> list[str]:
    """Run a job in virtual time, and return its distinct consecutive stalls, one look a minute."""
    loop, seen = VirtualLoop(), [""]

    async def main() -> None:
        clock = Process(1, "keeper", loop)
        keeper = Keeper([job], clock, conditions)
        task = asyncio.create_task(keeper.run())
        for minute in range(int(seconds // 60)):
            await asyncio.sleep(60)
            clock.wall_offset_seconds = 365 * 86400 * (minute % 3 - 1)
            stall = (keeper.statuses().uploads or JobStatus()).stall
            seen.extend([stall] * (stall != seen[-1]))
        await cancel_and_wait(task)

    try:
        loop.run_until_complete(main())
    finally:
        loop.close()
    return seen[1:]


async def succeed() -> bool:
    return False


async def ask_for_more() -> bool:
    await asyncio.sleep(1)
    return True


async def fail() -> bool:
    raise MetastoreUnavailable("too many watches")


async def hang() -> bool:
    await asyncio.Event().wait()
    return False


async def advance(seconds: float = 10 * LONG) -> bool:
    for _ in range(int(seconds // 30)):
        await asyncio.sleep(30)
        note_progress()
    return False


async def advance_and_fail() -> bool:
    await advance(120)
    return await fail()


async def skip_a_bucket() -> bool:
    note_failure(ZeroDivisionError("a bug"))
    note_progress()
    return True


async def allow() -> bool:
    return True


def in_turn(*steps: Callable[[], Awaitable[bool]]) -> Callable[[], Awaitable[bool]]:
    turns = cycle(steps)
    return lambda: next(turns)()


def after_outage(then: Callable[[], Awaitable[bool]]) -> Callable[[], Awaitable[bool]]:
    return lambda: fail() if asyncio.get_running_loop().time() < 1.5 * STALL_SECONDS else then()


def job(work: Callable[[], Awaitable[bool]], every_seconds: float = 5.0, **declared) -> Job:
    return Job("uploads", work, every_seconds, **declared)


@pytest.mark.parametrize(
    ("stalled", "reason"),
    [
        (job(fail), "failing"),
        (job(in_turn(fail, succeed)), "failing"),
        (job(in_turn(ask_for_more, ask_for_more, fail)), "failing"),
        (job(advance_and_fail), "failing"),
        (job(in_turn(skip_a_bucket, ask_for_more, succeed), STALL_SECONDS), "failing"),
        (job(hang), "stuck"),
        (job(succeed, is_behind=lambda: True), "stuck"),
        (job(ask_for_more, has_workers=True), "stuck"),
    ],
)
def test_job_without_progress_is_stalled(stalled: Job, reason: str) -> None:
    assert observe(stalled) == [reason]


@pytest.mark.parametrize(
    "healthy",
    [
        job(succeed, every_seconds=3600.0),
        job(ask_for_more),
        job(advance),
        job(in_turn(fail, succeed), every_seconds=300.0),
        job(in_turn(fail, succeed), progress=count().__next__),
        job(succeed, is_behind=lambda: True, progress=count().__next__),
        job(hang, stall_factor=6.0),
    ],
)
def test_job_that_advances_or_rests_is_not_stalled(healthy: Job) -> None:
    assert observe(healthy) == []


@pytest.mark.parametrize("then", [succeed, advance])
def test_stall_ends_when_the_job_recovers(then: Callable[[], Awaitable[bool]]) -> None:
    assert observe(job(after_outage(then))) == ["failing", ""]


def test_job_that_waits_forever_for_the_metadata_check_is_stalled() -> None:
    deleting = job(succeed, deletes=True)
    assert observe(deleting, StoreConditions(allow, verify_metadata=hang)) == ["stuck"]
    assert observe(deleting, StoreConditions(allow, verify_metadata=advance)) == []


def test_deliberate_pauses_are_no_stalls() -> None:
    def behind(**declared) -> Job:
        return job(succeed, is_behind=lambda: True, **declared)

    assert observe(behind(deletes=True), StoreConditions(may_delete=succeed)) == []
    assert observe(behind(gives_way=True), StoreConditions(is_rebuilding=lambda: True)) == []
    resting = StoreConditions(should_drives_idle=lambda: True)
    assert observe(behind(lets_drives_idle=True), resting) == []
    assert observe(job(fail, lets_drives_idle=True), resting) == ["failing"]


def findings(name: str, **more) -> KeeperFindings:
    jobs = JobStatuses()
    stalled = JobStatus(
        9, "NodeBusy: later", stall="failing", stalled_seconds=720, keeper="m2:9002"
    )
    jobs.add_activity(name, stalled)
    return KeeperFindings(stalled_jobs=keeper_findings_of(jobs).stalled_jobs, **more)


def test_stalled_job_degrades_the_store_but_lets_machines_stop() -> None:
    inputs = cluster("uu uu uu", keeper=findings("snapshot"))
    health = assess_health(inputs)
    assert (health.state, [one.code for one in health.problems]) == ("degraded", ["job_stalled"])
    assert health.problems[0].message == (
        "The background job snapshot has made no progress for 12 minutes. It runs on keeper m2:9002."
        " It keeps failing: NodeBusy: later"
    )
    verdict = judge_next_stop(gather_stop_evidence(inputs))
    assert not verdict.reason_to_wait
    assert not verdict.lasting_reason


def test_stall_that_another_problem_explains_is_not_repeated() -> None:
    def is_reported(drives: str, keeper: KeeperFindings) -> bool:
        return "job_stalled" in [
            p.code for p in assess_health(machine(drives, keeper=keeper)).problems
        ]

    history = BucketHistoryStatus(buckets=1, sequencer_stalled_seconds=720)
    assert is_reported("uuuuuu", findings("bucket-history"))
    assert not is_reported("uuuuuu", findings("bucket-history", bucket_history=history))
    assert not is_reported("ffffff", findings("snapshot"))
    assert is_reported("ffffff", findings("garbage"))


def test_a_pass_that_skips_nothing_ends_the_stall() -> None:
    failing = [skip_a_bucket, succeed]
    assert observe(job(in_turn(*failing, succeed), 60)) == []
    assert observe(job(in_turn(*failing * 15, *[succeed] * 30), 60)) == ["failing", ""]


def test_a_failure_at_each_restart_of_a_rolling_restart_is_no_stall() -> None:
    steps = [fail, *[succeed] * 10]
    restarts = StoreConditions(node_runs=lambda: asyncio.get_running_loop().time() // 100)
    assert observe(job(in_turn(*steps)), restarts) == []
    assert observe(job(in_turn(*steps))) == ["failing"]
