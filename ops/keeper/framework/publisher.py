"""Publishes the statuses of a cluster's jobs in etcd.

An election's winner publishes the statuses of its jobs, where all releases read them. Every keeper
also publishes one report with the activity of the jobs that it runs, and its divided jobs' counters.
"""

from collections.abc import Mapping, Sequence
from functools import partial

import msgspec

from ops.keeper.framework.elections import Elections
from ops.keeper.framework.steps import JobSteps
from ops.keeper.job_status import (
    KEEPER_REPORT_PREFIX,
    JobStatus,
    JobStatuses,
    KeeperJobsReport,
    read_keeper_reports,
)
from placement.membership.leadership import Leadership
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all

EVERY_SECONDS = 2.0
ESTIMATE_INTERVAL_SECONDS = 10.0
"""How often a job's status is published if only its age, ETA and rate have changed."""
REPORT_INTERVAL_SECONDS = 30.0
"""How often a keeper's report is published if only its times have changed."""
COUNTER_SECONDS_PER_KEEPER = 0.5
"""Counters are published less often in a large cluster, so that etcd's load does not grow."""
_ESTIMATE_FIELDS = ("age_seconds", "eta_seconds", "per_second")


class StatusPublisher:
    """The job that publishes what this keeper knows about the other jobs."""

    def __init__(
        self, membership: Metastore, leadership: Leadership, elections: Elections, clock: Clock
    ) -> None:
        self._membership = membership
        self._leadership = leadership
        self._elections = elections
        self._clock = clock
        self._jobs: Mapping[str, JobSteps] = {}
        self._published: dict[str, object] = {}
        self._counters: dict[str, dict[str, int]] = {}
        self._count_at = 0.0

    def add_jobs(self, jobs: Mapping[str, JobSteps]) -> None:
        self._jobs = jobs
        for name, steps in jobs.items():
            if steps.job.share is not None:
                steps.job.share.read_other_counters = partial(self._read_other_counters, name)

    async def work(self) -> None:
        # Concurrent writes share one transaction, so each process's watch of the map wakes once.
        led = [
            one for one in self._jobs.values() if self._elections.should_publish(one.job.election)
        ]
        await gather_all([self._publish_report(), *map(self._publish_status, led)])

    async def _publish_status(self, steps: JobSteps) -> None:
        job, statuses, activity = steps.job, JobStatuses(), steps.activity.status()
        statuses.set(job.name, job.status() if job.status else None)
        if activity.failures:  # earlier releases do not read the keepers' reports
            failures = activity.failures, activity.last_error, activity.last_error_seconds
            statuses.add_activity(job.name, JobStatus(*failures, activity.recovered))
        for name, status in statuses.items():
            fields = msgspec.to_builtins(status)
            facts = {k: value for k, value in fields.items() if not k.endswith(_ESTIMATE_FIELDS)}
            version = facts, self._leadership.term(job.election)
            await self._publish(name, fields, version, ESTIMATE_INTERVAL_SECONDS)

    async def _publish_report(self) -> None:
        if (now := self._clock.monotonic()) >= self._count_at:
            self._count_at = now + COUNTER_SECONDS_PER_KEEPER * self._elections.keeper_count
            self._counters = {
                name: dict(steps.job.share.counters())
                for name, steps in self._jobs.items()
                if steps.job.share is not None and steps.activity.runs_here
            }
        jobs = {
            name: status
            for name, steps in self._jobs.items()
            if (status := steps.activity.status()).stall or steps.activity.runs_here
        }
        facts = {
            name: (one.failures, one.recovered, one.stall, one.last_success_seconds is None)
            for name, one in jobs.items()
        }
        keeper = self._leadership.name
        await self._publish(
            KEEPER_REPORT_PREFIX + keeper,
            KeeperJobsReport(keeper, jobs, self._counters),
            (facts, self._counters, self._leadership.trusted_lease),
            REPORT_INTERVAL_SECONDS,
        )

    async def _publish(self, name: str, value: object, facts: object, seconds: float) -> None:
        """Publish a value if its `facts` have changed, and otherwise every `seconds`."""
        version = facts, round(self._clock.monotonic()) // seconds
        if version != self._published.get(name):
            self._published.pop(name, None)  # a write that fails may still be applied
            await self._leadership.publish(name, msgspec.json.encode(value))
            self._published[name] = version

    async def _read_other_counters(self, job: str) -> Sequence[Mapping[str, int]]:
        return [
            report.counters.get(job, {})
            for report in await read_keeper_reports(self._membership)
            if report.keeper != self._leadership.name
        ]
