"""Enforces quotas in a writing process.

The keeper publishes each bucket's usage and the revision up to which it counted. A process adds its
own writes that are in flight or were committed after that revision, so a single process never
exceeds a quota. It cannot see what other processes have written since
(`ops/decisions/0024-quotas.md`).
"""

from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

import msgspec

from gateway.domain.quotas import ZERO_USAGE, Quota, UsageAmount, describe_exceeded_limit
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import QuotaExceeded
from gateway.metadata.limit_records import (
    GarbageCountRecord,
    HistoryLimitRecord,
    QuotaRecord,
    StoreSettings,
    UsageRecord,
)
from gateway.metadata.records import ObjectRecord, RecordError, decode
from gateway.metadata.settings.rate_limits import RateLimitTable
from gateway.metadata.transactions.retry import Transactions, TxnOutcome
from gateway.metadata.transactions.stored_blob import ShardsAndTxnSender
from gateway.metadata.watched_cache import WatchedCache
from placement.metastore.interface import Metastore, Txn
from placement.runtime.clock import Clock, Randomness

UNCOUNTED_WRITES_MAX: Final = 4096
"""Maximum number of writes tracked individually until the keeper includes them in the usage.

Older writes are merged, which only makes them count against the quota for longer.
"""


class _BucketUsage(msgspec.Struct):
    """A bucket's usage as the keeper last counted it, and this process's writes since then."""

    owner: str
    published: UsageAmount = ZERO_USAGE
    revision: int = 0
    unpublished: deque[tuple[int, UsageAmount]] = msgspec.field(default_factory=deque)


class Quotas:
    """Tracks usage and checks writes against quotas. One per process.

    `active` is False while no quota exists, and callers can then skip all checks.
    """

    def __init__(
        self,
        metastore: Metastore,
        transactions: Transactions,
        *,
        clock: Clock,
        randomness: Randomness,
    ) -> None:
        self._transactions = transactions
        self.active = False
        self.settings = StoreSettings()
        self.accounts_at_history_limit: frozenset[str] = frozenset()
        self.usage: dict[bytes, UsageRecord] = {}
        self.saved_bytes = 0
        """The total of `UsageRecord.saved_bytes` in `usage`."""
        self.buckets: dict[bytes, QuotaRecord] = {}
        self.accounts: dict[str, QuotaRecord] = {}
        self.rate_limits = RateLimitTable()
        """The rate limits, which arrive through the same watch as the quotas."""
        self._bucket_usages: dict[bytes, _BucketUsage] = {}
        self._used_by_bucket: dict[bytes, UsageAmount] = {}
        self._used_by_account: dict[str, UsageAmount] = {}
        self.on_other_change: Callable[[bytes, bytes | None], None] = lambda _key, _value: None
        """Receives the changes to the remaining keys of the same watch."""
        self.mirror = WatchedCache(
            metastore, keys.LIMITS, clock=clock, randomness=randomness, changed=self._on_change
        )

    # Updates from the watch

    def _on_change(self, key: bytes, value: bytes | None) -> None:
        try:
            self._apply_change(key, value)
        except RecordError:  # written by a newer release: keep the last known value
            return
        finally:
            self.active = bool(self.buckets or self.accounts)

    def _apply_change(self, key: bytes, value: bytes | None) -> None:
        if key.startswith(keys.USAGE):
            bucket_id = key[len(keys.USAGE) :]
            before = self.usage.get(bucket_id)
            if value is None:
                self.usage.pop(bucket_id, None)
                self._drop_bucket_usage(bucket_id)
            else:
                self.usage[bucket_id] = record = decode(UsageRecord, value)
                self._apply_published_usage(bucket_id, record)
                self.saved_bytes += record.saved_bytes
            self.saved_bytes -= 0 if before is None else before.saved_bytes
        elif key.startswith(keys.BUCKET_QUOTAS):
            _update_quota(self.buckets, key[len(keys.BUCKET_QUOTAS) :], value)
        elif key.startswith(keys.ACCOUNT_QUOTAS):
            _update_quota(self.accounts, key[len(keys.ACCOUNT_QUOTAS) :].decode(), value)
        elif key.startswith(keys.WORKER_DEMANDS):
            self.rate_limits.apply_demand(key, value)
        elif key.startswith(keys.RATE_LIMITS):
            self.rate_limits.apply_limit(key, value)
        elif key == keys.GARBAGE_COUNT:
            empty = GarbageCountRecord(entries=0, revision=0)
            self._transactions.backlog.publish(
                empty if value is None else decode(GarbageCountRecord, value)
            )
        elif key == keys.HISTORY_LIMIT:
            accounts = () if value is None else decode(HistoryLimitRecord, value).accounts
            self.accounts_at_history_limit = frozenset(accounts)
        elif key == keys.STORE_SETTINGS:
            self.settings = StoreSettings() if value is None else decode(StoreSettings, value)
        else:
            self.on_other_change(key, value)

    def _apply_published_usage(self, bucket_id: bytes, record: UsageRecord) -> None:
        usage = self._bucket_usage(bucket_id, record.owner)
        known = record.amount
        while usage.unpublished and usage.unpublished[0][0] <= record.revision:
            _, amount = usage.unpublished.popleft()
            known = known.minus(amount)
        self._add_usage(bucket_id, usage.owner, known.minus(usage.published))
        usage.published, usage.revision = record.amount, record.revision

    def _drop_bucket_usage(self, bucket_id: bytes) -> None:
        """Stop tracking a bucket's usage. Writes in flight still count toward quotas."""
        usage = self._bucket_usages.pop(bucket_id, None)
        if usage is None:
            return
        for _, amount in usage.unpublished:
            self._add_usage(bucket_id, usage.owner, ZERO_USAGE.minus(amount))
        self._add_usage(bucket_id, usage.owner, ZERO_USAGE.minus(usage.published))
        if self._used_by_bucket.get(bucket_id) == ZERO_USAGE:
            del self._used_by_bucket[bucket_id]

    def _bucket_usage(self, bucket_id: bytes, owner: str) -> _BucketUsage:
        usage = self._bucket_usages.get(bucket_id)
        if usage is None:
            usage = self._bucket_usages[bucket_id] = _BucketUsage(owner)
        return usage

    def _add_usage(self, bucket_id: bytes, owner: str, by: UsageAmount) -> None:
        used, of_account = self._used_by_bucket, self._used_by_account
        used[bucket_id] = used.get(bucket_id, ZERO_USAGE).plus(by)
        of_account[owner] = of_account.get(owner, ZERO_USAGE).plus(by)

    # Checks

    def used_by_account(self, account_id: str) -> UsageAmount:
        """Return an account's usage as the keeper last counted it, plus our own later writes."""
        return self._used_by_account.get(account_id, ZERO_USAGE)

    def applies_to(self, entry: BucketEntry) -> bool:
        """Return whether a bucket or its account has a quota."""
        return entry.bucket_id in self.buckets or entry.record.owner in self.accounts

    def require_room(self, entry: BucketEntry, growth: UsageAmount) -> None:
        """Raise QuotaExceeded if `growth` would exceed the bucket's or its account's quota."""
        owner = entry.record.owner
        quota = self.buckets.get(entry.bucket_id)
        if quota is not None:
            used = self._used_by_bucket.get(entry.bucket_id, ZERO_USAGE)
            _require_room(quota.quota, used, growth, f"bucket {entry.name}")
        quota = self.accounts.get(owner)
        if quota is not None:
            _require_room(quota.quota, self.used_by_account(owner), growth, "the bucket's account")

    def run(
        self,
        entry: BucketEntry,
        compute_growth: Callable[[], UsageAmount],
        txn: Txn,
        carrier: ShardsAndTxnSender | None = None,
        before: Iterable[ObjectEntry | None] = (),
    ) -> Coroutine[Any, Any, TxnOutcome]:
        """Run a transaction that adds to a bucket, enforcing quotas.

        `compute_growth` is called only if a quota applies. Raises QuotaExceeded and the errors of
        `Transactions.run`.
        """
        if self.applies_to(entry):
            return self._run_within_quota(entry, compute_growth(), txn, carrier, before)
        return self._transactions.run(txn, carrier, before)

    async def _run_within_quota(
        self,
        entry: BucketEntry,
        growth: UsageAmount,
        txn: Txn,
        carrier: ShardsAndTxnSender | None,
        before: Iterable[ObjectEntry | None],
    ) -> TxnOutcome:
        owner, bucket_id = entry.record.owner, entry.bucket_id
        self.require_room(entry, growth)
        in_flight = growth.positive_part
        self._bucket_usage(bucket_id, owner)
        self._add_usage(bucket_id, owner, in_flight)
        succeeded, revision = False, 0
        try:
            applied = await self._transactions.run(txn, carrier, before)
            succeeded, revision = applied.succeeded, applied.revision
            return applied
        finally:
            # A write with an unknown outcome counts once the keeper has seen it.
            self._finish_write(bucket_id, owner, in_flight, growth if succeeded else None, revision)

    def _finish_write(
        self,
        bucket_id: bytes,
        owner: str,
        in_flight: UsageAmount,
        done: UsageAmount | None,
        revision: int,
    ) -> None:
        usage = self._bucket_usage(bucket_id, owner)
        self._add_usage(bucket_id, owner, ZERO_USAGE.minus(in_flight))
        if done is None or revision <= usage.revision:
            return
        self._add_usage(bucket_id, owner, done)
        usage.unpublished.append((revision, done))
        if len(usage.unpublished) > UNCOUNTED_WRITES_MAX:
            _, oldest = usage.unpublished.popleft()
            later, next_one = usage.unpublished.popleft()
            usage.unpublished.appendleft((later, oldest.plus(next_one)))


def usage_growth_of_object(
    record: ObjectRecord, ended: ObjectEntry | None, counted_bytes: int = 0
) -> UsageAmount:
    """Return how much a new object adds to its bucket's usage.

    `ended` is the version that it replaces. `counted_bytes` of the new object are already counted
    as upload parts.
    """
    growth = UsageAmount(record.size_bytes - counted_bytes, 1)
    if ended is None or ended.record.delete_marker:
        return growth
    return growth.minus(UsageAmount(ended.record.size_bytes, 1))


def _update_quota[K](quotas: dict[K, QuotaRecord], key: K, value: bytes | None) -> None:
    if value is None:
        quotas.pop(key, None)
    else:
        quotas[key] = decode(QuotaRecord, value)


def _require_room(quota: Quota, used: UsageAmount, growth: UsageAmount, whose: str) -> None:
    broken = describe_exceeded_limit(quota, used, growth)
    if broken is not None:
        raise QuotaExceeded(f"The quota of {whose}, {broken}, does not leave room for this.")
