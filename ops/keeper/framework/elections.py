"""Decides which jobs a cluster's keeper runs, and stops a job that it may no longer lead.

Only an election makes a keeper a leader. The plan of `balance` merely says when to stand for one,
and when to resign. Jobs are spread and divided only once the upgrade is finished, because a keeper
of an earlier release takes every election that it can get, and runs its job for all ranges.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Protocol

import msgspec

from ops.keeper.framework import balance
from ops.keeper.framework.job import Cost, Job, StepResult
from ops.keeper.framework.roster import Leaders, read_leaders
from ops.keeper.framework.share import ALL_RANGES, Share
from ops.keeper.framework.steps import JobSteps
from placement.cluster_map import NEWEST_FORMAT, ClusterMap
from placement.errors import MetastoreFull
from placement.membership.leadership import NO_TERM, Leadership
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait

CHECK_INTERVAL_SECONDS = 1.0
VACANCY_SECONDS_MAX = 5.0
"""How long an election is left to the keeper that should win it, before any keeper takes it."""
SETTLE_SECONDS = 15.0
"""How long the roster must be unchanged before a job is handed to another keeper."""
FIRST_STEP_WAIT_SECONDS = 5.0
"""How long a new leader leaves its predecessor's status in place, until it has run a step."""

log = logging.getLogger("ostraka.keeper")


class ClusterState(Protocol):
    """The part of `Topology` that elections depend on."""

    @property
    def map(self) -> ClusterMap: ...

    def is_stable_since(self, moment: float) -> bool: ...


class _Term(msgspec.Struct):
    """This keeper's leadership of one election, from the moment when its jobs may run."""

    number: int
    publish_at: float


class Elections:
    """The `Coordination` of a cluster's keeper. Run `work` as a job on every keeper."""

    def __init__(
        self,
        membership: Metastore,
        leadership: Leadership,
        cluster: ClusterState,
        clock: Clock,
        prepare_term: Callable[[str, int], Awaitable[bool]],
        immovable: Collection[str] = (),
    ) -> None:
        """`prepare_term` runs before an election's jobs in each term, and returns False if the
        term has already ended. The `immovable` elections are never handed over.
        """
        self._membership = membership
        self._leadership = leadership
        self._cluster = cluster
        self._clock = clock
        self._prepare_term = prepare_term
        self._immovable = immovable
        self._jobs: dict[str, list[JobSteps]] = {}
        """The jobs that only the winner of each election runs."""
        self._costs: dict[str, Cost] = {}
        self._leaders: Leaders | None = None
        self._plan: dict[str, int] = {}
        self._reading = asyncio.Lock()
        self._changing: dict[str, asyncio.Lock] = {}
        self._vacant_since: dict[str, float] = {}
        self._roster_since = 0.0
        self._offered: set[str] = set()
        """The elections handed over since the roster changed. One that comes back stays here."""
        self._terms: dict[str, _Term] = {}
        self._worked: dict[str, int | range] = {}
        """The term or the ranges in which each job last ran here, until it is reset."""
        self._resting: set[str] = set()
        """The jobs that have no step running, and had no more work due after their last one."""

    def add_jobs(self, jobs: Iterable[JobSteps]) -> None:
        for steps in jobs:
            job = steps.job
            if job.on_every_keeper or job.share is not None:
                continue
            self._jobs.setdefault(job.election, []).append(steps)
            if job.cost is not None:
                self._costs[job.election] = max(job.cost, self._costs.get(job.election, job.cost))

    @property
    def keeper_count(self) -> int:
        return len(self._leaders.keepers) if self._leaders else 0

    def term(self, election: str) -> int:
        """Return the term in which this keeper runs an election's jobs, or `NO_TERM`."""
        number, term = self._leadership.term(election), self._terms.get(election)
        return number if term is not None and term.number == number else NO_TERM

    def should_publish(self, election: str) -> bool:
        """Return whether this keeper publishes the statuses of an election's jobs."""
        if election not in self._jobs:
            return self._leadership.term(election) != NO_TERM
        is_leader = self.term(election) != NO_TERM
        return is_leader and self._clock.monotonic() >= self._terms[election].publish_at

    # -- Following the other keepers --

    async def work(self) -> None:
        """Read who leads what, and hand over the jobs that belong to another keeper."""
        await self._refresh()
        for election in self._surplus():
            await self._hand_over_if_due(election)

    def is_idle(self, begun: float) -> bool:
        return not self._surplus()

    async def _refresh(self) -> None:
        async with self._reading:
            leaders, now = await read_leaders(self._membership), self._clock.monotonic()
            if self._leaders is None or leaders.keepers != self._leaders.keepers:
                self._roster_since, self._offered = now, set()
            self._vacant_since = {
                election: self._vacant_since.get(election, now)
                for election in self._jobs
                if election not in leaders.holders
            }
            if leaders != self._leaders:
                self._plan = balance.plan_leaders(self._costs, leaders, self._immovable)
            self._leaders = leaders

    @property
    def _is_upgrade_finished(self) -> bool:
        return self._cluster.map.stored_format >= NEWEST_FORMAT

    def _belongs_elsewhere(self, election: str) -> bool:
        leaders, lease = self._leaders, self._leadership.lease
        if leaders is None or not (self._is_upgrade_finished and leaders.do_all_share_jobs):
            return False
        return lease in leaders.keepers and self._plan.get(election, lease) != lease

    def _should_stand(self, election: str) -> bool:
        """Return whether this keeper should try to win an election that it does not lead."""
        if self._leaders is None:
            return True
        if (holder := self._leaders.holders.get(election)) is not None:
            return holder == self._leadership.lease
        vacant_seconds = self._clock.monotonic() - self._vacant_since.get(election, 0.0)
        return vacant_seconds >= VACANCY_SECONDS_MAX or not self._belongs_elsewhere(election)

    def _surplus(self) -> list[str]:
        return [election for election in self._terms if self._is_surplus(election)]

    def _is_surplus(self, election: str) -> bool:
        is_movable = election not in self._offered and election not in self._immovable
        return is_movable and self.term(election) != NO_TERM and self._belongs_elsewhere(election)

    async def _hand_over_if_due(self, election: str) -> None:
        """Resign if the jobs belong elsewhere and have caught up, so that no work is cut short."""
        if not self._is_surplus(election):
            return
        jobs = [steps.job for steps in self._jobs[election]]
        # A keeper that has just started does not run a job before its first delay has passed.
        wait_seconds = max(SETTLE_SECONDS, *(job.first_after_seconds for job in jobs))
        is_settled = self._clock.monotonic() - self._roster_since >= wait_seconds
        if is_settled and all(job.name in self._resting for job in jobs):
            self._offered.add(election)
            log.info("handing the job %s to another keeper", election)
            await self._resign(election)

    async def _resign(self, election: str) -> None:
        """Stop an election's jobs, none of which may be in a step, and then give it up."""
        self._terms.pop(election, None)
        async with self._changing.setdefault(election, asyncio.Lock()):
            for steps in self._jobs[election]:
                await self._reset_unless(steps, None)
            await self._leadership.resign(election)
            await self._refresh()

    # -- Running a job --

    def may_sleep(self, job: Job, begun: float) -> bool:
        """Return whether a job has no work here, and neither drives nor leaders have changed.

        Drives are checked too, because the failure of a leader's machine may also stall the etcd
        watch that would report the change of leader.
        """
        if not job.on_every_keeper:
            mandate = self._ranges(job) if job.share else self.term(job.election)
            if self._worked.get(job.name) != (mandate or None):
                return False
            if not mandate:
                return not self._should_stand(job.election)
        is_steady = self._cluster.is_stable_since(begun)
        return job.is_idle(begun) and is_steady and self._leadership.is_unchanged_since(begun)

    async def run_step(self, steps: JobSteps) -> StepResult:
        job = steps.job
        if job.on_every_keeper:
            return await steps.run_step()
        if job.share is not None:
            return await self._run_share(steps, job.share)
        self._resting.discard(job.name)
        await self._reset_unless(steps, self.term(job.election))
        if not (term := await self._lead(job.election)):
            return self._result_without_lead(job.election)
        await self._reset_unless(steps, term)
        self._worked[job.name] = term
        result = await self._run_while(steps, lambda: self.term(job.election) == term)
        if self.term(job.election) != term:
            return result
        self._terms[job.election].publish_at = 0.0
        if job.step_aside_seconds and (seconds := job.step_aside_seconds()):
            await self._resign(job.election)
            await self._clock.sleep(seconds)
        elif result is not StepResult.MORE_DUE:
            self._resting.add(job.name)
            await self._hand_over_if_due(job.election)
        return result

    async def _run_share(self, steps: JobSteps, share: Share) -> StepResult:
        job = steps.job
        await self._refresh()
        with contextlib.suppress(MetastoreFull):  # a share needs no election, and may free space
            await self._lead(job.election)
        await self._reset_unless(steps, ranges := self._ranges(job))
        if not ranges:
            return self._result_without_lead(job.election)
        self._worked[job.name] = share.ranges = ranges
        return await self._run_while(steps, lambda: self._ranges(job) == ranges)

    def _ranges(self, job: Job) -> range:
        """Return the ranges in which this keeper may run a divided job now."""
        leaders = self._leaders
        if leaders and self._is_upgrade_finished and balance.can_divide(leaders, job.election):
            return balance.ranges_of(leaders, self._leadership.trusted_lease)
        return ALL_RANGES if self.term(job.election) else range(0)

    async def _lead(self, election: str) -> int:
        """Stand for an election if this keeper should, and return its term or `NO_TERM`."""
        if term := self.term(election):
            return term
        async with self._changing.setdefault(election, asyncio.Lock()):
            if self._leaders is None:
                await self._refresh()
            is_won = self._leadership.term(election) != NO_TERM or (
                self._should_stand(election) and await self._leadership.try_acquire(election)
            )
            number = self._leadership.term(election)
            if is_won and not self.term(election) and await self._prepare_term(election, number):
                publish_at = self._clock.monotonic() + FIRST_STEP_WAIT_SECONDS
                self._terms[election] = _Term(number, publish_at)
        return self.term(election)

    def _result_without_lead(self, election: str) -> StepResult:
        holder = self._leaders.holders.get(election) if self._leaders else None
        is_elsewhere = holder not in (None, self._leadership.lease)
        return StepResult.RUNS_ELSEWHERE if is_elsewhere else StepResult.NO_LEADER

    async def _reset_unless(self, steps: JobSteps, mandate: int | range | None) -> None:
        """Reset a job that last ran in another term or share. Another keeper may have run it."""
        if self._worked.get(steps.job.name, mandate) != mandate:
            await steps.reset()
            self._worked.pop(steps.job.name, None)

    async def _run_while(self, steps: JobSteps, is_leader: Callable[[], bool]) -> StepResult:
        """Run a step, and cancel it as soon as this keeper may have lost the leadership."""
        task = asyncio.ensure_future(steps.run_step(is_leader))
        try:
            while not task.done():
                await asyncio.wait({task}, timeout=CHECK_INTERVAL_SECONDS)
                if not is_leader() and not task.done():
                    log.warning(
                        "stopping the job %s: this keeper no longer leads it", steps.job.name
                    )
                    return StepResult.RUNS_ELSEWHERE
            return task.result()
        finally:
            if not task.done():
                await cancel_and_wait(task)
