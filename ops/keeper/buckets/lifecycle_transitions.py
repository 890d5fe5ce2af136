"""Applies the lifecycle rules that move objects to another storage class.

Transitions copy data, so they have their own pass, and never hold up an expiration. A page's
transitions run through an adaptive window: different keys at once, and one key's versions in order.
A transition changes only the storage class and where the bytes are stored, so locks do not stop it.
"""

import logging
from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple

from gateway.blobs.errors import ObjectsError
from gateway.domain.notifications import SERVICE_PRINCIPAL, EventCause
from gateway.domain.storage_classes import StorageClassHasNoScheme
from gateway.domain.transitions import current_transition_target, noncurrent_transition_target
from gateway.metadata import keys
from gateway.metadata.buckets.replication import is_unreplicated
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.objects.event_queue import TRANSITION_EVENT, queue_event
from gateway.metadata.sites.fence import SITE_IS_WRITABLE
from ops.keeper.buckets import lifecycle_due
from ops.keeper.buckets.lifecycle_pass import (
    LifecycleContext,
    NoncurrentVersion,
    RecordPage,
    RulePass,
)
from ops.keeper.buckets.lifecycle_ranges import TRANSITIONS
from ops.keeper.reencoding.scheme_change import ObjectReencoder
from ops.keeper.windows.rule import WindowLimits
from ops.keeper.windows.sending import Attempt, SendWindow
from placement.errors import OutcomeUnknown
from placement.runtime.progress import note_failure, note_progress

TRANSITION = EventCause(TRANSITION_EVENT, SERVICE_PRINCIPAL, SERVICE_PRINCIPAL)
WINDOW_LIMITS = WindowLimits(timeout_seconds=60, size_max=32)
_WAIT_SECONDS = 60.0

log = logging.getLogger("ostraka.keeper.lifecycle")


class _Move(NamedTuple):
    entry: BucketEntry
    version: ObjectEntry
    target: str


class Transitions(RulePass):
    """The background job that applies transitions, one page per call."""

    def __init__(self, context: LifecycleContext, scheme_change: ObjectReencoder) -> None:
        super().__init__(context, TRANSITIONS, keys.TRANSITION_POSITION, keys.TRANSITION_SCHEDULE)
        self._scheme_change = scheme_change
        self._window: SendWindow[str, _Move] = SendWindow(self._move, self._clock, WINDOW_LIMITS)
        self._waiting: dict[bytes, _Move] = {}
        """The page's moves that have not been attempted, by record key."""

    def _object_due_ms(self, entry: BucketEntry, current: ObjectEntry) -> int:
        now_ms, day_ms = self._clock.confirmed_ms(), self._context.day_ms
        return lifecycle_due.object_transition_ms(entry.lifecycle, current, now_ms, day_ms)

    async def _apply_bucket_rules(self, entry: BucketEntry) -> AsyncIterator[None]:
        objects = keys.current_objects_prefix(entry.bucket_id)
        async for page in self._scan_record_pages(entry, objects):
            currents = self._decode_objects(page)
            page.report(self._object_due_ms(page.entry, current) for current in currents)
            await self._move_all([self._plan_current(page, current) for current in currents])
            yield
        if not entry.record.versioning:
            return
        family = keys.noncurrent_versions_prefix(objects)
        async for page, listed in self._scan_noncurrent(entry, family):
            versions = [one for one in listed if not one.found.record.delete_marker]
            page.report(
                lifecycle_due.version_transition_ms(
                    page.rules,
                    one.found,
                    succeeded_ms=one.succeeded_ms,
                    newer=one.newer,
                    now_ms=self._clock.confirmed_ms(),
                    day_ms=self._context.day_ms,
                )
                for one in versions
            )
            await self._move_all([self._plan_noncurrent(page, one) for one in versions])
            yield

    def _plan_current(self, page: RecordPage, current: ObjectEntry) -> _Move | None:
        record = current.record
        target = current_transition_target(
            page.rules,
            current.key,
            tags=record.tags,
            size_bytes=record.size_bytes,
            modified_ms=self._clock.latest_date_ms(record.modified_ms),
            storage_class=record.storage_class,
            now_ms=self._clock.confirmed_ms(),
            day_ms=self._context.day_ms,
        )
        if target is None or is_unreplicated(page.entry, record):
            return None
        if self._is_deleted_with_all_versions(page, current):
            is_expiring = not self._is_locked(record)
        else:
            is_expiring = self._is_current_expired(page, current)
        return None if is_expiring else _Move(page.entry, current, target)

    def _plan_noncurrent(self, page: RecordPage, version: NoncurrentVersion) -> _Move | None:
        record = version.found.record
        target = noncurrent_transition_target(
            page.rules,
            version.found.key,
            tags=record.tags,
            size_bytes=record.size_bytes,
            succeeded_ms=self._clock.latest_date_ms(version.succeeded_ms),
            newer=version.newer,
            storage_class=record.storage_class,
            now_ms=self._clock.confirmed_ms(),
            day_ms=self._context.day_ms,
        )
        if target is None or is_unreplicated(page.entry, record):
            return None
        is_expiring = self._is_noncurrent_expired(page, version)
        return None if is_expiring else _Move(page.entry, version.found, target)

    async def _move_all(self, moves: Sequence[_Move | None]) -> None:
        """Attempt each move once. The window halts after a few failures, but the rest get a turn."""
        window = self._window
        self._waiting = {move.version.record_key: move for move in moves if move is not None}
        try:
            while self._waiting:
                window.resume()
                for move in list(self._waiting.values()):
                    window.add(move.version.key, [move])
                while True:
                    await window.wait_until_idle(_WAIT_SECONDS)
                    if window.is_idle:
                        break
        except BaseException:
            await window.close()
            raise

    async def _move(self, move: _Move, attempt: Attempt) -> None:
        entry, version, target = move
        record, progress, changer = version.record, self._context.progress, self._scheme_change
        attempt.reserve(record.size_bytes)
        del self._waiting[version.record_key]
        is_moved = False
        try:
            wanted = changer.with_storage_class(record, target, entry.record.scheme)
            if changer.has_enough_drives_for(changer.scheme_of(wanted)):
                now_ms = self._clock.now_ms()
                events = queue_event(entry, TRANSITION, version.record_key, wanted, now_ms)
                with attempt.timed():
                    is_moved = await changer.replace_record(
                        version, wanted, (entry.unchanged, SITE_IS_WRITABLE), events
                    )
        except StorageClassHasNoScheme:
            log.debug("the class %s has lost its scheme since the rule was created", target)
        except (ObjectsError, OutcomeUnknown) as error:
            log.warning("%r was not transitioned to %s: %s", version.record_key, target, error)
            attempt.fail(str(error), holds_key=False)
            note_failure(error)
        note_progress()
        if not is_moved:
            progress.skipped += 1
            return
        progress.transitioned_bytes += record.size_bytes
        if version.record_key.startswith(keys.VERSIONS):
            progress.transitioned_noncurrent += 1
        else:
            progress.transitioned += 1
