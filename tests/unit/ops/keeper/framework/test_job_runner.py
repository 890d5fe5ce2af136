"""Background jobs survive unexpected errors."""

import asyncio

import pytest

from ops.keeper.framework.job import Job
from ops.keeper.framework.runner import Keeper
from ops.keeper.target_workers import BACKOFF_RANGE_SECONDS, TargetWorkers
from placement.runtime.clock import pause_until_tick
from tests.support.doubles.metadata_doubles import TestClock
from tests.support.waiting import eventually_async


async def test_job_continues_after_an_awaited_call_is_cancelled() -> None:
    """Broker clients cancel pending calls when a connection ends. That must not silently end the
    job.
    """
    calls = 0

    async def work() -> None:
        nonlocal calls
        calls += 1
        running = asyncio.get_running_loop().create_future()
        running.cancel()
        await running

    keeper = asyncio.create_task(Keeper([Job("some", work, 1.0)], TestClock()).run())
    await eventually_async(lambda: calls > 2)
    keeper.cancel()
    with pytest.raises(asyncio.CancelledError):
        await keeper


@pytest.mark.parametrize("error", [KeyError("unexpected error"), asyncio.CancelledError()])
async def test_unexpected_error_delays_only_its_own_target(
    error: BaseException,
) -> None:
    """An immediate retry would make the other targets wait for the job's backoff each time."""
    clock = TestClock()
    workers = TargetWorkers(clock)

    async def fails() -> bool:
        raise error

    async def succeeds() -> bool:
        return True

    workers.begin("one", fails())
    with pytest.raises(Exception):  # noqa: B017, PT011
        await workers.wait()
    assert not workers.can_start_round("one")
    workers.begin("two", succeeds())
    assert await workers.wait()
    assert workers.can_start_round("two")
    clock.seconds += BACKOFF_RANGE_SECONDS[0]
    assert workers.can_start_round("one")


@pytest.mark.parametrize(("seconds", "end"), [(0.0, 0.0), (0.5, 100.5), (1.0, 101.0), (60, 120.0)])
def test_pauses_that_begin_at_different_times_end_together(seconds: float, end: float) -> None:
    for now in (99.999, 100.0, 100.2):
        pause = pause_until_tick(now, seconds)
        assert now + pause == pytest.approx(end or now)
