"""The job statuses that keepers publish, and the failures that the runner records in them."""

import asyncio
import inspect
import re

import msgspec

from ops.admin.status_details import failure_text
from ops.keeper import jobs as jobs_module
from ops.keeper.framework import runner
from ops.keeper.framework.job import Job
from ops.keeper.framework.runner import Keeper
from ops.keeper.job_status import JobStatus, JobStatuses, ScrubStatus, read_job_statuses
from ops.processes import keeper_command
from placement.membership.records import PROGRESS
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock
from tests.support.doubles.memory_metastore import MemoryMetastore


def test_records_of_other_releases_are_read_as_far_as_they_are_understood():
    published = {
        b"repair": b'{"epoch": 3.0, "of_a_later_release": 1}',
        b"re-encoding": b'{"pending": 2}',
        b"scrub": b'{"damaged": []}',
        b"unknown": b"{}",
        b"sightings": b"not JSON",
    }

    async def read():
        metastore = MemoryMetastore(SystemClock())
        await metastore.txn(Txn((), tuple(Put(PROGRESS + k, v) for k, v in published.items())))
        return await read_job_statuses(metastore)

    jobs = msgspec.to_builtins(asyncio.run(read()))
    assert list(jobs) == ["repair", "re-encoding"]
    assert (jobs["repair"]["epoch"], jobs["repair"]["pending"]) == (3, 1)
    assert jobs["re-encoding"]["pending"] == 2


def test_status_shows_a_jobs_failures_and_last_error(monkeypatch):
    monkeypatch.setattr(runner, "FAILURE_PAUSE_SECONDS", 0.0)
    errors = [ValueError("second"), ValueError("first")]
    texts: list[str] = []

    async def run() -> JobStatuses:
        recovered = asyncio.Event()

        async def work():
            texts.append(failure_text(keeper.statuses().scrub or JobStatus(), 0.0))
            if errors:
                raise errors.pop()
            recovered.set()

        scrub = Job("scrub", work, 60, status=lambda: ScrubStatus(shards=5))
        keeper = Keeper([scrub], SystemClock())
        task = asyncio.create_task(keeper.run())
        await recovered.wait()
        task.cancel()
        await asyncio.wait([task])
        return keeper.statuses()

    jobs = asyncio.run(run())
    for name in ("sightings", "drive watch"):
        jobs.add_activity(name, JobStatus(1))
    assert [name for name, _ in jobs.items()] == ["scrub", "last-seen", "drive watch"]
    assert jobs.scrub is not None
    assert jobs.scrub.shards == 5
    assert (jobs.scrub.failures, jobs.scrub.last_error) == (2, "ValueError: second")
    assert texts == [
        "",
        "Failed 0 seconds ago and will be retried. ValueError: first",
        "Failed 0 seconds ago (2 times in total) and will be retried. ValueError: second",
    ]
    assert failure_text(jobs.scrub, 0.0) == "", "the job has succeeded since"


def test_every_job_has_a_status_for_its_failures():
    source = inspect.getsource(jobs_module) + inspect.getsource(keeper_command)
    names = set(re.findall(r'\b(?:Job|everywhere)\(\s*"([^"]+)"', source))
    statuses = JobStatuses()
    for name in names:
        statuses.add_activity(name, JobStatus(1))
    assert len(list(statuses.items())) == len(names) >= 20
