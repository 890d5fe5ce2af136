"""Applies the lifecycle rules that expire versions and abort uploads. See also `lifecycle_pass`.

Every action compares the evaluated record and the bucket, so it has no effect if the object or the
rules have changed since. Expirations are committed in batches, in which each succeeds or fails on
its own. Locked versions never expire.

If a rule expires all versions of a key, the current version is deleted last, so an older version
never becomes current. Each of the other deletes also compares the current version.

A record that cannot be read or expired is counted, and evaluated again in the next pass.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial

from gateway.domain import requesters
from gateway.domain.lifecycle import (
    is_lone_marker_expired,
    upload_expiry,
)
from gateway.domain.notifications import SERVICE_PRINCIPAL, EventCause
from gateway.metadata import keys
from gateway.metadata.buckets.replication import is_unreplicated
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import GarbageBacklogged, MetadataError
from gateway.metadata.multipart import upload_commits, uploads
from gateway.metadata.objects import version_txns, versions
from gateway.metadata.records import RecordError
from gateway.metadata.sites.fence import SITE_IS_WRITABLE
from gateway.metadata.store import Metadata
from gateway.metadata.transactions.garbage_backlog import count_garbage_entries
from ops.config.environment import LIFECYCLE_DAY_SECONDS
from ops.config.intervals import seconds_from_environment
from ops.keeper.batches import BATCH_TXNS, chunks, commit_batch, plan_batches
from ops.keeper.buckets import lifecycle_due
from ops.keeper.buckets.lifecycle_pass import (
    LifecycleContext,
    NoncurrentVersion,
    RecordPage,
    RulePass,
)
from ops.keeper.buckets.lifecycle_ranges import EXPIRATIONS
from ops.keeper.buckets.lifecycle_transitions import Transitions
from ops.keeper.job_status import LifecycleStatus
from ops.keeper.reencoding.scheme_change import ObjectReencoder
from placement.errors import OutcomeUnknown
from placement.metastore.interface import (
    Txn,
    key_unchanged_condition,
)
from placement.metastore.pages import has_keys
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all

DAY_SECONDS = 24 * 60 * 60
EXPIRATION_EVENT_CAUSE = EventCause(
    "LifecycleExpiration", SERVICE_PRINCIPAL, SERVICE_PRINCIPAL, requester=requesters.LIFECYCLE
)
_PASS_INTERVAL_SECONDS_MAX = 3600.0


def lifecycle_day_seconds() -> float:
    """Return the length of a lifecycle day, which tests shorten through the environment."""
    return seconds_from_environment(LIFECYCLE_DAY_SECONDS, DAY_SECONDS, 0.1, DAY_SECONDS)


class Lifecycle(RulePass):
    """The background job that applies expirations, one page per call, and its `transitions` job."""

    def __init__(self, metadata: Metadata, clock: Clock, scheme_change: ObjectReencoder) -> None:
        self.progress = LifecycleStatus()
        day_ms = int(lifecycle_day_seconds() * 1000)
        context = LifecycleContext(metadata, clock, day_ms, self.progress)
        super().__init__(context, EXPIRATIONS, keys.LIFECYCLE, keys.EXPIRATION_SCHEDULE)
        self.transitions = Transitions(context, scheme_change)
        self.every_seconds = min(_PASS_INTERVAL_SECONDS_MAX, day_ms / 1000 / 5)

    async def work(self) -> bool:
        has_more = await super().work()
        self.progress.passes += not has_more
        return has_more

    def _object_due_ms(self, entry: BucketEntry, current: ObjectEntry) -> int:
        return lifecycle_due.object_expiry_ms(entry.lifecycle, current, self._context.day_ms)

    async def _apply_bucket_rules(self, entry: BucketEntry) -> AsyncIterator[None]:
        objects = keys.current_objects_prefix(entry.bucket_id)
        expired, noncurrent = self.progress.expired, self.progress.noncurrent
        async for page in self._scan_record_pages(entry, objects):
            await self._expire_current(page)
            yield
        if entry.record.versioning:
            if self.progress.expired != expired:
                await self._include_own_changes(entry)
            family = keys.noncurrent_versions_prefix(objects)
            async for page, listed in self._scan_noncurrent(entry, family):
                await self._expire_noncurrent(page, listed)
                yield
            if self.progress.noncurrent != noncurrent:
                await self._include_own_changes(entry)
            async for page in self._scan_record_pages(entry, keys.delete_marker_key(objects)):
                await self._expire_markers(page)
                yield
        async for page in self._scan_record_pages(
            entry, keys.bucket_uploads_prefix(entry.bucket_id)
        ):
            await self._abort_uploads(page)
            yield

    async def _expire_current(self, page: RecordPage) -> None:
        expired: list[ObjectEntry] = []
        deleted: list[ObjectEntry] = []
        currents, now_ms = self._decode_objects(page), self._clock.confirmed_ms()
        due_times = [self._object_due_ms(page.entry, version) for version in currents]
        page.report(due_times)
        for version, due_ms in zip(currents, due_times, strict=True):
            if due_ms > now_ms or is_unreplicated(page.entry, version.record):
                continue
            if self._is_deleted_with_all_versions(page, version):
                if not self._is_locked(version.record):
                    deleted.append(version)
            elif self._is_current_expired(page, version):
                expired.append(version)
        build = self._add_marker_txn if page.entry.record.versioning else self._delete_object_txn
        self.progress.expired += await self._expire(page.entry, expired, build)
        self.progress.expired += await self._expire(
            page.entry, deleted, self._delete_last_version_txn
        )

    async def _delete_object_txn(self, entry: BucketEntry, version: ObjectEntry) -> Txn:
        return version_txns.delete_txn(
            entry, (version,), EXPIRATION_EVENT_CAUSE, self._clock.now_ms()
        )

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

    async def _expire_noncurrent(
        self, page: RecordPage, listed: Sequence[NoncurrentVersion]
    ) -> None:
        page.report(
            lifecycle_due.version_expiry_ms(
                page.rules,
                one.found,
                one.current,
                succeeded_ms=one.succeeded_ms,
                newer=one.newer,
                day_ms=self._context.day_ms,
            )
            for one in listed
        )
        expired = [one for one in listed if self._is_noncurrent_expired(page, one)]
        ending = {
            keys.current_key_of_version(one.found.record_key): one.current
            for one in expired
            if one.current is not None and one.is_key_expired
        }
        self.progress.noncurrent += await self._expire(
            page.entry, [one.found for one in expired], partial(self._delete_version_txn, ending)
        )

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

    async def _expire_markers(self, page: RecordPage) -> None:
        due_times: list[int] = []
        overdue: list[tuple[ObjectEntry, int]] = []
        for marker in self._decode_objects(page):
            due_ms = lifecycle_due.marker_expiry_ms(page.rules, marker, self._context.day_ms)
            if due_ms > self._clock.confirmed_ms():
                due_times.append(due_ms)
            else:
                overdue.append((marker, due_ms))
        expired: list[ObjectEntry] = []
        for some in chunks(overdue, BATCH_TXNS):
            # The deletion of a key's last version makes its marker due again.
            waits = await gather_all(self._has_other_versions(marker) for marker, _ in some)
            for (marker, due_ms), must_wait in zip(some, waits, strict=True):
                if not must_wait:
                    due_times.append(due_ms)
                    expired += [marker] if self._is_lone_marker_expired(page, marker) else []
        page.report(due_times)
        self.progress.markers += await self._expire(page.entry, expired, self._delete_current_txn)

    def _is_lone_marker_expired(self, page: RecordPage, marker: ObjectEntry) -> bool:
        if is_unreplicated(page.entry, marker.record):
            return False
        return self._is_deleted_with_all_versions(page, marker) or is_lone_marker_expired(
            page.rules,
            marker.key,
            modified_ms=self._clock.latest_date_ms(marker.record.modified_ms),
            now_ms=self._clock.confirmed_ms(),
            day_ms=self._context.day_ms,
        )

    async def _has_other_versions(self, current: ObjectEntry) -> bool:
        object_key = keys.current_key_of_version(current.record_key)
        return await has_keys(self._metadata.metastore, keys.noncurrent_versions_prefix(object_key))

    async def _delete_last_version_txn(
        self, entry: BucketEntry, current: ObjectEntry
    ) -> Txn | None:
        """Build the transaction that deletes a current object, unless its key has other versions."""
        if await self._has_other_versions(current):
            return None
        return await self._delete_current_txn(entry, current)

    async def _delete_current_txn(self, entry: BucketEntry, current: ObjectEntry) -> Txn:
        """Build the transaction that deletes a key's only version permanently."""
        object_key = keys.current_key_of_version(current.record_key)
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

    async def _abort_uploads(self, page: RecordPage) -> None:
        found, day_ms = [], self._context.day_ms
        for kv in page.kvs:
            try:
                upload = uploads.decode_upload_entry(kv)
            except RecordError as error:
                self._count_unreadable(page, kv, error)
                continue
            assert upload is not None
            found.append((kv, upload))
        page.report(
            lifecycle_due.upload_expiry_ms(page.rules, kv.key, upload.record, day_ms)
            for kv, upload in found
        )
        for kv, upload in found:
            record, now_ms = upload.record, self._clock.now_ms()
            key = keys.s3_key_of_record_key(keys.object_key_of_upload(kv.key)).decode()
            begun_ms = self._clock.latest_date_ms(record.created_ms)
            due = upload_expiry(page.rules, key, begun_ms=begun_ms, day_ms=day_ms)
            if (
                due is not None
                and due.at_ms <= self._clock.confirmed_ms()
                and record.state == "open"
            ):
                try:
                    self.progress.uploads += await upload_commits.abort(
                        self._metadata, page.entry, upload, now_ms=now_ms
                    )
                except MetadataError, OutcomeUnknown:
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
                txns = [Txn((*txn.compares, SITE_IS_WRITABLE), txn.success) for txn in txns]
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
        except GarbageBacklogged, OutcomeUnknown:
            # Some may succeed on their own. One that was already applied fails its comparisons.
            return sum([await self._commit_unbatched(txn) for txn in batch])
        return len(batch) - revisions.count(0)

    async def _commit_unbatched(self, txn: Txn) -> bool:
        try:
            return (await self._metadata.transactions.run(txn)).succeeded
        except GarbageBacklogged, OutcomeUnknown:
            return False
