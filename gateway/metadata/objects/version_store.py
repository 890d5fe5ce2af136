"""Looks up, lists, deletes and updates the versions of objects, and makes the ids of new ones."""

from collections.abc import AsyncIterator, Sequence

import msgspec

from gateway.domain.conditions import DeleteConditions
from gateway.domain.notifications import EventCause
from gateway.domain.object_lock import ObjectLock, is_locked
from gateway.domain.replication import AttributeChange
from gateway.domain.versions import (
    ENABLED,
    RANDOM_SIZE_BYTES,
    UNVERSIONED,
    VersionStamp,
    make_version_id,
    new_version_stamp,
    order_from_version_id,
)
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.buckets.replication import queue_updated_version
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import (
    BucketBusy,
    NoSuchBucket,
    ObjectLocked,
)
from gateway.metadata.objects import version_txns, versions
from gateway.metadata.objects.damaged_versions import order_damaged_version_as_newest
from gateway.metadata.objects.event_queue import queue_event
from gateway.metadata.objects.imported_versions import (
    require_import_may_remove,
)
from gateway.metadata.objects.preconditions import check_delete_conditions
from gateway.metadata.objects.version_pages import BucketVersions, SnapshotReader
from gateway.metadata.objects.versions import KeyState, pick_version
from gateway.metadata.record_authorization import check_object_access
from gateway.metadata.records import (
    ObjectRecord,
    UnreadableRecord,
    encode,
)
from gateway.metadata.transactions.retry import Transactions
from gateway.metadata.unreadable import entry_or_placeholder, record_or_placeholder
from gateway.s3.message import Principal
from placement.metastore.interface import (
    KeyValue,
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.runtime.attempts import Attempts
from placement.runtime.clock import Clock, Randomness

_VERSIONS_PER_PAGE = 1000


class VersionStore:
    """Operations on object versions, available as `Metadata.versions`. Ids are in binary form."""

    def __init__(
        self,
        metastore: Metastore,
        transactions: Transactions,
        buckets: Buckets,
        snapshot: SnapshotReader,
        *,
        clock: Clock,
        randomness: Randomness,
    ) -> None:
        self._metastore = metastore
        self._transactions = transactions
        self._buckets = buckets
        self._snapshot = snapshot
        self._clock = clock
        self._randomness = randomness

    # New versions

    def next_version_stamp(self, entry: BucketEntry, previous: ObjectEntry | None) -> VersionStamp:
        """Return a version id and sort order for a version that is newer than `previous`.

        The commit replaces them if a newer version has appeared.
        """
        if not entry.record.versioning:
            return UNVERSIONED
        return new_version_stamp(
            entry.record.versioning,
            above=-1 if previous is None else previous.record.order,
            now_ns=self._clock.now_ns(),
            random=self._randomness.token(RANDOM_SIZE_BYTES),
        )

    def as_newest_version(
        self, entry: BucketEntry, state: KeyState, record: ObjectRecord
    ) -> ObjectRecord:
        """Return the record with a new version id and a sort order that makes it the newest."""
        stamp = self.next_version_stamp(entry, state.present)
        return msgspec.structs.replace(record, version_id=stamp.version_id, order=stamp.order)

    def new_delete_marker(self, entry: BucketEntry) -> ObjectRecord:
        """Return a delete marker that has no version id or order yet."""
        return ObjectRecord(
            owner=entry.record.owner,
            group=b"",
            size_bytes=0,
            etag=b"",
            modified_ms=self._clock.now_ms(),
            commit_id=self._randomness.token(8),
            delete_marker=True,
        )

    # Lookups

    async def lookup(
        self, bucket: str, key: str, principal: Principal, version_id: bytes
    ) -> tuple[BucketEntry, ObjectEntry | None]:
        """Look up a bucket and one version or delete marker, and check the principal's access."""
        attempts = Attempts(BucketBusy(bucket))
        while await attempts.next():
            entry = await self._buckets.get_cached_or_read(bucket)
            try:
                entry, found = await self.find_with_bucket(entry, entry.object_key(key), version_id)
            except NoSuchBucket:
                continue  # the bucket may have been recreated; the cache is corrected now
            check_object_access(entry, found, principal)
            return entry, found

    async def find(self, entry: BucketEntry, key: str, version_id: bytes) -> ObjectEntry | None:
        """Return a version by id, or None. Raises NoSuchBucket if the bucket has been deleted."""
        return (await self.find_with_bucket(entry, entry.object_key(key), version_id))[1]

    async def find_with_bucket(
        self, entry: BucketEntry, object_key: bytes, version_id: bytes
    ) -> tuple[BucketEntry, ObjectEntry | None]:
        """Look up a version or delete marker by id, atomically with its bucket.

        The id b"" means the null version. Raises NoSuchBucket or BucketBusy.
        """
        version_keys = [object_key, keys.delete_marker_key(object_key)]
        if len(version_id) == RANDOM_SIZE_BYTES:
            version_id = await self._full_version_id(object_key, version_id)
        if version_id:
            version_keys.append(keys.version(object_key, order_from_version_id(version_id)))
            bucket, *found = await self._metastore.get_many([entry.key, *version_keys])
            return self._buckets.require_same_bucket(entry, bucket), pick_version(
                version_keys, found, version_id
            )
        pointer, null_suffix = keys.null_version_pointer_key(object_key), b""
        attempts = Attempts(BucketBusy(entry.name))
        while await attempts.next():
            wanted = [entry.key, pointer, *version_keys]
            if null_suffix:
                wanted.append(keys.noncurrent_versions_prefix(object_key) + null_suffix)
            bucket, pointed, *found = await self._metastore.get_many(wanted)
            entry = self._buckets.require_same_bucket(entry, bucket)
            version = pick_version(wanted[2:], found, b"")
            order = b"" if pointed is None else _null_version_suffix(pointed)
            if version is not None or order == null_suffix or not order:
                return entry, version
            null_suffix = order

    async def _full_version_id(self, object_key: bytes, random: bytes) -> bytes:
        """Expand a MinIO UUID to the stored version id, or return an id that matches nothing."""
        async for kv in self._all_versions(object_key):
            if random not in kv.value:  # much cheaper than decoding
                continue
            version_id = record_or_placeholder(kv.key, kv.value).version_id
            if version_id.endswith(random):
                return version_id
        return make_version_id(0, random)

    async def _all_versions(self, object_key: bytes) -> AsyncIterator[KeyValue]:
        """Yield every version of a key, some possibly twice.

        The current version is read again at the end, because a noncurrent one may have been
        promoted during the scan.
        """
        version_keys = object_key, keys.delete_marker_key(object_key)
        for kv in await self._metastore.get_many(version_keys):
            if kv is not None:
                yield kv
        others = keys.noncurrent_versions_prefix(object_key)
        async for each in iter_keys_with_prefix(
            self._metastore, others, page_keys=_VERSIONS_PER_PAGE
        ):
            yield each
        for kv in await self._metastore.get_many(version_keys):
            if kv is not None:
                yield kv

    async def current_delete_marker(self, entry: BucketEntry, key: str) -> ObjectEntry | None:
        """Return the key's current delete marker, for responses that explain a missing object."""
        if not entry.record.versioning:
            return None
        marker_key = keys.delete_marker_key(entry.object_key(key))
        (found,) = await self._metastore.get_many([marker_key])
        return entry_or_placeholder(marker_key, found)

    async def read_key_state(
        self, entry: BucketEntry, object_key: bytes, *others: bytes
    ) -> tuple[BucketEntry, KeyState, Sequence[KeyValue | None]]:
        """Read a key's current version, bucket and `others` atomically. Raises NoSuchBucket."""
        own = versions.state_keys(object_key)
        bucket, *found = await self._metastore.get_many((entry.key, *own, *others))
        entry = self._buckets.require_same_bucket(entry, bucket)
        state = await self.complete_key_state(entry, object_key, found[: len(own)])
        return entry, state, found[len(own) :]

    async def complete_key_state(
        self, entry: BucketEntry, object_key: bytes, found: Sequence[KeyValue | None]
    ) -> KeyState:
        """Build a `KeyState` from the values read at `state_keys`, reading more if needed."""
        state, pointer = versions.decode_key_state(object_key, found), found[-1]
        if pointer is not None and entry.record.versioning != ENABLED:
            key = keys.noncurrent_versions_prefix(object_key) + _null_version_suffix(pointer)
            (kv,) = await self._metastore.get_many([key])
            state = msgspec.structs.replace(state, null=entry_or_placeholder(key, kv))
        if state.is_damaged and entry.record.versioning:
            state = await order_damaged_version_as_newest(self._metastore, state)
        return state

    def pages(self, entry: BucketEntry) -> BucketVersions:
        return BucketVersions(self._snapshot, entry)

    # Changes

    async def update(
        self,
        entry: BucketEntry,
        version: ObjectEntry,
        record: ObjectRecord,
        cause: EventCause | None = None,
        change: AttributeChange | None = None,
    ) -> ObjectEntry | None:
        """Update a version's record in place, keeping its blob group, id and order.

        Return None if the version changed or moved since it was read. Raises NoSuchBucket or
        OutcomeUnknown.
        """
        old = version.record
        assert (record.group, record.group_owner) == (old.group, old.group_owner)
        assert (record.version_id, record.order) == (old.version_id, old.order)
        key = version.record_key
        now_ms = self._clock.now_ms()
        events = queue_event(entry, cause, key, record, now_ms)
        record, tasks = queue_updated_version(entry, version, record, now_ms, change)
        txn = Txn(
            (
                entry.unchanged_condition_for(cause),
                key_unchanged_condition(key, version.mod_revision),
            ),
            (Put(key, encode(record)), *events, *tasks),
        )
        applied = await self._transactions.run(txn, None, (version,))
        return ObjectEntry(key, record, applied.revision) if applied.succeeded else None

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

        If it was current, the newest remaining version becomes current. Conditions apply to the
        version. Raises ObjectLocked if it is protected, and the errors of `Commits.delete`.
        """
        object_key = entry.object_key(key)
        maybe_deleted: ObjectEntry | None = None
        attempts = self._transactions.commit_attempts("delete", conditional=conditions is not None)
        while await attempts.next():
            entry, found = await self.find_with_bucket(entry, object_key, version_id)
            if maybe_deleted is not None and not _is_same_version(maybe_deleted, found):
                return maybe_deleted  # it was deleted, at the latest just before its replacement
            if found is None:
                return None
            require_import_may_remove(cause, found)
            self.require_deletable(entry, found, conditions, bypass=bypass_governance)
            txn = await self._delete_version_txn(entry, object_key, found, cause)
            if txn is not None:
                applied = await self._transactions.run(txn, None, (found,))
                if applied.succeeded:
                    return found
                if not applied.certain:
                    maybe_deleted = found

    async def _delete_version_txn(
        self, entry: BucketEntry, object_key: bytes, version: ObjectEntry, cause: EventCause | None
    ) -> Txn | None:
        """Build the transaction that deletes a version, or return None if the version has moved."""
        now_ms = self._clock.now_ms()
        if version.record_key.startswith(keys.VERSIONS):
            return version_txns.delete_txn(entry, (version,), cause, now_ms)
        entry, state, _ = await self.read_key_state(entry, object_key)
        if state.present is None or state.present.mod_revision != version.mod_revision:
            return None
        # The event must name a damaged version by the id in the request, not by a made-up one.
        state = msgspec.structs.replace(state, present=version)
        others = keys.noncurrent_versions_prefix(object_key)
        result = await self._metastore.range(Range(others, prefix_end(others), limit=1))
        newest = reencode = None
        if result.kvs:
            (kv,) = result.kvs
            newest = entry_or_placeholder(kv.key, kv)
            (reencode,) = await self._metastore.get_many([keys.reencode_marker_key(kv.key)])
        return version_txns.delete_current_txn(
            entry, state, newest, cause, now_ms, reduced_width=reencode is not None
        )

    def require_deletable(
        self,
        entry: BucketEntry,
        version: ObjectEntry,
        conditions: DeleteConditions | None,
        *,
        bypass: bool,
    ) -> None:
        """Check a delete of one version. Raises PreconditionFailed, NoSuchKey or ObjectLocked."""
        if conditions is not None:
            object_key = keys.current_key_of_version(version.record_key)
            check_delete_conditions(conditions, object_key, version)
        if entry.record.object_lock and isinstance(version.record, UnreadableRecord):
            raise ObjectLocked(version.key.encode())  # its retention is unknown
        self.require_unlocked(version, bypass=bypass)

    def require_unlocked(self, version: ObjectEntry | None, *, bypass: bool = False) -> None:
        """Raise ObjectLocked if retention or a legal hold protects the version.

        Every transaction that deletes a version calls this first, on the record that it requires to
        be unchanged.
        """
        if version is None:
            return
        lock = ObjectLock(version.record.retention, version.record.hold)
        if is_locked(lock, now_ms=self._clock.confirmed_ms(), bypass=bypass):
            raise ObjectLocked(version.key.encode())


def _null_version_suffix(pointer: KeyValue) -> bytes:
    """Return the key suffix of a noncurrent null version, given the record that points to it."""
    return keys.version_order_suffix(int.from_bytes(pointer.value, "big"))


def _is_same_version(version: ObjectEntry, found: ObjectEntry | None) -> bool:
    """Return whether `found` is still the same version. Null versions all share one id."""
    if found is None or version.record.version_id:
        return found is not None
    old, new = version.record, found.record
    if old.delete_marker:
        return new.commit_id == old.commit_id
    # An update changes the commit id, and a move the group.
    return new.group == old.group or (new.modified_ms, new.etag) == (old.modified_ms, old.etag)
