"""Manages bucket usage, quotas and store-wide settings for the admin API."""

import contextlib
import heapq
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from gateway.domain.quotas import ZERO_USAGE, Quota
from gateway.domain.storage.compression import effective_compression
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import decode_bucket_entry
from gateway.metadata.entries import BucketEntry
from gateway.metadata.history_format.history_keys import head_key
from gateway.metadata.history_format.history_records import decode_head
from gateway.metadata.limit_changes import (
    read_quota,
    read_usage,
    set_account_quota,
    set_bucket_quota,
)
from gateway.metadata.limit_records import QuotaRecord, StoreSettings, UsageRecord
from gateway.metadata.records import RecordError, decode
from gateway.metadata.settings.quotas import Quotas
from gateway.metadata.store import Metadata
from ops.keeper.buckets.counts import UsageCounter
from ops.keeper.gc.orphan_ledger import retention_hours
from ops.keeper.job_status import RetainedAmount
from ops.monitoring.metrics import BucketGauges
from placement.metastore.interface import Range
from placement.metastore.pages import get_all
from placement.recovery_speed import parse_recovery_speed
from placement.runtime.clock import Clock

BUCKETS_PER_PAGE: Final = 500
USAGE_COUNT_TIMEOUT_SECONDS: Final = 20.0
"""The time limit for counting a bucket that the keeper has not counted yet."""
COUNT_NOW_OBJECTS_MAX: Final = 10_000
"""A bucket with up to this many objects is counted on request, to include the latest writes."""
BUCKET_METRICS_MAX: Final = 1000
"""The maximum number of buckets with their own metrics. Each adds at least two series."""
NO_ENCRYPTION: Final = "none"


@dataclass(frozen=True, slots=True)
class BucketUsage:
    """A bucket's usage. `noncurrent` excludes delete markers, and `parts` counts unfinished
    uploads' parts.

    `source` is "followed" (tracked by the keeper), "counted" (just now) or "at least" (the count
    timed out).
    """

    source: str
    counted_ms: int
    objects: int
    size_bytes: int
    noncurrent: int
    noncurrent_bytes: int
    parts: int
    parts_bytes: int
    saved_bytes: int = 0
    """The number of bytes by which compression has shrunk the objects and noncurrent versions."""


@dataclass(frozen=True, slots=True)
class QuotaLimits:
    """A quota in bytes and objects. None means no limit."""

    max_bytes: int | None = None
    max_objects: int | None = None


@dataclass(frozen=True, slots=True)
class BucketView:
    """A bucket's settings, quota and usage. `held` is None until the keeper has counted it.

    `retained` is what its history holds, if it has one. Quotas do not count that. `keep_seconds` is
    0 without history, and None if an earlier release sent the response.
    """

    name: str
    owner: str
    region: str
    created_ms: int
    versioning: str
    object_lock: bool
    quota: QuotaLimits | None
    held: BucketUsage | None
    retained: RetainedAmount | None = None
    keep_seconds: int | None = None
    has_default_history: bool = False
    compression: str | None = None
    """The compression mode in effect, or None if an earlier release sent the response."""
    has_own_compression: bool = False


@dataclass(frozen=True, slots=True)
class BucketPage:
    """A page of buckets, sorted by name. `more` is true if further buckets follow."""

    buckets: tuple[BucketView, ...]
    more: bool


@dataclass(frozen=True, slots=True)
class AccountView:
    """An account's quota, the total usage of its buckets, and what their histories hold."""

    account_id: str
    name: str
    quota: QuotaLimits | None
    size_bytes: int
    objects: int
    retained: RetainedAmount | None = None


@dataclass(frozen=True, slots=True)
class SettingsView:
    """The store-wide settings. `default_encryption` is none or AES256."""

    default_encryption: str
    bucket_metrics: int
    orphan_retention_hours: float | None = None
    """How long orphaned shards are kept, or None if an earlier release sent the response."""
    recovery_speed: str | None = None
    """The name of the recovery speed, or None if an earlier release sent the response."""
    default_keep_seconds: int | None = None
    """How long new buckets keep history. 0 is off, and so is None, which means that nobody chose."""
    history_max_bytes: int | None = None
    """The limit on each account's default history, or None for a quarter of the drives' capacity."""
    history_max_changes: int | None = None
    default_compression: str | None = None
    """The compression mode of buckets without their own, or None from an earlier release."""
    small_objects_on_ssd_bytes: int | None = None
    """The size up to which new objects go to the SSDs, and above which to hard disks. 0 is off."""
    is_history_max_changes_automatic: bool = False
    minio_compatibility: bool = False


class QuotaService:
    """Reports bucket usage, and manages quotas."""

    def __init__(self, metadata: Metadata, clock: Clock) -> None:
        self._metadata = metadata
        self._clock = clock

    async def buckets(self, after: str) -> BucketPage:
        """Return the page of all accounts' buckets that follows the bucket named `after`."""
        start = keys.bucket(after) + b"\x00" if after else keys.BUCKETS
        request = Range(
            min(start, keys.DELETED_BUCKETS), keys.DELETED_BUCKETS, limit=BUCKETS_PER_PAGE
        )
        page = await self._metadata.metastore.range(request)
        entries = [decode_bucket_entry(kv.key[len(keys.BUCKETS) :].decode(), kv) for kv in page.kvs]
        usages = await get_all(
            self._metadata.metastore, [keys.usage(each.bucket_id) for each in entries]
        )
        quotas = await get_all(
            self._metadata.metastore, [keys.bucket_quota_key(each.bucket_id) for each in entries]
        )
        sizes = await self._read_history_sizes([e.bucket_id for e in entries if e.record.history])
        views = [
            _to_bucket_view(
                entry,
                None if quota is None else decode(QuotaRecord, quota.value).quota,
                None if usage is None else _to_usage(decode(UsageRecord, usage.value)),
                sizes.get(entry.bucket_id),
                self._metadata.quotas.settings,
            )
            for entry, usage, quota in zip(entries, usages, quotas, strict=True)
        ]
        return BucketPage(tuple(views), page.more)

    async def _read_history_sizes(self, bucket_ids: Sequence[bytes]) -> dict[bytes, RetainedAmount]:
        """Return how much data each bucket's history retains, by bucket id."""
        retained = {}
        heads = await get_all(self._metadata.metastore, [head_key(each) for each in bucket_ids])
        for bucket_id, found in zip(bucket_ids, heads, strict=True):
            if found is not None:
                with contextlib.suppress(RecordError):  # health reports a damaged head
                    head = decode_head(found)
                    retained[bucket_id] = RetainedAmount(head.records, head.size_bytes)
        return retained

    async def bucket(self, name: str, *, may_count: bool) -> BucketView:
        """Return a bucket with its quota, and with its usage once the keeper has counted it.

        With `may_count`, a small bucket without a quota is counted now, as is an uncounted one.
        """
        entry = await self._metadata.buckets.read_unchecked(name)
        quota = await read_quota(self._metadata, keys.bucket_quota_key(entry.bucket_id))
        usage = await read_usage(self._metadata, entry.bucket_id)
        held = None if usage is None else _to_usage(usage)
        is_due = usage is None or (quota is None and usage.amount.objects <= COUNT_NOW_OBJECTS_MAX)
        if may_count and is_due:
            held = await self._count_usage(entry)
        sizes = await self._read_history_sizes([entry.bucket_id] if entry.record.history else [])
        return _to_bucket_view(
            entry, quota, held, sizes.get(entry.bucket_id), self._metadata.quotas.settings
        )

    async def _count_usage(self, entry: BucketEntry) -> BucketUsage:
        count = UsageCounter(bytes(entry.bucket_id), entry.name, entry.record.owner, {})
        until = self._clock.monotonic() + USAGE_COUNT_TIMEOUT_SECONDS
        source = "counted"
        while (request := count.begin_page()) is not None:
            if self._clock.monotonic() > until:
                source = "at least"
                break
            count.read(await self._metadata.metastore.range(request))
        return _to_usage(count.usage(0, self._clock.now_ms()), source)

    async def set_bucket_quota(self, name: str, limit: Quota | None) -> BucketView:
        """Set a bucket's quota, or remove it if `limit` is None."""
        await set_bucket_quota(self._metadata, name, limit)
        entry = await self._metadata.buckets.read_unchecked(name)
        return _to_bucket_view(entry, limit, None, None, self._metadata.quotas.settings)

    async def set_account_quota(self, name: str, limit: Quota | None) -> AccountView:
        """Set the quota for all buckets of an account together, or remove it if `limit` is None."""
        await set_account_quota(self._metadata, name, limit)
        return await self.account_quota(name)

    async def account_quota(self, name: str) -> AccountView:
        record = await self._metadata.accounts.get_by_name_or_id(name)
        key = keys.account_quota_key(record.account_id)
        quota = await read_quota(self._metadata, key)
        held, owned = ZERO_USAGE, []
        for bucket_id, usage in self._metadata.quotas.usage.items():
            if usage.owner == record.account_id:
                held = held.plus(usage.amount)
                owned.append(bucket_id)
        histories = (await self._read_history_sizes(owned)).values()
        retained = RetainedAmount(
            sum(each.records for each in histories), sum(each.size_bytes for each in histories)
        )
        return AccountView(
            record.account_id,
            record.name,
            _to_limits(quota),
            *held,
            retained if histories else None,
        )


def largest_buckets(quotas: Quotas) -> tuple[BucketGauges, ...]:
    """Return the usage of the largest buckets for the metrics, as many as the settings allow."""
    most = min(quotas.settings.bucket_metrics, BUCKET_METRICS_MAX)
    largest = heapq.nlargest(
        most, quotas.usage.items(), key=lambda item: (item[1].amount.size_bytes, item[1].bucket)
    )
    found = []
    for bucket_id, usage in largest:
        record = quotas.buckets.get(bucket_id)
        limit = Quota() if record is None else record.quota
        amount = usage.amount
        found.append(
            BucketGauges(
                usage.bucket,
                amount.objects,
                amount.size_bytes,
                limit.objects_max,
                limit.size_bytes_max,
            )
        )
    return tuple(found)


def _to_bucket_view(
    entry: BucketEntry,
    quota: Quota | None,
    held: BucketUsage | None,
    history: RetainedAmount | None,
    settings: StoreSettings,
) -> BucketView:
    record = entry.record
    return BucketView(
        name=entry.name,
        owner=record.owner,
        region=record.region,
        created_ms=record.created_ms,
        versioning=record.versioning,
        object_lock=record.object_lock,
        quota=_to_limits(quota),
        held=held,
        retained=history,
        keep_seconds=0 if record.history is None else record.history.keep_seconds,
        has_default_history=record.has_default_history,
        compression=effective_compression(record.compression, settings.default_compression),
        has_own_compression=bool(record.compression),
    )


def _to_usage(usage: UsageRecord, source: str = "followed") -> BucketUsage:
    return msgspec.convert(msgspec.structs.asdict(usage) | {"source": source}, BucketUsage)


def _to_limits(quota: Quota | None) -> QuotaLimits | None:
    return None if quota is None else QuotaLimits(*quota)


def settings_view(settings: StoreSettings, changes_max: int) -> SettingsView:
    return SettingsView(
        settings.default_encryption or NO_ENCRYPTION,
        settings.bucket_metrics,
        retention_hours(settings),
        parse_recovery_speed(settings.recovery_speed).value,
        settings.default_keep_seconds,
        settings.history_max_bytes or None,
        changes_max,
        effective_compression("", settings.default_compression),
        is_history_max_changes_automatic=not settings.history_max_changes,
        minio_compatibility=settings.minio_compatibility,
    )
