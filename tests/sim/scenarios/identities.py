"""Scenarios: cached identities."""

from gateway.metadata.identities.accounts import IDENTITY_AGE_SECONDS_MAX
from tests.sim.model import InvariantViolation
from tests.sim.scenarios.buckets import LATE_SECONDS
from tests.sim.scenarios.context import ScenarioContext, scenario


@scenario("cached_identities_never_expire", keepers=0)
async def gateway_misses_an_account_deletion(context: ScenarioContext) -> None:
    """The gateway must reject the access key once its cached identity has expired."""
    late, quick = context.metadata(0), context.metadata(1)
    made = await quick.accounts.create("visitor", email="visitor@example.com")
    await context.sleep(1.0)  # the watch event arrives now, and cannot evict the entry later
    if await late.identity(made.access_key) is None:
        raise InvariantViolation("a new access key is not known")
    context.world.etcd.watch_lag = LATE_SECONDS
    await quick.accounts.delete("visitor")
    await context.sleep(IDENTITY_AGE_SECONDS_MAX + 1.0)
    if await late.identity(made.access_key) is not None:
        raise InvariantViolation(
            "the access key of a deleted account is accepted after the cache limit"
        )
    context.world.etcd.watch_lag = 0.0
