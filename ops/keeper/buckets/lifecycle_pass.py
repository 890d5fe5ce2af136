"""Walks over the records that lifecycle rules may act on, for expirations and for transitions.

A pass reads only the records under the rules' prefixes, in the ranges that are due. It runs page by
page and saves its position, so that it resumes after an outage or on another keeper and always
reaches the last buckets.

A page reports its due time before any action. A range with a due record therefore stays due until a
later pass finds that record gone, whether or not the action succeeds.
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from gateway.domain.lifecycle import (
    LifecycleRules,
    are_all_versions_expired,
    current_expiry,
    is_noncurrent_expired,
)
from gateway.domain.object_lock import ObjectLock, is_locked
from gateway.metadata import keys
from gateway.metadata.buckets.replication import is_unreplicated
from gateway.metadata.entries import BucketEntry, ObjectEntry, decode_object_entry
from gateway.metadata.errors import MetadataError, NoSuchBucket
from gateway.metadata.records import BucketRecord, ObjectRecord, Record, RecordError, decode, encode
from gateway.metadata.store import Metadata
from ops.keeper.batches import chunks
from ops.keeper.buckets.due_ranges import DueRange, DueRanges
from ops.keeper.buckets.lifecycle_due import NEVER, NOW
from ops.keeper.buckets.lifecycle_ranges import Actions, has_action, next_range
from ops.keeper.buckets.lifecycle_schedule import DueSchedule, ScannedRange, settings_digest
from ops.keeper.job_status import LifecycleStatus
from ops.keeper.tolerant_reads import try_decode
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import (
    OPERATIONS_MAX,
    DeleteRange,
    Event,
    KeyValue,
    Put,
    Range,
    RangeResult,
    Txn,
    prefix_end,
)
from placement.metastore.pages import iter_pages
from placement.runtime.clock import Clock
from placement.runtime.progress import note_failure

PAGE_RECORDS = 1000
PAGE_BUCKETS = 200
CHECKPOINT_INTERVAL_SECONDS = 10.0
"""How often a pass saves its position, which bounds the work that is repeated after an outage."""
RESCAN_INTERVAL_MS = 30 * 86_400_000
"""Every range is read this often, as a second line of defense."""

log = logging.getLogger("ostraka.keeper.lifecycle")


class LifecyclePosition(Record, frozen=True, kw_only=True):
    """The saved position of a lifecycle pass: it resumes in `bucket` at the key `start`."""

    bucket: str
    start: bytes


class LifecycleContext(msgspec.Struct):
    """The context of both kinds of passes. `day_ms` is the length of a day."""

    metadata: Metadata
    clock: Clock
    day_ms: int
    progress: LifecycleStatus


class NoncurrentVersion(NamedTuple):
    """A noncurrent version, when its successor was created, and how many newer ones there are.

    `is_key_expired` means that a rule deletes all versions because of the `current` one.
    """

    found: ObjectEntry
    current: ObjectEntry | None
    succeeded_ms: int
    newer: int
    is_key_expired: bool


class RecordPage(msgspec.Struct):
    """A page of records, with the bucket and its lifecycle rules at the same revision."""

    entry: BucketEntry
    kvs: Sequence[KeyValue]
    on_report: Callable[[int], None]
    has_unreadable: bool = False

    @property
    def rules(self) -> LifecycleRules:
        return self.entry.lifecycle

    def report(self, due_times_ms: Iterable[int]) -> None:
        """Tell the schedule when the page's records are due. Otherwise the next pass reads them."""
        self.on_report(NOW if self.has_unreadable else min(due_times_ms, default=NEVER))


class RulePass(ABC):
    """A background job that applies some of the lifecycle `actions`, one page per call."""

    def __init__(
        self, context: LifecycleContext, actions: Actions, position_key: bytes, schedule_key: bytes
    ) -> None:
        self._context, self._metadata, self._clock = context, context.metadata, context.clock
        self._actions = actions
        self._position_key = position_key
        self._schedule = DueSchedule(
            context.metadata, context.clock, schedule_key, self._apply_change, self._digest
        )
        self._following = asyncio.Lock()
        self._steps: AsyncIterator[None] | None = None
        self._due, self._due_settings = DueRanges(), b""
        """The ranges of the bucket that the pass is in, and the settings that they are for."""
        self._resume_key = b""
        """The key at which an interrupted pass resumes. Cleared once the pass reaches it."""
        self._has_checkpoint, self._checkpoint_at = False, 0.0
        self.records_read = 0

    @abstractmethod
    def _apply_bucket_rules(self, entry: BucketEntry) -> AsyncIterator[None]:
        """Act on the bucket's due records, and yield after each page."""

    @abstractmethod
    def _object_due_ms(self, entry: BucketEntry, current: ObjectEntry) -> int:
        """Return the earliest time at which this pass could act on a current object."""

    async def work(self) -> bool:
        """Apply the rules to one page of records, and return whether more pages remain."""
        steps, self._steps = self._steps or self._run_pass(), None
        async for _ in steps:
            self._steps = steps
            return True
        return False

    async def follow_changes(self, *, checkpoints: bool = True) -> None:
        """Save the due times and keep them current. Call this every `FOLLOW_SECONDS`."""
        async with self._following:
            await self._schedule.follow_changes(checkpoints=checkpoints)

    @property
    def has_schedule(self) -> bool:
        return not self._schedule.is_idle

    async def forget(self) -> None:
        """Abandon the running pass, which another keeper may continue."""
        self._steps = None
        self._schedule.forget()

    # -- Changes --

    def _digest(self, entry: BucketEntry) -> bytes:
        return settings_digest(entry, self._context.day_ms)

    def _apply_change(self, entry: BucketEntry, ranges: DueRanges, event: Event) -> None:
        """Make the ranges that a changed record can affect due early enough."""
        key = event.kv.key
        is_object = key.startswith(keys.OBJECTS)
        if is_object and not event.deleted and ranges.due_ms(key) > NOW:
            try:
                current = decode_object_entry(key, event.kv)
                assert current is not None
                ranges.lower(key, self._object_due_ms(entry, current))
            except RecordError:
                ranges.lower(key, NOW)
        if key.startswith(keys.UPLOADS):
            affected = [] if event.deleted else [key]
        elif entry.record.versioning and not (is_object and event.kv.version == 1):
            # The versions of a key depend on each other. If a new object has any, the same
            # transaction has deleted a marker or a version.
            object_key = keys.current_key_of_version(key)
            affected = [keys.noncurrent_versions_prefix(object_key)]
            if not is_object:
                affected.append(keys.delete_marker_key(object_key))
        else:
            affected = []
        for one in affected:
            if ranges.due_ms(one) > NOW and has_action(entry.lifecycle, one, self._actions):
                ranges.lower(one, NOW)

    # -- Buckets --

    async def _run_pass(self) -> AsyncIterator[None]:
        await self.follow_changes(checkpoints=False)
        first = await self._load_checkpoint()
        with_rules: set[bytes] = set()
        buckets = Range(first, prefix_end(keys.BUCKETS), PAGE_BUCKETS)
        async for page in iter_pages(self._metadata.metastore, buckets):
            for kv in page.kvs:
                try:
                    if (entry := await self._read_bucket_with_rules(kv)) is None:
                        continue
                    with_rules.add(entry.bucket_id)
                    self._due = await self._schedule.read(entry)
                    self._due_settings = self._digest(entry)
                    async for _ in self._apply_bucket_rules(entry):
                        yield
                except NoSuchBucket:
                    continue  # it was deleted during the pass
                except (MetadataError, RecordError) as error:
                    log.warning("%s: %s", kv.key, error)
                    note_failure(error)
                except MetastoreUnavailable:
                    raise
                except Exception as error:
                    # A bug. Skip the bucket, or every pass would resume here and fail again.
                    log.exception("applying the lifecycle rules of %s failed", kv.key)
                    note_failure(error)
            if page.more:
                yield
        if first == keys.BUCKETS:
            self._schedule.keep_only(with_rules)
        if self._has_checkpoint:
            await self._metadata.metastore.txn(Txn((), (DeleteRange(self._position_key),)))

    async def _include_own_changes(self, entry: BucketEntry) -> None:
        """Add the ranges that this pass's actions have made due, so that they need no second pass."""
        if self._schedule.is_current:
            await self.follow_changes(checkpoints=False)
        self._due, self._due_settings = await self._schedule.read(entry), self._digest(entry)

    async def _read_bucket_with_rules(self, kv: KeyValue) -> BucketEntry | None:
        if kv.key.startswith(keys.DELETED_BUCKETS) or not decode(BucketRecord, kv.value).lifecycle:
            return None
        entry = await self._metadata.buckets.read_unchecked(kv.key[len(keys.BUCKETS) :].decode())
        acts = (acts(r) for r in entry.lifecycle if r.enabled for acts in self._actions.values())
        return entry if any(acts) else None

    async def _load_checkpoint(self) -> bytes:
        """Load the saved position, and return the key of the bucket at which the pass starts."""
        self._resume_key, self._checkpoint_at = b"", self._clock.monotonic()
        (checkpoint,) = await self._metadata.metastore.get_many([self._position_key])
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
        await self._metadata.metastore.txn(Txn((), (Put(self._position_key, encode(position)),)))
        self._checkpoint_at = now

    # -- Pages --

    def _first_key_to_process(self, family: bytes) -> bytes | None:
        """Return the key at which to start under the prefix `family`, or None if it is done."""
        begun = self._resume_key
        if begun[2:10] != family[2:10]:  # the saved position is in another bucket
            return family
        if not begun.startswith(family):
            return None
        self._resume_key = b""
        return begun

    async def _scan_record_pages(
        self, entry: BucketEntry, family: bytes
    ) -> AsyncIterator[RecordPage]:
        """Yield pages of the records under the key prefix `family` that may be due."""
        start = self._first_key_to_process(family)
        while start is not None:
            if self._due_settings != self._digest(entry):
                self._due, self._due_settings = DueRanges(), self._digest(entry)
            due = self._due.next_due(family, start, self._clock.confirmed_ms())
            if due is None:
                return
            start, end = due
            wanted = next_range(entry.lifecycle, family, start, self._actions)
            if wanted is None or wanted[0] > start:
                gap_end = end if wanted is None else min(wanted[0], end)
                self._report(entry, (start, gap_end), 0, 0, NEVER)
                start = gap_end
                continue
            end = min(end, wanted[1])
            await self._save_checkpoint(entry.name, _first_version_key(start))
            bucket, found = await self._metadata.metastore.read(
                (Range(entry.key), Range(start, end, limit=PAGE_RECORDS))
            )
            entry = self._metadata.buckets.require_same_bucket(
                entry, bucket.kvs[0] if bucket.kvs else None
            )
            self.records_read += len(found.kvs)
            kvs, covered, start = _cut_page(found, start, end)
            report = partial(self._report, entry, covered, found.revision, len(kvs))
            if entry.lifecycle and kvs:
                yield RecordPage(entry, kvs, report)
            else:
                report(NEVER)

    def _report(
        self,
        entry: BucketEntry,
        covered: tuple[bytes, bytes],
        revision: int,
        count: int,
        due_ms: int,
    ) -> None:
        start, end = covered
        if start >= end:
            return
        if revision:
            due_ms = min(due_ms, self._clock.confirmed_ms() + RESCAN_INTERVAL_MS)
        scanned = DueRange(start, due_ms, count)
        self._schedule.add(
            ScannedRange(entry.name, entry.bucket_id, self._digest(entry), scanned, end, revision)
        )

    async def _scan_noncurrent(
        self, entry: BucketEntry, family: bytes
    ) -> AsyncIterator[tuple[RecordPage, list[NoncurrentVersion]]]:
        """Yield pages of noncurrent versions. Those of a key are listed newest first."""
        key, succeeded_ms, newer = b"", 0, 0
        async for page in self._scan_record_pages(entry, family):
            currents, versions = await self._read_current_versions(page), []
            ending = {
                k for k, one in currents.items() if self._is_deleted_with_all_versions(page, one)
            }
            for kv in page.kvs:
                version = self._try_decode_object(page, kv)
                object_key = keys.current_key_of_version(kv.key)
                if object_key != key:
                    key, succeeded_ms, newer = object_key, self._clock.now_ms(), 0
                    if key in currents:
                        succeeded_ms = _became_current_ms(currents[key].record)
                if version is not None:  # else `succeeded_ms` is an upper bound for the next one
                    versions.append(
                        NoncurrentVersion(
                            version, currents.get(key), succeeded_ms, newer, key in ending
                        )
                    )
                    succeeded_ms = _became_current_ms(version.record)
                newer += 1
            yield page, versions

    async def _read_current_versions(self, page: RecordPage) -> dict[bytes, ObjectEntry]:
        """Return the current version of each key in a page of noncurrent versions."""
        object_keys = dict.fromkeys(keys.current_key_of_version(kv.key) for kv in page.kvs)
        currents: dict[bytes, ObjectEntry] = {}
        for some in chunks(list(object_keys), OPERATIONS_MAX // 2):
            for kv in await self._metadata.metastore.get_many(
                [*some, *map(keys.delete_marker_key, some)]
            ):
                if kv is not None and (current := self._try_decode_object(page, kv)) is not None:
                    currents[keys.current_key_of_version(kv.key)] = current
        return currents

    def _decode_objects(self, page: RecordPage) -> list[ObjectEntry]:
        decoded = [self._try_decode_object(page, kv) for kv in page.kvs]
        return [version for version in decoded if version is not None]

    def _try_decode_object(self, page: RecordPage, kv: KeyValue) -> ObjectEntry | None:
        """Decode an object record. If it is damaged, log and count that, and return None."""
        try:
            return decode_object_entry(kv.key, kv)
        except RecordError as error:
            self._count_unreadable(page, kv, error)
            return None

    def _count_unreadable(self, page: RecordPage, kv: KeyValue, error: RecordError) -> None:
        page.has_unreadable = True
        self._context.progress.unreadable += 1
        log.error("%r: %s", kv.key, error)

    # -- What expires now, and so is not transitioned --

    def _is_current_expired(self, page: RecordPage, current: ObjectEntry) -> bool:
        record = current.record
        due = current_expiry(
            page.rules,
            current.key,
            tags=record.tags,
            size_bytes=record.size_bytes,
            modified_ms=self._clock.latest_date_ms(record.modified_ms),
            day_ms=self._context.day_ms,
        )
        return due is not None and due.at_ms <= self._clock.confirmed_ms()

    def _is_deleted_with_all_versions(self, page: RecordPage, current: ObjectEntry) -> bool:
        if not page.entry.record.versioning:
            return False
        record = current.record
        return not is_unreplicated(page.entry, record) and are_all_versions_expired(
            page.rules,
            current.key,
            is_marker=record.delete_marker,
            tags=record.tags,
            size_bytes=record.size_bytes,
            modified_ms=self._clock.latest_date_ms(record.modified_ms),
            now_ms=self._clock.confirmed_ms(),
            day_ms=self._context.day_ms,
        )

    def _is_noncurrent_expired(self, page: RecordPage, version: NoncurrentVersion) -> bool:
        record = version.found.record
        if is_unreplicated(page.entry, record) or self._is_locked(record):
            return False
        return version.is_key_expired or is_noncurrent_expired(
            page.rules,
            version.found.key,
            tags=record.tags,
            size_bytes=record.size_bytes,
            succeeded_ms=self._clock.latest_date_ms(version.succeeded_ms),
            newer=version.newer,
            now_ms=self._clock.confirmed_ms(),
            day_ms=self._context.day_ms,
        )

    def _is_locked(self, record: ObjectRecord) -> bool:
        lock = ObjectLock(record.retention, record.legal_hold)
        return is_locked(lock, now_ms=self._clock.confirmed_ms(), bypass=False)


def _cut_page(
    found: RangeResult, start: bytes, end: bytes
) -> tuple[Sequence[KeyValue], tuple[bytes, bytes], bytes]:
    """Return a page's records, the key range whose due time they decide, and the next page's start.

    A version's expiry depends on the newer versions of its key, so a range never divides them. A key
    whose versions fill a page belongs to no such range, and is read in every pass.
    """
    kvs, next_start = found.kvs, found.next_key or end
    first_key = _first_version_key(start)
    covered_start = start if first_key == start else prefix_end(first_key)
    covered_end = _first_version_key(next_start) if found.more else end
    if kvs and kvs[0].key < covered_end < next_start:
        kvs, next_start = tuple(kv for kv in kvs if kv.key < covered_end), covered_end
    return kvs, (covered_start, covered_end), next_start


def _first_version_key(position: bytes) -> bytes:
    """Move a position that lies between the noncurrent versions of a key back to their start."""
    if not position.startswith(keys.VERSIONS):
        return position
    # The terminator occurs nowhere else in an escaped key.
    at = position.find(keys.KEY_TERMINATOR, len(keys.VERSIONS) + 8)
    return position if at < 0 else position[: at + len(keys.KEY_TERMINATOR)]


def _became_current_ms(record: ObjectRecord) -> int:
    """Return when a version became current: after Last-Modified for multipart or renamed ones."""
    return max(record.modified_ms, record.order // 1_000_000)
