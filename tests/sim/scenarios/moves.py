"""Scenarios: map changes and offline drives."""

import asyncio
from typing import Any
from unittest import mock

from ops.keeper.repair.ranges.terms import RangeLeadership
from placement.cluster_map import DriveState
from placement.ids import BlobId, DriveId
from placement.map_changes import add_drives, return_to_service
from storage_node.rpc.wire import NodeVerb
from tests.sim.model import InvariantViolation
from tests.sim.scenarios.context import ScenarioContext, scenario
from tests.sim.scenarios.writes import MEDIUM

OFFLINE_SECONDS = 5.0
PAUSE_SECONDS = 25.0
"""A pause long enough for another keeper to become the leader and scan all shards."""
LARGE = (700_000,)
"""Body sizes that are streamed to shard files."""


@scenario("commits_ignore_the_epoch", "retried_commits_ignore_placement", nodes=5, sweeps=False)
async def drive_is_drained_before_a_commit(context: ScenarioContext) -> None:
    """The write's shards are on the drained drive, and no move has seen them."""
    client = context.client(0)
    client.sizes = MEDIUM
    trap = context.set_trap("object", "held")
    writing = context.start(client.put())
    await context.wait_for_trap(trap)
    drive = await context.drive_of_some_shard()
    await context.drain(drive)
    await context.faults.wait_until_settled()
    assert await context.remove(drive)
    trap.released.set()
    await writing
    context.require_drive_unneeded(drive)


@scenario("plans_outlive_their_map", nodes=5, partitions=1, sweeps=False, settles=True)
async def drive_is_drained_during_an_upload(context: ScenarioContext) -> None:
    """The write is placed before the drain and committed after it."""
    client = context.client(0)
    client.sizes = LARGE
    gate = context.hold_bodies(client)
    writing = context.start(client.put())
    await context.sleep(1.0)
    drive = context.of_rank(0).drive_id
    await context.drain(drive)
    await context.faults.wait_until_settled()
    assert await context.remove(drive)
    await context.sleep(5.0)
    gate.set()
    await writing
    context.require_drive_unneeded(drive)


@scenario("epochs_closed_unverified", "moves_do_not_wait_for_each_other", nodes=5, sweeps=False)
async def drive_is_removed_before_its_drain_ends(context: ScenarioContext) -> None:
    """The keeper cannot reach one node, so it cannot have finished draining the drive."""
    client = context.client(0)
    client.sizes = MEDIUM
    await client.put()
    drive = await context.drive_of_some_shard()
    others = [host for host in context.world.nodes if host != context.host_of(drive)]
    context.cut("keeper0", others[0])
    await context.drain(drive)
    await context.sleep(OFFLINE_SECONDS)
    await context.remove(drive)
    await context.heal()
    await context.faults.wait_until_settled()
    await context.remove(drive)


@scenario("epochs_close_before_new_drives_are_polled", nodes=5, keys=12, sweeps=False)
async def drive_is_added_before_the_keeper_polls_it(context: ScenarioContext) -> None:
    """The epoch must stay open until the keeper has polled the new drive.

    Until then no shard appears misplaced, because none can be moved there. Once the epoch closes,
    readers use only the newest map.
    """
    client = context.client(0)
    client.sizes = MEDIUM
    await client.put(key="k0")
    drive = await context.drive_of_some_shard()
    await context.drain(drive)
    await context.faults.wait_until_settled()
    assert await context.remove(drive)
    for number in range(12):
        await client.put(key=f"k{number}")
    await context.sleep(OFFLINE_SECONDS)  # the keeper forgets the drive's last report
    (record,) = [
        record for record in await context.world.registered_drives() if record.drive == drive
    ]
    topology = context.world.observer.topology
    with context.without_polls(0):
        assert await context.faults.change_map(lambda current, new: add_drives(current, [record]))
        await context.sleep(OFFLINE_SECONDS)
        if not topology.map.open_epochs:
            raise InvariantViolation("the epoch was closed before the keeper polled the new drive")
    await context.wait_until("the epoch is closed", lambda: not topology.map.open_epochs)
    await context.write_back_indexes()
    for ref in await context.blobs_of():
        shards = context.drives_of(ref.blob)
        for index, preferred in enumerate(topology.write_order(BlobId(ref.blob), ref.k + ref.m)):
            if index in shards and preferred.drive_id not in shards[index]:
                raise InvariantViolation(
                    f"the epoch was closed before shard {index} reached its preferred drive"
                )


TWO_KEEPERS: dict[str, Any] = {"nodes": 5, "sweeps": False, "keepers": 2, "partitions": 1}
"""A cluster with a single range, which keeper 1 leads while it is in the roster."""


async def _store_an_object(context: ScenarioContext, *, scanned_by: int) -> DriveId:
    """Make a keeper the shard scan's leader, and return a drive that holds a shard of an object."""
    world, client = context.world, context.client(0)
    client.sizes = MEDIUM
    await client.put()
    if await context.leader() != scanned_by:
        world.keepers[1 - scanned_by].process.pause(PAUSE_SECONDS)
        await context.sleep(PAUSE_SECONDS)
    await context.sleep(OFFLINE_SECONDS)
    assert await context.leader() == scanned_by
    assert context.repair_of(1).ranges.term.ranges
    return await context.drive_of_some_shard()


@scenario("keeper_state_outlives_its_term", **TWO_KEEPERS)
async def an_earlier_release_leads_for_a_while(context: ScenarioContext) -> None:
    """The other keeper has a stale map and undoes the moves, just as the first closes the epoch.

    Like a keeper of an earlier release, it does not check its map before it deletes a shard.
    """
    drive = await _store_an_object(context, scanned_by=1)
    context.freeze_map(0)
    trap = context.set_trap("cluster map", "late", process_prefix="keeper1")
    await context.drain(drive)
    await context.wait_for_trap(trap)
    context.world.keepers[1].process.pause(PAUSE_SECONDS)
    with mock.patch.object(RangeLeadership, "_is_map_current", return_value=True):
        await context.sleep(PAUSE_SECONDS - 1.0)
    trap.released.set()
    await context.sleep(0.5)
    await context.remove(drive)


@scenario("expired_terms_are_accepted", "range_leaders_announce_no_term", **TWO_KEEPERS)
async def delete_from_a_former_leader_arrives_late(context: ScenarioContext) -> None:
    """A former leader's delete of a moved shard arrives after the next leader moved it back."""
    drive = await _store_an_object(context, scanned_by=0)
    late = context.delay_call(NodeVerb.DELETE_SURPLUS, "keeper1")
    await context.drain(drive)
    await context.wait_until("a shard is moved", lambda: late.arrive is not None)
    context.world.keepers[1].process.pause(PAUSE_SECONDS)
    assert await context.faults.change_map(lambda current, new: return_to_service(current, [drive]))
    await context.sleep(PAUSE_SECONDS - 1.0)
    held = await context.shards_on(drive)
    assert late.arrive is not None
    late.arrive()
    await context.sleep(0.5)
    if not held <= await context.shards_on(drive):
        raise InvariantViolation("a node deleted shards for a former leader of their range")


@scenario("deletes_ignore_the_roster", **TWO_KEEPERS)
async def former_leader_finishes_a_copy(context: ScenarioContext) -> None:
    """The keeper has not noticed that it lost its range. It must not send a delete, because a node
    that has restarted would not know the later term.
    """
    drive = await _store_an_object(context, scanned_by=0)
    copy = context.delay_call(NodeVerb.PUT, "keeper1")
    context.cut("keeper0", context.host_of(drive))  # keeps it from closing the epoch
    await context.drain(drive)
    await context.wait_until("a shard is copied", lambda: copy.arrive is not None)
    ranges = context.repair_of(1).ranges
    with mock.patch.object(ranges, "update", mock.AsyncMock()):
        await context.sleep(1.0)
        context.world.keepers[1].process.pause(PAUSE_SECONDS)
        await context.sleep(PAUSE_SECONDS - 1.0)
        delete = context.delay_call(NodeVerb.DELETE_SURPLUS, "keeper1")
        assert copy.arrive is not None
        copy.arrive()
        await context.sleep(OFFLINE_SECONDS)
    if delete.arrive is not None:
        raise InvariantViolation("a keeper that no longer leads a range deleted one of its shards")


@scenario("deletes_ignore_the_map", **TWO_KEEPERS)
async def range_leader_acts_on_an_old_map(context: ScenarioContext) -> None:
    """It copies shards back to a drive that another keeper's scan has found to be drained."""
    drive = await _store_an_object(context, scanned_by=0)
    ranges = context.repair_of(1).ranges
    old_view = ranges._view()
    await context.drain(drive)
    await context.faults.wait_until_settled()
    with mock.patch.object(ranges, "_view", return_value=old_view):
        await context.sleep(OFFLINE_SECONDS)
        assert await context.remove(drive)


@scenario("grace_runs_during_etcd_outages", sweeps=False)
async def host_is_offline_during_an_etcd_outage(context: ScenarioContext) -> None:
    """The etcd outage must not count toward the host's grace period."""
    world = context.world
    host = "node3"
    world.nodes[host].kill(power=False)
    await context.sleep(14.0)
    world.etcd.quorum = False
    await context.sleep(world.grace_seconds * 1.5)
    world.etcd.quorum = True
    await context.sleep(20.0)
    await context.nemesis.restart(host, at_once=True)


@scenario("absent_drives_stay_out", nodes=6, sweeps=False, settles=True)
async def host_is_offline_beyond_the_grace_period(context: ScenarioContext) -> None:
    """The host is marked out, and must be marked in again without an operator."""
    world = context.world
    await context.client(0).put()
    world.ledger.may_go_out.update(context.faults.of_host("node3"))
    world.nodes["node3"].kill(power=False)
    await context.sleep(world.grace_seconds + 25.0)
    assert await context.faults.in_state(DriveState.OUT)
    await context.nemesis.restart("node3", at_once=True)


@scenario("two_hosts_are_marked_out", nodes=6, sweeps=False)
async def two_hosts_are_offline(context: ScenarioContext) -> None:
    """Neither host may be marked out, because the fault may be elsewhere."""
    world = context.world
    hosts = ["node4", "node5"]
    for host in hosts:
        world.nodes[host].kill(power=False)
    await context.sleep(world.grace_seconds + 25.0)
    await asyncio.gather(*(context.nemesis.restart(host, at_once=True) for host in hosts))


@scenario("delete_before_a_move_is_verified", nodes=5, sweeps=False)
async def a_shard_moves(context: ScenarioContext) -> None:
    """The shard must exist on at least one drive throughout the move."""
    client = context.client(0)
    client.sizes = MEDIUM
    await client.put()
    await context.drain(await context.drive_of_some_shard())
    await context.faults.wait_until_settled()
