"""Scenarios: reads during other changes."""

from ops.keeper.gc.sweep import GRACE_SECONDS
from tests.sim.model import Wrong
from tests.sim.scenarios.scene import Scene, scenario
from tests.sim.workload import LONG_KEY


@scenario("answers_unchecked", keepers=0, keys=1)
async def a_fragment_decayed(scene: Scene) -> None:
    """The reader must detect the corruption and use another shard."""
    client = scene.client()
    client.sizes = (90_000,)
    await client.put()
    (ref,) = await scene.blobs_of()
    await scene.decay(ref, 0)
    await client.get()


@scenario("records_are_not_read_again", sweeps=False)
async def an_object_is_replaced_between_its_record_and_its_shards(scene: Scene) -> None:
    """The reader finds no shards, and must read the record again."""
    slow, quick = scene.client(0), scene.client(1)
    await quick.put(key="k0")
    laid = scene.ambush("look", "held after")
    reading = scene.begin(slow.get("k0"))
    await scene.sprung(laid)
    await quick.put(key="k0")
    await scene.pause(10.0)
    laid.released.set()
    await reading


@scenario("garbage_does_not_wait", "ages_by_the_wall_clock", sweeps=False, garbage_seconds=30.0)
async def an_object_is_replaced_under_a_slow_reader(scene: Scene) -> None:
    """The reader must receive the whole old object, even if the keeper's wall clock jumps."""
    slow, quick = scene.client(0), scene.client(1)
    await scene.put_long(quick)
    reading = scene.begin(scene.read_long(slow, pace=4.0))
    await scene.pause(0.5)
    await quick.send("DELETE", f"/pots/{LONG_KEY}")
    await scene.pause(3.5)
    scene.world.keepers[0].process.wall_offset_seconds += 3600.0
    await reading


@scenario("long_reads_are_silent", garbage_seconds=12.0)
async def an_object_is_deleted_under_a_reader_who_takes_longer_than_garbage_waits(
    scene: Scene,
) -> None:
    """The shards must stay until the read ends, and be deleted afterwards."""
    slow, quick = scene.client(0), scene.client(1)
    await scene.put_long(quick)
    (ref,) = await scene.blobs_of()
    reading = scene.begin(scene.read_long(slow, pace=12.0))
    await scene.pause(0.5)
    await quick.send("DELETE", f"/pots/{LONG_KEY}")
    await reading
    await scene.pause(60.0)
    await scene.written_back()
    if scene.drives_of(ref.blob):
        raise Wrong("the deleted object still has shards after the read has ended")


@scenario("places_are_believed", keepers=0, partitions=1)
async def an_index_leads_to_another_object(scene: Scene) -> None:
    """The other object's bytes have valid checksums, but must not be returned."""
    client = scene.client()
    client.sizes = (30_000,)
    await client.put(key="k0")
    (first,) = await scene.blobs_of()
    await client.put(key="k1")
    (second,) = [ref for ref in await scene.blobs_of() if ref != first]
    await scene.mislead(first, second, 0)
    await client.get("k0")
    await client.get("k1")


@scenario("one_shard_decides", keys=1)
async def a_shard_names_an_owner_that_is_not_there(scene: Scene) -> None:
    """The sweep must check the other shards before it deletes the blob."""
    client = scene.client()
    client.sizes = (900,)
    await client.put(key="k0")
    (ref,) = await scene.blobs_of()
    await scene.garble_owner(ref, 1)
    await scene.pause(GRACE_SECONDS + 10.0)
    await client.get("k0")
