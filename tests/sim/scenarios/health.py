"""Scenarios: faults that last long enough for a false claim of the health function to count."""

from gateway.metadata import keys
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import Put
from tests.sim.etcd import writes_of
from tests.sim.health import SETTLE_SECONDS, HealthWatch
from tests.sim.scenarios.context import ScenarioContext, scenario


@scenario("tolerance_ignores_offline_drives", "unreadable_objects_are_ignored", nodes=3)
async def nodes_go_offline_one_by_one(context: ScenarioContext) -> None:
    """With 2+1, the first node takes the redundancy with it, and the second one the objects."""
    world = context.world
    watch = HealthWatch(world)
    await watch.start()
    hosts = list(world.nodes)[:2]
    world.ledger.may_go_out.update(context.faults.of_host(hosts[0]))
    for host in hosts:
        world.nodes[host].kill(power=False)
        await context.sleep(SETTLE_SECONDS + 15)
    for host in hosts:
        await context.nemesis.restart(host, at_once=True)
    await watch.stop()
    await watch.check_when_settled()


@scenario("the_canary_is_ignored", nodes=3)
async def commits_fail_while_every_report_is_good(context: ScenarioContext) -> None:
    """One gateway reads the metadata and reaches all nodes, but cannot commit an object."""
    watch = HealthWatch(context.world)
    await watch.start()
    metastore = context.metadata(0).metastore
    commit = metastore.txn

    async def reject_objects(txn):
        for write in writes_of(txn):
            if isinstance(write, Put) and write.key.startswith((keys.OBJECTS, keys.CANARY)):
                raise MetastoreUnavailable("the request was rejected")
        return await commit(txn)

    metastore.txn = reject_objects  # type: ignore[method-assign]
    await context.sleep(SETTLE_SECONDS + 15)
    metastore.txn = commit  # type: ignore[method-assign]
    await watch.stop()
    await watch.check_when_settled()


@scenario("scan_outlives_a_restart", "state_ignores_pending_scans", nodes=3)
async def node_returns_from_a_snapshot_within_its_lease(context: ScenarioContext) -> None:
    """The node is never seen offline, and the keeper's last report says that all is well."""
    world, host = context.world, "node2"
    (name,), (drive,) = world.mounts[host], context.faults.of_host(host)
    world.nodes[host].kill(power=True)
    snapshot = world.disks[name].snapshot()
    await context.nemesis.restart(host, at_once=True)
    await context.sleep(5.0)
    watch = HealthWatch(world)
    await watch.start()
    await watch.stop()
    await watch.check_when_settled()

    context.cut("keeper0", host)
    world.nodes[host].kill(power=True)
    snapshot.restore()
    world.disks[name] = snapshot
    world.ledger.record_lost_drive(drive)
    world.start_node(host)
    await world.nodes[host].ready
    await watch.check_without_delay(5.0)
    await context.heal()
    await watch.check_when_settled()


@scenario("moved_drives_count_at_their_former_machine", nodes=3)
async def drive_moves_to_a_machine_with_another_shard(context: ScenarioContext) -> None:
    """With 2+1, the machine that now has two drives can no longer be lost."""
    world, hosts = context.world, ("node1", "node2")
    watch = HealthWatch(world)
    await watch.start()
    await watch.stop()
    for host in hosts:
        await world.nodes[host].shut_down()
        world.nodes[host].kill(power=False)
    world.mounts["node1"].append(world.mounts["node2"].pop())
    await context.nemesis.restart("node1", at_once=True)
    await watch.check_when_settled()
    await watch.check_without_delay(1.0)
