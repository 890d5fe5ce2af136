"""Keepers spread the jobs and their ranges, and never run a job beside an earlier release."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest import mock
from unittest.mock import AsyncMock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ops.keeper.framework.activity import STALL_SECONDS
from ops.keeper.framework.balance import plan_leaders
from ops.keeper.framework.elections import Elections
from ops.keeper.framework.job import Cost, Job
from ops.keeper.framework.publisher import StatusPublisher
from ops.keeper.framework.roster import ROSTER_PREFIX, ClusterRoster, Leaders, read_leaders
from ops.keeper.framework.runner import Keeper
from ops.keeper.framework.share import Share
from ops.keeper.job_status import read_job_statuses
from placement.cluster_map import NEWEST_FORMAT
from placement.errors import MetastoreFull, OutcomeUnknown
from placement.membership.leadership import LEASE_SECONDS, Leadership
from placement.runtime.supervised_tasks import cancel_all
from tests.sim.loop import Process, VirtualLoop
from tests.support.doubles.memory_metastore import MemoryMetastore

COSTS = dict.fromkeys(["repair", "snapshot", "accounting"], Cost.HEAVY) | dict.fromkeys(
    ["sizes", "uploads", "rewinds"], Cost.LIGHT
)
SETTLED_SECONDS = 40.0


class Cluster:
    """Keepers in virtual time, whose jobs record where they run."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.etcd = MemoryMetastore(Process(1, "etcd", loop))
        self.state: Any = SimpleNamespace(
            map=SimpleNamespace(stored_format=NEWEST_FORMAT), is_stable_since=lambda _: True
        )
        self.processes: dict[str, Process] = {}
        self._tasks: dict[str, tuple[Leadership, asyncio.Task[None]]] = {}
        self.shares: dict[str, Share] = {}
        self.steps: list[tuple[str, str]] = []
        self.collected: set[tuple[str, range]] = set()
        self.owners: dict[str, str] = {}
        """The keeper that has run each job and has not dropped it since."""
        self.busy: set[str] = set()
        self.hanging: set[tuple[str, str]] = set()
        self.prepare = AsyncMock(return_value=True)

    def start(self, name: str) -> None:
        self.processes[name] = process = Process(1, name, self._loop)
        leadership = Leadership(self.etcd, name, process)
        self._tasks[name] = leadership, process.start(self._run_keeper(name, process, leadership))

    async def kill(self, name: str) -> None:
        """Stop a keeper, and leave its lease to expire."""
        leadership, task = self._tasks[name]
        assert leadership._task is not None
        leadership._task.cancel()
        await cancel_all([task])
        self.owners = {job: owner for job, owner in self.owners.items() if owner != name}

    async def start_earlier_release(self) -> Leadership:
        leadership = Leadership(self.etcd, "earlier", Process(1, "earlier", self._loop))
        leadership.start()
        return leadership

    async def _run_keeper(self, name: str, clock: Process, leadership: Leadership) -> None:
        leadership.start()
        await ClusterRoster(self.etcd, leadership, name).refresh()
        elections = Elections(self.etcd, leadership, self.state, clock, self.prepare, ["repair"])
        publisher = StatusPublisher(self.etcd, leadership, elections, clock)
        share = self.shares[name] = Share(lambda: {"ranges": len(share.ranges)})

        async def collect() -> None:
            self.collected.add((name, share.ranges))
            if (name, "garbage") in self.hanging:
                await asyncio.Event().wait()

        async def work(job: str) -> bool:
            assert self.owners.setdefault(job, name) == name
            self.steps.append((job, name))
            await asyncio.sleep(0.2)
            return job in self.busy

        async def drop(job: str) -> None:
            if self.owners.get(job) == name:
                del self.owners[job]

        jobs = [
            *(Job(j, partial(work, j), 2.0, cost=COSTS[j], drop=partial(drop, j)) for j in COSTS),
            Job("garbage", collect, 2.0, share=share),
            Job("elections", elections.work, 1.0, is_idle=elections.is_idle, on_every_keeper=True),
            Job("progress", publisher.work, 2.0, on_every_keeper=True),
        ]
        keeper = Keeper(jobs, clock, coordination=elections)
        elections.add_jobs(keeper.jobs.values())
        publisher.add_jobs(keeper.jobs)
        await keeper.run()

    async def settle(self) -> dict[str, str]:
        """Wait, and return the keeper of each job."""
        await asyncio.sleep(SETTLED_SECONDS)
        self.steps.clear()
        self.collected.clear()
        await asyncio.sleep(5)
        assert not any(job.failures for _, job in (await read_job_statuses(self.etcd)).items())
        assert len(set(self.steps)) == len(COSTS)
        return dict(self.steps)

    def range_counts(self) -> dict[str, int]:
        numbers = sorted(number for _, ranges in self.collected for number in ranges)
        assert numbers in ([], list(range(64)))
        return {name: len(ranges) for name, ranges in self.collected}


def run(scenario: Callable[[Cluster], Awaitable[None]]) -> None:
    loop = VirtualLoop()
    cluster = Cluster(loop)
    try:
        loop.run_until_complete(scenario(cluster))
    finally:
        while tasks := asyncio.all_tasks(loop):
            loop.run_until_complete(cancel_all(tasks))
        loop.close()


async def start_one_by_one(cluster: Cluster) -> None:
    for name in "abc":
        cluster.start(name)
        await asyncio.sleep(3)


def test_jobs_and_ranges_are_spread_and_taken_over() -> None:
    async def scenario(cluster: Cluster) -> None:
        await start_one_by_one(cluster)
        before = await cluster.settle()
        assert before["repair"] == "a"
        assert set(Counter((COSTS[job], name) for job, name in before.items()).values()) == {1}
        assert cluster.range_counts() == {"a": 21, "b": 21, "c": 22}
        assert await cluster.shares["a"].read_others() == {"ranges": 43}
        uploads = (await read_job_statuses(cluster.etcd)).uploads
        assert uploads is not None
        assert (uploads.keeper, bool(uploads.last_success_seconds)) == (before["uploads"], True)
        await cluster.kill("a")
        await asyncio.sleep(LEASE_SECONDS + 4)
        assert cluster.owners.keys() == COSTS.keys()
        after = await cluster.settle()
        assert all(after[job] == name for job, name in before.items() if name != "a")
        assert cluster.range_counts() == {"b": 32, "c": 32}

    run(scenario)


def test_job_is_not_handed_over_in_the_middle_of_its_work() -> None:
    async def scenario(cluster: Cluster) -> None:
        cluster.busy.add("snapshot")
        await start_one_by_one(cluster)
        assert (await cluster.settle())["snapshot"] == "a"
        cluster.busy.clear()
        assert (await cluster.settle())["snapshot"] != "a"

    run(scenario)


def test_former_leader_drops_its_work() -> None:
    """It could deliver an old version after a newer one, which would make that current."""

    async def scenario(cluster: Cluster) -> None:
        cluster.busy.update(COSTS)
        await start_one_by_one(cluster)
        await cluster.etcd.lease_revoke((await read_leaders(cluster.etcd)).holders["repair"])
        cluster.processes["b"].pause(5)
        cluster.processes["c"].pause(5)
        cluster.prepare.return_value = False
        await asyncio.sleep(4.9)
        assert cluster.owners == {}

    run(scenario)


def test_nothing_is_divided_before_the_upgrade_is_finished() -> None:
    async def scenario(cluster: Cluster) -> None:
        cluster.state.map.stored_format = NEWEST_FORMAT - 1
        await start_one_by_one(cluster)
        assert set((await cluster.settle()).values()) == {"a"}
        assert cluster.range_counts() == {"a": 64}
        cluster.state.map.stored_format = NEWEST_FORMAT
        assert set((await cluster.settle()).values()) == set("abc")
        assert len(cluster.range_counts()) == 3

    run(scenario)


@pytest.mark.parametrize("is_in_roster", [True, False])
def test_no_share_is_collected_beside_a_leader_of_an_earlier_release(is_in_roster: bool) -> None:
    async def scenario(cluster: Cluster) -> None:
        earlier = await cluster.start_earlier_release()
        if is_in_roster:
            await earlier.put_leased(ROSTER_PREFIX + b"earlier", b'{"rebuilt": 0}')
        assert await earlier.try_acquire("garbage")
        await start_one_by_one(cluster)
        await asyncio.sleep(SETTLED_SECONDS)
        assert not cluster.collected
        await earlier.close()
        await cluster.settle()
        assert len(cluster.range_counts()) == 3

    run(scenario)


def test_shares_are_taken_over_while_etcd_is_too_full_for_an_election() -> None:
    async def scenario(cluster: Cluster) -> None:
        await start_one_by_one(cluster)
        with mock.patch.object(cluster.etcd, "txn", side_effect=MetastoreFull("no space")):
            await cluster.kill("a")
            await asyncio.sleep(SETTLED_SECONDS)
            cluster.collected.clear()
            await asyncio.sleep(5)
        assert cluster.range_counts() == {"b": 32, "c": 32}

    run(scenario)


def test_stall_of_one_share_and_a_job_without_a_leader_are_published() -> None:
    async def scenario(cluster: Cluster) -> None:
        cluster.hanging.add(("c", "garbage"))
        cluster.prepare.side_effect = lambda election, term: election != "sizes"
        await start_one_by_one(cluster)
        await asyncio.sleep(STALL_SECONDS + 60)
        jobs = await read_job_statuses(cluster.etcd)
        stalls = {name: (job.stall, job.keeper) for name, job in jobs.items() if job.stall}
        assert stalls == {"garbage": ("stuck", "c"), "sizes": ("no_leader", "a")}

    run(scenario)


def test_term_is_never_resumed_after_a_resignation_with_an_unknown_outcome() -> None:
    async def scenario(cluster: Cluster) -> None:
        leadership = await cluster.start_earlier_release()
        assert await leadership.try_acquire("sizes")
        term, txn = leadership.term("sizes"), cluster.etcd.txn
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                cluster.etcd, "txn", lost := AsyncMock(side_effect=OutcomeUnknown("lost"))
            )
            with pytest.raises(OutcomeUnknown):
                await leadership.resign("sizes")
        assert await leadership.try_acquire("sizes")
        assert not (await txn(*lost.call_args.args)).succeeded
        assert leadership.term("sizes") > term

    run(scenario)


@given(st.integers(1, 7), st.lists(st.integers(0, 7), min_size=len(COSTS), max_size=len(COSTS)))
def test_plan_is_even_and_stable(count: int, leases: list[int]) -> None:
    keepers = tuple(range(1, count + 1))
    holders = {job: lease for job, lease in zip(COSTS, leases, strict=True) if lease in keepers}
    plan = plan_leaders(COSTS, Leaders(keepers, holders, do_all_share_jobs=True), ["repair"])
    assert plan.keys() == COSTS.keys()
    assert plan["repair"] == holders.get("repair", plan["repair"])
    for cost in Cost:
        counts = [sum(COSTS[j] is cost and plan[j] == one for j in plan) for one in keepers]
        assert max(counts) - min(counts) <= 1
    assert plan_leaders(COSTS, Leaders(keepers, plan, do_all_share_jobs=True), ["repair"]) == plan
