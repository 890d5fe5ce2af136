"""Gives keys their past state, many in each transaction.

Each transaction requires that its keys have not changed since the rewind began. A client's write
therefore wins, and a rewind that repeats a step after a crash writes nothing twice.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import xxhash

from gateway.domain import requesters
from gateway.domain.notifications import EventCause
from gateway.metadata import keys
from gateway.metadata.bucket_history import history_keys
from gateway.metadata.bucket_history.history_records import PURGED, decode_retained
from gateway.metadata.bucket_history.instants import Instant
from gateway.metadata.bucket_history.rewind_records import RewindRecord, RewindScope
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import (
    BucketHistoryOff,
    NoSuchBucket,
    QuotaExceeded,
    TooMuchContention,
)
from gateway.metadata.objects.damaged_versions import place_damaged_version
from gateway.metadata.objects.version_commits import RACES_MAX
from gateway.metadata.objects.versions import KeyState
from gateway.metadata.records import ObjectRecord
from gateway.metadata.rewind.rules import (
    KeyContext,
    RestoreAction,
    decide_copy,
    decide_in_place,
    decide_version,
)
from gateway.metadata.rewind.writes import (
    RestoreBatch,
    RestoreBuilder,
    RestoreWrites,
    without_blocked_acl,
)
from gateway.metadata.store import Metadata
from gateway.metadata.unreadable import entry_or_placeholder
from placement.ids import BucketId
from placement.metastore.interface import (
    OPERATIONS_MAX,
    Compare,
    ComparedKeyProperty,
    CompareOperator,
    KeyValue,
    Range,
    RangeResult,
    key_unchanged_condition,
    prefix_end,
)
from placement.runtime.clock import Clock, Randomness

ITEMS_PER_CALL: Final = 28
"""The most items that one call may take. So many keys fit into one read and usually one transaction."""
_CAUSE: Final = EventCause("", requester=requesters.REWIND)
_WRITING_ACTIONS: Final = (
    RestoreAction.RESTORE,
    RestoreAction.REPLACE,
    RestoreAction.UPDATE,
    RestoreAction.DELETE,
    RestoreAction.VERSION,
)


class RestoreItem(NamedTuple):
    """A key to restore, or with `deleted_version` the `V/` entry of one of its versions.

    If `instant` is set, the item counts only if that is the key's first change after the rewind's
    instant. A key that changed many times is then handled once, without remembering any keys.
    """

    key: bytes
    instant: Instant | None = None
    deleted_version: bytes = b""


class Restore(NamedTuple):
    """A rewind's action on one item. `record` is restored or deleted, and None if unknown."""

    key: bytes
    action: RestoreAction
    record: ObjectRecord | None


class RewindSuperseded(Exception):
    """The rewind was cancelled, or another keeper has continued it."""


class _Item(NamedTuple):
    """An item with what was read. `successor` is the record where the item would be written."""

    item: RestoreItem
    context: KeyContext
    deleted: ObjectEntry | None
    successor: ObjectEntry | None


class RestorePlanner:
    """Compares keys with their state at a rewind's instant.

    Methods raise NoSuchBucket, BucketHistoryOff and MetastoreUnavailable. `generation` is the one
    that began with the rewind, or 0 in a preview.
    """

    def __init__(self, metadata: Metadata, scope: RewindScope, generation: int = 0) -> None:
        self._metadata = metadata
        self._scope = scope
        self._generation = generation if scope.is_in_place else 0
        self._after_instant = scope.point.instant.encode() + b"\x00"

    async def buckets(self) -> tuple[BucketEntry, BucketEntry]:
        """Read the source and the destination, and check that the source still has its history."""
        scope, cache = self._scope, self._metadata.buckets
        names = (scope.bucket, scope.destination)
        found = await self._metadata.metastore.get_many([keys.bucket(name) for name in names])
        source, destination = map(cache.cache_entry, names, found)
        if source.bucket_id != scope.bucket_id:
            raise NoSuchBucket(scope.bucket)
        if destination.bucket_id != scope.destination_id:
            raise NoSuchBucket(scope.destination)
        history = source.recorded_history
        if history is None or history.started_us != scope.started_us:
            raise BucketHistoryOff(scope.bucket)
        return source, destination

    async def preview(self, entry: BucketEntry, items: Sequence[RestoreItem]) -> list[Restore]:
        """Return the changes that restoring the items into the bucket `entry` would make."""
        decided = [(each, self.decide(each)) for each in await self.read(entry, items)]
        return [_describe(*each) for each in decided if each[1] is not RestoreAction.NONE]

    def decide(self, found: _Item) -> RestoreAction:
        if found.deleted is None:
            return (decide_in_place if self._scope.is_in_place else decide_copy)(found.context)
        if found.successor is not None:
            return RestoreAction.NONE
        return decide_version(found.context, found.deleted.record)

    def later_changes(self, object_key: bytes) -> tuple[bytes, bytes] | None:
        """Return the range of a key's changes since the rewind began, if those must be kept."""
        if not self._generation:
            return None
        prefix = history_keys.past_objects_prefix(object_key)
        return prefix + Instant(self._generation, 0).encode(), prefix_end(prefix)

    async def read(self, entry: BucketEntry, items: Sequence[RestoreItem]) -> list[_Item]:
        """Read the context of each item, leaving out those that were purged or are repetitions.

        The history is read last. If it has no entry for a key then, the record that was read
        before is the key's past state.
        """
        assert len(items) <= ITEMS_PER_CALL
        sources = [keys.current_object_key(BucketId(self._scope.bucket_id), i.key) for i in items]
        targets = [keys.current_object_key(entry.bucket_id, item.key) for item in items]
        wanted = dict.fromkeys((*sources, *targets))
        for item, target in zip(items, targets, strict=True):
            if entry.record.versioning:
                wanted |= dict.fromkeys(_version_keys(item, target))
        records = await self._get_many(list(wanted))
        ranges = [self._first_change_range(key) for key in sources]
        later = filter(None, map(self.later_changes, sources))
        ranges += (Range(start, end, limit=1, keys_only=True) for start, end in later)
        metastore = self._metadata.metastore
        results = await metastore.read(ranges)
        found = []
        for at, item in enumerate(items):
            was_written = bool(self._generation and results[len(items) + at].kvs)
            state = _key_state(targets[at], records)
            if state.is_damaged and entry.record.versioning:
                # Stay above the versions that existed at the instant, which may be put back.
                instant_ns = (self._scope.point.instant.time_us + 1) * 1000
                state = await place_damaged_version(metastore, state, above=instant_ns)
            is_relevant, past = self._past_state(item, results[at], state, records.get(sources[at]))
            if not is_relevant:
                continue
            if past is not None and self._scope.is_in_place:
                past = without_blocked_acl(entry, past)
            has_null_version = keys.null_version_pointer_key(targets[at]) in records or (
                state.present is not None
                and (state.is_damaged or not state.present.record.version_id)
            )
            context = KeyContext(past, state, has_null_version, was_written)
            if not item.deleted_version:
                found.append(_Item(item, context, None, state.present))
            elif (version := _deleted_version(entry, item, context, records)) is not None:
                found.append(version)
        return found

    def _past_state(
        self, item: RestoreItem, first: RangeResult, state: KeyState, current: KeyValue | None
    ) -> tuple[bool, ObjectEntry | None]:
        """Return whether an item may need restoring, and its key's record at the instant."""
        if not first.kvs:
            if self._scope.is_in_place:
                return bool(item.deleted_version), state.present
            return True, None if current is None else entry_or_placeholder(current.key, current)
        (change,) = first.kvs
        is_first = item.instant is None or change.key.endswith(item.instant.encode())
        return is_first and change.value != PURGED, decode_retained(change)

    def _first_change_range(self, object_key: bytes) -> Range:
        prefix = history_keys.past_objects_prefix(object_key)
        return Range(prefix + self._after_instant, prefix_end(prefix), limit=1)

    async def _get_many(self, wanted: Sequence[bytes]) -> dict[bytes, KeyValue]:
        found: dict[bytes, KeyValue] = {}
        for start in range(0, len(wanted), OPERATIONS_MAX):
            page = await self._metadata.metastore.get_many(wanted[start : start + OPERATIONS_MAX])
            found |= {kv.key: kv for kv in page if kv is not None}
        return found


def _version_keys(item: RestoreItem, object_key: bytes) -> list[bytes]:
    """Return the keys that describe an item in a versioned bucket, besides its current object."""
    wanted = [
        keys.marker(object_key),
        keys.reencode_marker_key(object_key),
        keys.null_version_pointer_key(object_key),
    ]
    if item.deleted_version:
        order = keys.order_of_version(item.deleted_version)
        wanted += (item.deleted_version, keys.version(object_key, order))
    return wanted


def _key_state(object_key: bytes, records: dict[bytes, KeyValue]) -> KeyState:
    marker_key = keys.marker(object_key)
    current = entry_or_placeholder(object_key, records.get(object_key))
    marker = entry_or_placeholder(marker_key, records.get(marker_key))
    return KeyState(
        object_key,
        0 if current is None else current.mod_revision,
        0 if marker is None else marker.mod_revision,
        current or marker,
        reduced_width=keys.reencode_marker_key(object_key) in records,
    )


def _deleted_version(
    entry: BucketEntry, item: RestoreItem, context: KeyContext, records: dict[bytes, KeyValue]
) -> _Item | None:
    retained = records.get(item.deleted_version)
    deleted = None if retained is None else decode_retained(retained)
    if deleted is None:
        return None
    deleted = without_blocked_acl(entry, deleted)
    order = keys.order_of_version(item.deleted_version)
    version_key = keys.version(context.state.object_key, order)
    successor = entry_or_placeholder(version_key, records.get(version_key))
    return _Item(
        item, context, deleted, context.state.present if order == context.state.order else successor
    )


def _describe(found: _Item, action: RestoreAction) -> Restore:
    context = found.context
    subject = context.state.present if action is RestoreAction.DELETE else None
    subject = subject or found.deleted or context.past or context.state.present
    assert subject is not None
    return Restore(found.item.key, action, subject.record)


class Restorer:
    """Commits the changes of one step of the rewind that is stored in `running`."""

    def __init__(
        self,
        metadata: Metadata,
        running: KeyValue,
        rewind: RewindRecord,
        *,
        clock: Clock,
        randomness: Randomness,
        has_reduced_width: Callable[[ObjectRecord], bool],
    ) -> None:
        self._metadata = metadata
        self._running = running
        self._rewind = rewind
        self._clock = clock
        self._randomness = randomness
        self._has_reduced_width = has_reduced_width
        self.planner = RestorePlanner(metadata, rewind.scope, rewind.generation)

    async def restore(self, entry: BucketEntry, items: Sequence[RestoreItem]) -> list[Restore]:
        """Restore the items into the bucket `entry`, and return what was done.

        The result includes what an earlier attempt did. Raises RewindSuperseded, TooMuchContention,
        GarbageBacklogged, OutcomeUnknown and the errors of `RestorePlanner`.
        """
        done: list[Restore] = []
        races = 0
        while items:
            found = await self.planner.read(entry, items)
            batch, included, waiting = self._plan(entry, found, done)
            if not included or await self._commit(entry, batch, [each for each, _ in included]):
                done += (_describe(*each) for each in included)
                items = waiting
                continue
            items = [*(each.item for each, _ in included), *waiting]
            if (races := races + 1) == RACES_MAX:
                raise TooMuchContention("the objects of a rewind keep changing")
            await self._metadata.transactions.back_off(races, first_seconds=0.001)
            entry = await self._reread_destination()
        return done

    def _plan(
        self, entry: BucketEntry, found: Sequence[_Item], done: list[Restore]
    ) -> tuple[RestoreBatch, list[tuple[_Item, RestoreAction]], list[RestoreItem]]:
        """Return a transaction, its items and those that did not fit. Add the others to `done`."""
        running = key_unchanged_condition(self._running.key, self._running.mod_revision)
        batch = RestoreBatch((entry.unchanged_for(_CAUSE), running))
        builder = RestoreBuilder(
            entry, self._clock.now_ns(), self._randomness, self._has_reduced_width
        )
        included: list[tuple[_Item, RestoreAction]] = []
        waiting: list[RestoreItem] = []
        for each in found:
            action = self.planner.decide(each)
            if each.deleted is not None and action is RestoreAction.VERSION:
                # The current version may not have been restored, and must not be displaced.
                is_below = each.deleted.record.order < each.context.state.order
                action = action if is_below else RestoreAction.KEEP
            if action in _WRITING_ACTIONS:
                writes = self._build_writes(builder, each, action)
                if not self._fits_quota(entry, batch, writes):
                    done.append(_describe(each, RestoreAction.OVER_QUOTA))
                elif batch.add(writes):
                    included.append((each, action))
                else:
                    waiting.append(each.item)
            elif action is not RestoreAction.NONE:
                done.append(_describe(each, action))
            elif (earlier := self._earlier_result(each)) is not None:
                done.append(earlier)
        return batch, included, waiting

    def _build_writes(
        self, builder: RestoreBuilder, found: _Item, action: RestoreAction
    ) -> RestoreWrites:
        context, commit_id = found.context, self._commit_id(found.item, action)
        if found.deleted is not None:
            return builder.put_back(context.state, found.deleted, commit_id)
        later = self.planner.later_changes(context.state.object_key)
        if later is None:
            return builder.copy(context, commit_id)
        writes = builder.restore(action, context, commit_id)
        start, end = later
        unwritten = Compare(start, ComparedKeyProperty.VERSION, CompareOperator.EQUAL, 0, end)
        return writes._replace(compares=(*writes.compares, unwritten))

    def _commit_id(self, item: RestoreItem, action: RestoreAction) -> bytes:
        """Return the same id in every attempt, so that the rewind recognizes its own records."""
        subject = item.deleted_version or item.key
        return xxhash.xxh3_64_digest(action.encode() + subject, self._rewind.created_us)

    def _earlier_result(self, found: _Item) -> Restore | None:
        """Return what an earlier attempt did to an item that needs no change now, if anything."""
        successor, item = found.successor, found.item
        if successor is None:
            was_deleted = found.deleted is None and found.context.was_written
            return Restore(item.key, RestoreAction.DELETE, None) if was_deleted else None
        for action in _WRITING_ACTIONS:
            if successor.record.commit_id == self._commit_id(item, action):
                return Restore(item.key, action, successor.record)
        return None

    def _fits_quota(self, entry: BucketEntry, batch: RestoreBatch, writes: RestoreWrites) -> bool:
        quotas = self._metadata.quotas
        try:
            if quotas.active:
                quotas.require_room(entry, batch.growth.plus(writes.growth))
        except QuotaExceeded:
            return False
        return True

    async def _commit(
        self, entry: BucketEntry, batch: RestoreBatch, found: Sequence[_Item]
    ) -> bool:
        before = [each.context.state.present for each in found]
        try:
            applied = await self._metadata.quotas.run(
                entry, lambda: batch.growth, batch.txn(), before=before
            )
        except QuotaExceeded:  # a concurrent write took the room
            return False
        return applied.succeeded

    async def _reread_destination(self) -> BucketEntry:
        (running,) = await self._metadata.metastore.get_many([self._running.key])
        if running is None or running.mod_revision != self._running.mod_revision:
            raise RewindSuperseded
        return (await self.planner.buckets())[1]
