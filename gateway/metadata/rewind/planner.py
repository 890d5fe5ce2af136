"""Reads the past and present state of keys, and decides what a rewind or its preview does to them."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from gateway.domain import requesters
from gateway.domain.quotas import ZERO_USAGE, UsageAmount
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import BucketHistoryOff, NoSuchBucket, QuotaExceeded
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import (
    PURGED,
    decode_past_object,
    decode_past_object_and_requester,
)
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.history_format.rewind_records import RewindPass, RewindScope
from gateway.metadata.objects.damaged_versions import order_damaged_version_as_newest
from gateway.metadata.objects.versions import KeyState, decode_key_state, state_keys
from gateway.metadata.records import ObjectRecord
from gateway.metadata.rewind.replay import KeyReplay
from gateway.metadata.rewind.rules import (
    WRITING_ACTIONS,
    DeletedVersion,
    KeyRewindState,
    RestoreAction,
    decide_copy,
    decide_deleted_version_restore,
    decide_in_place_restore,
    usage_growth,
)
from gateway.metadata.rewind.writes import without_blocked_acl
from gateway.metadata.store import Metadata
from gateway.metadata.unreadable import entry_or_placeholder
from placement.ids import BucketId
from placement.metastore.interface import KeyValue, Range, RangeResult, prefix_end
from placement.metastore.pages import get_all, iter_keys

ITEMS_PER_CALL: Final = 28
"""Maximum keys or versions that a rewind plans at once: one read, and usually one transaction."""
_STATES_IN_FIRST_READ: Final = 4
_STATES_PER_READ: Final = 500


class RestoreItem(NamedTuple):
    """A key to restore, or one of its deleted versions if `deleted_version` has a history key.

    If `instant` is set, the item counts only if that is the key's first change after the rewind's
    instant. A key that changed many times is then handled once, without remembering any keys.
    """

    key: bytes
    instant: Instant | None = None
    deleted_version: bytes = b""


class Restore(NamedTuple):
    """A rewind's action for one key. `record` is the version restored or deleted, if known."""

    key: bytes
    action: RestoreAction
    record: ObjectRecord | None


class RestoreState(NamedTuple):
    """The past and current state of a key to restore. `is_rewound` if this rewind changed it."""

    item: RestoreItem
    context: KeyRewindState
    deleted: DeletedVersion | None
    is_rewound: bool
    has_appends_after_damage: bool

    def describe(self, action: RestoreAction) -> Restore:
        if self.deleted is not None:
            return Restore(self.item.key, action, self.deleted.entry.record)
        present = self.context.state.present
        subject = present if action is RestoreAction.DELETE else self.context.past or present
        return Restore(self.item.key, action, None if subject is None else subject.record)


class _PastState(NamedTuple):
    """Whether a key or version may need restoring, and the object record to restore the key to."""

    is_relevant: bool
    record: ObjectEntry | None
    is_unattributed: bool = False
    has_appends_after_damage: bool = False


def find_damaged_logs(
    found: Sequence[RestoreState], rewind_pass: RewindPass
) -> dict[bytes, Restore]:
    """Return the APPENDED outcomes by key. They come in addition to any action on those keys."""
    return {
        each.item.key: each.describe(RestoreAction.APPENDED)
        for each in found
        if each.has_appends_after_damage and rewind_pass.includes(ZERO_USAGE)
    }


class RestorePlanner:
    """Decides what a rewind must restore, by comparing keys with their state at its target time.

    Methods raise NoSuchBucket, BucketHistoryOff and MetastoreUnavailable. `generation` is the one
    that began with the rewind, or 0 in a preview.
    """

    def __init__(self, metadata: Metadata, scope: RewindScope, generation: int = 0) -> None:
        self._metadata = metadata
        self._scope = scope
        self._generation = generation if scope.is_in_place else 0
        self._after_instant = scope.point.instant.encode() + b"\x00"
        self._selects_deleters = bool(scope.by) and requesters.ANY_DELETER not in scope.by
        self._replayed: tuple[object, KeyReplay] | None = None
        """The last replay. Consecutive items are often deleted versions of the same key."""
        self._matched: set[str] = set()

    def without_matched(self, names: Sequence[str]) -> tuple[str, ...]:
        """Return the requesters among `names` of whom this planner has read no change."""
        return tuple(name for name in names if name not in self._matched)

    async def buckets(self) -> tuple[BucketEntry, BucketEntry]:
        """Read the source and the destination, and check that the source still has its history."""
        scope, cache = self._scope, self._metadata.buckets
        names = (scope.bucket, scope.destination)
        found = await self._metadata.metastore.get_many([keys.bucket(name) for name in names])
        source, destination = map(cache.cache_entry, names, found, strict=True)
        if source.bucket_id != scope.bucket_id:
            raise NoSuchBucket(scope.bucket)
        if destination.bucket_id != scope.destination_id:
            raise NoSuchBucket(scope.destination)
        history = source.history_settings
        if history is None or history.started_us != scope.started_us:
            raise BucketHistoryOff(scope.bucket)
        return source, destination

    async def preview(
        self,
        entry: BucketEntry,
        items: Sequence[RestoreItem],
        rewind_pass: RewindPass,
        planned: UsageAmount,
    ) -> tuple[list[Restore], UsageAmount]:
        """Return the actions that would restore the items, and `planned` plus the usage added."""
        found = await self.read(entry, items)
        restores = list(find_damaged_logs(found, rewind_pass).values())
        for each in found:
            action, growth = self.decide(entry, each, rewind_pass, planned)
            if action is not RestoreAction.NONE:
                restores.append(each.describe(action))
                planned = planned.plus(growth)
        return restores, planned

    def decide(
        self, entry: BucketEntry, found: RestoreState, rewind_pass: RewindPass, planned: UsageAmount
    ) -> tuple[RestoreAction, UsageAmount]:
        """Return how to restore a key or version, and the usage that adds to bucket `entry`.

        `planned` is the growth of earlier items that the bucket's usage does not include yet.
        """
        if found.deleted is not None:
            action = decide_deleted_version_restore(found.context, found.deleted)
        else:
            action = (decide_in_place_restore if self._scope.is_in_place else decide_copy)(
                found.context
            )
        growth = ZERO_USAGE
        if action in WRITING_ACTIONS:
            is_versioned = bool(entry.record.versioning)
            growth = usage_growth(action, found.context, found.deleted, is_versioned=is_versioned)
        if not rewind_pass.includes(growth):
            return RestoreAction.NONE, ZERO_USAGE
        # Only the limits that this item adds to can reject it.
        needed = (own + other if own > 0 else 0 for own, other in zip(growth, planned, strict=True))
        try:
            self._metadata.quotas.require_room(entry, UsageAmount(*needed))
        except QuotaExceeded:
            return RestoreAction.OVER_QUOTA, ZERO_USAGE
        return action, growth

    def range_of_changes_since_start(self, object_key: bytes) -> tuple[bytes, bytes] | None:
        """Return an object's history range since the rewind began. None in a preview or copy."""
        if not self._generation:
            return None
        prefix = history_keys.past_objects_prefix(object_key)
        return prefix + Instant(self._generation, 0).encode(), prefix_end(prefix)

    async def read(self, entry: BucketEntry, items: Sequence[RestoreItem]) -> list[RestoreState]:
        """Read the past and current state of keys to restore, skipping unaffected ones.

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
        ranges = [self._history_range_after_target(key) for key in sources]
        ranges += (
            Range(*each, limit=1)
            for each in map(self.range_of_changes_since_start, sources)
            if each
        )
        results = await self._metadata.metastore.read(ranges)
        found = []
        for at, item in enumerate(items):
            state = await self._read_key_state(entry, targets[at], records)
            is_relevant, past, is_unattributed, has_appends = await self._past_state(
                item, results[at], state, records.get(sources[at])
            )
            deleted = self._deleted_version(entry, item, state, records)
            if not is_relevant or (item.deleted_version and deleted is None):
                continue
            if deleted is not None and self._selects_deleters:
                is_unattributed = not deleted.entry.record.changed_by
            later = results[len(items) + at].kvs if self._generation else ()
            has_null_version = keys.null_version_pointer_key(targets[at]) in records or (
                state.present is not None
                and (state.is_damaged or not state.present.record.version_id)
            )
            context = KeyRewindState(
                without_blocked_acl(entry, past) if past and self._scope.is_in_place else past,
                state,
                has_null_version,
                was_written=bool(later),
                replica_order=await self._newest_deleted_order(entry, targets[at], past, deleted),
                is_unattributed=is_unattributed,
            )
            is_rewound = any(map(self._is_by_this_rewind, later))
            found.append(RestoreState(item, context, deleted, is_rewound, has_appends))
        return found

    async def _read_key_state(
        self, entry: BucketEntry, object_key: bytes, records: dict[bytes, KeyValue]
    ) -> KeyState:
        state = _key_state(object_key, records)
        if not state.is_damaged or not entry.record.versioning:
            return state
        # Stay above the versions that existed at the instant, which may be put back.
        instant_ns = (self._scope.point.instant.time_us + 1) * 1000
        return await order_damaged_version_as_newest(
            self._metadata.metastore, state, above=instant_ns
        )

    async def _past_state(
        self, item: RestoreItem, first: RangeResult, state: KeyState, current: KeyValue | None
    ) -> _PastState:
        if not first.kvs:
            if self._scope.is_in_place:
                return _PastState(bool(item.deleted_version), state.present)
            return _PastState(
                True, None if current is None else entry_or_placeholder(current.key, current)
            )
        change = first.kvs[0]
        if item.instant is not None and not change.key.endswith(item.instant.encode()):
            return _PastState(False, None)
        if not self._scope.by:
            return _PastState(change.value != PURGED, decode_past_object(change))
        if not item.deleted_version or self._replayed is None or self._replayed[0] != item.key:
            self._replayed = item.key, await self._replay(first, state)
        replay = self._replayed[1]
        self._matched |= replay.matched
        if item.deleted_version:
            return _PastState(True, replay.original)
        has_appends = replay.has_appends_after_damage
        is_relevant = replay.has_diverged or replay.is_unattributed or has_appends
        return _PastState(is_relevant, replay.state, replay.is_unattributed, has_appends)

    async def _replay(self, page: RangeResult, state: KeyState) -> KeyReplay:
        """Replay a key's history from `page` up to this rewind, omitting the changes to undo."""
        end = prefix_end(history_keys.past_objects_prefix(state.object_key))
        before, requester = decode_past_object_and_requester(page.kvs[0])
        replay, rest = KeyReplay(before, self._scope.by), page.kvs[1:]
        while True:
            for kv in rest:
                after, next_requester = decode_past_object_and_requester(kv)
                replay.apply(before, after, requester)
                if self._is_by_this_rewind(kv):
                    return replay
                before, requester = after, next_requester
            if not page.more:
                replay.apply(before, state.present, requester)
                return replay
            following = Range(page.kvs[-1].key + b"\x00", end, _STATES_PER_READ)
            page = await self._metadata.metastore.range(following)
            rest = page.kvs

    def _is_by_this_rewind(self, past: KeyValue) -> bool:
        is_later = 0 < self._generation <= history_keys.instant_of_history_key(past.key).generation
        return is_later and decode_past_object_and_requester(past)[1] == requesters.REWIND

    def _deleted_version(
        self, entry: BucketEntry, item: RestoreItem, state: KeyState, records: dict[bytes, KeyValue]
    ) -> DeletedVersion | None:
        """Return the deleted version that `item` names, or None if this rewind ignores it."""
        retained, by = records.get(item.deleted_version), self._scope.by
        deleted = None if retained is None else decode_past_object(retained)
        if deleted is None:
            return None
        if self._selects_deleters and deleted.record.changed_by not in ("", *by):
            return None
        self._matched |= {deleted.record.changed_by, requesters.ANY_DELETER}
        places = {}
        for order in _candidate_version_orders(item):
            key = keys.version(state.object_key, order)
            stored = entry_or_placeholder(key, records.get(key))
            places[order] = state.present if order == state.order else stored
        return DeletedVersion(without_blocked_acl(entry, deleted), places)

    async def _newest_deleted_order(
        self,
        entry: BucketEntry,
        object_key: bytes,
        past: ObjectEntry | None,
        deleted: DeletedVersion | None,
    ) -> int:
        """Return the sort order of the newest deleted version that a replica may still have."""
        if entry.replication is None or not self._scope.is_in_place:
            return -1
        if deleted is not None and (
            past is None or past.record.order != deleted.entry.record.order
        ):
            return -1
        prefix = history_keys.deleted_versions_prefix(object_key)
        request = Range(
            prefix + self._after_instant, prefix_end(prefix), _STATES_PER_READ, keys_only=True
        )
        highest = -1
        async for kv in iter_keys(self._metadata.metastore, request):
            highest = max(highest, keys.order_of_version(kv.key))
        return highest

    def _history_range_after_target(self, object_key: bytes) -> Range:
        prefix = history_keys.past_objects_prefix(object_key)
        limit = _STATES_IN_FIRST_READ if self._scope.by else 1
        return Range(prefix + self._after_instant, prefix_end(prefix), limit)

    async def _get_many(self, wanted: Sequence[bytes]) -> dict[bytes, KeyValue]:
        return {kv.key: kv for kv in await get_all(self._metadata.metastore, wanted) if kv}


def _version_keys(item: RestoreItem, object_key: bytes) -> list[bytes]:
    """Return the extra metadata keys to read for restoring `item` in a versioned bucket."""
    _, *wanted = state_keys(object_key)
    if item.deleted_version:
        wanted.append(item.deleted_version)
        wanted += (keys.version(object_key, order) for order in _candidate_version_orders(item))
    return wanted


def _key_state(object_key: bytes, records: dict[bytes, KeyValue]) -> KeyState:
    return decode_key_state(object_key, [records.get(key) for key in state_keys(object_key)])


def _candidate_version_orders(item: RestoreItem) -> tuple[int, int]:
    """Return a deleted version's original sort order, and a fallback in case it is taken."""
    order = keys.order_of_version(item.deleted_version)
    return order, abs(order - 1)
