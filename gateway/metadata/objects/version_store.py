"""Looks up, lists, deletes and updates versions of objects."""

from collections.abc import Callable, Sequence
from typing import Protocol

from gateway.domain.conditions import DeleteConditions
from gateway.domain.listing import StartMode
from gateway.domain.notifications import EventCause
from gateway.domain.version_listing import VersionItem, VersionPage, VersionPosition
from gateway.domain.versions import UNVERSIONED, VersionStamp
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.buckets.replication import queue_updated_version
from gateway.metadata.entries import BucketEntry, CommittedDelete, ObjectEntry
from gateway.metadata.errors import BucketBusy, NoSuchBucket
from gateway.metadata.objects.event_queue import queue_event
from gateway.metadata.objects.version_commits import VersionCommits
from gateway.metadata.record_authorization import check_object_access
from gateway.metadata.records import ListedVersion, ObjectRecord, encode
from gateway.metadata.transactions.retry import Transactions
from gateway.metadata.unreadable import decode_versions_for_listing
from gateway.s3.message import Principal
from placement.metastore.interface import (
    KeyValue,
    Put,
    Range,
    RangeResult,
    Txn,
    key_unchanged_condition,
    prefix_end,
)

_REFRESHES_MAX = 8


class SnapshotReader(Protocol):
    """A function that reads key ranges of a bucket atomically, such as `Metadata.snapshot`."""

    async def __call__(
        self, entry: BucketEntry, requests: Sequence[Range]
    ) -> tuple[RangeResult, ...]:
        """Read several key ranges of a bucket atomically."""
        ...


class VersionStore:
    """Operations on object versions, available as `Metadata.versions`. Ids are in binary form."""

    def __init__(
        self,
        buckets: Buckets,
        transactions: Transactions,
        commits: VersionCommits,
        snapshot: SnapshotReader,
        now_ms: Callable[[], int],
    ) -> None:
        self._buckets = buckets
        self._transactions = transactions
        self._commits = commits
        self._snapshot = snapshot
        self._now_ms = now_ms

    def stamp(self, entry: BucketEntry, previous: ObjectEntry | None) -> VersionStamp:
        """Return a provisional version id and order for a record that is about to be stored.

        The commit replaces them if a newer version has appeared.
        """
        if not entry.record.versioning:
            return UNVERSIONED
        return self._commits.stamp(entry, above=-1 if previous is None else previous.record.order)

    async def lookup(
        self, bucket: str, key: str, principal: Principal, version_id: bytes
    ) -> tuple[BucketEntry, ObjectEntry | None]:
        """Look up a bucket and one version or delete marker, and check the principal's access."""
        for _ in range(_REFRESHES_MAX):
            entry = await self._buckets.get_cached_or_read(bucket)
            try:
                current, found = await self._commits.find(entry, entry.object_key(key), version_id)
            except NoSuchBucket:
                continue  # the bucket may have been recreated; the cache is corrected now
            check_object_access(current, found, principal)
            return current, found
        raise BucketBusy(bucket)

    async def find(self, entry: BucketEntry, key: str, version_id: bytes) -> ObjectEntry | None:
        """Return a version by id, or None. Raises NoSuchBucket if the bucket has been deleted."""
        return (await self._commits.find(entry, entry.object_key(key), version_id))[1]

    async def current_marker(self, entry: BucketEntry, key: str) -> ObjectEntry | None:
        if not entry.record.versioning:
            return None
        return await self._commits.current_marker(entry, entry.object_key(key))

    async def delete(
        self,
        entry: BucketEntry,
        key: str,
        *,
        conditions: DeleteConditions | None = None,
        cause: EventCause | None = None,
    ) -> CommittedDelete:
        """Add a delete marker in a versioned bucket. Raises the errors of `Commits.delete`."""
        return await self._commits.delete(
            entry, entry.object_key(key), conditions=conditions, cause=cause
        )

    async def delete_version(
        self,
        entry: BucketEntry,
        key: str,
        version_id: bytes,
        *,
        conditions: DeleteConditions | None = None,
        bypass_governance: bool = False,
        cause: EventCause | None = None,
    ) -> ObjectEntry | None:
        """Delete one version and return it, or return None if it does not exist.

        Raises ObjectLocked and the errors of `Commits.delete`.
        """
        return await self._commits.delete_version(
            entry,
            entry.object_key(key),
            version_id,
            conditions=conditions,
            bypass_governance=bypass_governance,
            cause=cause,
        )

    async def update(
        self,
        entry: BucketEntry,
        version: ObjectEntry,
        record: ObjectRecord,
        cause: EventCause | None = None,
    ) -> ObjectEntry | None:
        """Update a version's record in place, keeping its blob group, id and order.

        Return None if the version changed or moved since it was read. Raises NoSuchBucket or
        OutcomeUnknown.
        """
        old = version.record
        assert (record.group, record.group_owner) == (old.group, old.group_owner)
        assert (record.version_id, record.order) == (old.version_id, old.order)
        key = version.record_key
        writes = queue_event(entry, cause, key, record, self._now_ms())
        if record.replication:
            record, tasks = queue_updated_version(entry, keys.current_key_of_version(key), record)
            writes = (*writes, *tasks)
        txn = Txn(
            (entry.unchanged_for(cause), key_unchanged_condition(key, version.mod_revision)),
            (Put(key, encode(record)), *writes),
        )
        applied = await self._transactions.run(txn, None, (version,))
        return ObjectEntry(key, record, applied.revision) if applied.succeeded else None

    def pages(self, entry: BucketEntry) -> "BucketVersions":
        return BucketVersions(self._snapshot, entry)


class BucketVersions:
    """A `VersionPageSource` that merges a bucket's current objects, markers and noncurrent versions.

    Each page is read atomically. An unversioned bucket has only current objects.
    """

    def __init__(self, snapshot: SnapshotReader, entry: BucketEntry) -> None:
        self._snapshot = snapshot
        self._entry = entry
        objects = keys.current_objects_prefix(entry.bucket_id)
        self._families: tuple[bytes, ...] = (objects,)
        if entry.record.versioning:
            self._families = (
                objects,
                keys.marker(objects),
                keys.noncurrent_versions_prefix(objects),
            )

    async def page(
        self, prefix: bytes, start: VersionPosition, limit: int
    ) -> VersionPage[ListedVersion]:
        """Return a page of versions. Raises NoSuchBucket if the bucket was deleted or recreated."""
        ranges = [self._build_key_range(family, prefix, start, limit) for family in self._families]
        requests = [each for each in ranges if each is not None]
        if not requests:
            return VersionPage([], None)
        results = await self._snapshot(self._entry, requests)
        found: list[KeyValue] = []
        last: bytes | None = None  # every key family has been read up to here
        for result in results:
            found.extend(result.kvs)
            if result.more:
                end = result.kvs[-1].key[2:]
                last = end if last is None else min(last, end)
        if len(results) > 1:
            found.sort(key=lambda kv: kv.key[2:])
        if last is not None:
            found = [kv for kv in found if kv.key[2:] <= last]
        items = _to_listing_items(found)
        after = None
        if last is not None:
            after = VersionPosition(StartMode.AT, items[-1].key, items[-1].order)
        if start.below is not None:
            below = start.below
            items = [item for item in items if item.key != start.key or item.order < below]
        return VersionPage(items, after)

    def _build_key_range(
        self, family: bytes, prefix: bytes, start: VersionPosition, limit: int
    ) -> Range | None:
        first = family + keys.escape(prefix)
        bound = family + keys.escape(start.key)
        if start.origin is StartMode.AFTER:
            bound = prefix_end(bound + keys.END)
        elif start.origin is StartMode.PAST:
            bound = prefix_end(bound)
        elif start.below is not None and family.startswith(keys.VERSIONS):
            bound += keys.END + keys.order_suffix(start.below) + b"\x00"
        begin, end = max(first, bound), prefix_end(first)
        # The key's current version is read again and dropped, so leave room for it.
        limit += start.below is not None
        return Range(begin, end, limit) if begin < end else None


def _to_listing_items(found: Sequence[KeyValue]) -> list[VersionItem[ListedVersion]]:
    heads = decode_versions_for_listing(found)
    return [
        VersionItem(
            keys.s3_key_of_record_key(keys.current_key_of_version(kv.key)),
            head.order,
            head,
            latest=not kv.key.startswith(keys.VERSIONS),
        )
        for kv, head in zip(found, heads, strict=True)
    ]
