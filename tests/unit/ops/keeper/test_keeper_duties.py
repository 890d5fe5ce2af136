"""How duties go on after what nobody expected, and end when another keeper leads."""

import asyncio
from typing import cast
from unittest.mock import AsyncMock, MagicMock

import pytest

from ops.keeper.runner import Job, Keeper
from ops.keeper.target_workers import PAUSE_SECONDS, TargetWorkers
from ops.processes import keeper_command
from ops.processes.keeper_command import ClusterJobs
from placement.membership.leadership import NO_TERM
from tests.support.doubles.metadata_doubles import TestClock
from tests.support.waiting import eventually_async


def test_a_duty_goes_on_after_something_that_it_waited_for_was_cancelled() -> None:
    """As clients of message brokers do with what is under way when a connection ends. It was never done again,
    without a word."""

    async def scene() -> None:
        calls = 0

        async def work() -> None:
            nonlocal calls
            calls += 1
            under_way = asyncio.get_running_loop().create_future()
            under_way.cancel()
            await under_way

        keeper = asyncio.create_task(Keeper([Job("some", work, 1.0)], TestClock()).run())
        await eventually_async(lambda: calls > 2)
        keeper.cancel()
        with pytest.raises(asyncio.CancelledError):
            await keeper

    asyncio.run(scene())


@pytest.mark.parametrize("error", [KeyError("nobody expected this"), asyncio.CancelledError()])
def test_a_target_whose_round_fails_in_an_unexpected_way_waits_and_no_other(
    error: BaseException,
) -> None:
    """It was begun again at once, and each time the others waited for the duty's pause."""

    async def scene() -> None:
        clock = TestClock()
        workers = TargetWorkers(clock)

        async def fails() -> bool:
            raise error

        async def goes_on() -> bool:
            return True

        workers.begin("one", fails())
        with pytest.raises(Exception):  # noqa: B017, PT011
            await workers.wait()
        assert not workers.may_begin("one")
        workers.begin("two", goes_on())
        assert await workers.wait()
        assert workers.may_begin("two")
        clock.seconds += PAUSE_SECONDS[0]
        assert workers.may_begin("one")

    asyncio.run(scene())


def test_what_stepped_aside_is_broken_off_with_the_rest() -> None:
    async def scene() -> None:
        workers = TargetWorkers(TestClock())
        under_way = 0

        async def takes_long() -> bool:
            nonlocal under_way
            under_way += 1
            try:
                await asyncio.Event().wait()
            finally:
                under_way -= 1
            return False

        workers.begin("one", takes_long())
        assert not workers.may_begin("one")
        assert workers.detach("one")
        assert not workers.detach("one")
        assert workers.may_begin("one")
        workers.begin("one", takes_long())
        await eventually_async(lambda: under_way == 2)
        await workers.close()
        assert under_way == 0

    asyncio.run(scene())


def test_who_leads_no_more_sends_nothing_more(monkeypatch: pytest.MonkeyPatch) -> None:
    """What was under way between two pieces of work went on beside the next leader: an older version could come
    to the other store behind a newer one, and be current there."""
    monkeypatch.setattr(keeper_command, "CHECK_SECONDS", 0.0)

    async def scene() -> None:
        work, drop = AsyncMock(return_value=True), AsyncMock()
        leadership = MagicMock(leads=AsyncMock(side_effect=[True, False]))
        keeper = MagicMock(_leadership=leadership, _terms={"replication": 7}, _begin=AsyncMock())
        keeper._while_leading = lambda _, work: work()
        duty = ClusterJobs._require_leadership(
            cast("ClusterJobs", keeper), Job("replication", work, 1.0, drop=drop)
        )
        leadership.term.return_value = 7
        assert await duty.work()
        assert (work.await_count, drop.await_count) == (1, 0)
        leadership.term.return_value = NO_TERM
        assert not await duty.work()
        assert (work.await_count, drop.await_count) == (1, 1)

    asyncio.run(scene())
