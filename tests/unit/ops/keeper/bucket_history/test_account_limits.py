"""The limit on an account's history follows the metadata's room, and is announced days ahead."""

import math

import pytest

from gateway.metadata import keys
from gateway.metadata.history_format.history_keys import head_key
from gateway.metadata.history_format.history_records import HistoryHead
from gateway.metadata.limit_records import HistoryLimitRecord
from gateway.metadata.records import encode
from ops.keeper.bucket_history.account_limits import AccountLimits, read_change_limit
from ops.keeper.bucket_history.limit_rules import adjust_limits, changes_that_fit
from ops.store.metadata_room import MetadataRoom
from ops.trends.history import HistoryTrend, estimate_growth
from ops.trends.sizes import STEP_SECONDS
from placement.metastore.etcd.write_limit import write_limit_bytes
from placement.metastore.interface import Put, Txn
from tests.support.doubles.metadata_doubles import OWNER
from tests.unit.ops.keeper.bucket_history.test_deleted_buckets import DefaultStore
from tests.unit.ops.keeper.bucket_history.test_rewind import DAY, in_event_loop

GB = 10**9
WEEK = 7 * DAY


class Account(DefaultStore):
    """An account with a week of history, whose size the test dictates."""

    async def prepare(self, **settings) -> Account:
        await self.create()
        await self.configure(default_keep_seconds=WEEK, **settings)
        self.entry = await self.metadata.create_bucket("weekly", OWNER, "us-east-1")
        self.restart_keeper()
        return self

    def restart_keeper(self) -> None:
        self.limits = AccountLimits(self.metadata, self.clock, self.measure_room)

    async def measure(self, changes=0, size_bytes=0, seconds=10) -> tuple[int, bool]:
        """Return the limit in force, and whether writes are rejected."""
        head = encode(HistoryHead(next_number=changes, size_bytes=size_bytes))
        await self.memory.txn(Txn((), (Put(head_key(self.entry.bucket_id), head),)))
        self.advance(seconds)
        await self.limits.work()
        quotas = self.metadata.quotas
        await quotas.mirror.load()
        limit = await read_change_limit(self.memory, quotas.settings, self.measure_room)
        return limit, bool(quotas.accounts_at_history_limit)


@pytest.mark.parametrize(
    ("room", "per_second"),
    [
        (MetadataRoom("disk", 100 * GB), 92),
        (MetadataRoom("disk", 6 * GB), 8),
        (MetadataRoom("etcd", write_limit_bytes(8 << 30)), 9),
        (MetadataRoom("postgresql"), 83),
    ],
)
def test_the_write_rate_that_a_week_of_history_allows(room, per_second):
    assert round(changes_that_fit(room, 0) / WEEK) == per_second


@pytest.mark.parametrize("store", ["disk", "etcd"])
@pytest.mark.parametrize("free", [2 * GB, 20 * GB])
@pytest.mark.parametrize(("accounts", "change_bytes"), [(1, 300), (1, 900), (1, 9000), (3, 900)])
def test_floods_stop_before_the_metadata_is_full(store, free, accounts, change_bytes):
    limits, changes = first_limits(MetadataRoom(store, free)), dict[str, int]()
    for account in map(str, range(accounts)):
        limits, free = flood(limits, MetadataRoom(store, free), changes, account, change_bytes)
        assert changes[account] > 10_000


@pytest.mark.parametrize("store", ["disk", "etcd"])
def test_a_flood_of_large_changes_stops_only_its_own_account(store):
    changes = {"app": 2_000_000}
    limits = first_limits(MetadataRoom(store, 8 * GB))
    limits, free = flood(limits, MetadataRoom(store, 5 * GB), changes, "flood", 6600)
    assert limits.changes_max < changes["app"]
    assert limits.allowances == (("app", 2_500_000),)
    expired = {"app": 1000, "flood": changes["flood"]}
    assert not adjust_limits(limits, MetadataRoom(store, free), expired, changes).allowances


def first_limits(room):
    return adjust_limits(HistoryLimitRecord(accounts=()), room, {}, {})


def flood(limits, room, changes, account, change_bytes):
    """Add to an account's changes until its limit. Return the limits and the free space."""
    free, changes[account] = room.free_bytes, 0
    while changes[account] < dict(limits.allowances).get(account, limits.changes_max):
        earlier = dict(changes)
        changes[account] += 1000
        free -= 1000 * change_bytes
        assert free > 0
        limits = adjust_limits(limits, MetadataRoom(room.store, free), changes, earlier)
    return limits, free


@in_event_loop
async def test_the_limit_ignores_noise_brief_room_and_failed_measurements():
    account = await Account().prepare()
    assert await account.measure(5_000_000) == (5_000_000, True)
    for free, seconds, millions in [
        *[(81, 10, 50), (76, 10, 50), (86, 10, 50), (86, 700, 50), (27, 10, 20)],
        *[(81, 10, 20), (27, 500, 20), (81, 10, 20), (81, 500, 20), (81, 100, 50)],
    ]:
        account.room = MetadataRoom("disk", free * GB)
        assert await account.measure(10**7, seconds=seconds) == (millions * 10**6, False)
    account.room = None
    account.restart_keeper()
    assert await account.measure(50_000_000) == (50_000_000, True)


@in_event_loop
async def test_an_upgraded_store_keeps_at_least_its_former_limit():
    account = await Account().prepare()
    account.room = MetadataRoom("etcd", 450_000_000)
    for changes in (7000, 0, 4_999_999):
        assert await account.measure(changes) == (5_000_000, False)
        account.restart_keeper()


@in_event_loop
async def test_an_account_keeps_a_margin_when_something_else_takes_the_room():
    account = await Account().prepare()
    account.room = MetadataRoom("disk", 100 * GB)
    await account.measure()
    account.room = MetadataRoom("disk", 90_000_000)
    for changes, is_rejected in [(800_000, False), (999_999, False), (1_000_000, True)]:
        account.restart_keeper()
        assert await account.measure(changes) == (400_000, is_rejected)


@in_event_loop
async def test_an_explicit_limit_applies_whatever_the_room():
    account = await Account().prepare(history_max_changes=10**8)
    account.room = MetadataRoom("etcd", GB)
    await account.measure()
    assert await account.measure(10**8 - 1) == (10**8, False)


@pytest.mark.parametrize(("limit", "changes", "size"), [("changes", 25, 1), ("bytes", 1, 25)])
@in_event_loop
async def test_the_forecast_survives_restarts_and_ends_with_the_history(limit, changes, size):
    account = await Account().prepare(history_max_changes=1000, history_max_bytes=1000)
    for step in range(1, 17):
        account.restart_keeper()
        await account.measure(step * changes, step * size, STEP_SECONDS)
    (forecast,) = account.limits.forecasts
    assert (forecast.account, forecast.limit, forecast.seconds) == (
        OWNER.account_id,
        limit,
        3 * DAY,
    )
    await account.measure(seconds=STEP_SECONDS)
    assert not account.limits.forecasts
    assert not await account.stored(keys.HISTORY_TRENDS)


@in_event_loop
async def test_an_import_is_not_mistaken_for_a_week_of_growth():
    account = await Account().prepare(history_max_changes=1000)
    for changes in (0, *range(600, 700, 10)):
        await account.measure(changes, seconds=STEP_SECONDS)
    assert account.limits.forecasts


def days_of_warning(writes, first_sample=0) -> tuple[float, bool]:
    """Return for how long a week of history was warned, and whether it then reached 5600."""
    trend, warned = HistoryTrend(), 0
    for step in range(first_sample, 400):
        level = sum(map(writes, range(max(step - 56, 0), step)))
        if level >= 5600:
            return warned / 8, True
        trend = trend.with_sample(step, level, 0)
        warned += math.isfinite(estimate_growth(trend.changes, WEEK).seconds_until(5600, level))
    return warned / 8, False


FITTING = {
    "steady": lambda _: 97,
    "nightly": lambda step: 750 * (step % 8 == 0),
    "office hours": lambda step: 220 if step % 8 < 3 else 10,
    "one rise": lambda step: 40 if step < 100 else 95,
    "one burst across a sample": lambda step: 2000 if step in (30, 31) else 5,
}
TOO_MUCH = {
    "steady": lambda _: 150,
    "nightly": lambda step: 850 * (step % 8 == 0),
    "one rise": lambda step: 70 if step < 100 else 110,
    "ever faster": lambda step: 20 + step // 2,
    "after an import": lambda step: 60 if step else 3000,
}


@pytest.mark.parametrize("first_sample", [0, 20, 120])
@pytest.mark.parametrize("name", FITTING)
def test_history_that_levels_off_below_the_limit_gets_no_forecast(name, first_sample):
    assert days_of_warning(FITTING[name], first_sample) == (0, False)


@pytest.mark.parametrize("name", TOO_MUCH)
def test_the_limit_is_announced_days_ahead(name):
    days, is_reached = days_of_warning(TOO_MUCH[name])
    assert is_reached
    assert days >= 3


def test_a_trend_bridges_an_outage_and_restarts_after_a_clock_jump():
    trend = HistoryTrend().with_sample(1000, 1, 0).with_sample(1003, 2, 0)
    assert trend.with_sample(1003, 3, 0).changes == (1, 1, 1, 2)
    assert trend.with_sample(900, 3, 0).changes == trend.with_sample(10**9, 3, 0).changes == (3,)
