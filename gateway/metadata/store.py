"""The metadata repository, through which operations read and commit all metadata."""

from collections.abc import Callable, Sequence
from typing import Protocol, runtime_checkable

from gateway.domain.listing import KeyPage, ListingPosition
from gateway.domain.storage.new_key_prediction import (
    LOCAL_NEW_KEY_THRESHOLD,
    NEW_KEY_THRESHOLD,
    NewKeyPrediction,
)
from gateway.metadata import keys
from gateway.metadata.bucket_history.changes import BucketChanges
from gateway.metadata.bucket_history.history import BucketHistory
from gateway.metadata.bucket_history.history_limit import (
    are_settings_allowed_when_full,
    history_limit_error,
)
from gateway.metadata.bucket_history.recorder import Recorder
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.entries import (
    BucketEntry,
    ObjectEntry,
)
from gateway.metadata.errors import BucketBusy
from gateway.metadata.identities.accounts import Accounts
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.identities.identities import Identities
from gateway.metadata.identities.key_uses import KeyUseRecorder
from gateway.metadata.identities.ldap import LdapRecords
from gateway.metadata.listing_keys import listing_start_key
from gateway.metadata.objects.commits import Commits
from gateway.metadata.objects.object_changes import ObjectChanges
from gateway.metadata.objects.read_leases import LongReadTracker
from gateway.metadata.objects.renames import Renames
from gateway.metadata.objects.version_deletes import BatchVersionDeleter
from gateway.metadata.objects.version_store import VersionStore
from gateway.metadata.record_authorization import check_bucket_access, check_object_access
from gateway.metadata.records import BucketRecord
from gateway.metadata.sealing import SealingKey
from gateway.metadata.settings.destinations import Destinations
from gateway.metadata.settings.quotas import Quotas
from gateway.metadata.settings.remotes import Remotes
from gateway.metadata.sites.fence import SiteFence
from gateway.metadata.sites.portable import PortableSettings
from gateway.metadata.sites.roles import SiteRoles
from gateway.metadata.transactions.retry import Transactions
from gateway.metadata.unreadable import entry_or_placeholder, record_or_placeholder
from gateway.metadata.watch import PrefixWatcher
from gateway.s3.message import Principal
from placement.metastore.interface import (
    GuardedValue,
    Metastore,
    PageWithGuardKey,
    Range,
    RangeResult,
    prefix_end,
)
from placement.runtime.attempts import ATTEMPTS_MAX
from placement.runtime.clock import Clock, Randomness


class ObjectPageSource:
    """A `PageSource` over a bucket's current objects, with encoded records as values.

    Every page is read together with the bucket's key, so that a recreated bucket is never listed
    under its old id.
    """

    def __init__(self, metadata: Metadata, entry: BucketEntry) -> None:
        self._metadata = metadata
        self._entry = entry
        self._objects = keys.current_objects_prefix(entry.bucket_id)

    async def page(self, prefix: bytes, start: ListingPosition, limit: int) -> KeyPage:
        """Return a page of objects. Raises NoSuchBucket if the bucket was deleted or recreated."""
        first = self._objects + keys.escape(prefix)
        begin = max(first, listing_start_key(self._objects, start))
        end = prefix_end(first)
        if begin >= end:
            return KeyPage([], [], more=False)
        record_keys, values, more = await self._read(begin, end, limit)
        found = [key[10:-2] for key in record_keys]
        if b"\x00" in b"".join(found):
            found = [keys.unescape(key) for key in found]
        return KeyPage(found, values, more)

    async def _read(
        self, begin: bytes, end: bytes, limit: int
    ) -> tuple[list[bytes], list[bytes], bool]:
        entry = self._entry
        sync_metastore = self._metadata.sync_metastore
        if sync_metastore is not None:
            scan = sync_metastore.scan_with_guard_sync(begin, end, limit, entry.key)
            if scan.guard_revision == entry.mod_revision:
                return scan.keys, scan.values, scan.more
        (result,) = await self._metadata.snapshot(entry, (Range(begin, end, limit),))
        return [kv.key for kv in result.kvs], [kv.value for kv in result.kvs], result.more


@runtime_checkable
class SyncMetastore(Protocol):
    """A metadata store that supports synchronous reads, as the embedded store does."""

    def get_with_guard_sync(self, key: bytes, guard: bytes) -> GuardedValue:
        """Read a key and the revision of the key `guard` atomically."""
        ...

    def scan_with_guard_sync(
        self, key: bytes, end: bytes, limit: int, guard: bytes
    ) -> PageWithGuardKey:
        """Read up to `limit` keys in [key, end) and the revision of the key `guard` atomically."""
        ...


class Metadata:
    """The repository of buckets, objects and identities. One per process.

    Call `start` and `close` in the running event loop. Methods raise the errors in
    `gateway.metadata.errors`, `MetastoreUnavailable` and `OutcomeUnknown`. After `OutcomeUnknown`,
    the write's shards must not be deleted.
    """

    def __init__(
        self,
        metastore: Metastore,
        *,
        clock: Clock,
        randomness: Randomness,
        sealing_key: SealingKey,
        transactions: Transactions | None = None,
        buckets: Buckets | None = None,
    ) -> None:
        """Create the repository. Only the self-test overrides `transactions` and `buckets`."""
        self.metastore = metastore
        self.transactions = transactions or Transactions(
            metastore,
            clock=clock,
            randomness=randomness,
            recorder=Recorder(metastore, clock, randomness, self.is_at_history_limit),
        )
        self.buckets = buckets or Buckets(
            metastore, self.transactions, clock=clock, randomness=randomness
        )
        self.create_bucket = self.buckets.create
        credentials = CredentialFactory(clock=clock, randomness=randomness, sealing_key=sealing_key)
        self.credentials = credentials
        self.accounts = Accounts(
            metastore,
            self.transactions,
            clock=clock,
            randomness=randomness,
            credentials=credentials,
        )
        self.cached_identity = self.accounts.cached_identity
        self.identity = self.accounts.identity
        self.identities = Identities(metastore, self.transactions, credentials)
        self.key_uses = KeyUseRecorder(metastore, clock, randomness)
        self.ldap = LdapRecords(self.identities)
        self.destinations = Destinations(metastore, self.transactions, credentials)
        self.remotes = Remotes(metastore, self.transactions, credentials)
        self.quotas = Quotas(metastore, self.transactions, clock=clock, randomness=randomness)
        transactions, buckets = self.transactions, self.buckets
        self.portable = PortableSettings(metastore, credentials)
        self.site_roles = SiteRoles(metastore, credentials, randomness)
        self.site_fence = SiteFence(metastore, transactions, self.portable)
        self.quotas.on_other_change = self.site_fence.on_change
        self.versions = VersionStore(
            metastore, transactions, buckets, self.snapshot, clock=clock, randomness=randomness
        )
        self.commits = Commits(metastore, transactions, buckets, self.quotas, self.versions, clock)
        self.version_deletes = BatchVersionDeleter(
            metastore, transactions, buckets, self.versions, clock
        )
        self.renames = Renames(transactions, self.versions, self.quotas, clock)
        self.bucket_history = BucketHistory(metastore, self.transactions, self.buckets, clock)
        self.bucket_changes = BucketChanges(metastore, self.buckets)
        self.object_changes = ObjectChanges(metastore)
        self.long_reads = LongReadTracker(metastore, clock)
        self._clock = clock
        self.sync_metastore = metastore if isinstance(metastore, SyncMetastore) else None
        self.new_key_prediction = NewKeyPrediction(
            NEW_KEY_THRESHOLD if self.sync_metastore is None else LOCAL_NEW_KEY_THRESHOLD
        )
        self._get_guarded_now = (
            None if self.sync_metastore is None else self.sync_metastore.get_with_guard_sync
        )
        self._watchers = (
            PrefixWatcher(
                metastore,
                (keys.BUCKETS,),
                clock=clock,
                randomness=randomness,
                changed=self.buckets.invalidate,
                lost=self.buckets.clear,
            ),
            PrefixWatcher(
                metastore,
                (keys.ACCOUNTS, keys.ACCESS_KEYS, keys.IDENTITIES),
                clock=clock,
                randomness=randomness,
                changed=lambda _: self.accounts.clear(),
                lost=self.accounts.clear,
            ),
        )

    def is_at_history_limit(self, account_id: str) -> bool:
        return account_id in self.quotas.accounts_at_history_limit

    def start(self) -> None:
        """Start watching buckets, identities, quotas and settings."""
        self.quotas.mirror.start()
        for watcher in self._watchers:
            watcher.start()

    async def close(self) -> None:
        """Stop the watches. The caller remains responsible for closing the metastore."""
        await self.key_uses.close()
        await self.long_reads.close()
        await self.quotas.mirror.close()
        for watcher in self._watchers:
            await watcher.close()

    # Buckets

    async def bucket(self, name: str, principal: Principal) -> BucketEntry:
        """Read a bucket and check the principal's access. Raises NoSuchBucket or NotBucketOwner."""
        return await self.buckets.read(name, principal)

    async def delete_bucket(self, name: str, principal: Principal) -> None:
        """Delete an empty bucket. Raises the errors of `Buckets.delete`."""
        await self.buckets.delete(name, principal, is_counted=self.quotas.active)

    async def change_bucket(
        self, name: str, principal: Principal, change: Callable[[BucketRecord], BucketRecord]
    ) -> BucketEntry:
        """Change a bucket's settings. Raises QuotaExceeded and the errors of `Buckets.change`."""

        def change_within_limit(record: BucketRecord) -> BucketRecord:
            changed = change(record)
            is_limited = record.has_default_history and self.is_at_history_limit(record.owner)
            if is_limited and not are_settings_allowed_when_full(record, changed):
                raise history_limit_error()
            return changed

        return await self.buckets.change(name, principal, change_within_limit)

    # Objects

    def try_lookup_sync(
        self, bucket: str, key: str, principal: Principal
    ) -> tuple[BucketEntry, ObjectEntry | None] | None:
        """Look up a bucket and object synchronously. On None, the caller must use `lookup`."""
        entry = self.buckets.cached.get(bucket)
        if entry is None or self._get_guarded_now is None:
            return None
        record_key = keys.current_object_key(entry.bucket_id, key.encode())
        revision, value, mod_revision = self._get_guarded_now(
            record_key, keys.BUCKETS + bucket.encode()
        )
        if revision != entry.mod_revision:
            return None
        current = None
        if value is not None:
            assert mod_revision is not None
            current = ObjectEntry(
                record_key, record_or_placeholder(record_key, value), mod_revision
            )
        if entry.fast_path_owner != principal.fast_path_account or (
            current is not None and current.record.owner != principal.account_id
        ):
            check_object_access(entry, current, principal)
        return entry, current

    async def lookup(
        self, bucket: str, key: str, principal: Principal
    ) -> tuple[BucketEntry, ObjectEntry | None]:
        """Read a bucket and an object in one linearizable read, and check the principal's access.

        Raises NoSuchBucket, NotBucketOwner or BucketBusy.
        """
        done = self.try_lookup_sync(bucket, key, principal)
        if done is not None:
            return done
        for _ in range(ATTEMPTS_MAX):  # `Attempts` would slow down every GET
            entry = await self.buckets.get_cached_or_read(bucket)
            record_key = entry.object_key(key)
            found_bucket, found = await self.metastore.get_many((entry.key, record_key))
            current = self.buckets.cache_entry(bucket, found_bucket)
            if current.bucket_id == entry.bucket_id:
                existing = entry_or_placeholder(record_key, found)
                check_object_access(current, existing, principal)
                return current, existing
            check_bucket_access(current, principal)
        raise BucketBusy(bucket)

    def cached_bucket_for_new_key(self, bucket: str) -> BucketEntry | None:
        """Return the cached bucket if a write may skip `lookup` and assume that its key is new.

        The write must then commit with `presumed`. Access has not been checked. Return None if the
        key is not predicted to be new, or if versioning or quotas need the existing object.
        """
        if self.quotas.active:
            return None
        entry = self.buckets.cached.get(bucket)
        if (
            entry is None
            or entry.record.versioning
            or not self.new_key_prediction.expects_new_key(entry.bucket_id)
        ):
            return None
        return entry

    async def snapshot(
        self, entry: BucketEntry, requests: Sequence[Range]
    ) -> tuple[RangeResult, ...]:
        """Read several key ranges of a bucket atomically.

        Raises NoSuchBucket if the bucket was deleted or recreated since `entry` was read.
        """
        bucket, *results = await self.metastore.read((Range(entry.key), *requests))
        kv = bucket.kvs[0] if bucket.kvs else None
        self.buckets.require_same_bucket(entry, kv)
        return tuple(results)

    def pages(self, entry: BucketEntry) -> ObjectPageSource:
        """Return the page source for listing a bucket's objects. `entry` must be freshly read."""
        return ObjectPageSource(self, entry)

    def now_ms(self) -> int:
        return self._clock.now_ms()
