"""Scenarios: a bucket is deleted and created again through another gateway."""

from tests.sim.scenarios.context import ScenarioContext, scenario
from tests.sim.workload import Client

LATE_SECONDS = 10_000.0


async def recreate_bucket_behind_cache(
    context: ScenarioContext, late: Client, quick: Client
) -> None:
    """Recreate the bucket through one gateway while another still caches the old bucket."""
    await late.put()
    await late.get()
    context.world.etcd.watch_lag = LATE_SECONDS
    await quick.remake_bucket()
    await quick.put()


@scenario("stale_buckets_are_read", keys=1, keepers=0)
async def read_with_a_stale_cached_bucket(context: ScenarioContext) -> None:
    """The read must return the object that was written to the new bucket."""
    late, quick = context.client(0), context.client(1)
    await recreate_bucket_behind_cache(context, late, quick)
    await late.get()
    context.world.etcd.watch_lag = 0.0


@scenario("stale_buckets_are_listed", keys=1, keepers=0)
async def list_with_a_stale_cached_bucket(context: ScenarioContext) -> None:
    """The listing must show the object that was written to the new bucket."""
    late, quick = context.client(0), context.client(1)
    await recreate_bucket_behind_cache(context, late, quick)
    await late.list()
    context.world.etcd.watch_lag = 0.0


@scenario("absent_buckets_are_cached", keys=1, keepers=0)
async def read_after_the_bucket_was_briefly_absent(context: ScenarioContext) -> None:
    """The gateway must stop returning NoSuchBucket once the bucket exists again."""
    late, quick = context.client(0), context.client(1)
    context.world.etcd.watch_lag = LATE_SECONDS
    await context.send(quick, "DELETE", "")
    await late.list()
    await context.send(quick, "PUT", "")
    context.world.remade_at.append(context.world.loop.time())
    await quick.put()
    await late.get()
    context.world.etcd.watch_lag = 0.0


@scenario("commits_ignore_the_bucket", keys=1, keepers=0)
async def commit_arrives_after_its_bucket_is_recreated(context: ScenarioContext) -> None:
    """The write must not be committed to the old bucket, where no read would find it."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "held")
    writing = context.start(slow.put())
    await context.wait_for_trap(trap)
    await context.send(quick, "DELETE", "")
    await context.send(quick, "PUT", "")
    context.world.remade_at.append(context.world.loop.time())
    trap.released.set()
    await writing
    await quick.get()
