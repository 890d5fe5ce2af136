"""Scenarios: writes that skip drives, and their damage marks."""

import asyncio
from unittest import mock

from ops.keeper.repair.catch_up import rules
from tests.sim import buckets
from tests.sim.scenarios.context import ScenarioContext, scenario

MEDIUM = (40_000,)
"""Body sizes that are erasure-coded into k + m shards."""


@scenario("commit_before_the_quorum", keepers=0)
async def a_write(context: ScenarioContext) -> None:
    """The shards must be stored before the object is committed."""
    await context.client().put()


@scenario("skip_one_flush", keepers=0, keys=8)
async def power_fails_after_a_write(context: ScenarioContext) -> None:
    """All hosts lose power and every unflushed write. Acknowledged objects must survive."""
    client, world = context.client(), context.world
    for key in world.keys:
        await client.put(key=key)
    for host in world.nodes:
        world.nodes[host].kill(power=True, loses_all=True)
        world.boots[host] += 1
    await asyncio.gather(*(context.nemesis.restart(host, at_once=True) for host in world.mounts))
    await context.sleep(5.0)


@scenario("versions_are_ordered_by_the_clock", keepers=0, keys=1)
async def a_clock_is_ahead(context: ScenarioContext) -> None:
    """A version that was written through the fast clock's gateway must not sort as newer."""
    ahead, client = context.client(0), context.client(1)
    context.gateway(0).process.wall_offset_seconds += 3600.0
    for writer in (ahead, client, client):
        await buckets.put_version(writer)
        await context.sleep(0.1)
    await buckets.check_versions(client, "k0")


@scenario("writes_leave_no_marks", m=2, keepers=0)
async def write_skips_a_drive(context: ScenarioContext) -> None:
    """The write must leave a damage mark."""
    client = context.client(0)
    client.sizes = MEDIUM
    context.cut("gateway0", "node3")
    await client.put()
    await context.heal()


@scenario("too_few_shards_suffice", m=2, keepers=0)
async def half_of_the_drives_are_out_of_reach(context: ScenarioContext) -> None:
    """The write must not be committed with so few shards."""
    client = context.client(0)
    client.sizes = MEDIUM
    context.cut("gateway0", "node2")
    context.cut("gateway0", "node3")
    await client.put()
    await context.heal()


@scenario("commits_ignore_the_marks", m=2, sweeps=False, settles=True)
async def shard_scan_runs_before_a_commit(context: ScenarioContext) -> None:
    """The scan removes the damage mark that the commit needs, without having seen the object."""
    client = context.client(0)
    client.sizes = MEDIUM
    context.cut("gateway0", "node3")
    trap = context.set_trap("object", "held")
    writing = context.start(client.put())
    await context.wait_for_trap(trap)
    await context.heal()
    await context.sleep(10.0)
    trap.released.set()
    await writing


@scenario(
    "marks_are_removed_after_the_scan", nodes=5, m=2, sweeps=False, settles=True, partitions=1
)
async def write_arrives_while_marks_are_removed(context: ScenarioContext) -> None:
    """The scan misses the write, so its mark must stay. No read would notice a missing parity
    shard. The store has no checkpoints, as before an upgrade is finished.
    """
    client = context.client(0)
    client.sizes = MEDIUM
    mock.patch.object(rules, "CHECKPOINT_FORMAT", 1000).start()  # until the run's process ends
    await context.sleep(5.0)
    trap = context.set_trap("marks", "held", process_prefix="keeper")
    context.cut("gateway0", context.of_rank(3).node)
    await client.put(key="k0")
    await context.wait_for_trap(trap)
    await client.put(key="k1")
    trap.released.set()
    await context.heal()


@scenario("futile_pass_blocks_width_restoration", keys=1, settles=True)
async def an_object_is_stored_on_too_few_drives_again(context: ScenarioContext) -> None:
    """The first object is deleted before the keeper reaches it. The second must still be
    restored.
    """
    client, key = context.client(0), context.world.keys[0]
    client.sizes = MEDIUM
    for host in ("node2", "node3"):
        context.cut("gateway0", host)
    await client.put(key=key)
    await client.delete_keys([key])
    await context.wait_for_width_restoration()
    await client.put(key=key)
    await context.heal()


@scenario("copies_keep_reduced_width", settles=True)
async def a_copy_is_made_of_an_object_on_too_few_drives(context: ScenarioContext) -> None:
    """Both the source and the copy must be restored to full width."""
    client, (source, target) = context.client(0), context.world.keys
    client.sizes = MEDIUM
    for host in ("node2", "node3"):
        context.cut("gateway0", host)
    await client.put(key=source)
    await client.copy_of(source, target)
    await context.heal()
