"""Scenarios: quotas across processes."""

from tests.sim.model import InvariantViolation
from tests.sim.quotas import (
    KEYS,
    SIZE_BYTES_MAX,
    check_limits,
    check_quota,
    put_sized,
)
from tests.sim.scenarios.context import ScenarioContext, scenario

PROPAGATION_SECONDS = 5.0
"""Time after which every gateway knows the quota and the published usage."""


@scenario("quotas_are_not_checked", "own_writes_do_not_count", keepers=0, sweeps=False)
async def without_a_keeper_each_process_stops_at_the_quota(context: ScenarioContext) -> None:
    """No keeper publishes the usage, so each gateway must count its own writes."""
    await context.sleep(PROPAGATION_SECONDS)
    for number in (0, 1):
        client = context.client(number)
        for key in KEYS:
            await put_sized(client, f"{key}-{number}", SIZE_BYTES_MAX // 6)
        await check_quota(context.world, processes=number + 1)


@scenario("usage_is_not_published", sweeps=False)
async def usage_reaches_other_gateways(context: ScenarioContext) -> None:
    """A gateway must enforce the usage that another gateway created, and notice freed space."""
    await context.sleep(PROPAGATION_SECONDS)
    response = await put_sized(context.client(0), KEYS[0], SIZE_BYTES_MAX)
    if response.status != 200:
        raise InvariantViolation(
            f"a write within the quota returned {response.status} {response.code}"
        )
    await context.sleep(PROPAGATION_SECONDS)
    response = await put_sized(context.client(1), KEYS[1], 1)
    if response.code != "QuotaExceeded":
        raise InvariantViolation(
            f"a write over the quota returned {response.status} {response.code}"
        )
    await check_limits(context.world, context.client())


@scenario("usage_is_not_published", sweeps=False)
async def a_gateway_dies_in_the_middle_of_writes_under_a_quota(context: ScenarioContext) -> None:
    """Exactly the committed writes must be counted."""
    await context.sleep(PROPAGATION_SECONDS)
    trap = context.set_trap("object", "killed")
    await put_sized(context.client(0), KEYS[0], SIZE_BYTES_MAX // 2)
    await context.wait_for_trap(trap)
    world = context.world
    world.gateways[0] = world.start_gateway(0)
    await world.gateways[0].ready
    lost = context.set_trap("object", "lost", 2.0, process_prefix="gateway1")
    other = context.client(1)
    for key in KEYS[1:]:
        await put_sized(other, key, SIZE_BYTES_MAX // 4)
    await context.wait_for_trap(lost)
    await check_quota(world)
    await context.sleep(PROPAGATION_SECONDS)
    await check_limits(world, context.client())
