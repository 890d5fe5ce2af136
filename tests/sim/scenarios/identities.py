"""Scenarios: cached identities."""

from gateway.metadata.identities.accounts import IDENTITY_AGE_SECONDS_MAX
from tests.sim.model import Wrong
from tests.sim.scenarios.buckets import LATE_SECONDS
from tests.sim.scenarios.scene import Scene, scenario


@scenario("identities_do_not_age", keepers=0)
async def an_account_is_deleted_and_a_gateway_does_not_hear_of_it(scene: Scene) -> None:
    """The gateway must reject the access key once its cached identity has expired."""
    late, quick = scene.metadata(0), scene.metadata(1)
    made = await quick.accounts.create("visitor", email="visitor@example.com")
    await scene.pause(1.0)  # the watch event arrives now, and cannot evict the entry later
    if await late.identity(made.access_key) is None:
        raise Wrong("a new access key is not known")
    scene.world.etcd.watch_lag = LATE_SECONDS
    await quick.accounts.delete("visitor")
    await scene.pause(IDENTITY_AGE_SECONDS_MAX + 1.0)
    if await late.identity(made.access_key) is not None:
        raise Wrong("the access key of a deleted account is accepted after the cache limit")
    scene.world.etcd.watch_lag = 0.0
