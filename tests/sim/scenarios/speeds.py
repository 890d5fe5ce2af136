"""Scenarios: nodes and drives that stay far slower than their peers."""

from gateway.blobs.topology import Topology
from placement.ids import BlobId
from storage_node.rpc.wire import NodeVerb
from tests.sim.model import InvariantViolation
from tests.sim.scenarios.catch_up import without_count
from tests.sim.scenarios.context import ScenarioContext, scenario
from tests.sim.scenarios.writes import MEDIUM

TEN_MEGABITS = 1.25e6
RECOVERY_SECONDS = 120.0


async def _start_speed_check(context: ScenarioContext) -> Topology:
    """Start the first keeper's speed check, and return the first gateway's topology."""
    await context.leader()
    context.world.keepers[0].start_speed_check()
    clients = context.gateway(0).clients
    assert clients is not None
    return clients.topology


async def _count_displaced_blobs(context: ScenarioContext) -> int:
    await context.write_back_indexes()
    topology, count = context.world.observer.topology, 0
    for ref in await context.blobs_of():
        expected = topology.expected_drives(BlobId(ref.blob), ref.k + ref.m)
        count += context.drives_of(ref.blob) != {i: [d.drive_id] for i, d in enumerate(expected)}
    return count


async def _require_displaced_blobs(context: ScenarioContext, expected: int) -> None:
    if (count := await _count_displaced_blobs(context)) != expected:
        raise InvariantViolation(f"{count} blobs have shards on spares, not {expected}")


@scenario(
    "writes_use_slow_drives",
    "repair_moves_shards_to_slow_drives",
    "recovered_drives_start_no_scan",
    partitions=1,
    sweeps=False,
)
async def a_link_is_slow_and_recovers(context: ScenarioContext) -> None:
    """Shards go to a spare, stay there during a scan, and move back after the recovery."""
    topology, client = await _start_speed_check(context), context.client(0)
    node, rates = context.of_rank(0).node, context.world.network.bytes_per_second
    rates[node] = TEN_MEGABITS
    await context.wait_until("the node is slow", lambda: topology.slow_hardware.nodes == (node,))
    report = context.delay_call(NodeVerb.REPORT_DAMAGE, "gateway0")
    for key, client.sizes in zip(context.world.keys, (MEDIUM, (1000,)), strict=True):
        await client.put(key=key)
        await client.get(key)
    # Without a second node, the read looks on the slow drive before it finds the spare.
    context.cut("gateway0", context.of_rank(1).node)
    response = await client.get(context.world.keys[0])
    await context.heal()
    if response.status != 200 or report.arrive is not None:
        raise InvariantViolation("a shard on a spare was not found, or was reported as damaged")
    scan = context.repair_of(0).scan
    scan.restart()
    await context.wait_until("a scan has ended", lambda: not scan.progress.due)
    await _require_displaced_blobs(context, 2)
    if scan.progress.misplaced or await scan.has_damage_marks():
        raise InvariantViolation("repair has work left although every blob is complete")
    rates.clear()
    await context.wait_until(
        "the node recovers", lambda: not topology.health.slow_slots, RECOVERY_SECONDS
    )
    await context.sleep(15.0)
    await _require_displaced_blobs(context, 0)


@scenario("late_commits_ignore_a_recovery", partitions=1, sweeps=False)
async def a_gateway_misses_the_recovery_of_a_node(context: ScenarioContext) -> None:
    """A write that avoids the node after the scan must request another scan."""
    topology, rates = await _start_speed_check(context), context.world.network.bytes_per_second
    rates[context.of_rank(0).node] = TEN_MEGABITS
    await context.wait_until("the node is slow", lambda: bool(topology.health.slow_slots))
    assert topology._watch is not None
    topology._watch.cancel()
    rates.clear()
    await context.sleep(RECOVERY_SECONDS)
    with without_count():
        await context.client(0).put()
        await context.sleep(15.0)
        await _require_displaced_blobs(context, 0)


@scenario("blob_ids_ignore_slow_drives", nodes=6, keys=8, sweeps=False)
async def a_drive_is_slow_and_recovers(context: ScenarioContext) -> None:
    """New blobs get partitions without the drive. It recovers although nothing writes to it."""
    topology, client = await _start_speed_check(context), context.client(0)
    drive = topology.map.drives[0]
    (disk,) = context.world.nodes[drive.node].files.disks.values()
    await context.sleep(10.0)
    disk.added_flush_seconds = 0.6
    for _ in range(16):
        await client.put()
    await context.wait_until(
        "the drive is slow", lambda: topology.slow_hardware.drives == (drive.drive_id,)
    )
    for key in context.world.keys:
        await client.put(key=key)
    await _require_displaced_blobs(context, 0)
    held = {blob for blob, _ in await context.shards_on(drive.drive_id)}
    if any(ref.blob in held for ref in await context.blobs_of()):
        raise InvariantViolation("a new blob has a shard on the slow drive")
    disk.added_flush_seconds = 0.0
    await context.wait_until(
        "the drive recovers", lambda: not topology.health.slow_slots, RECOVERY_SECONDS
    )


@scenario("slow_keepers_keep_measuring", keepers=2, sweeps=False)
async def the_measuring_keeper_is_on_the_slow_machine(context: ScenarioContext) -> None:
    """Every node seems slow to that keeper, so it must leave the job to the other one."""
    world = context.world
    await context.wait_until("the keepers run", lambda: all(one.jobs for one in world.keepers))
    topology = await _start_speed_check(context)
    await context.sleep(10.0)
    world.keepers[1].start_speed_check()
    for name in ("node0", world.keepers[0].process.name):
        world.network.bytes_per_second[name] = TEN_MEGABITS
    await context.wait_until("the node is slow", lambda: topology.slow_hardware.nodes == ("node0",))
