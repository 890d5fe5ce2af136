"""Measures each account's use of default bucket history, and publishes who is at the limit.

The gateways then reject those accounts' writes. History is never deleted to make room, because a
hostile client could otherwise push out the state before its own changes.
"""

import heapq
import logging
import math
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.history_format.history_keys import head_key
from gateway.metadata.history_format.history_records import decode_head
from gateway.metadata.limit_records import HistoryLimitRecord, StoreSettings
from gateway.metadata.records import BucketRecord, RecordError, encode
from gateway.metadata.store import Metadata
from ops.keeper.bucket_history import limit_rules
from ops.keeper.job_status import LimitForecast
from ops.keeper.tolerant_reads import try_decode
from ops.store.metadata_room import MetadataRoom
from ops.trends.history import Growth, HistoryTrend, estimate_growth
from ops.trends.sizes import DAY_SECONDS, STEP_SECONDS, decode_samples
from placement.errors import MetastoreFull
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    prefix_end,
)
from placement.metastore.pages import get_all, iter_keys_with_prefix, iter_pages_with_prefix
from placement.runtime.clock import Clock

MeasureRoom = Callable[[], Awaitable[MetadataRoom | None]]

CAPACITY_SHARE_DEFAULT: Final = 0.25
_SAMPLED_SHARE_MIN: Final = 0.01
"""The used fraction of a limit from which an account's trend is stored."""
_WARNING_SECONDS: Final = 7 * DAY_SECONDS
_REPORTED_ACCOUNTS_MAX: Final = 20
MEASURE_INTERVAL_SECONDS = 5.0
_PAUSE_TO_WORK_RATIO: Final = 20
"""The minimum pause between two measurements, as a multiple of one measurement's duration."""
_ROOM_PAUSE_RATIO: Final = 10
_GROWTH_MEASUREMENTS: Final = 12
"""The number of measurements, about a minute, over which accounts' growth is compared."""
_BUCKETS_PER_READ: Final = 100

log = logging.getLogger("ostraka.keeper.history")


@dataclass(slots=True)
class _Level:
    """The changes or bytes of several histories, and their keep time, weighted by that amount."""

    total: int = 0
    keep_seconds: float = 0.0

    def add(self, amount: int, keep_seconds: int) -> None:
        if amount > 0:
            self.total += amount
            self.keep_seconds += (keep_seconds - self.keep_seconds) * (amount / self.total)


@dataclass(slots=True)
class _Usage:
    changes: _Level = field(default_factory=_Level)
    size_bytes: _Level = field(default_factory=_Level)


async def read_change_limit(
    metastore: Metastore, settings: StoreSettings, measure_room: MeasureRoom
) -> int:
    """Return the limit on each account's changes, or the one that default history would get."""
    if limit := settings.history_max_changes or (await _read_published(metastore)).changes_max:
        return limit
    heads = Range(keys.HISTORY_HEADS, prefix_end(keys.HISTORY_HEADS), limit=1, keys_only=True)
    is_unused = settings.default_keep_seconds is None or not (await metastore.range(heads)).kvs
    room = await measure_room() if is_unused else None
    return limit_rules.changes_that_fit(room, 0) if room else limit_rules.FALLBACK_CHANGES_MAX


async def _read_published(metastore: Metastore) -> HistoryLimitRecord:
    (found,) = await metastore.get_many([keys.HISTORY_LIMIT])
    return try_decode(HistoryLimitRecord, found) or HistoryLimitRecord(accounts=())


async def _measure_usage(metastore: Metastore) -> dict[str, _Usage]:
    """Return the default bucket history of each account, by account id."""
    usages = defaultdict[str, _Usage](_Usage)
    async for page in iter_pages_with_prefix(metastore, keys.BUCKETS, page_keys=_BUCKETS_PER_READ):
        buckets = (try_decode(BucketRecord, kv) for kv in page.kvs)  # repair restores damaged ones
        records = [each for each in buckets if each and each.has_default_history]
        heads = await get_all(metastore, [head_key(record.bucket_id) for record in records])
        for record, found in zip(records, heads, strict=True):
            try:
                head = decode_head(found)
            except RecordError:  # expiry reports a damaged head
                continue
            assert record.history is not None
            usage, keep_seconds = usages[record.owner], record.history.keep_seconds
            usage.changes.add(head.next_number - head.first_number, keep_seconds)
            usage.size_bytes.add(head.size_bytes, keep_seconds)
    return dict(usages)


async def _read_default_bytes_max(metastore: Metastore) -> float:
    (found,) = await metastore.get_many([keys.SPACE_TREND])
    samples = decode_samples(found)
    capacity_bytes = samples[-1].capacity_bytes if samples else 0
    return capacity_bytes * CAPACITY_SHARE_DEFAULT or float("inf")


class AccountLimits:
    """Publishes which accounts have reached their limit on bucket history."""

    def __init__(self, metadata: Metadata, clock: Clock, measure_room: MeasureRoom) -> None:
        self._metadata = metadata
        self._clock = clock
        self._due_at = float("-inf")
        self._measure_room = measure_room
        self._room_due_at = -math.inf
        self._raise_at = math.inf
        self._recent_changes = deque[dict[str, int]](maxlen=_GROWTH_MEASUREMENTS)
        self._sampled_step: int | None = None
        self._growths: dict[str, tuple[Growth, Growth]] = {}
        """The growth of each sampled account's changes and bytes."""
        self.forecasts: list[LimitForecast] = []
        self.percents: dict[str, int] = {}
        """The used percentage of the history limit, for the accounts that are closest to it."""

    async def work(self) -> None:
        """Measure and publish the accounts' usage if due, unless default history was never set."""
        metastore, quotas = self._metadata.metastore, self._metadata.quotas
        began = self._clock.monotonic()
        if quotas.settings.default_keep_seconds is None or began < self._due_at:
            return
        usages = await _measure_usage(metastore)
        self._due_at = began + max(
            MEASURE_INTERVAL_SECONDS, _PAUSE_TO_WORK_RATIO * (self._clock.monotonic() - began)
        )
        published = await _read_published(metastore)
        settings, derived = quotas.settings, published
        if usages or settings.default_keep_seconds:
            derived = await self._derive_limits(published, usages)
        allowances = dict(derived.allowances)
        usual = derived.changes_max or limit_rules.FALLBACK_CHANGES_MAX
        changes_max = {
            one: settings.history_max_changes or allowances.get(one, usual) for one in usages
        }
        bytes_max = settings.history_max_bytes or await _read_default_bytes_max(metastore)
        shares = {
            account: max(
                usage.changes.total / changes_max[account], usage.size_bytes.total / bytes_max
            )
            for account, usage in usages.items()
        }
        self.percents = {
            account: int(100 * shares[account])
            for account in heapq.nlargest(_REPORTED_ACCOUNTS_MAX, shares, key=shares.__getitem__)
            if shares[account] >= limit_rules.NEAR_LIMIT_SHARE
        }
        full = {account for account, share in shares.items() if share >= 1}
        for account in sorted(full - quotas.accounts_at_history_limit):
            log.warning("the history of account %s is at its limit: writes are rejected", account)
        record = replace(derived, accounts=tuple(sorted(full)))
        if record != published or full != quotas.accounts_at_history_limit:
            await self._write(Put(keys.HISTORY_LIMIT, encode(record)))
        sampled = {one: usages[one] for one, share in shares.items() if share >= _SAMPLED_SHARE_MIN}
        await self._sample_trends(sampled)
        self._forecast({one: sampled[one] for one in sampled.keys() - full}, changes_max, bytes_max)

    async def _derive_limits(
        self, old: HistoryLimitRecord, usages: Mapping[str, _Usage]
    ) -> HistoryLimitRecord:
        """Return the default limits on changes. They fall at once, but rise only after a wait."""
        if (now := self._clock.monotonic()) < self._room_due_at:
            return old
        room = await self._measure_room()  # slow while a member of etcd does not respond
        self._room_due_at = now + _ROOM_PAUSE_RATIO * (self._clock.monotonic() - now)
        changes = {account: usage.changes.total for account, usage in usages.items()}
        self._recent_changes.append(changes)
        new = (
            old
            if room is None
            else limit_rules.adjust_limits(old, room, changes, self._recent_changes[0])
        )
        if 0 < old.changes_max < new.changes_max and now < self._raise_at:
            self._raise_at = min(self._raise_at, now + limit_rules.RAISE_AFTER_SECONDS)
            return old
        self._raise_at = math.inf
        return new

    async def _sample_trends(self, usages: Mapping[str, _Usage]) -> None:
        """Once per step, extend the stored trends of these accounts, and delete all others."""
        step = self._clock.now_ms() // 1000 // STEP_SECONDS
        if step == self._sampled_step:
            return
        found = iter_keys_with_prefix(
            self._metadata.metastore, keys.HISTORY_TRENDS, page_keys=_BUCKETS_PER_READ
        )
        stored = {kv.key: kv async for kv in found}
        self._growths = {}
        new = HistoryTrend()
        if self._sampled_step == step - 1:  # accounts without a trend had next to nothing then
            new = new.with_sample(step - 1, 0, 0)
        for account, usage in usages.items():
            key = keys.HISTORY_TRENDS + account.encode()
            known = try_decode(HistoryTrend, stored.pop(key, None)) or new
            trend = known.with_sample(step, usage.changes.total, usage.size_bytes.total)
            if trend != known:
                await self._write(Put(key, encode(trend)))
            self._growths[account] = (
                estimate_growth(trend.changes, usage.changes.keep_seconds),
                estimate_growth(trend.sizes_bytes, usage.size_bytes.keep_seconds),
            )
        for key in stored:
            await self._write(DeleteRange(key))
        self._sampled_step = step

    def _forecast(
        self, usages: Mapping[str, _Usage], changes_max: Mapping[str, int], bytes_max: float
    ) -> None:
        forecasts = []
        for account in usages.keys() & self._growths.keys():
            usage, (changes, size) = usages[account], self._growths[account]
            seconds, limit = min(
                (changes.seconds_until(changes_max[account], usage.changes.total), "changes"),
                (size.seconds_until(bytes_max, usage.size_bytes.total), "bytes"),
            )
            if seconds <= _WARNING_SECONDS:
                forecasts.append(LimitForecast(round(seconds), account, limit))
        self.forecasts = heapq.nsmallest(_REPORTED_ACCOUNTS_MAX, forecasts)

    async def _write(self, write: Operation) -> None:
        try:
            await self._metadata.metastore.txn(Txn((), (write,)))
        except MetastoreFull as error:  # it rejects all writes itself, and expiry must continue
            log.warning("cannot store the accounts' use of the history limit: %s", error)
