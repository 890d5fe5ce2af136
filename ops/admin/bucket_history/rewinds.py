"""Starts, previews, reports and cancels rewinds for the admin API. The keeper runs them."""

import base64
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from gateway.domain.quotas import UsageAmount
from gateway.domain.versions import format_version_id
from gateway.metadata.bucket_history.past_states import require_history
from gateway.metadata.buckets.replication import unpack_replication
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import (
    BucketBusy,
    BucketHistoryExpired,
    BucketSnapshotExists,
    NoSuchBucketSnapshot,
)
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import BucketSnapshotRecord, decode_head
from gateway.metadata.history_format.instants import PointInTime
from gateway.metadata.history_format.rewind_records import (
    CANCELLED,
    DONE,
    RewindCounts,
    RewindPass,
    RewindPosition,
    RewindRecord,
    RewindScope,
    RewindSettingsResult,
    RewindStage,
    ended_rewind_key,
    running_rewind_key,
    running_rewind_writes,
    save_rewind,
)
from gateway.metadata.records import RecordError, decode, encode
from gateway.metadata.rewind.planner import ITEMS_PER_CALL, Restore, RestorePlanner
from gateway.metadata.rewind.settings import SettingsPlan, plan_settings
from gateway.metadata.store import Metadata
from ops.admin.bucket_history.errors import (
    as_admin_errors,
    rewind_running_error,
    time_before_history_error,
)
from ops.admin.bucket_history.models import (
    PlannedChange,
    RewindPreview,
    RewindRequest,
    RewindSettings,
    RewindTotals,
    RewindView,
    SkippedKey,
)
from ops.admin.errors import AdminError, invalid_cursor, invalid_input
from ops.keeper.batches import chunks
from ops.keeper.bucket_history import expiry_rules
from ops.keeper.bucket_history.rewind import count_restores, iter_ended_rewinds
from ops.keeper.bucket_history.rewind_walk import RewindWalk
from placement.metastore.interface import (
    Compare,
    Metastore,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
)
from placement.runtime.clock import Clock

PREVIEW_CHANGES_PER_PAGE = 1000
PREVIEW_PAGE_SECONDS_MAX: Final = 2.0
"""The time limit for computing one page of a rewind preview. It is checked after each step."""
_UNDO_SNAPSHOT_PREFIX: Final = "before-rewind-"
_CLOCK_TOLERANCE_US: Final = 5_000_000
_CHANGE_NUMBER_MAX: Final = 1 << 63


class _ResolvedRewind(NamedTuple):
    """A validated rewind request. While `compares` hold, the history it needs has not expired."""

    scope: RewindScope
    source: BucketEntry
    destination: BucketEntry
    compares: tuple[Compare, ...]
    settings: SettingsPlan
    has_future_dates: bool


class _StartConditionFailed(Exception):
    """A condition of the transaction that starts a rewind no longer holds."""


async def plan_rewind(
    metastore: Metastore,
    source: BucketEntry,
    destination: BucketEntry,
    point: PointInTime,
    time_us: int,
    request: RewindRequest,
) -> tuple[RewindScope, SettingsPlan]:
    """Return the scope of a rewind to `point` (at `time_us`), and its plan for bucket settings."""
    settings = SettingsPlan(destination.record, RewindSettingsResult(), ())
    if not request.into:
        by = set(request.by.split())
        settings = await plan_settings(
            metastore, source.record, point.instant, by, restore=request.with_settings
        )
    scope = RewindScope(
        bucket=source.name,
        bucket_id=source.bucket_id,
        instant=(point.instant.generation, point.instant.time_us),
        started_us=point.started_us,
        snapshot=point.snapshot,
        time_us=time_us,
        prefix=(request.key or request.prefix).encode(),
        is_single_key=bool(request.key),
        destination=destination.name,
        destination_id=destination.bucket_id,
        by=settings.by,
        with_settings=request.with_settings,
    )
    return scope, settings


class RewindService:
    """The rewinds of all buckets. All methods raise AdminError."""

    def __init__(self, metadata: Metadata, clock: Clock) -> None:
        self._metadata = metadata
        self._clock = clock

    async def start(self, bucket: str, request: RewindRequest) -> RewindView:
        """Start a rewind. If the same one is running already, return that."""
        with as_admin_errors():
            attempts = self._metadata.transactions.attempts(BucketBusy(bucket))
            while await attempts.next():
                target = await self._resolve_request(bucket, request)
                key = running_rewind_key(target.source.bucket_id)
                (running,) = await self._metadata.metastore.get_many([key])
                if running is not None:
                    rewind = decode(RewindRecord, running.value)
                    if rewind.scope != target.scope:
                        raise rewind_running_error(bucket)
                    return _rewind_view(rewind)
                with suppress(_StartConditionFailed, BucketSnapshotExists):
                    return _rewind_view(await self._create(target, attempts.number))

    async def _create(self, target: _ResolvedRewind, attempt: int) -> RewindRecord:
        """Store a new rewind, together with the snapshot that undoes it. Raises _StartConditionFailed."""
        key = running_rewind_key(target.source.bucket_id)
        rewind = RewindRecord(
            scope=target.scope,
            created_us=self._clock.now_ns() // 1000,
            settings=target.settings.outcome,
            unmatched_requesters=target.settings.unmatched_requesters,
            has_future_dates=target.has_future_dates,
        )
        compares = (*target.compares, key_absent_condition(key))
        history = target.destination.history_settings
        if history is None:
            txn = Txn(compares, running_rewind_writes(rewind))
            if not (await self._metadata.transactions.run(txn)).succeeded:
                raise _StartConditionFailed
            return rewind

        def add_rewind(snapshot: BucketSnapshotRecord) -> Txn:
            nonlocal rewind
            if rewind.undo_snapshot:  # the first transaction failed
                raise _StartConditionFailed
            rewind = msgspec.structs.replace(
                rewind, undo_snapshot=snapshot.name, generation=snapshot.generation
            )
            return Txn(compares, running_rewind_writes(rewind))

        name = f"{_UNDO_SNAPSHOT_PREFIX}{history.generation + attempt}"
        await self._metadata.bucket_history.create_snapshot(
            target.destination.name,
            name,
            extra=add_rewind,
            restored=target.settings.record if target.scope.with_settings else None,
        )
        return rewind

    async def _resolve_request(self, bucket: str, request: RewindRequest) -> _ResolvedRewind:
        _check_request(bucket, request)
        buckets, history = self._metadata.buckets, self._metadata.bucket_history
        source = destination = await buckets.read_unchecked(bucket)
        require_history(source)
        if request.into:
            destination = await buckets.read_unchecked(request.into)
        # The record that keeps the point is read before the point is checked.
        pin_key = head_key = history_keys.head_key(source.bucket_id)
        if request.snapshot:
            pin_key = history_keys.snapshot_key(source.bucket_id, request.snapshot)
        pin, head = await self._metadata.metastore.get_many([pin_key, head_key])
        pins = {pin_key: pin}
        if request.time_us is None:
            if pin is None:
                raise NoSuchBucketSnapshot(bucket, request.snapshot)
            point = await history.at_snapshot(source, request.snapshot)
            time_us = decode(BucketSnapshotRecord, pin.value).created_us
            # `by` needs every later change, and a snapshot keeps only each key's first.
            if request.by.split():
                pins[head_key] = head
                if time_us <= decode_head(head).expired_us:
                    message = (
                        f"Snapshot {request.snapshot} is older than the history, so it is no longer"
                        " known who made the changes after it. Choose a later time."
                    )
                    raise AdminError(409, "BucketHistoryExpired", message, "history_expired")
        else:
            time_us = request.time_us
            if time_us > self._clock.now_ns() // 1000 + _CLOCK_TOLERANCE_US:
                raise invalid_input("The time to rewind to is in the future.", "future_time")
            try:
                point = await history.at_time(source, time_us)
            except BucketHistoryExpired:
                earliest_us = max(require_history(source).started_us, decode_head(pin).expired_us)
                remedy = "Choose a later time, or a snapshot."
                raise time_before_history_error(
                    f"bucket {source.name}", earliest_us, remedy
                ) from None
        scope, settings = await plan_rewind(
            self._metadata.metastore, source, destination, point, time_us, request
        )
        compares = (
            key_unchanged_condition(source.key, source.mod_revision),
            *(key_unchanged_since_read_condition(key, kv) for key, kv in pins.items()),
        )
        has_future_dates = not request.snapshot and expiry_rules.has_future_dates(
            decode_head(head), source.history_settings, self._clock.now_ns() // 1000
        )
        return _ResolvedRewind(scope, source, destination, compares, settings, has_future_dates)

    async def preview(self, bucket: str, request: RewindRequest, after: str) -> RewindPreview:
        """Return a page of the changes that a rewind would make now."""
        with as_admin_errors():
            scope, source, destination, _, settings, has_future_dates = await self._resolve_request(
                bucket, request
            )
            if scope.with_settings:
                replication = unpack_replication(settings.record.replication, bucket)
                destination = source._replace(record=settings.record, replication=replication)
            walk = RewindWalk(self._metadata, source, scope)
            planner = RestorePlanner(self._metadata, scope)
            position: RewindPosition | None
            position = _parse_position(after) if after else await walk.first_position()
            unmatched = (position if after else settings).unmatched_requesters
            deadline = self._clock.monotonic() + PREVIEW_PAGE_SECONDS_MAX
            restores: list[Restore] = []
            while position is not None:
                step, planned = await walk.step(position), UsageAmount(*position.planned)
                restores += step.lost
                for some in chunks(step.items, ITEMS_PER_CALL):
                    found, planned = await planner.preview(
                        destination, some, position.rewind_pass, planned
                    )
                    restores += found
                unmatched = planner.without_matched(unmatched)
                position = step.position and msgspec.structs.replace(
                    step.position, planned=planned, unmatched_requesters=unmatched
                )
                if len(restores) >= PREVIEW_CHANGES_PER_PAGE or self._clock.monotonic() >= deadline:
                    break
        return RewindPreview(
            scope.time_us,
            tuple(map(_planned_change, restores)),
            _totals(count_restores(RewindCounts(), restores)),
            None if position is None else base64.urlsafe_b64encode(encode(position)).decode(),
            has_future_dates,
            " ".join(scope.by),
            _settings_view(settings.outcome),
            unmatched if position is None else (),
        )

    async def rewinds(self, bucket: str) -> list[RewindView]:
        """Return a bucket's running rewind and those that can still be undone, newest first."""
        metastore = self._metadata.metastore
        with as_admin_errors():
            entry = await self._metadata.buckets.read_unchecked(bucket)
        (running,) = await metastore.get_many([running_rewind_key(entry.bucket_id)])
        found = [] if running is None else [decode(RewindRecord, running.value)]
        found += [each async for each in iter_ended_rewinds(metastore, entry.bucket_id)]
        by_id = {each.created_us: each for each in found}
        return [_rewind_view(by_id[each]) for each in sorted(by_id, reverse=True)]

    async def rewind(self, bucket: str, rewind_id: int) -> RewindView:
        with as_admin_errors():
            entry = await self._metadata.buckets.read_unchecked(bucket)
        wanted = running_rewind_key(entry.bucket_id), ended_rewind_key(entry.bucket_id, rewind_id)
        for kv in filter(None, await self._metadata.metastore.get_many(wanted)):
            if (rewind := decode(RewindRecord, kv.value)).created_us == rewind_id:
                return _rewind_view(rewind)
        message = f"Bucket {bucket} has no rewind {rewind_id}."
        raise AdminError(404, "NoSuchRewind", message, "no_such_rewind", bucket=bucket)

    async def cancel(self, bucket: str, rewind_id: int) -> RewindView:
        """Stop a rewind if it is running. What it has restored so far stays."""
        metastore = self._metadata.metastore
        with as_admin_errors():
            entry = await self._metadata.buckets.read_unchecked(bucket)
            attempts = self._metadata.transactions.attempts(BucketBusy(bucket))
            while await attempts.next():
                (running,) = await metastore.get_many([running_rewind_key(entry.bucket_id)])
                rewind = None if running is None else decode(RewindRecord, running.value)
                if running is None or rewind is None or rewind.created_us != rewind_id:
                    return await self.rewind(bucket, rewind_id)
                now_us = self._clock.now_ns() // 1000
                cancelled = msgspec.structs.replace(
                    rewind, state=CANCELLED, ended_us=now_us, error=""
                )
                await save_rewind(metastore, running, cancelled)


def _check_request(bucket: str, request: RewindRequest) -> None:
    if (request.time_us is None) == (not request.snapshot):
        raise invalid_input("Give either a time or a snapshot.", "invalid_rewind_target")
    if request.key and request.prefix:
        raise invalid_input("Give either a key or a prefix, not both.", "key_and_prefix")
    if request.into == bucket:
        message = "To restore into another bucket, name a different one."
        raise invalid_input(message, "into_same_bucket")
    if request.by.isspace():
        raise invalid_input("The requester is blank.", "invalid_history_request")
    if request.into and (request.by or request.with_settings):
        message = "A rewind into another bucket takes neither requesters nor settings."
        raise invalid_input(message, "invalid_history_request")


def _parse_position(text: str) -> RewindPosition:
    try:
        position = decode(RewindPosition, base64.urlsafe_b64decode(text))
    except RecordError, ValueError:
        raise invalid_cursor() from None
    if not 0 <= position.number < _CHANGE_NUMBER_MAX:
        raise invalid_cursor()
    return position


def _planned_change(restore: Restore) -> PlannedChange:
    record = restore.record
    if record is None:
        return PlannedChange(restore.key.decode(), restore.action.value, 0, 0, "")
    version_id = format_version_id(record.public_version_id) if record.version_id else ""
    return PlannedChange(
        restore.key.decode(),
        restore.action.value,
        record.size_bytes,
        record.modified_ms,
        version_id,
    )


def _totals(counts: RewindCounts) -> RewindTotals:
    return RewindTotals(**msgspec.structs.asdict(counts))


def _settings_view(outcome: RewindSettingsResult) -> RewindSettings:
    return RewindSettings(**msgspec.structs.asdict(outcome))


def _done_fraction(rewind: RewindRecord) -> float | None:
    position = rewind.position
    if rewind.state == DONE:
        return 1.0
    if position is None or position.stage is not RewindStage.CHANGES:
        return None
    read = position.number - position.first_number
    fraction = read / max(position.end_number - position.first_number, 1)
    if position.rewind_pass is RewindPass.ALL:
        return fraction
    return (fraction + (position.rewind_pass is RewindPass.REMAINING)) / 2


def _rewind_view(rewind: RewindRecord) -> RewindView:
    scope = rewind.scope
    return RewindView(
        id=rewind.created_us,
        bucket=scope.bucket,
        time_us=scope.time_us,
        snapshot=scope.snapshot,
        prefix="" if scope.is_single_key else scope.prefix.decode(),
        key=scope.prefix.decode() if scope.is_single_key else "",
        into="" if scope.is_in_place else scope.destination,
        state=rewind.state,
        progress=_done_fraction(rewind),
        totals=_totals(rewind.counts),
        undo_snapshot=rewind.undo_snapshot,
        started_us=rewind.created_us,
        ended_us=rewind.ended_us or None,
        error=rewind.error,
        has_future_dates=rewind.has_future_dates,
        by=" ".join(scope.by),
        with_settings=scope.with_settings,
        settings=_settings_view(rewind.settings),
        skipped=tuple(SkippedKey(key.decode(), action) for action, key in rewind.skipped),
        unmatched_requesters=rewind.unmatched_requesters if rewind.state == DONE else (),
    )
