"""Tracks a job's successes and failures on this keeper, and decides whether it has stalled.

All durations are monotonic, so a jump of the wall clock changes nothing. A job has stalled if, for
`STALL_SECONDS`, one of these was true:

- It had a step running, was behind or had no leader, and made no progress.
- Every step failed, even if each one advanced before it failed.
- It failed again soon after each successful step, and its `progress` value stayed the same. A node's
  restart starts this series over, because each one of a rolling restart can fail a step.
- Every pass skipped a piece of work that had failed.
"""

from collections.abc import Callable

import msgspec

from ops.keeper.framework.job import Job, StepResult
from ops.keeper.job_status import JobStatus, Stall
from placement.runtime.clock import Clock

STALL_SECONDS = 600.0
RELAPSE_GAP_SECONDS_MAX = 120.0
"""Failures that are further apart, with a successful step in between, are unrelated."""
ERROR_LENGTH_MAX = 300


class _Failures(msgspec.Struct):
    """The monotonic times of the first and the last failure in a series."""

    first: float
    last: float

    @property
    def is_lasting(self) -> bool:
        return self.last - self.first >= STALL_SECONDS


class JobActivity:
    """The activity of one job on this keeper. The runner reports each step to it."""

    def __init__(self, job: Job, clock: Clock, node_runs: Callable[[], object]) -> None:
        self._node_runs = node_runs
        self._job = job
        self._clock = clock
        self._status = JobStatus()
        self._progress: object = None
        self._waiting_since: float | None = None
        """Since when progress is expected and has not come, or None while none is expected."""
        self._failures: _Failures | None = None
        """The failures since the last successful step."""
        self._relapses: _Failures | None = None
        """The failures that each followed a successful step."""
        self._state_at_relapse: object = None
        self._skips: _Failures | None = None
        """The ends of the consecutive passes that have skipped failed work."""
        self._has_pass_skipped = False
        self._lacks_leader = False
        self.runs_here = False

    def begin_step(self) -> None:
        if self._waiting_since is None:
            self._waiting_since = self._clock.monotonic()

    def begin_work(self) -> None:
        """Record that this keeper leads the job, or a share of it."""
        self.runs_here, self._lacks_leader = True, False

    def note_progress(self) -> None:
        if self._waiting_since is not None:
            self._waiting_since = self._clock.monotonic()

    def note_failure(self, error: BaseException) -> None:
        self._record_error(error)
        self._has_pass_skipped = True

    def sample_progress(self) -> None:
        """Note progress if the job's `progress` value has changed since the last call."""
        if self.runs_here and (progress := self._job.progress()) != self._progress:
            self._progress = progress
            self.note_progress()

    def end_step(self, result: StepResult) -> None:
        job, self._failures = self._job, None
        self._lacks_leader = result is StepResult.NO_LEADER
        if result is not StepResult.MORE_DUE:
            self._end_pass()
        if result in (StepResult.MORE_DUE, StepResult.CAUGHT_UP):
            is_skipping = self._has_pass_skipped or self._skips is not None
            self._status.recovered = bool(self._status.failures) and not is_skipping
            self._status.last_success_seconds = self._clock.now_ms() / 1000
            if not (job.is_behind() or (job.has_workers and result is StepResult.MORE_DUE)):
                self._waiting_since = None
            return
        self.runs_here, self._relapses = result is StepResult.PAUSED, None
        if not self._lacks_leader:
            self._waiting_since = None

    def _end_pass(self) -> None:
        now = self._clock.monotonic()
        first = now if self._skips is None else self._skips.first
        self._skips = _Failures(first, now) if self._has_pass_skipped else None
        self._has_pass_skipped = False

    def _record_error(self, error: BaseException) -> None:
        status = self._status
        status.failures += 1
        status.last_error = f"{type(error).__name__}: {error}"[:ERROR_LENGTH_MAX]
        status.last_error_seconds, status.recovered = self._clock.now_ms() / 1000, False

    def fail_step(self, error: BaseException) -> None:
        now = self._clock.monotonic()
        self._record_error(error)
        if self._failures is not None:
            self._failures.last = now
            return
        self._failures = _Failures(now, now)
        self.sample_progress()
        state = self._progress, self._node_runs()
        if (relapses := self._recent_relapses()) and state == self._state_at_relapse:
            relapses.last = now
        else:
            self._relapses, self._state_at_relapse = _Failures(now, now), state

    def status(self) -> JobStatus:
        self.sample_progress()
        if (found := self._find_stall()) is None:
            return msgspec.structs.replace(self._status)
        stall, since = found
        seconds = max(round(self._clock.monotonic() - since), 1)
        return msgspec.structs.replace(self._status, stall=stall.value, stalled_seconds=seconds)

    def _recent_relapses(self) -> _Failures | None:
        relapses = self._relapses
        if relapses is None or self._clock.monotonic() - relapses.last > RELAPSE_GAP_SECONDS_MAX:
            return None
        return relapses

    def _find_stall(self) -> tuple[Stall, float] | None:
        """Return the kind of the job's stall and the time when it began, if it has stalled."""
        since, failures = self._waiting_since, self._failures
        for series in (self._recent_relapses(), self._skips):
            if series and series.is_lasting:
                return Stall.FAILING, series.first
        if since is None:
            return None
        # A retry that has been advancing for a long time may yet succeed.
        if failures and failures.is_lasting and since - failures.last < STALL_SECONDS:
            return Stall.FAILING, failures.first
        if self._clock.monotonic() - since < STALL_SECONDS * self._job.stall_factor:
            return None
        if failures and failures.last >= since:
            return Stall.FAILING, since
        return Stall.NO_LEADER if self._lacks_leader else Stall.STUCK, since
