"""Runs one step of a job under the rules that the job has declared."""

import logging
import math
from collections.abc import Awaitable, Callable

import msgspec

from gateway.metadata.errors import SiteIsReadOnly
from ops.keeper.framework.activity import JobActivity
from ops.keeper.framework.job import Job, StepResult
from placement.runtime.clock import Clock

GIVE_WAY_SECONDS_MAX = 3300.0
TURN_SECONDS = 300.0
"""After giving way for `GIVE_WAY_SECONDS_MAX`, a job runs for this long. A rebuild can take weeks."""
SAVE_INTERVAL_SECONDS = 20.0
"""How often the position of a job is saved while more work is due."""
RECHECK_AFTER_SECONDS = 1.0
"""If verifying the metadata took this long, deletion may have been put on hold since."""

log = logging.getLogger("ostraka.keeper")


async def _refuse() -> bool:
    return False


class StoreConditions(msgspec.Struct, frozen=True):
    """The facts about the store that make jobs wait. By default, no job may delete."""

    may_delete: Callable[[], Awaitable[bool]] = _refuse
    verify_metadata: Callable[[], Awaitable[object]] = _refuse
    """Raises MetastoreUnavailable if the metadata store has lost a key."""
    should_drives_idle: Callable[[], bool] = lambda: False
    is_standby: Callable[[], bool] = lambda: False
    is_rebuilding: Callable[[], bool] = lambda: False
    """Returns whether missing shards are being rebuilt. A rebuild that cannot advance is none."""
    node_runs: Callable[[], object] = lambda: None
    """Returns a value that changes whenever a node stops or starts."""


class JobSteps:
    """One job on this keeper, with the state that the framework keeps for it between steps."""

    def __init__(self, job: Job, clock: Clock, conditions: StoreConditions) -> None:
        self.job = job
        self.activity = JobActivity(job, clock, conditions.node_runs)
        self._clock = clock
        self._conditions = conditions
        self._is_caught_up = False
        self._giving_way_since: float | None = None
        self._is_giving_way = False
        self._saved_at = -math.inf

    async def run_step(self, is_leader: Callable[[], bool] = lambda: True) -> StepResult:
        """Run a step unless the job must wait. `is_leader` tells whether it still belongs here."""
        job = self.job
        self.activity.begin_work()
        if job.changes_objects and self._conditions.is_standby():
            await self.reset()
            return StepResult.PAUSED
        if job.lets_drives_idle and self._is_caught_up and self._conditions.should_drives_idle():
            return StepResult.PAUSED
        self._is_caught_up = False
        if job.is_due is not None and not await job.is_due():
            self._is_caught_up = True
            return StepResult.CAUGHT_UP
        if job.gives_way and await self._give_way():
            return StepResult.PAUSED
        if job.deletes and not await self._may_delete():
            self._is_caught_up = True
            return StepResult.PAUSED
        if job.position is not None:
            await job.position.load()
        if not is_leader():
            return StepResult.RUNS_ELSEWHERE
        try:
            has_more = bool(await job.work())
        except SiteIsReadOnly:
            if not job.changes_objects:
                raise
            await self.reset()  # the site has handed over during the step
            return StepResult.PAUSED
        await self._save_position(has_more=has_more)
        self._is_caught_up = not has_more
        return StepResult.MORE_DUE if has_more else StepResult.CAUGHT_UP

    async def reset(self) -> None:
        """Stop the job's tasks. Its next step continues from the saved position."""
        self._is_caught_up = False
        if self.job.position is not None:
            self.job.position.forget()
        if self.job.drop is not None:
            await self.job.drop()

    async def _may_delete(self) -> bool:
        """Return whether the metadata can be trusted to name all data that is in use.

        After an unconfirmed rebuild, or with metadata older than the drives, unreferenced shards
        may be an object's only copy. The same holds if the metadata store has lost a key.
        """
        if not await self._conditions.may_delete():
            return False
        checked_at = self._clock.monotonic()
        await self._conditions.verify_metadata()
        is_recent = self._clock.monotonic() - checked_at < RECHECK_AFTER_SECONDS
        return is_recent or await self._conditions.may_delete()

    async def _give_way(self) -> bool:
        """Stop the job if a rebuild goes first, and return whether it does."""
        now, was_giving_way = self._clock.monotonic(), self._is_giving_way
        if not self._conditions.is_rebuilding():
            self._giving_way_since, self._is_giving_way = None, False
            return False
        if self._giving_way_since is None:
            self._giving_way_since = now
        into_period = (now - self._giving_way_since) % (GIVE_WAY_SECONDS_MAX + TURN_SECONDS)
        self._is_giving_way = into_period < GIVE_WAY_SECONDS_MAX
        if self._is_giving_way and not was_giving_way:
            log.info("the job %s pauses while shards are rebuilt", self.job.name)
            await self.reset()
        return self._is_giving_way

    async def _save_position(self, *, has_more: bool) -> None:
        position, now = self.job.position, self._clock.monotonic()
        if position is None or (has_more and now - self._saved_at < SAVE_INTERVAL_SECONDS):
            return
        self._saved_at = now
        if not await position.save():
            log.info("another keeper has also run the job %s: using its position", self.job.name)
            await self.reset()
