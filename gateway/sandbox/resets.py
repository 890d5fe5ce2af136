"""Saves a bucket's metadata records in memory, and puts them back to reset the bucket.

Blobs are immutable, so the records alone restore every version with its ID and its time. A rewind
cannot do that: it adds versions and respects object lock. While a snapshot exists, its blobs are
registered as being read (`keys.LONG_READS`), which keeps garbage collection away from them.
"""

import asyncio
import itertools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from gateway.metadata import keys
from gateway.metadata.buckets.buckets import bucket_record_writes
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BucketBusy, NoSuchBucket
from gateway.metadata.limit_records import UsageRecord
from gateway.metadata.objects.versions import WriteSet
from gateway.metadata.records import BucketRecord, GarbageRecord, ObjectRecord, decode, encode
from gateway.metadata.store import Metadata
from gateway.metadata.transactions import blob_groups
from gateway.s3.errors import invalid_request
from placement.ids import BucketId
from placement.metastore.interface import (
    OPERATIONS_MAX,
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    Range,
    Txn,
    key_absent_condition,
    key_unchanged_since_read_condition,
    prefix_end,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.runtime.attempts import Attempts

RECORDS_MAX: Final = 200_000
"""The number of records that all snapshots together may hold, which bounds their memory."""
_CHANGES_PER_TXN: Final = 50
"""The number of records per transaction, chosen so that records of the maximum size fit."""
_PAGE_KEYS: Final = 2000
_USAGE_POLLS_MAX: Final = 1000
_USAGE_POLL_SECONDS: Final = 0.001
_PREFIXES_WITH_BLOBS: Final = (keys.OBJECTS, keys.VERSIONS)


class _RecordDiff(NamedTuple):
    """A record that differs from the snapshot. None means that there is no such record."""

    key: bytes
    current: KeyValue | None
    wanted: bytes | None


@dataclass(frozen=True, slots=True)
class _Snapshot:
    bucket: BucketRecord
    records: Mapping[bytes, bytes]
    leases: Sequence[Put]


def _bucket_key_prefixes(bucket_id: BucketId) -> tuple[bytes, ...]:
    """Return the key prefixes of everything that a bucket without history contains."""
    objects, uploads = keys.current_objects_prefix(bucket_id), keys.bucket_uploads_prefix(bucket_id)
    return (
        objects,
        keys.delete_marker_key(objects),
        keys.noncurrent_versions_prefix(objects),
        keys.null_version_pointer_key(objects),
        uploads,
        keys.finished_upload_key(uploads),
        keys.bucket_quota_key(bucket_id),
    )


def _stored_versions(key: bytes, value: bytes | None) -> Iterator[ObjectRecord]:
    """Yield the record if it is an object version that has blobs."""
    if value is not None and key.startswith(_PREFIXES_WITH_BLOBS):
        record = decode(ObjectRecord, value)
        if not record.delete_marker:
            yield record


def _version_sizes(records: Mapping[bytes, bytes], family: bytes) -> list[int]:
    return [
        version.size_bytes
        for key, value in records.items()
        if key.startswith(family)
        for version in _stored_versions(key, value)
    ]


def _build_txn(changes: Sequence[_RecordDiff], now_ms: int) -> Txn:
    """Build the transaction that applies the changes and updates blob references and garbage."""
    writes = WriteSet()
    for key, current, wanted in changes:
        writes.delete(key)
        for old in _stored_versions(key, current.value if current else None):
            garbage = blob_groups.queue_garbage_put(key, old, now_ms)
            writes.put(garbage.key, garbage.value)
            if old.group_owner:
                writes.delete(keys.group_reference_key(old.group, key))
        if key.startswith(keys.UPLOADS):  # no snapshot has uploads, so this one is aborted
            upload_id = key[-16:]
            aborted = GarbageRecord(commit_id=b"", queued_ms=now_ms, group=upload_id, owner_key=key)
            writes.put(keys.garbage(upload_id), encode(aborted))
        if wanted is not None:
            writes.put(key, wanted)
        for new in _stored_versions(key, wanted):
            if new.group_owner:
                writes.put(keys.group_reference_key(new.group, key), b"")
    compares = tuple(
        key_unchanged_since_read_condition(key, current) for key, current, _ in changes
    )
    return blob_groups.build_nested_txn(compares, writes.operations())


class BucketResetter:
    """The snapshots of a sandbox, at most one per bucket. Calls must not overlap."""

    def __init__(self, metadata: Metadata) -> None:
        self._metadata = metadata
        self._lease_ids = itertools.count(1)
        self.snapshots: dict[str, _Snapshot] = {}

    async def take_snapshot(self, name: str) -> None:
        """Save a bucket's state, replacing its earlier snapshot. Raises NoSuchBucket or S3Error."""
        entry = await self._read_bucket(name)
        if entry is None:
            raise NoSuchBucket(name)
        room = RECORDS_MAX - sum(len(s.records) for n, s in self.snapshots.items() if n != name)
        found = await self._metadata.snapshot(
            entry,
            [
                Range(each, prefix_end(each), room + 1)
                for each in _bucket_key_prefixes(entry.bucket_id)
            ],
        )
        records = {kv.key: kv.value for result in found for kv in result.kvs}
        if len(records) > room:
            raise invalid_request(
                f"Snapshots can hold {RECORDS_MAX} versions in total. Remove a seeded bucket."
            )
        if any(key.startswith(keys.UPLOADS) for key in records):
            raise invalid_request(
                f"Bucket {name} has unfinished multipart uploads, which a snapshot cannot hold."
                " Complete or abort them."
            )
        sizes = {v.group: v.size_bytes for each in records.items() for v in _stored_versions(*each)}
        lease_id = next(self._lease_ids)
        leases = [
            Put(keys.long_read_key(group, lease_id), size_bytes.to_bytes(8, "big"))
            for group, size_bytes in sizes.items()
        ]
        await self._write(leases)
        await self._discard_snapshot(name)
        self.snapshots[name] = _Snapshot(entry.record, records, leases)

    async def reset(self, name: str) -> None:
        """Put a bucket back as in its snapshot, even if it was deleted or created again since."""
        snapshot = self.snapshots.get(name)
        if snapshot is None:
            raise invalid_request(f"Bucket {name} has no snapshot. Take one first.")
        attempts = Attempts(BucketBusy(name))
        while await attempts.next():
            entry = await self._read_bucket(name)
            if entry is not None and entry.bucket_id != snapshot.bucket.bucket_id:
                await self._remove(entry)
            elif entry is None or entry.record != snapshot.bucket:
                unchanged = (
                    key_absent_condition(keys.bucket(name)) if entry is None else entry.unchanged
                )
                await self._commit(Txn((unchanged,), bucket_record_writes(name, snapshot.bucket)))
            elif await self._restore_records(entry.bucket_id, snapshot.records):
                return await self._publish_usage(name, snapshot.bucket, snapshot.records)

    async def remove_bucket(self, name: str) -> None:
        """Delete a bucket, if it exists, with its snapshot and contents, whatever protects them."""
        attempts = Attempts(BucketBusy(name))
        while await attempts.next():
            entry = await self._read_bucket(name)
            if entry is None or await self._remove(entry):
                return await self._discard_snapshot(name)

    async def has_bucket(self, name: str) -> bool:
        (found,) = await self._metadata.metastore.get_many([keys.bucket(name)])
        return found is not None

    async def find_owner(self, name: str) -> str:
        """Return the ID of the account that owns a bucket or else its snapshot, or "" for neither."""
        try:
            return (await self._metadata.buckets.read_unchecked(name)).record.owner
        except NoSuchBucket:
            return self.snapshots[name].bucket.owner if name in self.snapshots else ""

    async def list_buckets(self, account_id: str) -> list[str]:
        """Return an account's buckets, including the deleted ones that have a snapshot."""
        prefix = keys.owned_buckets_prefix(account_id)
        owned = iter_keys_with_prefix(self._metadata.metastore, prefix, page_keys=_PAGE_KEYS)
        return [kv.key.removeprefix(prefix).decode() async for kv in owned] + [
            name
            for name, snapshot in self.snapshots.items()
            if snapshot.bucket.owner == account_id and not await self.has_bucket(name)
        ]

    async def _read_bucket(self, name: str) -> BucketEntry | None:
        try:
            entry = await self._metadata.buckets.read_unchecked(name)
        except NoSuchBucket:
            return None
        if entry.record.history is not None:
            raise invalid_request(
                f"Bucket {name} keeps history, which a sandbox cannot reset or remove."
                " Turn its history off first."
            )
        return entry

    async def _remove(self, entry: BucketEntry) -> bool:
        """Delete a bucket and then its contents. Return False if its settings changed first."""
        deletes = (
            DeleteRange(entry.key),
            DeleteRange(keys.owned_bucket_key(entry.record.owner, entry.name)),
            blob_groups.tombstone_write(entry.bucket_id, self._metadata.now_ms()),
        )
        # Every write requires the bucket's record, so none can commit after this.
        if not await self._commit(Txn((entry.unchanged,), deletes)):
            return False
        self._metadata.buckets.invalidate(entry.key)
        attempts = Attempts(BucketBusy(entry.name))
        while await attempts.next():
            if await self._restore_records(entry.bucket_id, {}):
                await self._publish_usage(entry.name, entry.record, {})
                return True

    async def _publish_usage(
        self, name: str, bucket: BucketRecord, records: Mapping[bytes, bytes]
    ) -> None:
        """Compute and store the bucket's usage from `records`, so that quotas use it at once."""
        quotas, bucket_id = self._metadata.quotas, BucketId(bucket.bucket_id)
        if not quotas.active and keys.bucket_quota_key(bucket_id) not in records:
            return
        current, noncurrent = (_version_sizes(records, family) for family in _PREFIXES_WITH_BLOBS)
        # The keeper replaces this usage only after its watch has reached the mark.
        mark = await self._metadata.transactions.run(Txn((), (Put(keys.USAGE_WATCH_MARK, b""),)))
        usage = UsageRecord(
            bucket=name,
            owner=bucket.owner,
            revision=mark.revision,
            counted_ms=self._metadata.now_ms(),
            objects=len(current),
            size_bytes=sum(current),
            noncurrent=len(noncurrent),
            noncurrent_bytes=sum(noncurrent),
        )
        attempts = Attempts(BucketBusy(name))
        while await attempts.next():  # the keeper deletes the usage of a bucket it saw deleted
            await self._write([Put(keys.usage(bucket_id), encode(usage))])
            for _ in range(_USAGE_POLLS_MAX):
                # The same watch delivers a restored quota, which was written earlier.
                seen = quotas.usage.get(bucket_id)
                if seen is not None and seen.revision >= usage.revision:
                    return
                await asyncio.sleep(_USAGE_POLL_SECONDS)

    async def _restore_records(self, bucket_id: BucketId, wanted: Mapping[bytes, bytes]) -> bool:
        """Make a bucket's metadata equal `wanted`. Return False if another write interfered."""
        missing = dict(wanted)
        changes: list[_RecordDiff] = []
        for prefix in _bucket_key_prefixes(bucket_id):
            async for kv in iter_keys_with_prefix(
                self._metadata.metastore, prefix, page_keys=_PAGE_KEYS
            ):
                if (value := missing.pop(kv.key, None)) != kv.value:
                    changes.append(_RecordDiff(kv.key, kv, value))
                if len(changes) == _PAGE_KEYS:
                    if not await self._apply(changes):
                        return False
                    changes.clear()
        changes += (_RecordDiff(key, None, value) for key, value in missing.items())
        return await self._apply(changes)

    async def _apply(self, changes: Sequence[_RecordDiff]) -> bool:
        for start in range(0, len(changes), _CHANGES_PER_TXN):
            some = changes[start : start + _CHANGES_PER_TXN]
            if not await self._commit(_build_txn(some, self._metadata.now_ms())):
                return False
        return True

    async def _discard_snapshot(self, name: str) -> None:
        if (snapshot := self.snapshots.pop(name, None)) is not None:
            await self._write([DeleteRange(lease.key) for lease in snapshot.leases])

    async def _write(self, operations: Sequence[Operation]) -> None:
        for start in range(0, len(operations), OPERATIONS_MAX):
            await self._commit(Txn((), tuple(operations[start : start + OPERATIONS_MAX])))

    async def _commit(self, txn: Txn) -> bool:
        return (await self._metadata.transactions.run(txn)).succeeded
