"""Runs the keeper's background jobs, throttled and isolated from each other's failures.

A job that has nothing to do sleeps until that changes (decision 0088).
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

from ops.keeper.framework.job import Job, StepResult
from ops.keeper.framework.steps import JobSteps, StoreConditions
from ops.keeper.job_status import JobStatuses
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.runtime.clock import Clock, pause_until_tick
from placement.runtime.progress import listen_for_progress
from placement.runtime.quiet_watch import SAFETY_POLL_SECONDS
from placement.runtime.supervised_tasks import is_being_cancelled

FAILURE_PAUSE_SECONDS = 2.0
IDLE_CHECK_INTERVAL_SECONDS = 0.5
"""How often `is_idle` of the sleeping jobs is evaluated. No job has a shorter interval."""

log = logging.getLogger("ostraka.keeper")


class Coordination(Protocol):
    """Decides which jobs this keeper runs."""

    async def run_step(self, steps: JobSteps) -> StepResult:
        """Run a step of the job if this keeper leads it."""
        ...

    def may_sleep(self, job: Job, begun: float) -> bool:
        """Return whether a step would do no more than the one that began at `begun`."""
        ...


class SoleKeeper:
    """The `Coordination` of `serve`, whose only keeper runs every job."""

    async def run_step(self, steps: JobSteps) -> StepResult:
        return await steps.run_step()

    def may_sleep(self, job: Job, begun: float) -> bool:
        return job.is_idle(begun)


class Keeper:
    """Runs each background job in its own task."""

    def __init__(
        self,
        jobs: Sequence[Job],
        clock: Clock,
        conditions: StoreConditions | None = None,
        coordination: Coordination | None = None,
    ) -> None:
        conditions = conditions or StoreConditions()
        self.jobs = {job.name: JobSteps(job, clock, conditions) for job in jobs}
        self._coordination = coordination or SoleKeeper()
        self._clock = clock
        self._sleepers: dict[asyncio.Event, Callable[[], bool]] = {}
        """The event that wakes each sleeping job, and whether that job is still idle."""

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for name, steps in self.jobs.items():
                group.create_task(self._run_job_loop(steps), name=name)
            group.create_task(self._wake_jobs(), name="waking jobs")

    def statuses(self) -> JobStatuses:
        """Return the status of every job, as far as this keeper knows it."""
        statuses = JobStatuses()
        for name, steps in self.jobs.items():
            if steps.job.status is not None:
                statuses.set(name, steps.job.status())
            statuses.add_activity(name, steps.activity.status())
        return statuses

    async def close(self) -> None:
        """Release the jobs' resources. Call this after `run` has ended."""
        for steps in self.jobs.values():
            await steps.reset()
        for steps in self.jobs.values():
            if steps.job.close is not None:
                await steps.job.close()

    async def _run_job_loop(self, steps: JobSteps) -> None:
        job = steps.job
        listen_for_progress(steps.activity)
        await self._clock.sleep(job.first_after_seconds)
        while True:
            begun = self._clock.monotonic()
            if (result := await self._try_step(steps)) is None:
                await self._clock.sleep(FAILURE_PAUSE_SECONDS)
                continue
            may_sleep = partial(self._coordination.may_sleep, job, begun)
            if result in (StepResult.RUNS_ELSEWHERE, StepResult.NO_LEADER):
                await self._sleep_while(may_sleep)
                continue
            pause = (self._clock.monotonic() - begun) * job.rest_factor
            if result is not StepResult.MORE_DUE:
                pause += pause_until_tick(self._clock.monotonic() + pause, job.every_seconds)
            await self._clock.sleep(pause)
            if result is not StepResult.MORE_DUE and may_sleep():
                await self._sleep_while(may_sleep)

    async def _try_step(self, steps: JobSteps) -> StepResult | None:
        """Run a step and record how it has ended. Return None if it has failed."""
        activity = steps.activity
        activity.begin_step()
        try:
            result = await self._coordination.run_step(steps)
            activity.end_step(result)
        except (MetastoreUnavailable, PeerUnavailable) as error:
            activity.fail_step(error)
            log.warning("%s: %s", steps.job.name, error)
            return None
        except (Exception, asyncio.CancelledError) as error:
            if isinstance(error, asyncio.CancelledError) and is_being_cancelled():
                raise
            # A bug in one job must not stop the others, so log it and retry.
            activity.fail_step(error)
            log.exception("%s failed", steps.job.name)
            return None
        return result

    async def _sleep_while(self, is_idle: Callable[[], bool]) -> None:
        woken = asyncio.Event()
        self._sleepers[woken] = is_idle
        await woken.wait()

    async def _wake_jobs(self) -> None:
        """Wake sleeping jobs that have work. Periodically wake all, to batch their reads."""
        period = self._clock.monotonic() // SAFETY_POLL_SECONDS
        while True:
            await self._clock.sleep(
                pause_until_tick(self._clock.monotonic(), IDLE_CHECK_INTERVAL_SECONDS)
            )
            previous, period = period, self._clock.monotonic() // SAFETY_POLL_SECONDS
            for woken, is_idle in list(self._sleepers.items()):
                if period != previous or not is_idle():
                    del self._sleepers[woken]
                    woken.set()
            if period != previous:
                for steps in self.jobs.values():
                    steps.activity.sample_progress()
