"""Runs the keeper's background jobs, throttled and isolated from each other's failures.

A job that has nothing to do sleeps until that changes (decision 0088).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec

from ops.keeper.job_status import JobStatus
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.runtime.clock import Clock, pause_until_tick
from placement.runtime.quiet_watch import SAFETY_POLL_SECONDS
from placement.runtime.supervised_tasks import is_being_cancelled

REST_FACTOR = 0.5
"""The pause after each step of a job, as a fraction of its duration. It leaves time for clients."""
FAILURE_PAUSE_SECONDS = 2.0
IDLE_CHECK_INTERVAL_SECONDS = 0.5
"""How often `is_idle` of the sleeping jobs is evaluated. No job has a shorter interval."""

ERROR_LENGTH_MAX = 300
log = logging.getLogger("ostraka.keeper")

Step = Callable[[], Awaitable[bool | None]]


class Job(msgspec.Struct):
    """A periodic job. `work` does one bounded step, and returns True if more is due at once.

    `drop` cancels whatever the job keeps running between steps. A job that paces itself has a
    `rest_factor` of 0. `step_aside_seconds` returns how long its leader should leave it to other
    keepers, or 0.

    `is_idle` receives the monotonic time at which the last step began, and returns whether another
    step would still find nothing to do. It must not do I/O. An idle job runs only every
    `SAFETY_POLL_SECONDS`.

    In a cluster, the winner of the election named `election`, by default the job's name, publishes
    the job's status. Only that keeper runs the job, unless it is `on_every_keeper`.
    """

    name: str
    work: Step
    every_seconds: float
    first_after_seconds: float = 0.0
    drop: Callable[[], Awaitable[None]] | None = None
    rest_factor: float = REST_FACTOR
    step_aside_seconds: Callable[[], float] | None = None
    is_idle: Callable[[float], bool] = lambda _: False
    election: str = ""
    on_every_keeper: bool = False

    def __post_init__(self) -> None:
        self.election = self.election or self.name


class Keeper:
    """Runs each background job in its own task."""

    def __init__(
        self,
        jobs: list[Job],
        clock: Clock,
        failures: dict[str, JobStatus] | None = None,
        may_sleep: Callable[[Job, float], bool] = lambda job, begun: job.is_idle(begun),
    ) -> None:
        """Record the failures of each job in `failures`, under the job's name."""
        self._failures = {} if failures is None else failures
        self._jobs = jobs
        self._may_sleep = may_sleep
        self._clock = clock
        self._sleepers: dict[asyncio.Event, Callable[[], bool]] = {}
        """The event that wakes each sleeping job, and whether that job is still idle."""

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for job in self._jobs:
                group.create_task(self._run_job_loop(job), name=job.name)
            group.create_task(self._wake_jobs(), name="waking jobs")

    async def _run_job_loop(self, job: Job) -> None:
        await self._clock.sleep(job.first_after_seconds)
        while True:
            begun = self._clock.monotonic()
            try:
                more = await job.work()
            except (MetastoreUnavailable, PeerUnavailable) as error:
                self._record_failure(job.name, error)
                log.warning("%s: %s", job.name, error)
                await self._clock.sleep(FAILURE_PAUSE_SECONDS)
                continue
            except (Exception, asyncio.CancelledError) as error:
                if isinstance(error, asyncio.CancelledError) and is_being_cancelled():
                    raise
                # A bug in one job must not stop the others, so log it and retry.
                self._record_failure(job.name, error)
                log.exception("%s failed", job.name)
                await self._clock.sleep(FAILURE_PAUSE_SECONDS)
                continue
            if job.name in self._failures:
                self._failures[job.name].recovered = True
            pause = (self._clock.monotonic() - begun) * job.rest_factor
            if not more:
                pause += pause_until_tick(self._clock.monotonic() + pause, job.every_seconds)
            await self._clock.sleep(pause)
            if not more and self._may_sleep(job, begun):
                woken = asyncio.Event()
                self._sleepers[woken] = partial(self._may_sleep, job, begun)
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

    def _record_failure(self, job: str, error: BaseException) -> None:
        count = self._failures.get(job, JobStatus()).failures + 1
        text = f"{type(error).__name__}: {error}"[:ERROR_LENGTH_MAX]
        self._failures[job] = JobStatus(count, text, self._clock.now_ms() / 1000)
