"""Scenarios: map changes and offline drives."""

import asyncio

from placement.cluster_map import DriveState
from placement.ids import BlobId, DriveId
from placement.map_changes import add_drives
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


async def _prepare_stale_keeper(context: ScenarioContext) -> tuple[DriveId, int]:
    """Store an object, and stop map updates to the keeper that is not the leader.

    Return a drive that holds a shard, and the number of the leader.
    """
    client = context.client(0)
    client.sizes = MEDIUM
    await client.put()
    drive = await context.drive_of_some_shard()
    first = await context.leader()
    context.freeze_map(1 - first)
    return drive, first


@scenario("keeper_state_outlives_its_term", nodes=5, sweeps=False, keepers=2)
async def another_keeper_leads_for_a_while(context: ScenarioContext) -> None:
    """The second keeper has a stale map and undoes the moves, just as the first closes the
    epoch.
    """
    drive, first = await _prepare_stale_keeper(context)
    trap = context.set_trap("cluster map", "late", process_prefix=f"keeper{first}")
    await context.drain(drive)
    await context.wait_for_trap(trap)
    context.world.keepers[first].process.pause(PAUSE_SECONDS)
    await context.sleep(PAUSE_SECONDS)
    trap.released.set()
    await context.sleep(1.0)
    await context.remove(drive)


@scenario("expired_terms_are_accepted", nodes=5, sweeps=False, keepers=2)
async def delete_from_a_former_leader_arrives_late(context: ScenarioContext) -> None:
    """A former leader's delete of a moved shard arrives after a stale keeper moved the shard
    back.
    """
    drive, first = await _prepare_stale_keeper(context)
    late = context.delay_call(NodeVerb.DELETE_SURPLUS, f"keeper{first}")
    await context.drain(drive)
    await context.wait_until("a shard is moved", lambda: late.arrive is not None)
    context.world.keepers[first].process.pause(PAUSE_SECONDS)
    await context.sleep(PAUSE_SECONDS)
    assert late.arrive is not None
    late.arrive()
    await context.sleep(1.0)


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
