"""Scenarios: an idle cluster stops polling, and its sleeping jobs still find their work."""

import math
from collections import Counter
from contextlib import ExitStack
from typing import Any
from unittest import mock

from gateway.blobs.drives.health import AVOID_SLOW_DRIVE_SECONDS
from gateway.metadata import keys
from ops.keeper.framework import runner
from placement.ids import Partition, Slot
from placement.membership.leadership import LEASE_SECONDS, NO_TERM
from placement.metastore.interface import Put, Txn, prefix_end
from placement.runtime.quiet_watch import SAFETY_POLL_SECONDS
from storage_node.rpc.client import NodeClient
from tests.sim.etcd import EtcdClient
from tests.sim.model import InvariantViolation
from tests.sim.scenarios.context import ScenarioContext, scenario

FALL_ASLEEP_SECONDS = 30.0
COUNTED_SECONDS = 60.0
CALLS_PER_SECOND_MAX = 5.5
"""An idle cluster makes 5.1 of the counted calls, so one more poll per second exceeds this."""


@scenario("jobs_never_sleep", keepers=2, sweeps=False)
async def nothing_happens(context: ScenarioContext) -> None:
    await context.client().put()
    await context.sleep(2 * FALL_ASLEEP_SECONDS)
    calls: Counter[str] = Counter()

    def count(owner: type, name: str) -> Any:
        method = getattr(owner, name)

        def counted(*arguments: Any, **options: Any) -> Any:
            calls[name] += 1
            return method(*arguments, **options)

        return mock.patch.object(owner, name, counted)

    with ExitStack() as patches:
        for name in ("get_many", "range", "read", "watch"):
            patches.enter_context(count(EtcdClient, name))
        patches.enter_context(count(NodeClient, "damaged"))
        await context.sleep(COUNTED_SECONDS)
    if calls.total() > CALLS_PER_SECOND_MAX * COUNTED_SECONDS:
        raise InvariantViolation(f"an idle cluster makes too many calls: {calls}")


async def _require_wake_up(
    context: ScenarioContext, queue: bytes, key: bytes, seconds: float
) -> None:
    """Put a key into a sleeping job's queue, and require that the job removes it in time."""
    await context.operator.txn(Txn((), (Put(key, keys.DAMAGE_MARK_VALUE),)))
    space = context.world.etcd.store._space
    await context.wait_until(
        f"the queue {queue!r} is empty", lambda: not space.count(queue, prefix_end(queue)), seconds
    )


@scenario("key_watches_miss_changes", "nodes_report_no_damage", keepers=2, sweeps=False)
async def work_arrives_while_jobs_sleep(context: ScenarioContext) -> None:
    """Without the safety poll, only a notification can start the work."""
    client = context.client()
    client.sizes = (90_000,)
    await client.put(key="k0")
    (ref,) = await context.blobs_of()
    mark = keys.damage_mark_key(Partition(0), Slot(0))
    with mock.patch.object(runner, "SAFETY_POLL_SECONDS", math.inf):
        for queue, key in (
            (keys.DAMAGE_MARKS, mark),
            (keys.REDUCED_WIDTH, keys.reencode_marker_key(keys.OBJECTS + b"deleted")),
            (keys.RUNNING_REWINDS, keys.RUNNING_REWINDS + bytes(8)),
        ):
            await context.sleep(FALL_ASLEEP_SECONDS)
            await _require_wake_up(context, queue, key, 5.0)
        await context.sleep(1.5 * FALL_ASLEEP_SECONDS)  # nodes' watches are renewed every minute
        await context.corrupt(ref, 0)
        for _ in range(3):  # a hedged read can finish before the damaged shard arrives
            await client.get("k0")
            await context.sleep(AVOID_SLOW_DRIVE_SECONDS + 2)
        await context.wait_until(
            "the shard is rebuilt", lambda: 0 in context.drives_of(ref.blob), 3
        )
        await context.sleep(FALL_ASLEEP_SECONDS)
        await client.put(key="k0")
        await context.wait_until("garbage is deleted", lambda: not context.drives_of(ref.blob), 10)


@scenario("key_watches_miss_changes", keepers=2, sweeps=False)
async def leader_dies_while_jobs_sleep(context: ScenarioContext) -> None:
    keepers = context.world.keepers
    with mock.patch.object(runner, "SAFETY_POLL_SECONDS", math.inf):
        await context.sleep(FALL_ASLEEP_SECONDS)
        leader = await context.leader()
        keepers[leader].process.kill()
        jobs = keepers[1 - leader].jobs
        assert jobs is not None
        await context.wait_until(
            "the other keeper leads",
            lambda: jobs._leadership.term("repair") != NO_TERM,
            LEASE_SECONDS + 2,
        )


@scenario("sleeping_jobs_trust_their_watches", sweeps=False)
async def watches_go_silent_while_jobs_sleep(context: ScenarioContext) -> None:
    await context.sleep(FALL_ASLEEP_SECONDS)
    context.world.etcd.watch_lag = 1e9
    key = keys.reencode_marker_key(keys.OBJECTS + b"deleted")
    await _require_wake_up(context, keys.REDUCED_WIDTH, key, SAFETY_POLL_SECONDS + 2)
    context.world.etcd.watch_lag = 0.0
