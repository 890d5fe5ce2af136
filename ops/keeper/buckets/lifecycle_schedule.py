"""Keeps the due times of each bucket's key ranges, so that a lifecycle pass can skip the others.

A scan reports a range's due time. After that, every change in the metadata can only make it earlier.
One record holds the revision up to which changes have been applied to all buckets. If the changes
since then are not available, everything is due again (decision 0099).
"""

import logging
from collections.abc import Awaitable, Callable, Iterator, Set
from contextlib import aclosing
from typing import NamedTuple

import msgspec
import xxhash

from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import MetadataError
from gateway.metadata.records import Record, RecordError, encode
from gateway.metadata.store import Metadata
from ops.keeper.batches import chunks
from ops.keeper.buckets.due_ranges import DueRange, DueRanges
from ops.keeper.buckets.usage_checkpoint import read_incarnation
from ops.keeper.tolerant_reads import try_decode
from placement.errors import MetastoreFull, OutcomeUnknown, RevisionCompacted
from placement.metastore.interface import (
    DeleteRange,
    Event,
    Operation,
    Put,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import iter_pages_with_prefix
from placement.metastore.transactions import EVERYTHING_AFTER
from placement.runtime.clock import Clock
from placement.runtime.progress import note_progress

FOLLOW_SECONDS = 15.0
CHECKPOINT_INTERVAL_SECONDS = 60.0
"""How often the revision is saved if nothing else has changed. Stores keep two minutes or more."""
CHECKPOINT_CHANGES = 1000
_BUCKETS_PER_TXN = 8
_RECORD_KINDS = (keys.OBJECTS, keys.VERSIONS, keys.DELETE_MARKERS, keys.UPLOADS)

ChangeEffect = Callable[[BucketEntry, DueRanges, Event], None]
"""Makes the ranges of a bucket as early as one change requires."""

log = logging.getLogger("ostraka.keeper.lifecycle")


class ScheduleHead(Record, frozen=True, kw_only=True):
    """States that the saved due times account for all changes up to `revision`."""

    incarnation: int
    revision: int


class BucketSchedule(Record, frozen=True, kw_only=True):
    """The due times of a bucket's ranges, under the settings whose digest is `settings`."""

    bucket: str
    settings: bytes
    families: dict[bytes, list[DueRange]]


class ScannedRange(NamedTuple):
    """The result of a scan at `revision`. With revision 0, the rules alone imply the result."""

    bucket: str
    bucket_id: bytes
    settings: bytes
    scanned: DueRange
    end: bytes
    revision: int


class _ScheduleTakenOver(Exception):
    """Another keeper has saved the schedule."""


class _OpenBucket(NamedTuple):
    entry: BucketEntry
    settings: bytes
    ranges: DueRanges


def settings_digest(entry: BucketEntry, day_ms: int) -> bytes:
    """Return a digest of everything but the records that due times depend on."""
    settings = entry.bucket_id, entry.record.lifecycle, bool(entry.record.versioning), day_ms
    return xxhash.xxh3_128_digest(msgspec.msgpack.encode(settings))


class DueSchedule:
    """The due times for one kind of action, saved under the key `prefix`.

    Only `follow_changes` writes. Each of its transactions compares and rewrites the head record, so
    two keepers cannot mix their results.
    """

    def __init__(
        self,
        metadata: Metadata,
        clock: Clock,
        prefix: bytes,
        effect: ChangeEffect,
        digest: Callable[[BucketEntry], bytes],
    ) -> None:
        self._metadata, self._metastore = metadata, metadata.metastore
        self._clock = clock
        self._prefix = prefix
        self._effect, self._digest = effect, digest
        self._scanned: list[ScannedRange] = []
        self._kept: Set[bytes] | None = None
        self._saved_at = float("-inf")
        self._head_revision = 0
        self._is_unused = self._is_current = False

    @property
    def is_idle(self) -> bool:
        """Whether nothing is saved or waiting to be saved, so that changes need not be followed."""
        return self._is_unused and not self._scanned

    @property
    def is_current(self) -> bool:
        """Whether there are saved due times, and the last `follow_changes` has updated them."""
        return self._is_current

    async def read(self, entry: BucketEntry) -> DueRanges:
        """Return a bucket's ranges as of the last `follow_changes`. If that failed, all are due."""
        if not self._is_current:
            return DueRanges()
        return await self._read_ranges(entry) or DueRanges()

    def add(self, result: ScannedRange) -> None:
        self._scanned.append(result)

    def keep_only(self, bucket_ids: Set[bytes]) -> None:
        """Have the next `follow_changes` delete the due times of all other buckets."""
        self._kept = bucket_ids

    def forget(self) -> None:
        self._scanned, self._kept, self._is_current = [], None, False

    async def follow_changes(self, *, checkpoints: bool = True) -> None:
        """Save the results of the last scans, and apply the changes since. Calls must not overlap.

        Without `checkpoints`, nothing is written merely because time has passed.
        """
        scanned, self._scanned, kept, self._kept = self._scanned, [], self._kept, None
        try:
            await self._follow(scanned, kept, checkpoints=checkpoints)
        except (_ScheduleTakenOver, MetastoreFull, OutcomeUnknown) as error:
            log.info("the due times of lifecycle rules were not saved: %r", error)
            self._is_current = False
        except BaseException:
            self._is_current = False
            raise

    async def _follow(
        self, scanned: list[ScannedRange], kept: Set[bytes] | None, *, checkpoints: bool
    ) -> None:
        (stored,) = await self._metastore.get_many([self._prefix])
        self._is_unused = stored is None and not scanned
        if self._is_unused:
            self._is_current = False
            return
        self._head_revision = 0 if stored is None else stored.mod_revision
        incarnation, present = await read_incarnation(self._metastore)
        head = try_decode(ScheduleHead, stored)
        if stored is None:
            first = min((one.revision for one in scanned if one.revision), default=present)
            head = ScheduleHead(incarnation=incarnation, revision=first)
            await self._write(head, [DeleteRange(self._prefix + b"\x00", prefix_end(self._prefix))])
        if head is None or head.incarnation != incarnation or head.revision > present:
            await self._discard("the metadata was replaced")
            return
        update = _Update(await self._read_bucket_ids(), self._open_bucket, self._effect)
        if kept is not None:
            update.keep_only(kept)
        for result in scanned:
            # A result from before the head's revision has missed changes.
            if not 0 < result.revision < head.revision:
                await update.add(result)
        if not update.bucket_ids:
            await self._discard("")
            return
        try:
            changes = await self._replay(update, head.revision, present)
        except RevisionCompacted:
            await self._discard("changes were compacted before they were read")
            return
        writes = list(self._build_writes(update))
        for some in chunks(writes, _BUCKETS_PER_TXN):
            await self._write(head, list(some))
        is_old = self._clock.monotonic() - self._saved_at >= CHECKPOINT_INTERVAL_SECONDS
        is_behind = present > self._head_revision and checkpoints and is_old
        if writes or changes >= CHECKPOINT_CHANGES or is_behind:
            await self._write(ScheduleHead(incarnation=incarnation, revision=present), [])
            self._saved_at = self._clock.monotonic()
        self._is_current = True

    async def _replay(self, update: _Update, after: int, present: int) -> int:
        """Apply the changes up to at least `present`, and return their number."""
        count = 0
        if after == present:
            return count
        # Only a watch of all keys is sure to report every revision.
        batches = self._metastore.watch(b"\x00", EVERYTHING_AFTER, start_revision=after + 1)
        async with aclosing(batches):  # type: ignore[type-var]
            async for batch in batches:
                for event in batch.events:
                    if event.kv.key.startswith(_RECORD_KINDS):
                        await update.apply(event)
                count += len(batch.events)
                note_progress()
                if batch.revision >= present:
                    break
        return count

    def _build_writes(self, update: _Update) -> Iterator[Operation]:
        for bucket_id in sorted(update.removed - update.bucket_ids):
            yield DeleteRange(self._prefix + bucket_id)
        for bucket_id, bucket in update.buckets.items():
            if bucket is not None and bucket.ranges.is_changed:
                bucket.ranges.shrink()
                saved = BucketSchedule(
                    bucket=bucket.entry.name,
                    settings=bucket.settings,
                    families=bucket.ranges.families,
                )
                yield Put(self._prefix + bucket_id, encode(saved))

    async def _read_bucket_ids(self) -> set[bytes]:
        pages = iter_pages_with_prefix(
            self._metastore, self._prefix, page_keys=1000, keys_only=True
        )
        return {kv.key[len(self._prefix) :] async for page in pages for kv in page.kvs} - {b""}

    async def _read_saved(self, bucket_id: bytes) -> BucketSchedule | None:
        (stored,) = await self._metastore.get_many([self._prefix + bucket_id])
        return try_decode(BucketSchedule, stored)

    async def _read_ranges(self, entry: BucketEntry) -> DueRanges | None:
        saved = await self._read_saved(entry.bucket_id)
        is_valid = saved is not None and saved.settings == self._digest(entry)
        return DueRanges(saved.families) if saved and is_valid else None

    async def _open_bucket(self, bucket_id: bytes, name: str | None) -> _OpenBucket | None:
        """Read a bucket and its saved ranges. Return None if those are for other settings.

        With the bucket's `name`, start new ranges in that case.
        """
        saved = await self._read_saved(bucket_id)
        try:
            entry = await self._metadata.buckets.read_unchecked(
                name or (saved.bucket if saved else "")
            )
        except MetadataError, RecordError:
            return None
        settings = self._digest(entry)
        if saved is not None and saved.settings == settings:
            return _OpenBucket(entry, settings, DueRanges(saved.families))
        if name is None or entry.bucket_id != bucket_id:
            return None
        ranges = DueRanges()
        ranges.is_changed = True  # it must replace the saved ranges, which miss these changes
        return _OpenBucket(entry, settings, ranges)

    async def _write(self, head: ScheduleHead, writes: list[Operation]) -> None:
        await self._commit(Put(self._prefix, encode(head)), *writes)

    async def _discard(self, reason: str) -> None:
        if reason:
            log.info("lifecycle rules read all their records again, because %s", reason)
        self._is_current = False
        await self._commit(DeleteRange(self._prefix, prefix_end(self._prefix)))

    async def _commit(self, *writes: Operation) -> None:
        unchanged = key_unchanged_condition(self._prefix, self._head_revision)
        done = await self._metastore.txn(Txn((unchanged,), writes))
        if not done.succeeded:
            raise _ScheduleTakenOver
        self._head_revision = done.revision


class _Update:
    """The buckets that one call of `follow_changes` has opened. `bucket_ids` lists all saved ones."""

    def __init__(
        self,
        bucket_ids: set[bytes],
        open_bucket: Callable[[bytes, str | None], Awaitable[_OpenBucket | None]],
        effect: ChangeEffect,
    ) -> None:
        self.bucket_ids = bucket_ids
        self.removed: set[bytes] = set()
        self.buckets: dict[bytes, _OpenBucket | None] = {}
        self._open_bucket, self._effect = open_bucket, effect

    def keep_only(self, kept: Set[bytes]) -> None:
        self.removed |= self.bucket_ids - kept
        self.bucket_ids -= self.removed

    async def add(self, result: ScannedRange) -> None:
        if result.bucket_id in self.removed:
            return
        bucket = await self._open(result.bucket_id, result.bucket)
        if bucket is not None and bucket.settings == result.settings:
            bucket.ranges.replace(result.scanned, result.end)

    async def apply(self, event: Event) -> None:
        bucket_id = event.kv.key[2:10]
        if bucket_id in self.bucket_ids and (bucket := await self._open(bucket_id, None)):
            self._effect(bucket.entry, bucket.ranges, event)

    async def _open(self, bucket_id: bytes, name: str | None) -> _OpenBucket | None:
        if bucket_id not in self.buckets:
            self.buckets[bucket_id] = await self._open_bucket(bucket_id, name)
            if self.buckets[bucket_id] is None:
                self.bucket_ids.discard(bucket_id)
                self.removed.add(bucket_id)
            else:
                self.bucket_ids.add(bucket_id)
        return self.buckets[bucket_id]
