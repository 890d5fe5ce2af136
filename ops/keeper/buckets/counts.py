"""Counts a bucket's objects and bytes with one scan and then a stream of changes. No I/O.

Each page is read at its own revision while changes arrive. A change is counted only if its key was
already scanned at an earlier revision, because a later page includes the change. Changes that
arrive while a page is being read are held until the page's revision is known.
"""

import logging
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple, TypeVar

import msgspec

from gateway.metadata import keys
from gateway.metadata.limit_records import UsageRecord
from gateway.metadata.multipart.uploads import DONE
from gateway.metadata.records import (
    PartRecord,
    Record,
    RecordError,
    UploadRecord,
    decode_versions,
)
from ops.keeper.tolerant_reads import try_decode
from placement.metastore.interface import Event, KeyValue, Range, RangeResult, prefix_end

PAGE_RECORDS = 1000
R = TypeVar("R", bound=Record)
log = logging.getLogger("ostraka.keeper.accounting")


class ObjectTotals(NamedTuple):
    """The numbers and sizes of a bucket's current objects and noncurrent versions."""

    objects: int
    size_bytes: int
    noncurrent: int
    noncurrent_bytes: int
    saved_bytes: int = 0


def object_totals(count: UsageRecord | UsageCounter) -> ObjectTotals:
    return ObjectTotals(
        count.objects, count.size_bytes, count.noncurrent, count.noncurrent_bytes, count.saved_bytes
    )


class ScanCoverage:
    """Tracks which part of a key range has been scanned, and at which revisions."""

    __slots__ = ("_ends", "_revisions", "end", "is_done", "start")

    def __init__(self, prefix: bytes, *, read_at: int = 0) -> None:
        """A nonzero `read_at` marks the range as already scanned at that revision."""
        self.start = prefix
        self.end = prefix_end(prefix)
        self.is_done = read_at > 0
        self._ends = [self.end] if read_at else []
        self._revisions = [read_at] if read_at else []

    def read(self, page: RangeResult) -> None:
        """Record that the page at `start` was scanned, and advance `start` past it."""
        self.is_done = not page.more
        self.start = page.next_key or self.end
        self._ends.append(self.start)
        self._revisions.append(page.revision)

    def is_change_newer_than_scan(self, key: bytes, revision: int) -> bool:
        """Return whether a change is newer than the scan of its key, and so must be counted."""
        place = bisect_left(self._ends, key + b"\x00")
        return place < len(self._ends) and revision > self._revisions[place]

    def is_fully_scanned_as_of(self, revision: int) -> bool:
        """Return whether the scan is complete and includes no change after `revision`."""
        return self.is_done and self._revisions[-1] <= revision

    def advance_to_revision(self, revision: int) -> None:
        """Forget the revisions of pages scanned up to `revision`, whose changes are all counted."""
        last = bisect_right(self._revisions, revision) - 1
        if last > 0:
            del self._ends[:last], self._revisions[:last]


class _Upload(msgspec.Struct):
    """The part count and size of an unfinished upload."""

    coverage: ScanCoverage
    parts: int = 0
    size_bytes: int = 0


class RecountNeeded(Exception):
    """A change arrived without the key's previous value, so the bucket must be recounted."""


class UsageCounter(msgspec.Struct):
    """The running usage count of one bucket.

    `index` is shared by all buckets, and maps upload ids to their bucket's count.
    """

    bucket_id: bytes
    name: str
    owner: str
    index: dict[bytes, UsageCounter]
    objects: int = 0
    size_bytes: int = 0
    noncurrent: int = 0
    noncurrent_bytes: int = 0
    saved_bytes: int = 0
    uploads: dict[bytes, _Upload] = msgspec.field(default_factory=dict)
    unreadable: int = 0
    _families: dict[bytes, ScanCoverage] = msgspec.field(default_factory=dict)
    _reading: ScanCoverage | None = None
    _held: list[Event] = msgspec.field(default_factory=list)

    def __post_init__(self) -> None:
        for family in (keys.OBJECTS, keys.VERSIONS, keys.UPLOADS):
            self._families[family] = ScanCoverage(family + self.bucket_id)

    def resume(self, totals: ObjectTotals, revision: int) -> None:
        """Start from the totals at `revision`, so that only the open uploads are scanned."""
        self.objects, self.size_bytes, self.noncurrent, self.noncurrent_bytes, self.saved_bytes = (
            totals
        )
        for family in (keys.OBJECTS, keys.VERSIONS):
            self._families[family] = ScanCoverage(family + self.bucket_id, read_at=revision)

    # The initial scan

    @property
    def is_scan_complete(self) -> bool:
        """Whether the initial scan is complete."""
        return all(coverage.is_done for coverage in self._scan_coverages())

    def is_fully_scanned_as_of(self, revision: int) -> bool:
        """Return whether the scan is complete and includes no change after `revision`."""
        return all(coverage.is_fully_scanned_as_of(revision) for coverage in self._scan_coverages())

    def begin_page(self) -> Range | None:
        """Return the next range to scan, or None at the end. Then call `read` or `end_page`."""
        assert self._reading is None
        coverage = next((one for one in self._scan_coverages() if not one.is_done), None)
        if coverage is None:
            return None
        self._reading = coverage
        return Range(coverage.start, coverage.end, limit=PAGE_RECORDS)

    def end_page(self) -> None:
        """End the current page read, and count the changes that were buffered during it."""
        self._reading = None
        held, self._held = self._held, []
        for event in held:
            self.apply_change(event)

    def _scan_coverages(self) -> Iterator[ScanCoverage]:
        yield from self._families.values()
        for upload in self.uploads.values():
            yield upload.coverage

    def read(self, page: RangeResult) -> None:
        """Count the page from `begin_page`, then buffered changes. Raises RecountNeeded."""
        coverage = self._reading
        assert coverage is not None
        values = [kv.value for kv in page.kvs]
        if coverage is self._families[keys.OBJECTS]:
            self._add_objects(values, 1)
        elif coverage is self._families[keys.VERSIONS]:
            self._add_versions(values, 1)
        elif coverage is self._families[keys.UPLOADS]:
            for kv in page.kvs:
                upload = try_decode(UploadRecord, kv, self._skip_damaged)
                if upload is not None and upload.state != DONE:
                    self._add_upload(kv.key[-16:], read_at=0)
        else:
            held = self.uploads.get(coverage.start[2:18])
            if held is not None and held.coverage is coverage:
                for kv in page.kvs:
                    self._add_part(held, kv, 1)
        coverage.read(page)
        self.end_page()

    # Following changes

    def apply_change(self, event: Event) -> None:
        """Count a change to an object, upload or part of this bucket. Raises RecountNeeded."""
        key, revision = event.kv.key, event.kv.mod_revision
        if self._reading is not None:
            if key.startswith(keys.UPLOADS):
                self.index[key[-16:]] = self  # its parts may arrive while this event is held
            self._held.append(event)
            return
        if key.startswith(keys.PARTS):
            upload = self.uploads.get(key[2:18])
            if upload is not None and upload.coverage.is_change_newer_than_scan(key, revision):
                for kv, sign in _old_and_new_values_with_sign(event):
                    self._add_part(upload, kv, sign)
            return
        family = key[:2]
        if not self._families[family].is_change_newer_than_scan(key, revision):
            return
        if family == keys.UPLOADS:
            self._apply_upload_change(event)
            return
        add = self._add_objects if family == keys.OBJECTS else self._add_versions
        for kv, sign in _old_and_new_values_with_sign(event):
            add((kv.value,), sign)

    def _add_objects(self, values: Sequence[bytes], sign: int) -> None:
        heads = self._decode_all(decode_versions, values)
        self.objects += sign * len(heads)
        self.size_bytes += sign * sum(head.size_bytes for head in heads)
        self.saved_bytes += sign * sum(head.saved_bytes for head in heads)

    def _add_versions(self, values: Sequence[bytes], sign: int) -> None:
        versions = [v for v in self._decode_all(decode_versions, values) if not v.delete_marker]
        self.noncurrent += sign * len(versions)
        self.noncurrent_bytes += sign * sum(version.size_bytes for version in versions)
        self.saved_bytes += sign * sum(version.saved_bytes for version in versions)

    def _add_part(self, upload: _Upload, found: KeyValue, sign: int) -> None:
        if part := try_decode(PartRecord, found, self._skip_damaged):
            upload.parts += sign
            upload.size_bytes += sign * part.size_bytes

    def _decode_all(
        self, decode_all: Callable[[Sequence[bytes]], list[R]], values: Sequence[bytes]
    ) -> list[R]:
        """Decode the values, skipping damaged records."""
        try:
            return decode_all(values)
        except RecordError:
            found: list[R] = []
            for value in values:
                try:
                    found += decode_all((value,))
                except RecordError as error:
                    self._skip_damaged(error)
            return found

    def _skip_damaged(self, error: RecordError) -> None:
        self.unreadable += 1
        log.warning("a damaged record is left out of the usage of bucket %s: %s", self.name, error)

    def _apply_upload_change(self, event: Event) -> None:
        upload_id = event.kv.key[-16:]
        record = None if event.deleted else try_decode(UploadRecord, event.kv, self._skip_damaged)
        if record is None or record.state == DONE:
            self.uploads.pop(upload_id, None)
            self.index.pop(upload_id, None)
        elif upload_id not in self.uploads:
            # A new upload has no parts yet.
            self._add_upload(upload_id, read_at=event.kv.mod_revision)

    def _add_upload(self, upload_id: bytes, *, read_at: int) -> None:
        self.uploads[upload_id] = _Upload(ScanCoverage(keys.PARTS + upload_id, read_at=read_at))
        self.index[upload_id] = self

    def forget(self) -> None:
        """Remove this bucket's uploads from `index`, which all buckets share."""
        for upload_id in [each for each, count in self.index.items() if count is self]:
            del self.index[upload_id]

    def advance_to_revision(self, revision: int) -> None:
        """Record that all changes up to `revision` have arrived."""
        if self._reading is not None:
            return
        for coverage in self._scan_coverages():
            coverage.advance_to_revision(revision)

    def exact_totals(self, revision: int) -> ObjectTotals | None:
        """Return the totals after the changes up to `revision`, or None if they may be wrong."""
        scans = (self._families[keys.OBJECTS], self._families[keys.VERSIONS])
        is_exact = not self.unreadable and all(
            scan.is_fully_scanned_as_of(revision) for scan in scans
        )
        return object_totals(self) if is_exact else None

    def usage(self, revision: int, now_ms: int, incarnation: int | None = None) -> UsageRecord:
        """Return the bucket's usage as of `revision`."""
        return UsageRecord(
            bucket=self.name,
            owner=self.owner,
            revision=revision,
            counted_ms=now_ms,
            objects=self.objects,
            size_bytes=self.size_bytes,
            noncurrent=self.noncurrent,
            noncurrent_bytes=self.noncurrent_bytes,
            parts=sum(upload.parts for upload in self.uploads.values()),
            parts_bytes=sum(upload.size_bytes for upload in self.uploads.values()),
            incarnation=None if self.exact_totals(revision) is None else incarnation,
            saved_bytes=self.saved_bytes,
        )


def _old_and_new_values_with_sign(event: Event) -> Iterator[tuple[KeyValue, int]]:
    """Yield a change's previous value with sign -1 and its new value with sign +1."""
    if event.previous is not None:
        yield event.previous, -1
    elif event.deleted or event.kv.version > 1:
        raise RecountNeeded
    if not event.deleted:
        yield event.kv, 1
