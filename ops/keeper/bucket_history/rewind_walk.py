"""Finds the keys and deleted versions that a rewind must look at, in steps that can be resumed."""

from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from gateway.domain.listing import ListingPosition, StartMode
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.history_format.rewind_records import (
    RewindPass,
    RewindPosition,
    RewindScope,
    RewindStage,
)
from gateway.metadata.rewind.planner import Restore, RestoreItem
from gateway.metadata.rewind.rules import RestoreAction
from gateway.metadata.store import Metadata
from placement.metastore.interface import Range, prefix_end

ITEMS_PER_STEP = 1000
SCAN_ENTRIES_MAX: Final = 5000
"""The most old objects under a prefix that a rewind scans. With more, it reads the change log."""


class RewindStep(NamedTuple):
    """The keys to restore in one step of a rewind, and the next position, or None at the end.

    `lost` reports the changes whose keys are unknown, because their records were damaged.
    """

    items: list[RestoreItem]
    position: RewindPosition | None
    lost: tuple[Restore, ...] = ()


class RewindWalk:
    """Lists what a rewind must restore, by reading the history of the bucket `entry`.

    Changes of `generation` and later ones were made after the rewind began. It is 0 in a preview.
    Methods raise ChangesNotNumbered and the errors of reading a bucket's history.
    """

    def __init__(
        self, metadata: Metadata, entry: BucketEntry, scope: RewindScope, generation: int = 0
    ) -> None:
        self._metadata = metadata
        self._entry = entry
        self._scope = scope
        self._instant = scope.point.instant
        self._generation = generation

    async def first_position(self) -> RewindPosition:
        can_free = self._scope.is_in_place and not self._entry.record.versioning
        must_free = can_free and self._metadata.quotas.applies_to(self._entry)
        return await self._start_pass(RewindPass.FREEING if must_free else RewindPass.ALL)

    async def _start_pass(self, rewind_pass: RewindPass) -> RewindPosition:
        return msgspec.structs.replace(await self._start_position(), rewind_pass=rewind_pass)

    async def _start_position(self) -> RewindPosition:
        scope, changes = self._scope, self._metadata.bucket_changes
        if scope.is_single_key:
            return RewindPosition(stage=RewindStage.SINGLE_KEY)
        if not scope.is_in_place:
            return RewindPosition(stage=RewindStage.LISTING)
        if scope.prefix:
            prefix = history_keys.past_objects_prefix(scope.record_prefix)
            sample = Range(prefix, prefix_end(prefix), limit=SCAN_ENTRIES_MAX, keys_only=True)
            if not (await self._metadata.metastore.range(sample)).more:
                return RewindPosition(stage=RewindStage.PAST_OBJECTS)
        first = await changes.seek_change_number(self._entry, self._instant)
        end = await changes.end(self._entry)
        return RewindPosition(
            stage=RewindStage.CHANGES, first_number=first, number=first, end_number=end
        )

    async def step(self, position: RewindPosition) -> RewindStep:
        match position.stage:
            case RewindStage.CHANGES:
                step = await self._read_changes(position)
            case RewindStage.SINGLE_KEY:
                step = RewindStep([RestoreItem(self._scope.prefix)], None)
            case RewindStage.LISTING:
                step = await self._list_past_objects(position)
            case RewindStage.PAST_OBJECTS:
                step = await self._scan(position, history_keys.past_objects_prefix)
            case RewindStage.DELETED_VERSIONS:
                return await self._scan(position, history_keys.deleted_versions_prefix)
        if position.rewind_pass is RewindPass.FREEING:
            following = step.position or await self._start_pass(RewindPass.REMAINING)
            return RewindStep(step.items, following)
        if step.position is None and self._scope.is_in_place and self._entry.record.versioning:
            return step._replace(position=RewindPosition(stage=RewindStage.DELETED_VERSIONS))
        return step

    def _undoes_change_at(self, instant: Instant) -> bool:
        """Return whether the rewind undoes a change that was made at this instant."""
        return instant > self._instant and not 0 < self._generation <= instant.generation

    async def _read_changes(self, position: RewindPosition) -> RewindStep:
        if position.number >= position.end_number:
            return RewindStep([], None)
        batch = await self._metadata.bucket_changes.after(
            self._entry, position.number, ITEMS_PER_STEP, with_expired=True
        )
        items = [
            RestoreItem(change.key, change.instant)
            for change in batch.changes
            if change.key
            and change.key.startswith(self._scope.prefix)
            and change.changes_current_object
            and self._undoes_change_at(change.instant)
        ]
        lost = tuple(
            Restore(b"", RestoreAction.DAMAGED, None)
            for change in batch.changes
            if change.is_lost and self._undoes_change_at(change.instant)
        )
        if not batch.more or batch.next_number >= position.end_number:
            return RewindStep(items, None, lost)
        return RewindStep(items, msgspec.structs.replace(position, number=batch.next_number), lost)

    async def _list_past_objects(self, position: RewindPosition) -> RewindStep:
        pages = self._metadata.bucket_history.pages(
            self._entry, self._scope.point, 10 * ITEMS_PER_STEP
        )
        start = ListingPosition(StartMode.AFTER, position.after)
        page = await pages.page(self._scope.prefix, start, ITEMS_PER_STEP)
        following = (
            msgspec.structs.replace(position, after=page.searched_to or page.keys[-1])
            if page.more
            else None
        )
        return RewindStep([RestoreItem(key) for key in page.keys], following)

    async def _scan(self, position: RewindPosition, family: Callable[[bytes], bytes]) -> RewindStep:
        """Read a page of past objects or deleted versions."""
        prefix = family(self._scope.record_prefix)
        start = max(prefix, position.after + b"\x00")
        page = await self._metadata.metastore.range(
            Range(start, prefix_end(prefix), limit=ITEMS_PER_STEP, keys_only=True)
        )
        items = []
        for kv in page.kvs:
            instant = history_keys.instant_of_history_key(kv.key)
            if self._undoes_change_at(instant):
                key = keys.s3_key_of_record_key(keys.current_key_of_version(kv.key))
                is_version = position.stage is RewindStage.DELETED_VERSIONS
                items.append(
                    RestoreItem(key, None, kv.key) if is_version else RestoreItem(key, instant)
                )
        following = msgspec.structs.replace(position, after=page.kvs[-1].key) if page.more else None
        return RewindStep(items, following)
