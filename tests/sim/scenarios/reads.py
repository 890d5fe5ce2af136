"""Scenarios: reads during other changes."""

from unittest import mock

from ops.keeper.gc.sweep import GRACE_SECONDS
from storage_node.rpc.wire import NodeVerb
from tests.sim.model import InvariantViolation
from tests.sim.network import DelayedCall
from tests.sim.scenarios.context import ScenarioContext, scenario
from tests.sim.workload import LONG_KEY


@scenario("checksums_are_not_verified", keepers=0, keys=1)
async def a_fragment_is_corrupt(context: ScenarioContext) -> None:
    """The reader must detect the corruption and use another shard."""
    client = context.client()
    client.sizes = (90_000,)
    await client.put()
    (ref,) = await context.blobs_of()
    await context.corrupt(ref, 0)
    await client.get()


@scenario("records_are_not_read_again", sweeps=False)
async def object_is_replaced_between_record_and_shard_reads(context: ScenarioContext) -> None:
    """The reader finds no shards, and must read the record again."""
    slow, quick = context.client(0), context.client(1)
    await quick.put(key="k0")
    trap = context.set_trap("read", "held after")
    reading = context.start(slow.get("k0"))
    await context.wait_for_trap(trap)
    await quick.put(key="k0")
    await context.sleep(10.0)
    trap.released.set()
    await reading


@scenario("garbage_does_not_wait", "ages_by_the_wall_clock", sweeps=False, garbage_seconds=30.0)
async def an_object_is_replaced_under_a_slow_reader(context: ScenarioContext) -> None:
    """The reader must receive the whole old object, even if the keeper's wall clock jumps."""
    slow, quick = context.client(0), context.client(1)
    await context.put_long(quick)
    # The collector must run twice before the read takes its lease, once on each side of the jump.
    jobs = context.world.keepers[0].jobs
    assert jobs is not None
    collector, passes = jobs.duties.garbage, jobs.duties.garbage._pass
    await context.wait_until("the collector has run", lambda: collector._pass > passes)
    await context.sleep(2.0)
    reading = context.start(context.read_long(slow, pace=5.0))
    await context.sleep(0.5)
    await quick.send("DELETE", f"/pots/{LONG_KEY}")
    await context.sleep(2.0)
    context.world.keepers[0].process.wall_offset_seconds += 3600.0
    await reading


@scenario("long_reads_take_no_lease", garbage_seconds=12.0)
async def object_is_deleted_during_a_long_read(
    context: ScenarioContext,
) -> None:
    """The shards must stay until the read ends, and be deleted afterwards."""
    slow, quick = context.client(0), context.client(1)
    await context.put_long(quick)
    (ref,) = await context.blobs_of()
    reading = context.start(context.read_long(slow, pace=19.0))  # the gateway reads a step ahead
    await context.sleep(0.5)
    await quick.send("DELETE", f"/pots/{LONG_KEY}")
    await reading
    await context.sleep(60.0)
    await context.write_back_indexes()
    if context.drives_of(ref.blob):
        raise InvariantViolation("the deleted object still has shards after the read has ended")


@scenario("record_headers_are_not_verified", keepers=0, partitions=1)
async def index_points_to_another_object(context: ScenarioContext) -> None:
    """The other object's bytes have valid checksums, but must not be returned."""
    client = context.client()
    client.sizes = (30_000,)
    await client.put(key="k0")
    (first,) = await context.blobs_of()
    await client.put(key="k1")
    (second,) = [ref for ref in await context.blobs_of() if ref != first]
    await context.misdirect_index(first, second, 0)
    await client.get("k0")
    await client.get("k1")


@scenario("one_shard_decides", keys=1)
async def shard_names_a_nonexistent_owner(context: ScenarioContext) -> None:
    """The sweep must check the other shards before it deletes the blob."""
    client = context.client()
    client.sizes = (900,)
    await client.put(key="k0")
    (ref,) = await context.blobs_of()
    await context.corrupt_owner(ref, 1)
    await context.sleep(GRACE_SECONDS + 10.0)
    await client.get("k0")


@scenario("returned_drives_count_as_searched", keepers=0)
async def drives_return_while_a_copy_locates_shards(context: ScenarioContext) -> None:
    """The search ignored the drives while they were offline. It must not call the source lost."""
    client, gateway = context.client(0), context.gateway(0).clients
    assert gateway is not None
    client.sizes = (40_000,)
    await client.put(key="k0")
    topology, nodes = gateway.topology, context.world.nodes
    # The search makes two passes over all nodes. The drives return during the second.
    calls = [context.delay_call(NodeVerb.LOCATE, "gateway0") for _ in range(2 * len(nodes))]
    first_pass, second_pass = calls[: len(nodes)], calls[len(nodes) :]
    with mock.patch.object(topology.health, "_poll_node", mock.AsyncMock()):
        for host in nodes:
            topology.health.record_unreachable(host)
        copying = context.start(client.copy_of("k0", "k1"))
        await _wait_until_sent(context, first_pass)
        _deliver(first_pass)
        await _wait_until_sent(context, second_pass)
    await topology.health.poll()
    _deliver(second_pass)
    await copying


async def _wait_until_sent(context: ScenarioContext, calls: list[DelayedCall]) -> None:
    await context.wait_until("the calls are sent", lambda: all(call.arrive for call in calls))


def _deliver(calls: list[DelayedCall]) -> None:
    for call in calls:
        assert call.arrive is not None
        call.arrive()
