"""The admin API's report on the clocks by which the store timestamps and expires data."""

import msgspec

from ops.store.time.clock import StoreClock


class ClockReport(msgspec.Struct, frozen=True):
    """The wall clock, the time used for new timestamps, and the cautious time used for expiry.

    All are microseconds since 1970. In a cluster, `clock_us` is the median of the machines' clocks.
    """

    clock_us: int
    store_us: int
    confirmed_us: int


async def read_clock_report(clock: StoreClock) -> ClockReport:
    await clock.refresh()
    jump_ns, state = await clock.measure_wall_clock_lead_ns(), clock.state
    wall_ns = state.time_ns + jump_ns
    confirmed_ns = min(state.time_ns - state.unconfirmed_ns, wall_ns)
    return ClockReport(wall_ns // 1000, state.time_ns // 1000, confirmed_ns // 1000)
