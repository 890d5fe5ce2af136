"""Scenarios: keepers share the background jobs, and report those that stall."""

import asyncio
from unittest import mock

from msgspec.structs import replace

from ops.health.assess import assess_health
from ops.health.problems import Code
from ops.keeper.framework import activity
from ops.keeper.framework.roster import read_leaders
from ops.keeper.gc.garbage import GarbageCollector
from ops.keeper.job_status import read_job_statuses
from placement.errors import MetastoreUnavailable
from placement.membership.leadership import Leadership, leader_key
from placement.metastore.interface import DeleteRange, Txn
from tests.sim.etcd import EtcdClient
from tests.sim.health import observe
from tests.sim.model import InvariantViolation
from tests.sim.scenarios.context import ScenarioContext, scenario

STALL_SECONDS = 150.0
OVERWRITES = 24


def _collectors(context: ScenarioContext) -> list[GarbageCollector]:
    return [one.jobs.duties.garbage for one in context.world.keepers if one.jobs is not None]


async def _make_garbage(context: ScenarioContext) -> None:
    client = context.client()
    for _ in range(OVERWRITES + 1):
        await client.put(key="k0")


async def _stalled_jobs(context: ScenarioContext) -> set[int | str]:
    gateway = context.gateway(0)
    assert gateway.clients is not None
    health = assess_health(await gateway.process.start(observe(gateway.clients)))
    return {one.values["job"] for one in health.problems if one.code == Code.JOB_STALLED}


@scenario("keepers_hand_nothing_over", keepers=3, sweeps=False)
async def three_keepers_share_the_work(context: ScenarioContext) -> None:
    await context.sleep(30)
    context.world.keepers[(await context.leader() + 1) % 3].process.pause(20)
    await context.sleep(60)
    holders = (await read_leaders(context.operator)).holders
    if len({holders.get(name) for name in ("repair", "snapshot", "accounting")} - {None}) < 3:
        raise InvariantViolation(f"one keeper leads several heavy jobs: {holders}")
    await _make_garbage(context)
    await context.wait_until(
        "every keeper has collected garbage", lambda: all(c.deleted for c in _collectors(context))
    )


@scenario("shares_ignore_earlier_releases", keepers=2, sweeps=False)
async def a_keeper_of_an_earlier_release_leads_garbage_collection(context: ScenarioContext) -> None:
    """That keeper collects in all ranges, so no other keeper may."""
    await context.sleep(10)
    earlier = Leadership(context.operator, "earlier", context.world.process("earlier keeper"))
    earlier.start()
    for keeper in context.world.keepers:
        keeper.process.pause(15)  # their leases end
    await context.operator.txn(Txn((), (DeleteRange(leader_key("garbage")),)))
    assert await earlier.try_acquire("garbage")
    await _make_garbage(context)
    await context.sleep(40)
    if any(collector.deleted for collector in _collectors(context)):
        raise InvariantViolation("garbage was collected beside a keeper of an earlier release")
    await earlier.close()
    await context.wait_until(
        "the garbage is collected",
        lambda: sum(collector.deleted for collector in _collectors(context)) >= OVERWRITES,
    )


@scenario("stalls_go_unnoticed", keepers=2, sweeps=False)
async def jobs_are_blocked(context: ScenarioContext) -> None:
    """The metadata check never ends, and no watch of all keys can be opened."""
    watch, checked = EtcdClient.watch, asyncio.Event()

    def refuse_wide_watches(self: EtcdClient, key: bytes, *rest, **options):
        if key == b"\x00":
            raise MetastoreUnavailable("too many watches")
        return watch(self, key, *rest, **options)

    with mock.patch.object(activity, "STALL_SECONDS", STALL_SECONDS):
        await context.sleep(STALL_SECONDS + 10)
        if stalled := await _stalled_jobs(context):
            raise InvariantViolation(f"an idle cluster reports stalled jobs: {stalled}")
        for jobs in filter(None, (keeper.jobs for keeper in context.world.keepers)):
            blocked = replace(jobs.duties.conditions, verify_metadata=checked.wait)
            jobs.keeper.jobs["garbage"]._conditions = blocked
        with mock.patch.object(EtcdClient, "watch", refuse_wide_watches):
            await _make_garbage(context)
            await context.sleep(2 * STALL_SECONDS)
            stalled = await _stalled_jobs(context)
            garbage = (await read_job_statuses(context.operator)).garbage
        if stalled != {"garbage", "snapshot"} or not garbage or garbage.pending < OVERWRITES:
            raise InvariantViolation(f"status shows the stalled jobs {stalled}, and {garbage}")
        checked.set()
        await context.sleep(activity.RELAPSE_GAP_SECONDS_MAX + 10)
        if stalled := await _stalled_jobs(context):
            raise InvariantViolation(f"jobs are still reported as stalled: {stalled}")
