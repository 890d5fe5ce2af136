"""Buckets: the cache of their ids, and the transactions that create and delete them."""

from collections.abc import Awaitable, Callable

import msgspec

from gateway.domain import requesters
from gateway.domain.versions import ENABLED
from gateway.metadata import keys
from gateway.metadata.buckets.cors import unpack_cors
from gateway.metadata.buckets.default_history import build_soft_delete_txn, history_of_new_bucket
from gateway.metadata.buckets.lifecycle import unpack_lifecycle
from gateway.metadata.buckets.notifications import unpack_notifications, with_original_event_format
from gateway.metadata.buckets.replication import unpack_replication
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import (
    BucketAlreadyOwned,
    BucketBusy,
    BucketHasHistory,
    BucketNameTaken,
    BucketNotEmpty,
    NoSuchAccount,
    NoSuchBucket,
    TooManyBuckets,
    TooManyDeletedBuckets,
)
from gateway.metadata.history_format.history_keys import head_key
from gateway.metadata.history_format.history_records import HistoryHead
from gateway.metadata.history_format.setting_changes import record_setting_change
from gateway.metadata.identities.policies import load_bucket_policy
from gateway.metadata.limit_records import UsageRecord
from gateway.metadata.record_authorization import check_bucket_access
from gateway.metadata.records import (
    BucketRecord,
    GarbageRecord,
    RecordError,
    UploadRecord,
    decode,
    encode,
)
from gateway.metadata.transactions import blob_groups
from gateway.metadata.transactions.retry import Transactions, UnknownOutcomeGuard
from gateway.s3.message import Principal
from placement.ids import BucketId
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    key_absent_condition,
    key_exists_condition,
    key_unchanged_condition,
    no_puts_since_condition,
    prefix_empty_condition,
    prefix_end,
)
from placement.metastore.pages import iter_keys
from placement.runtime.clock import Clock, Randomness

BUCKETS_CACHED_MAX = 10_000
BUCKETS_OWNED_MAX = 10_000
"""Maximum number of buckets per account. Source: S3 User Guide, "Bucket quotas" (the default
quota).
"""
BUCKET_ID_SIZE_BYTES = 8
_UPLOADS_PER_STEP = 50


def decode_bucket_entry(name: str, found: KeyValue) -> BucketEntry:
    record = decode(BucketRecord, found.value)
    if record.notifications:
        record = with_original_event_format(record, found.value[1:], name)
    policy = None
    if record.policy:
        policy = load_bucket_policy(record.policy, name, record.policy_principals)
    return BucketEntry(
        name,
        record,
        found.mod_revision,
        BucketId(record.bucket_id),
        record.owner if policy is None else "",
        policy,
        unpack_cors(record.cors, name),
        unpack_lifecycle(record.lifecycle, name),
        unpack_notifications(record.notifications, name),
        unpack_replication(record.replication, name),
    )


def bucket_record_writes(name: str, record: BucketRecord) -> tuple[Put, Put]:
    """Return the writes that store a changed bucket record."""
    # The owner index only serves ListBuckets, which needs no settings.
    listed = msgspec.structs.replace(
        record,
        policy=b"",
        policy_principals=(),
        cors=b"",
        lifecycle=b"",
        website=b"",
        notifications=b"",
        history=None,
    )
    return (
        Put(keys.bucket(name), encode(record)),
        Put(keys.owned_bucket_key(record.owner, name), encode(listed)),
    )


class OwnedBucket(msgspec.Struct, frozen=True):
    """One bucket in a ListBuckets response."""

    name: str
    created_ms: int
    region: str


class OwnedBuckets(msgspec.Struct, frozen=True):
    """A page of ListBuckets results. `more` is true if further buckets follow."""

    buckets: tuple[OwnedBucket, ...]
    more: bool


class Buckets:
    """Reads, creates, updates and deletes buckets.

    The cache is used only to guess a bucket's id. Whoever uses a cached entry also checks the
    bucket's record, in the same read or transaction as the data that it wants, so a stale entry
    costs only a second read. Missing and deleted buckets are never cached.
    """

    def __init__(
        self,
        metastore: Metastore,
        transactions: Transactions,
        *,
        clock: Clock,
        randomness: Randomness,
    ) -> None:
        self._metastore = metastore
        self._transactions = transactions
        self._clock = clock
        self._randomness = randomness
        self.cached: dict[str, BucketEntry] = {}

    def invalidate(self, key: bytes) -> None:
        """Drop the cache entry for a bucket whose metadata key has changed."""
        self.cached.pop(key[len(keys.BUCKETS) :].decode(), None)

    def clear(self) -> None:
        """Empty the cache, because the watch may have missed changes."""
        self.cached.clear()

    def cache_entry(self, name: str, found: KeyValue | None) -> BucketEntry:
        """Cache the result of reading a bucket's key and return the entry.

        Raises NoSuchBucket if `found` is None.
        """
        if found is None:
            self.cached.pop(name, None)
            raise NoSuchBucket(name)
        entry = self.cached.get(name)
        if entry is not None and entry.mod_revision == found.mod_revision:
            return entry
        entry = decode_bucket_entry(name, found)
        if keys.is_deleted_bucket(name):
            return entry
        if len(self.cached) >= BUCKETS_CACHED_MAX:
            del self.cached[next(iter(self.cached))]
        self.cached[name] = entry
        return entry

    async def read(self, name: str, principal: Principal) -> BucketEntry:
        """Read a bucket's current state and check the principal's access to it.

        Raises NoSuchBucket or NotBucketOwner.
        """
        entry = await self.read_unchecked(name)
        check_bucket_access(entry, principal)
        return entry

    async def read_unchecked(self, name: str) -> BucketEntry:
        """Read a bucket's current state without checking access. Raises NoSuchBucket."""
        if keys.is_deleted_bucket(name):  # a document can name a bucket too, as a log target does
            raise NoSuchBucket(name)
        (found,) = await self._metastore.get_many([keys.bucket(name)])
        return self.cache_entry(name, found)

    def require_same_bucket(self, entry: BucketEntry, found: KeyValue | None) -> BucketEntry:
        """Return the bucket decoded from `found`, a fresh read of the bucket in `entry`.

        Raises NoSuchBucket if the bucket was deleted or recreated since `entry` was read.
        """
        current = self.cache_entry(entry.name, found)
        if current.bucket_id != entry.bucket_id:
            raise NoSuchBucket(entry.name)
        return current

    async def get_cached_or_read(self, name: str) -> BucketEntry:
        """Return the cached bucket, which may be stale, or else read it. Raises NoSuchBucket."""
        return self.cached.get(name) or await self.read_unchecked(name)

    async def create(
        self,
        name: str,
        principal: Principal,
        region: str,
        *,
        ownership: str = "",
        acl: tuple[tuple[str, str], ...] | None = None,
        public_access_block: tuple[bool, bool, bool, bool] | None = None,
        object_lock: bool = False,
        tags: tuple[tuple[str, str], ...] = (),
    ) -> BucketEntry:
        """Create a bucket whose name has been validated. Object lock also enables versioning.

        Raises BucketAlreadyOwned, BucketNameTaken, TooManyBuckets, TooManyDeletedBuckets,
        BucketBusy, or NoSuchAccount if the account was deleted concurrently.
        """
        key = keys.bucket(name)
        account_key = keys.account(principal.account_id)
        owned = keys.owned_buckets_prefix(principal.account_id)
        hidden = keys.deleted_buckets_prefix(principal.account_id)
        present, counted, deleted, settings = await self._metastore.read(
            [
                Range(key),
                Range(owned, prefix_end(owned), count_only=True),
                Range(hidden, prefix_end(hidden), count_only=True),
                Range(keys.STORE_SETTINGS),
            ]
        )
        if present.kvs:
            raise self._conflict_error(name, present.kvs[0], principal)
        if counted.count >= BUCKETS_OWNED_MAX:
            raise TooManyBuckets(f"an account can own at most {BUCKETS_OWNED_MAX} buckets")
        if counted.count + deleted.count >= BUCKETS_OWNED_MAX:
            raise TooManyDeletedBuckets(
                f"an account can own at most {BUCKETS_OWNED_MAX} buckets, including the"
                f" {deleted.count} deleted ones that are still kept. Wait for those to expire, or"
                " ask an administrator to run `ostraka admin bucket discard`"
            )
        record = BucketRecord(
            bucket_id=self._randomness.token(BUCKET_ID_SIZE_BYTES),
            owner=principal.account_id,
            region=region,
            created_ms=self._clock.now_ms(),
            ownership=ownership,
            acl=acl,
            public_access_block=public_access_block,
            object_lock=object_lock,
            versioning=ENABLED if object_lock else "",
            tags=tags,
            history=history_of_new_bucket(settings, self._clock.now_ns() // 1000),
        )
        puts: tuple[Put, ...] = bucket_record_writes(name, record)
        if record.history is not None:
            puts += (Put(head_key(record.bucket_id), encode(HistoryHead(bucket=name))),)
        with UnknownOutcomeGuard() as guard:
            # An attempt fails if it exceeds the time limit for commits (see `write_windows`), or if
            # another request creates and deletes a bucket of the same name.
            attempts = self._transactions.attempts(BucketBusy(name))
            while await attempts.next():
                once = await blob_groups.build_replay_guard_compares(
                    self._metastore, keys.tombstone_key(record.bucket_id)
                )
                txn = Txn(
                    (key_absent_condition(key), key_exists_condition(account_key), *once), puts
                )
                guard.is_unknown = not (await self._transactions.run(txn)).certain
                found, account = await self._metastore.get_many([key, account_key])
                if found is not None:
                    entry = self.cache_entry(name, found)
                    # The id shows whether this request or a competing one created the bucket. This
                    # also resolves an unknown outcome.
                    if entry.record.bucket_id == record.bucket_id:
                        return entry
                    raise self._conflict_error(name, found, principal)
                if account is None:
                    raise NoSuchAccount(f"account {principal.account_id} no longer exists")
                if guard.is_unknown:
                    raise BucketBusy(name)

    def _conflict_error(
        self, name: str, found: KeyValue, principal: Principal
    ) -> BucketAlreadyOwned | BucketNameTaken:
        entry = self.cache_entry(name, found)
        if entry.record.owner == principal.account_id:
            return BucketAlreadyOwned(name, entry.record.region)
        return BucketNameTaken(name)

    async def delete(self, name: str, principal: Principal, *, is_counted: bool = False) -> None:
        """Delete an empty bucket and abort its multipart uploads, as S3 does.

        Set `is_counted` if quotas are in use, so that every process that wrote to the bucket learns
        that its usage is gone. A bucket with the default history is kept under a hidden name.
        Raises NoSuchBucket, NotBucketOwner, BucketHasHistory, BucketIsRewinding, BucketNotEmpty
        or BucketBusy.
        """

        async def read() -> BucketEntry:
            entry = await self.read(name, principal)
            if entry.record.history is not None and not entry.record.has_default_history:
                raise BucketHasHistory(name)
            return entry

        await self._delete(name, read, principal.requester, is_counted=is_counted)

    async def delete_unchecked(self, name: str, requester: str) -> None:
        """Delete an empty bucket without checking access. Any history of it is kept."""
        await self._delete(name, lambda: self.read_unchecked(name), requester, is_counted=False)

    async def _delete(
        self,
        name: str,
        read: Callable[[], Awaitable[BucketEntry]],
        requester: str,
        *,
        is_counted: bool,
    ) -> None:
        attempts = self._transactions.attempts(BucketBusy(name))
        while await attempts.next():
            entry = await read()
            objects = keys.current_objects_prefix(entry.bucket_id)
            markers = keys.delete_marker_key(
                objects
            )  # a key with versions always has a current one
            uploads = keys.bucket_uploads_prefix(entry.bucket_id)
            # A range compare would load all of a non-empty bucket, so first read with limit 1.
            inside, marked, pending = await self._metastore.read(
                [
                    Range(objects, prefix_end(objects), limit=1, keys_only=True),
                    Range(markers, prefix_end(markers), limit=1, keys_only=True),
                    Range(uploads, prefix_end(uploads), limit=_UPLOADS_PER_STEP),
                ]
            )
            if inside.kvs or marked.kvs:
                raise BucketNotEmpty(name, versioned=bool(entry.record.versioning))
            compares = [
                entry.unchanged,
                prefix_empty_condition(objects),
                prefix_empty_condition(markers),
            ]
            operations: list[Operation] = []
            for upload in pending.kvs:
                compares.append(key_unchanged_condition(upload.key, upload.mod_revision))
                operations.extend(self._abort_upload_writes(upload))
            if not pending.more:
                # Require that no upload was created or changed since the read.
                compares.append(no_puts_since_condition(uploads, pending.revision))
                operations += (
                    DeleteRange(entry.key),
                    DeleteRange(keys.owned_bucket_key(entry.record.owner, name)),
                    blob_groups.tombstone_write(entry.bucket_id, self._clock.now_ms()),
                )
                if entry.record.history is not None:
                    hiding = await build_soft_delete_txn(
                        self._metastore, entry, requester, self._clock.now_ns() // 1000
                    )
                    compares += hiding.compares
                    operations += hiding.success
                else:
                    operations += (
                        DeleteRange(keys.bucket_quota_key(entry.bucket_id)),
                        DeleteRange(keys.ENDED_REENCODINGS + entry.bucket_id),
                        DeleteRange(keys.rate_limit_key("bucket", entry.bucket_id.hex())),
                    )
                if is_counted:
                    # The keeper may never have counted this bucket. It deletes this record, and
                    # other processes see that deletion.
                    usage = UsageRecord(
                        bucket=name,
                        owner=entry.record.owner,
                        revision=0,
                        counted_ms=self._clock.now_ms(),
                    )
                    operations.append(Put(keys.usage(entry.bucket_id), encode(usage)))
            applied = await self._transactions.run(Txn(tuple(compares), tuple(operations)))
            if applied.succeeded and not pending.more:
                self.cached.pop(name, None)
                return
            if not applied.certain and await self._is_deleted(entry):
                return
            if applied.succeeded:
                attempts.restart()  # more uploads are left to abort

    async def change(
        self, name: str, principal: Principal, change: Callable[[BucketRecord], BucketRecord]
    ) -> BucketEntry:
        """Apply `change` to the bucket's record and return the updated bucket.

        After a lost race, `change` is applied again to the new record. Raises NoSuchBucket,
        NotBucketOwner, BucketBusy or OutcomeUnknown.
        """
        return await self._change_bucket_record(
            name, lambda: self.read(name, principal), change, principal.requester
        )

    async def change_unchecked(
        self, name: str, change: Callable[[BucketRecord], BucketRecord]
    ) -> BucketEntry:
        """Apply `change` to a bucket's record for the operator, without checking access."""
        return await self._change_bucket_record(
            name, lambda: self.read_unchecked(name), change, requesters.ADMIN
        )

    async def _change_bucket_record(
        self,
        name: str,
        read: Callable[[], Awaitable[BucketEntry]],
        change: Callable[[BucketRecord], BucketRecord],
        requester: str,
    ) -> BucketEntry:
        attempts = self._transactions.attempts(BucketBusy(name))
        with self._transactions.key_locks.for_key(keys.bucket(name)) as lock:
            while await attempts.next():
                if attempts.number:
                    await lock.wait()
                entry = await read()
                record = msgspec.structs.replace(
                    change(entry.record), settings_revision=entry.record.settings_revision + 1
                )
                assert record.bucket_id == entry.record.bucket_id
                now_us = self._clock.now_ns() // 1000
                record, recorded = record_setting_change(entry.record, record, requester, now_us)
                puts = (*bucket_record_writes(name, record), *recorded)
                applied = await self._transactions.run(Txn((entry.unchanged,), puts))
                # Reading again fills the cache and resolves an unknown outcome: an equal record counts
                # as success, whoever wrote it. Access is not checked again, because the change may have
                # revoked it.
                (found,) = await self._metastore.get_many([entry.key])
                current = self.cache_entry(name, found)
                if applied.succeeded or (not applied.certain and current.record == record):
                    return current

    def _abort_upload_writes(self, upload: KeyValue) -> tuple[Operation, ...]:
        record = decode(UploadRecord, upload.value)
        if record.state == "done":  # the completed object now owns the group
            return (DeleteRange(upload.key),)
        garbage = GarbageRecord(
            commit_id=b"",
            queued_ms=self._clock.now_ms(),
            group=record.upload_id,
            owner_key=upload.key,
            manifest=record.manifest,
        )
        return (
            DeleteRange(upload.key),
            Put(keys.garbage(record.upload_id), encode(garbage)),
        )

    async def _is_deleted(self, entry: BucketEntry) -> bool:
        (found,) = await self._metastore.get_many([entry.key])
        return found is None or decode(BucketRecord, found.value).bucket_id != entry.bucket_id

    async def list_owned(
        self, account_id: str, *, prefix: str, after: str, region: str | None, limit: int
    ) -> OwnedBuckets:
        """Return a page of an account's buckets in name order, starting after `after`.

        If `region` is given, only buckets in that region are returned. `limit` is 1 to 10,000.
        """
        index = keys.owned_buckets_prefix(account_id)
        start = index + max(prefix.encode(), after.encode() + b"\x00" if after else b"")
        end = prefix_end(index + prefix.encode())
        if start >= end:
            return OwnedBuckets((), more=False)
        buckets: list[OwnedBucket] = []
        async for found in iter_keys(self._metastore, Range(start, end, min(limit + 1, 1000))):
            bucket = _owned_bucket(found.key[len(index) :].decode(), found.value)
            if region is not None and bucket.region != region:
                continue
            if len(buckets) == limit:
                return OwnedBuckets(tuple(buckets), more=True)
            buckets.append(bucket)
        return OwnedBuckets(tuple(buckets), more=False)


def _owned_bucket(name: str, value: bytes) -> OwnedBucket:
    """Decode an entry of an account's bucket index. A damaged entry yields only the name."""
    try:
        record = decode(BucketRecord, value)
    except RecordError:
        return OwnedBucket(name, 0, "")
    return OwnedBucket(name, record.created_ms, record.region)
