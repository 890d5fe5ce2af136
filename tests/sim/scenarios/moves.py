"""Scenarios: map changes and offline drives."""

import asyncio

from placement.cluster_map import DriveState
from placement.ids import BlobId, DriveId
from placement.map_changes import add_drives
from storage_node.rpc.wire import NodeVerb
from tests.sim.model import Wrong
from tests.sim.scenarios.scene import Scene, scenario
from tests.sim.scenarios.writes import MEDIUM

AWAY_SECONDS = 5.0
STILL_SECONDS = 25.0
"""A pause long enough for another keeper to become the leader and scan all shards."""
LARGE = (700_000,)
"""Body sizes that are streamed to shard files."""


@scenario("commits_ignore_the_epoch", "renewed_wherever_they_lie", nodes=5, sweeps=False)
async def a_drive_is_emptied_before_a_commit(scene: Scene) -> None:
    """The write's shards are on the drained drive, and no move has seen them."""
    client = scene.client(0)
    client.sizes = MEDIUM
    laid = scene.ambush("object", "held")
    writing = scene.begin(client.put())
    await scene.sprung(laid)
    drive = await scene.drive_of_some_shard()
    await scene.drain(drive)
    await scene.faults.settled()
    assert await scene.remove(drive)
    laid.released.set()
    await writing
    scene.look_alone(drive)


@scenario("plans_outlive_their_map", nodes=5, partitions=1, sweeps=False, rests=True)
async def a_drive_is_emptied_while_a_body_comes(scene: Scene) -> None:
    """The write is placed before the drain and committed after it."""
    client = scene.client(0)
    client.sizes = LARGE
    gate = scene.hold_bodies(client)
    writing = scene.begin(client.put())
    await scene.pause(1.0)
    drive = scene.of_rank(0).drive_id
    await scene.drain(drive)
    await scene.faults.settled()
    assert await scene.remove(drive)
    await scene.pause(5.0)
    gate.set()
    await writing
    scene.look_alone(drive)


@scenario("epochs_closed_unverified", "moves_do_not_wait_for_each_other", nodes=5, sweeps=False)
async def an_impatient_operator_removes_a_drive(scene: Scene) -> None:
    """The keeper cannot reach one node, so it cannot have finished draining the drive."""
    client = scene.client(0)
    client.sizes = MEDIUM
    await client.put()
    drive = await scene.drive_of_some_shard()
    others = [host for host in scene.world.nodes if host != scene.host_of(drive)]
    scene.cut("keeper0", others[0])
    await scene.drain(drive)
    await scene.pause(AWAY_SECONDS)
    await scene.remove(drive)
    await scene.heal()
    await scene.faults.settled()
    await scene.remove(drive)


@scenario("epochs_closed_before_homes_are_known", nodes=5, keys=12, sweeps=False)
async def a_drive_is_added_that_the_keeper_has_not_asked_yet(scene: Scene) -> None:
    """The epoch must stay open until the keeper has polled the new drive.

    Until then no shard appears misplaced, because none can be moved there. Once the epoch closes,
    readers use only the newest map.
    """
    client = scene.client(0)
    client.sizes = MEDIUM
    await client.put(key="k0")
    drive = await scene.drive_of_some_shard()
    await scene.drain(drive)
    await scene.faults.settled()
    assert await scene.remove(drive)
    for number in range(12):
        await client.put(key=f"k{number}")
    await scene.pause(AWAY_SECONDS)  # the keeper forgets the drive's last report
    (record,) = [record for record in await scene.world.registered() if record.drive == drive]
    topology = scene.world.observer.topology
    with scene.without_polls(0):
        assert await scene.faults.change(lambda now, new: add_drives(now, [record]))
        await scene.pause(AWAY_SECONDS)
        if not topology.map.open_epochs:
            raise Wrong("the epoch was closed before the keeper polled the new drive")
    await scene.until("the epoch is closed", lambda: not topology.map.open_epochs)
    await scene.written_back()
    for ref in await scene.blobs_of():
        shards = scene.drives_of(ref.blob)
        for index, home in enumerate(topology.write_order(BlobId(ref.blob), ref.k + ref.m)):
            if index in shards and home.drive_id not in shards[index]:
                raise Wrong(
                    f"the epoch was closed before shard {index} reached its preferred drive"
                )


async def _beside_a_blind_keeper(scene: Scene) -> tuple[DriveId, int]:
    """Store an object, and stop map updates to the keeper that is not the leader.

    Return a drive that holds a shard, and the number of the leader.
    """
    client = scene.client(0)
    client.sizes = MEDIUM
    await client.put()
    drive = await scene.drive_of_some_shard()
    first = await scene.leader()
    scene.blind(1 - first)
    return drive, first


@scenario("terms_are_not_told_apart", nodes=5, sweeps=False, keepers=2)
async def another_keeper_leads_for_a_while(scene: Scene) -> None:
    """The second keeper has a stale map and undoes the moves, just as the first closes the
    epoch.
    """
    drive, first = await _beside_a_blind_keeper(scene)
    laid = scene.ambush("cluster map", "late", whose=f"keeper{first}")
    await scene.drain(drive)
    await scene.sprung(laid)
    scene.world.keepers[first].process.stand_still(STILL_SECONDS)
    await scene.pause(STILL_SECONDS)
    laid.released.set()
    await scene.pause(1.0)
    await scene.remove(drive)


@scenario("late_deletes_count", nodes=5, sweeps=False, keepers=2)
async def a_delete_comes_late(scene: Scene) -> None:
    """A former leader's delete of a moved shard arrives after a stale keeper moved the shard
    back.
    """
    drive, first = await _beside_a_blind_keeper(scene)
    late = scene.late(NodeVerb.DELETE_SURPLUS, f"keeper{first}")
    await scene.drain(drive)
    await scene.until("a shard is moved", lambda: late.arrive is not None)
    scene.world.keepers[first].process.stand_still(STILL_SECONDS)
    await scene.pause(STILL_SECONDS)
    assert late.arrive is not None
    late.arrive()
    await scene.pause(1.0)


@scenario("absences_are_counted_unseen", sweeps=False)
async def a_host_is_away_while_etcd_is_unwell(scene: Scene) -> None:
    """The etcd outage must not count toward the host's grace period."""
    world = scene.world
    host = "node3"
    world.nodes[host].die(power=False)
    await scene.pause(14.0)
    world.etcd.quorum = False
    await scene.pause(world.grace_seconds * 1.5)
    world.etcd.quorum = True
    await scene.pause(20.0)
    await scene.nemesis.restart(host, at_once=True)


@scenario("absent_drives_stay_out", nodes=6, sweeps=False, rests=True)
async def a_host_is_away_for_long(scene: Scene) -> None:
    """The host is marked out, and must be marked in again without an operator."""
    world = scene.world
    await scene.client(0).put()
    world.ledger.may_go_out.update(scene.faults.of_host("node3"))
    world.nodes["node3"].die(power=False)
    await scene.pause(world.grace_seconds + 25.0)
    assert await scene.faults.in_state(DriveState.OUT)
    await scene.nemesis.restart("node3", at_once=True)


@scenario("put_out_in_twos", nodes=6, sweeps=False)
async def two_hosts_are_away(scene: Scene) -> None:
    """Neither host may be marked out, because the fault may be elsewhere."""
    world = scene.world
    hosts = ["node4", "node5"]
    for host in hosts:
        world.nodes[host].die(power=False)
    await scene.pause(world.grace_seconds + 25.0)
    await asyncio.gather(*(scene.nemesis.restart(host, at_once=True) for host in hosts))


@scenario("delete_before_a_move_is_verified", nodes=5, sweeps=False)
async def a_shard_moves(scene: Scene) -> None:
    """The shard must exist on at least one drive throughout the move."""
    client = scene.client(0)
    client.sizes = MEDIUM
    await client.put()
    await scene.drain(await scene.drive_of_some_shard())
    await scene.faults.settled()
