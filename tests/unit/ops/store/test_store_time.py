"""The store's time under wrong clocks, reboots and failures of the metadata."""

import asyncio

import pytest

from gateway.metadata import keys
from gateway.metadata.records import decode
from ops.health.system_rules import clock_jump_problems
from ops.store.time import rules
from ops.store.time.clock import StoreClock
from placement.errors import MetastoreFull, PeerUnavailable
from placement.metastore.interface import DeleteRange, Put, Txn
from placement.metastore.sqlite.reserve import may_free_space
from tests.support.doubles.metadata_doubles import Rig
from tests.support.doubles.store_time import DAY, HOUR, MINUTE, YEAR, Machine


class Store(Rig):
    """A store with one keeper. `clock` tells the true time."""

    async def boot(self, error_seconds: int = 0, off_seconds: int = 0) -> None:
        self.clock.wall_ms += off_seconds * 1000
        self.machine = Machine(self.clock, error_seconds)
        await self.restart()

    async def restart(self, cluster: list[Machine] | None = None) -> None:
        self.keeper = await self.machine.start_process(self.faulty, cluster)
        await self.keeper.work()

    async def run(self, seconds: int, error_seconds: int | None = None) -> None:
        if error_seconds is not None:
            self.machine.error_seconds = error_seconds
        await self.keeper.work()
        for _ in range(50):
            self.clock.wall_ms += seconds * 20
            await self.keeper.work()

    def errors(self, clock: StoreClock | None = None) -> tuple[int, int]:
        """Return how many seconds the store's time and the confirmed time are ahead."""
        clock, true_ms = clock or self.keeper, self.clock.wall_ms
        return (clock.now_ms() - true_ms) // 1000, (clock.confirmed_ms() - true_ms) // 1000

    def problems(self) -> list[str]:
        return [problem.code for problem in clock_jump_problems(self.keeper.state)]


def booted(scenario):
    async def main() -> None:
        store = Store()
        await store.boot()
        await store.run(HOUR)
        await scenario(store)

    return lambda: asyncio.run(main())


@booted
async def test_short_jump_ahead_moves_nothing_even_across_a_restart(store):
    store.machine.error_seconds = YEAR
    assert store.errors() == (0, 0)
    assert store.keeper.machine_ms() == store.clock.wall_ms + YEAR * 1000
    await store.restart()
    await store.run(14 * MINUTE)
    assert (store.errors(), store.problems()) == ((0, 0), ["clock_jumped_ahead"])
    await store.run(MINUTE, 0)
    assert (store.errors(), store.problems()) == ((0, 0), ["clock_returned"])
    await store.run(HOUR)
    assert not store.problems()


@booted
async def test_long_jump_ahead_expires_nothing_and_is_undone_at_once(store):
    date_ms = store.keeper.now_ms()
    await store.run(23 * HOUR, YEAR)
    assert (store.errors(), store.problems()) == ((YEAR, 0), ["clock_unconfirmed"])
    await store.run(0, 0)
    assert (store.errors(), store.problems()) == ((0, 0), [])
    assert store.keeper.latest_date_ms(date_ms) == date_ms


@booted
async def test_clock_that_keeps_jumping_is_not_followed(store):
    for years in range(1, 5):
        await store.run(10 * MINUTE, years * YEAR)
    assert store.errors() == (0, 0)


@booted
async def test_jump_back_misdates_nothing_for_a_day_even_across_a_reboot(store):
    await store.run(12 * HOUR, -YEAR)
    await store.boot(-YEAR)
    await store.run(11 * HOUR)
    assert (store.errors(), store.problems()) == ((0, -YEAR), ["clock_jumped_back"])
    await store.run(2 * HOUR)
    assert (store.errors(), store.problems()) == ((-YEAR, -YEAR), [])


@pytest.mark.parametrize("ending", ["wait", "confirm", "reboot"])
async def test_data_dated_by_a_clock_that_was_behind_keeps_its_true_age(ending):
    store = Store()
    await store.boot(-YEAR)
    dates = {store.keeper.now_ms(): store.clock.wall_ms}
    await store.run(MINUTE, 0)
    dates[store.keeper.now_ms()] = store.clock.wall_ms
    if ending == "confirm":
        await store.keeper.confirm()
        assert store.errors() == (0, 0)
    elif ending == "reboot":
        await store.boot()
    await store.run(2 * DAY)
    assert store.errors() == (0, 0)
    for date_ms, true_ms in dates.items():
        assert store.keeper.latest_date_ms(date_ms) == true_ms
        assert store.keeper.cutoff_us(3 * DAY) < date_ms * 1000 < store.keeper.cutoff_us(DAY)


@booted
async def test_many_steps_are_merged_without_making_data_older(store):
    date_ms = store.keeper.now_ms()
    for days in range(1, 2 * rules.RECORDED_CLOCK_STEPS_MAX):
        await store.run(HOUR, days * DAY)
    assert len(store.keeper.state.steps) == rules.RECORDED_CLOCK_STEPS_MAX
    assert store.keeper.latest_date_ms(date_ms) == date_ms + DAY * 1000


@booted
async def test_month_switched_off_dates_at_once_and_expires_after_a_day(store):
    date_ms = store.keeper.now_ms()
    await store.boot(off_seconds=30 * DAY)
    assert (store.errors(), store.problems()) == ((0, -30 * DAY), ["clock_unconfirmed"])
    await store.run(23 * HOUR)
    assert store.errors() == (0, -30 * DAY)
    await store.run(HOUR)
    assert (store.errors(), store.problems()) == ((0, 0), [])
    assert store.keeper.latest_date_ms(date_ms) == date_ms


@booted
async def test_clock_that_is_set_just_after_a_reboot_dates_at_once(store):
    await store.boot(-30 * DAY, off_seconds=30 * DAY)
    await store.run(MINUTE)
    await store.run(0, 0)
    assert store.errors() == (0, -30 * DAY)


@booted
async def test_second_jump_does_not_profit_from_the_wait_for_the_first(store):
    await store.boot(off_seconds=30 * DAY)
    await store.run(23 * HOUR)
    await store.boot(YEAR)
    await store.run(23 * HOUR)
    assert store.errors() == (YEAR, 0)


@booted
async def test_machine_that_is_off_every_night_does_not_fall_further_behind(store):
    for _ in range(20):
        await store.boot(off_seconds=16 * HOUR)
        await store.run(8 * HOUR)
        assert -5 * DAY < store.errors()[1] <= 0


@booted
async def test_suspend_or_stop_without_a_reboot_needs_no_confirmation(store):
    store.clock.wall_ms += 30 * DAY * 1000
    await store.restart()
    assert (store.errors(), store.problems()) == ((0, 0), [])


@booted
async def test_one_wrong_machine_moves_nothing_even_if_it_has_the_keeper(store):
    for error_seconds in (YEAR, -YEAR):
        right, store.machine = Machine(store.clock), Machine(store.clock, error_seconds)
        cluster = [right, store.machine, Machine(store.clock)]
        gateway = await right.start_process(store.faulty, cluster)
        await store.restart(cluster)
        for offline in (cluster[2], right):
            offline.is_online = False
            await store.run(2 * DAY)
            await gateway.refresh()
            assert store.errors() == (0, min(error_seconds, 0))
            assert store.errors(gateway) == (0, 0)
        with pytest.raises(PeerUnavailable):
            await store.keeper.confirm()


@booted
async def test_gateway_with_a_wrong_clock_follows_the_keeper_of_another_machine(store):
    gateway = await Machine(store.clock, YEAR).start_process(store.faulty)
    assert store.errors(gateway) == (YEAR, 0)
    await store.run(HOUR)
    await gateway.refresh()
    assert store.errors(gateway) == (0, 0)
    await store.run(HOUR)
    store.clock.wall_ms += DAY * 1000  # the newest record is a day old when it is read
    await gateway.refresh()
    assert store.errors(gateway) == (0, 0)


@booted
async def test_restored_damaged_or_lost_record_is_replaced(store):
    (old,) = await store.memory.get_many([keys.STORE_TIME])
    await store.boot()
    await store.run(DAY)
    for write in (Put(old.key, old.value), Put(old.key, b"?"), DeleteRange(old.key)):
        await store.memory.txn(Txn((), (write,)))
        await store.run(2 * MINUTE, YEAR)
        await store.restart()
        assert store.errors() == (0, 0)


@booted
async def test_time_runs_on_while_it_cannot_be_saved(store):
    async def reject(txn: Txn) -> None:
        assert may_free_space(txn)  # so a full disk would have accepted it
        raise MetastoreFull("full")

    store.faulty.txn, store.machine.error_seconds = reject, YEAR
    for _ in range(3):
        store.clock.wall_ms += DAY * 1000
        with pytest.raises(MetastoreFull):
            await store.keeper.work()
    assert store.errors() == (0, 0)


@booted
async def test_record_is_written_once_a_minute(store):
    store.faulty.transactions.clear()
    await store.run(5 * MINUTE)
    assert len(store.faulty.transactions) == 5


def test_first_stored_form_stays_readable():
    stored = bytes.fromhex("019ea1620102030405060708090a0b0c91930d0e0f")
    assert decode(rules.StoreTime, stored) == rules.StoreTime(
        boot_id="b", uptime_ns=1, time_ns=2, steady_since_ns=3, sequence=4, unconfirmed_ns=5,
        confirming_ns=6, confirmation_wait_ns=7, jump_ns=8, jump_wait_ns=9, boot_grace_ns=10,
        ended_jump_ns=11, jump_ended_at_ns=12, steps=(rules.ForwardClockStep(13, 14, 15),),
    )  # fmt: skip


@booted
async def test_of_two_clocks_a_starting_machine_follows_the_one_nearer_to_the_store(store):
    await store.run(MINUTE)
    for error_seconds in (YEAR, -YEAR):
        wrong = Machine(store.clock, error_seconds)
        gateway = await wrong.start_process(store.faulty, [wrong, store.machine])
        assert store.errors(gateway)[0] == 0
