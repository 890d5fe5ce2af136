"""Declares the jobs that apply lifecycle rules."""

from collections.abc import Callable

from ops.keeper.buckets import lifecycle_schedule
from ops.keeper.buckets.lifecycle import Lifecycle
from ops.keeper.framework.job import Cost, Job
from ops.keeper.progress import ProgressEstimates


def declare_lifecycle_jobs(
    lifecycle: Lifecycle, estimates: ProgressEstimates, may_commit: Callable[[], bool]
) -> list[Job]:
    transitions, counts, with_rate = lifecycle.transitions, lifecycle.progress, estimates.with_rate

    async def follow_changes() -> None:
        for rules in (lifecycle, transitions):
            if rules.has_schedule:
                await rules.follow_changes(checkpoints=may_commit())

    return [
        Job(
            "lifecycle",
            lifecycle.work,
            lifecycle.every_seconds,
            cost=Cost.MEDIUM,
            drop=lifecycle.forget,
            changes_objects=True,
            status=lambda: with_rate(counts, "records", counts.processed_record_count),
            progress=lambda: counts.processed_record_count,
        ),
        Job(
            "transitions",
            transitions.work,
            lifecycle.every_seconds,
            election="lifecycle",
            drop=transitions.forget,
            changes_objects=True,
        ),
        Job(
            "lifecycle-changes",
            follow_changes,
            lifecycle_schedule.FOLLOW_SECONDS,
            is_idle=lambda _: not (lifecycle.has_schedule or transitions.has_schedule),
            election="lifecycle",
        ),
    ]
