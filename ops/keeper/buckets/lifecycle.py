"""Applies lifecycle rules: expires versions, aborts uploads and changes storage classes.

Every action compares the evaluated record and the bucket, so it has no effect if the object or the
rules have changed since. Expirations are committed in batches, in which each succeeds or fails on
its own. Locked versions never expire, but may be transitioned. A transition changes only the storage
class and where the bytes are stored.

If a rule expires all versions of a key, the current version is deleted last, so an older version
never becomes current. Each of the other deletes also compares the current version.

A pass reads only the records under the rules' prefixes. It runs page by page and saves its position,
so that it resumes after an outage or on another keeper and always reaches the last buckets. A record
that cannot be read, expired or transitioned is counted, and evaluated again in the next pass.
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from gateway.domain import requesters
from gateway.domain.lifecycle import (
    LifecycleRules,
    are_all_versions_expired,
    current_expiry,
    is_lone_marker_expired,
    is_noncurrent_expired,
    upload_expiry,
)
from gateway.domain.notifications import SERVICE_PRINCIPAL, EventCause
from gateway.domain.object_lock import ObjectLock, is_locked
from gateway.domain.storage_classes import StorageClassHasNoScheme
from gateway.domain.transitions import (
    current_transition_target,
    has_transitions,
    noncurrent_transition_target,
)
from gateway.metadata import keys
from gateway.metadata.buckets.replication import is_unreplicated
from gateway.metadata.entries import BucketEntry, ObjectEntry, decode_object_entry
from gateway.metadata.errors import GarbageBacklogged, MetadataError, NoSuchBucket
from gateway.metadata.multipart import upload_commits, uploads
from gateway.metadata.objects import event_queue, version_txns, versions
from gateway.metadata.objects.event_queue import queue_event
from gateway.metadata.records import BucketRecord, ObjectRecord, Record, RecordError, decode, encode
from gateway.metadata.store import Metadata
from gateway.metadata.transactions.garbage_backlog import count_garbage_entries
from gateway.objects.errors import ObjectsError
from ops.config.environment import LIFECYCLE_DAY_SECONDS
from ops.config.intervals import seconds_from_environment
from ops.keeper.batches import BATCH_TXNS, chunks, commit_batch, plan_batches
from ops.keeper.buckets.lifecycle_ranges import next_range
from ops.keeper.job_status import LifecycleStatus
from ops.keeper.repair.scheme_change import ObjectReencoder
from ops.keeper.tolerant_reads import try_decode
from placement.errors import MetastoreUnavailable, OutcomeUnknown
from placement.metastore.interface import (
    OPERATIONS_MAX,
    DeleteRange,
    KeyValue,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import has_keys, iter_pages
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all

PAGE_RECORDS = 1000
PAGE_BUCKETS = 200
DAY_SECONDS = 24 * 60 * 60
EXPIRATION_EVENT_CAUSE = EventCause(
    "LifecycleExpiration", SERVICE_PRINCIPAL, SERVICE_PRINCIPAL, requester=requesters.LIFECYCLE
)
TRANSITION = EventCause(event_queue.TRANSITION_EVENT, SERVICE_PRINCIPAL, SERVICE_PRINCIPAL)
CHECKPOINT_INTERVAL_SECONDS = 10.0
"""How often a pass saves its position, which bounds the work that is repeated after an outage."""
_PASS_INTERVAL_SECONDS_MAX = 3600.0

log = logging.getLogger("ostraka.keeper.lifecycle")


def lifecycle_day_seconds() -> float:
    """Return the length of a lifecycle day, which tests shorten through the environment."""
    return seconds_from_environment(LIFECYCLE_DAY_SECONDS, DAY_SECONDS, 0.1, DAY_SECONDS)


class LifecyclePosition(Record, frozen=True, kw_only=True):
    """The saved position of a lifecycle pass: it resumes in `bucket` at the key `start`."""

    bucket: str
    start: bytes


class _NoncurrentVersion(NamedTuple):
    """A noncurrent version with the inputs for `is_noncurrent_expired`."""

    found: ObjectEntry
    succeeded_ms: int
    newer: int


class _Page(NamedTuple):
    """A page of records, with the bucket and its lifecycle rules at the same revision."""

    entry: BucketEntry
    rules: LifecycleRules
    kvs: tuple[KeyValue, ...]


class Lifecycle:
    """The background job that applies lifecycle rules, one page per call."""

    def __init__(self, metadata: Metadata, clock: Clock, scheme_change: ObjectReencoder) -> None:
        self._metadata = metadata
        self._clock = clock
        self._scheme_change = scheme_change
        self._day_ms = int(lifecycle_day_seconds() * 1000)
        self._steps: AsyncIterator[None] | None = None
        self._resume_key = b""
        """The key at which an interrupted pass resumes. Cleared once the pass reaches it."""
        self._has_checkpoint, self._checkpoint_at = False, 0.0
        self.every_seconds = min(_PASS_INTERVAL_SECONDS_MAX, self._day_ms / 1000 / 5)
        self.progress = LifecycleStatus()

    async def work(self) -> bool:
        """Apply the rules to one page of records, and return whether more pages remain."""
        steps, self._steps = self._steps or self._run_lifecycle_pass(), None
        async for _ in steps:
            self._steps = steps
            return True
        self.progress.passes += 1
        return False

    async def _run_lifecycle_pass(self) -> AsyncIterator[None]:
        buckets = Range(await self._load_checkpoint(), prefix_end(keys.BUCKETS), PAGE_BUCKETS)
        async for page in iter_pages(self._metadata.metastore, buckets):
            for kv in page.kvs:
                if kv.key.startswith(keys.DELETED_BUCKETS):
                    continue
                try:
                    if not decode(BucketRecord, kv.value).lifecycle:
                        continue
                    async for _ in self._apply_bucket_rules(kv.key[len(keys.BUCKETS) :].decode()):
                        yield
                except NoSuchBucket:
                    continue  # it was deleted during the pass
                except (MetadataError, RecordError) as error:
                    log.warning("%s: %s", kv.key, error)
                except MetastoreUnavailable:
                    raise
                except Exception:
                    # A bug. Skip the bucket, or every pass would resume here and fail again.
                    log.exception("applying the lifecycle rules of %s failed", kv.key)
            if page.more:
                yield
        if self._has_checkpoint:
            await self._metadata.metastore.txn(Txn((), (DeleteRange(keys.LIFECYCLE),)))

    async def _load_checkpoint(self) -> bytes:
        """Load the saved position, and return the key of the bucket at which the pass starts."""
        self._resume_key, self._checkpoint_at = b"", self._clock.monotonic()
        (checkpoint,) = await self._metadata.metastore.get_many([keys.LIFECYCLE])
        self._has_checkpoint = checkpoint is not None
        message = "the lifecycle position cannot be read, starting at the first bucket: %s"
        position = try_decode(LifecyclePosition, checkpoint, partial(log.warning, message))
        if position is None:
            return keys.BUCKETS
        self._resume_key = position.start
        return keys.bucket(position.bucket)

    async def _save_checkpoint(self, bucket: str, start: bytes) -> None:
        now = self._clock.monotonic()
        if now - self._checkpoint_at < CHECKPOINT_INTERVAL_SECONDS:
            return
        position = LifecyclePosition(bucket=bucket, start=start)
        self._has_checkpoint = True
        await self._metadata.metastore.txn(Txn((), (Put(keys.LIFECYCLE, encode(position)),)))
        self._checkpoint_at = now

    def _first_key_to_process(self, family: bytes) -> bytes | None:
        """Return the key at which to start under the prefix `family`, or None if it is done."""
        begun = self._resume_key
        if begun[2:10] != family[2:10]:  # the saved position is in another bucket
            return family
        if not begun.startswith(family):
            return None
        self._resume_key = b""
        return begun

    async def _apply_bucket_rules(self, name: str) -> AsyncIterator[None]:
        entry = await self._metadata.buckets.read_unchecked(name)
        objects = keys.current_objects_prefix(entry.bucket_id)
        async for page in self._scan_record_pages(entry, objects):
            staying = await self._expire_current(page)
            yield
            if has_transitions(page.rules):
                async for _ in self._transition_current(page, staying):
                    yield
        if entry.record.versioning:
            async for _ in self._apply_noncurrent(entry, keys.noncurrent_versions_prefix(objects)):
                yield
            async for page in self._scan_record_pages(entry, keys.delete_marker_key(objects)):
                await self._expire_markers(page)
                yield
        async for page in self._scan_record_pages(
            entry, keys.bucket_uploads_prefix(entry.bucket_id)
        ):
            await self._abort_uploads(page)
            yield

    async def _scan_record_pages(self, entry: BucketEntry, family: bytes) -> AsyncIterator[_Page]:
        """Yield pages of the records under the key prefix `family` that the rules can affect."""
        start = self._first_key_to_process(family)
        if start is None:
            return
        position = start
        while wanted := next_range(entry.lifecycle, family, start):
            start, end = wanted
            await self._save_checkpoint(entry.name, position)
            bucket, found = await self._metadata.metastore.read(
                (Range(entry.key), Range(start, end, limit=PAGE_RECORDS))
            )
            entry = self._metadata.buckets.require_same_bucket(
                entry, bucket.kvs[0] if bucket.kvs else None
            )
            if entry.lifecycle and found.kvs:
                yield _Page(entry, entry.lifecycle, tuple(found.kvs))
            if not found.more:
                position = start = end
                continue
            last = found.kvs[-1].key
            position = start = last + b"\x00"
            # a version's expiry depends on the newer versions of its key
            if last.startswith(keys.VERSIONS):
                position = keys.noncurrent_versions_prefix(keys.current_key_of_version(last))

    def _try_decode_object(self, kv: KeyValue) -> ObjectEntry | None:
        """Decode an object record. If it is damaged, log and count that, and return None."""
        try:
            return decode_object_entry(kv.key, kv)
        except RecordError as error:
            self._count_unreadable(kv, error)
            return None

    def _count_unreadable(self, kv: KeyValue, error: RecordError) -> None:
        self.progress.unreadable += 1
        log.error("%r: %s", kv.key, error)

    async def _expire_current(self, page: _Page) -> list[ObjectEntry]:
        """Expire the current objects that are due, and return those that are not due."""
        staying: list[ObjectEntry] = []
        expired: list[ObjectEntry] = []
        deleted: list[ObjectEntry] = []
        for kv in page.kvs:
            version = self._try_decode_object(kv)
            if version is None:
                continue
            record = version.record
            if is_unreplicated(page.entry, record):
                continue
            if page.entry.record.versioning and self._are_all_versions_expired(page, version):
                (staying if self._is_locked(record) else deleted).append(version)
                continue
            due = current_expiry(
                page.rules,
                version.key,
                tags=record.tags,
                size_bytes=record.size_bytes,
                modified_ms=self._clock.latest_date_ms(record.modified_ms),
                day_ms=self._day_ms,
            )
            if due is None or due.at_ms > self._clock.confirmed_ms():
                staying.append(version)
            else:
                expired.append(version)
        build = self._add_marker_txn if page.entry.record.versioning else self._delete_object_txn
        self.progress.expired += await self._expire(page.entry, expired, build)
        self.progress.expired += await self._expire(
            page.entry, deleted, self._delete_last_version_txn
        )
        return staying

    def _are_all_versions_expired(self, page: _Page, current: ObjectEntry) -> bool:
        record = current.record
        return are_all_versions_expired(
            page.rules,
            current.key,
            is_marker=record.delete_marker,
            tags=record.tags,
            size_bytes=record.size_bytes,
            modified_ms=self._clock.latest_date_ms(record.modified_ms),
            now_ms=self._clock.confirmed_ms(),
            day_ms=self._day_ms,
        )

    def _is_locked(self, record: ObjectRecord) -> bool:
        lock = ObjectLock(record.retention, record.legal_hold)
        return is_locked(lock, now_ms=self._clock.confirmed_ms(), bypass=False)

    async def _delete_object_txn(self, entry: BucketEntry, version: ObjectEntry) -> Txn:
        return version_txns.delete_txn(
            entry, (version,), EXPIRATION_EVENT_CAUSE, self._clock.now_ms()
        )

    async def _transition_current(
        self, page: _Page, staying: list[ObjectEntry]
    ) -> AsyncIterator[None]:
        for version in staying:
            record = version.record
            target = current_transition_target(
                page.rules,
                version.key,
                tags=record.tags,
                size_bytes=record.size_bytes,
                modified_ms=self._clock.latest_date_ms(record.modified_ms),
                storage_class=record.storage_class,
                now_ms=self._clock.confirmed_ms(),
                day_ms=self._day_ms,
            )
            if target is not None:
                self.progress.transitioned += await self._transition(page.entry, version, target)
                yield

    async def _transition_noncurrent(
        self, page: _Page, staying: list[_NoncurrentVersion]
    ) -> AsyncIterator[None]:
        for version, succeeded_ms, newer in staying:
            record = version.record
            target = noncurrent_transition_target(
                page.rules,
                version.key,
                tags=record.tags,
                size_bytes=record.size_bytes,
                succeeded_ms=self._clock.latest_date_ms(succeeded_ms),
                newer=newer,
                storage_class=record.storage_class,
                now_ms=self._clock.confirmed_ms(),
                day_ms=self._day_ms,
            )
            if target is not None:
                moved = await self._transition(page.entry, version, target)
                self.progress.transitioned_noncurrent += moved
                yield

    async def _transition(self, entry: BucketEntry, version: ObjectEntry, target: str) -> bool:
        """Transition an object to the storage class `target`, and return whether that succeeded."""
        record = version.record
        try:
            wanted = self._scheme_change.with_storage_class(record, target, entry.record.scheme)
            fits = self._scheme_change.has_enough_drives_for(self._scheme_change.scheme_of(wanted))
            events = queue_event(
                entry, TRANSITION, version.record_key, wanted, self._clock.now_ms()
            )
            moved = fits and await self._scheme_change.replace_record(
                version, wanted, (entry.unchanged,), events
            )
        except StorageClassHasNoScheme:
            moved = False  # the class has lost its scheme since the rule was created
        except (ObjectsError, OutcomeUnknown) as error:
            log.warning("%r was not transitioned to %s: %s", version.record_key, target, error)
            moved = False
        if moved:
            self.progress.transitioned_bytes += record.size_bytes
        else:
            self.progress.skipped += 1
        return moved

    async def _add_marker_txn(self, entry: BucketEntry, version: ObjectEntry) -> Txn | None:
        """Build the transaction that adds a delete marker. Return None if the object has changed."""
        store = self._metadata.versions
        _, state, _ = await store.read_key_state(entry, version.record_key)
        if state.object_revision != version.mod_revision:
            self.progress.skipped += 1
            return None
        marker = store.as_newest_version(entry, state, store.new_delete_marker(entry))
        change = version_txns.add_version(
            entry, state, marker, EXPIRATION_EVENT_CAUSE, self._clock.now_ms()
        )
        return Txn(
            (entry.unchanged_condition_for(EXPIRATION_EVENT_CAUSE), *change.compares),
            change.operations,
        )

    async def _apply_noncurrent(self, entry: BucketEntry, family: bytes) -> AsyncIterator[None]:
        """Expire and transition noncurrent versions. Those of a key are listed newest first."""
        key, succeeded_ms, newer = b"", 0, 0
        async for page in self._scan_record_pages(entry, family):
            staying: list[_NoncurrentVersion] = []
            expired: list[ObjectEntry] = []
            currents = await self._read_current_versions(page)
            ending = {
                object_key: current
                for object_key, current in currents.items()
                if not is_unreplicated(page.entry, current.record)
                and self._are_all_versions_expired(page, current)
            }
            for kv in page.kvs:
                version = self._try_decode_object(kv)
                object_key = keys.current_key_of_version(kv.key)
                if object_key != key:
                    key, succeeded_ms, newer = object_key, self._clock.now_ms(), 0
                    if key in currents:
                        succeeded_ms = _became_current_ms(currents[key].record)
                if version is None:
                    newer += 1  # keep `succeeded_ms`, which is an upper bound for the next version
                    continue
                waits = is_unreplicated(page.entry, version.record)
                is_due = key in ending or self._is_expired(page.rules, version, succeeded_ms, newer)
                if is_due and not waits and not self._is_locked(version.record):
                    expired.append(version)
                elif not waits and not version.record.delete_marker:
                    staying.append(_NoncurrentVersion(version, succeeded_ms, newer))
                succeeded_ms, newer = _became_current_ms(version.record), newer + 1
            self.progress.noncurrent += await self._expire(
                page.entry, expired, partial(self._delete_version_txn, ending)
            )
            yield
            if has_transitions(page.rules):
                async for _ in self._transition_noncurrent(page, staying):
                    yield

    async def _delete_version_txn(
        self, ending: Mapping[bytes, ObjectEntry], entry: BucketEntry, version: ObjectEntry
    ) -> Txn:
        """Build the transaction that deletes a noncurrent version.

        `ending` has the current version of each key whose versions all expire.
        """
        current = ending.get(keys.current_key_of_version(version.record_key))
        txn = version_txns.delete_txn(
            entry, (version,), EXPIRATION_EVENT_CAUSE, self._clock.now_ms()
        )
        if current is None:
            return txn
        unchanged = key_unchanged_condition(current.record_key, current.mod_revision)
        return Txn((*txn.compares, unchanged), txn.success)

    def _is_expired(
        self, rules: LifecycleRules, version: ObjectEntry, succeeded_ms: int, newer: int
    ) -> bool:
        record, now_ms = version.record, self._clock.confirmed_ms()
        return is_noncurrent_expired(
            rules,
            version.key,
            tags=record.tags,
            size_bytes=record.size_bytes,
            succeeded_ms=self._clock.latest_date_ms(succeeded_ms),
            newer=newer,
            now_ms=now_ms,
            day_ms=self._day_ms,
        )

    async def _read_current_versions(self, page: _Page) -> dict[bytes, ObjectEntry]:
        """Return the current version of each key in a page of noncurrent versions."""
        object_keys = dict.fromkeys(keys.current_key_of_version(kv.key) for kv in page.kvs)
        currents: dict[bytes, ObjectEntry] = {}
        for some in chunks(list(object_keys), OPERATIONS_MAX // 2):
            for kv in await self._metadata.metastore.get_many(
                [*some, *map(keys.delete_marker_key, some)]
            ):
                if kv is not None and (current := self._try_decode_object(kv)) is not None:
                    currents[keys.current_key_of_version(kv.key)] = current
        return currents

    async def _expire_markers(self, page: _Page) -> None:
        expired: list[ObjectEntry] = []
        for kv in page.kvs:
            version = self._try_decode_object(kv)
            if version is None or is_unreplicated(page.entry, version.record):
                continue
            modified_ms = self._clock.latest_date_ms(version.record.modified_ms)
            now_ms = self._clock.confirmed_ms()
            if self._are_all_versions_expired(page, version) or is_lone_marker_expired(
                page.rules, version.key, modified_ms=modified_ms, now_ms=now_ms, day_ms=self._day_ms
            ):
                expired.append(version)
        self.progress.markers += await self._expire(
            page.entry, expired, self._delete_last_version_txn
        )

    async def _delete_last_version_txn(
        self, entry: BucketEntry, current: ObjectEntry
    ) -> Txn | None:
        """Build the transaction that deletes a current object or marker permanently.

        Return None if its key has other versions.
        """
        object_key = keys.current_key_of_version(current.record_key)
        if await has_keys(self._metadata.metastore, keys.noncurrent_versions_prefix(object_key)):
            return None
        # Compare the version's revision, not its id, which a new object in a suspended bucket would
        # share.
        if current.record.delete_marker:
            slot = versions.KeyState(object_key, 0, current.mod_revision, current)
        else:  # the object may be queued for re-encoding
            slot = versions.KeyState(
                object_key, current.mod_revision, 0, current, reduced_width=True
            )
        return version_txns.delete_current_txn(
            entry, slot, None, EXPIRATION_EVENT_CAUSE, self._clock.now_ms()
        )

    async def _abort_uploads(self, page: _Page) -> None:
        for kv in page.kvs:
            try:
                upload = uploads.decode_upload_entry(kv)
            except RecordError as error:
                self._count_unreadable(kv, error)
                continue
            assert upload is not None
            record, now_ms = upload.record, self._clock.now_ms()
            key = keys.s3_key_of_record_key(keys.object_key_of_upload(kv.key)).decode()
            begun_ms = self._clock.latest_date_ms(record.created_ms)
            due = upload_expiry(page.rules, key, begun_ms=begun_ms, day_ms=self._day_ms)
            if (
                due is not None
                and due.at_ms <= self._clock.confirmed_ms()
                and record.state == "open"
            ):
                try:
                    self.progress.uploads += await upload_commits.abort(
                        self._metadata, page.entry, upload, now_ms=now_ms
                    )
                except (MetadataError, OutcomeUnknown):
                    self.progress.skipped += 1

    async def _expire(
        self,
        entry: BucketEntry,
        expired: Sequence[ObjectEntry],
        build: Callable[[BucketEntry, ObjectEntry], Awaitable[Txn | None]],
    ) -> int:
        """Commit the transaction that `build` returns for each version. Count the successes."""
        done = 0
        for some in chunks(expired, BATCH_TXNS):
            built = await gather_all(build(entry, version) for version in some)
            txns = [txn for txn in built if txn is not None]
            if entry.history_settings is None:
                batches = [[txns[at] for at in positions] for positions in plan_batches(txns)]
                succeeded = sum([await self._commit(batch) for batch in batches])
            else:  # only `Transactions.run` records changes
                succeeded = sum(await gather_all(map(self._commit_unbatched, txns)))
            self.progress.skipped += len(txns) - succeeded
            done += succeeded
        return done

    async def _commit(self, batch: Sequence[Txn]) -> int:
        """Commit a batch within the limits of the garbage backlog. Count the successes."""
        backlog = self._metadata.transactions.backlog
        queued = [count_garbage_entries(txn.success) for txn in batch]
        revisions = [0] * len(batch)
        try:
            if any(queued):
                await backlog.begin(sum(queued))
            try:
                revisions = await commit_batch(self._metadata.metastore, batch)
            finally:
                for entries, revision in zip(queued, revisions, strict=True):
                    if entries:
                        backlog.end(entries, revision)
        except (GarbageBacklogged, OutcomeUnknown):
            # Some may succeed on their own. One that was already applied fails its comparisons.
            return sum([await self._commit_unbatched(txn) for txn in batch])
        return len(batch) - revisions.count(0)

    async def _commit_unbatched(self, txn: Txn) -> bool:
        try:
            return (await self._metadata.transactions.run(txn)).succeeded
        except (GarbageBacklogged, OutcomeUnknown):
            return False


def _became_current_ms(record: ObjectRecord) -> int:
    """Return when a version became current: after Last-Modified for multipart or renamed ones."""
    return max(record.modified_ms, record.order // 1_000_000)
