"""The job that applies a bucket's scheme, drive class and compression to the data that it has."""

import logging
from collections import deque
from collections.abc import Iterator
from contextlib import aclosing
from typing import Final

from msgspec.structs import replace

from gateway.blobs.content.manifest import parts_of
from gateway.blobs.errors import NotEnoughDrives, ObjectsError
from gateway.context import Context
from gateway.domain.storage_classes import StorageClassHasNoScheme
from gateway.kms.interface import KeyServiceError
from gateway.metadata import keys
from gateway.metadata.content import (
    SingleBlob,
    content_of,
)
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import NoSuchBucket
from gateway.metadata.history_format.history_records import decode_past_object
from gateway.metadata.records import ObjectRecord, RecordError
from gateway.metadata.unreadable import require_readable
from ops.keeper.batches import run_concurrently
from ops.keeper.reencoding.parts import PartConverter
from ops.keeper.reencoding.runs import DONE, INCOMPLETE, ReencodingRun, bucket_id_of, save_run
from ops.keeper.reencoding.scheme_change import ObjectReencoder
from ops.keeper.tolerant_reads import iter_readable, try_decode
from placement.errors import RevisionCompacted
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Range,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import iter_writes
from placement.metastore.writes import write_if_unchanged
from placement.runtime.progress import note_failure, note_progress

PAGE_RECORDS = 1000
"""Each page costs a commit of the position, even if none of its objects needs work."""
PASSES_MAX: Final = 4
_STEP_SECONDS: Final = 10.0
"""A step starts no further object after this long, so that progress is saved and a cancel is seen."""
_OBJECTS_AT_ONCE: Final = 8
_ATTEMPTS_PER_OBJECT: Final = 8
_FAILURES_SHOWN_MAX: Final = 20
_FAMILIES: Final = (keys.OBJECTS, keys.VERSIONS, *keys.HISTORY_RECORD_PREFIXES)
"""A pass walks these side by side, so that a key's shared data is not stored twice for long."""

log = logging.getLogger("ostraka.keeper.reencode")


class _KeepsChanging(Exception):
    """Every attempt to move an object has lost a race."""


def after_pass(run: ReencodingRun) -> ReencodingRun:
    """End the run or begin its next pass. It is done only once a whole pass has found no work."""
    if run.is_dry_run or not run.changed:
        return replace(run, state=INCOMPLETE if run.failed else DONE)
    if run.passes >= PASSES_MAX:
        return replace(run, state=INCOMPLETE)
    return replace(
        run,
        passes=run.passes + 1,
        position=b"",
        revision=0,
        checked=0,
        changed=0,
        failed=0,
        failures=(),
    )


class BucketReencoding:
    """Advances every running re-encoding by a page of records."""

    def __init__(self, context: Context, reencoder: ObjectReencoder) -> None:
        self._context = context
        self._metastore = context.metadata.metastore
        self._reencoder = reencoder

    async def work(self) -> bool:
        has_more = False
        async for running, run in iter_readable(
            self._metastore, ReencodingRun, keys.RUNNING_REENCODINGS, 100
        ):
            try:
                entry = await self._context.metadata.buckets.read_unchecked(run.bucket)
            except NoSuchBucket:
                entry = None
            if entry is None or entry.bucket_id != bucket_id_of(running):
                await write_if_unchanged(self._metastore, running, DeleteRange(running.key))
                continue
            await self._context.objects.topology.refresh()
            after = await _Step(self._context, self._reencoder, entry, running, run).run()
            if after != run:
                await save_run(self._metastore, running, after)
            has_more |= not after.waits_for
        return has_more


class _Step:
    """One page of a run."""

    def __init__(
        self,
        context: Context,
        reencoder: ObjectReencoder,
        entry: BucketEntry,
        running: KeyValue,
        run: ReencodingRun,
    ) -> None:
        self._context = context
        self._reencoder = reencoder
        self._entry = entry
        self._run = replace(run, waits_for="")
        self._compares = (
            entry.unchanged,
            key_unchanged_condition(running.key, running.mod_revision),
        )
        self._samples: dict[bytes, bool] = {}

    async def run(self) -> ReencodingRun:
        clock, before = self._context.clock, self._run
        within = self._entry.bucket_id + keys.escape(before.prefix.encode())
        start = before.position or within
        pages = await self._context.metadata.metastore.read(
            [
                Range(family + start, prefix_end(family + within), PAGE_RECORDS)
                for family in _FAMILIES
            ]
        )
        end = min((page.next_key[2:] for page in pages if page.next_key), default=b"")
        kvs = [kv for page in pages for kv in page.kvs if not end or kv.key[2:] < end]
        waiting, until = (
            deque(sorted(kvs, key=lambda kv: kv.key[2:])),
            clock.monotonic() + _STEP_SECONDS,
        )

        def take() -> Iterator[KeyValue]:
            while waiting and clock.monotonic() < until:
                yield waiting.popleft()

        try:
            await run_concurrently(self._visit, take(), _OBJECTS_AT_ONCE)
            await self._visit_moved_records(within, pages[0].revision)
        except NotEnoughDrives as error:
            note_failure(error)
            return replace(
                self._run,
                waits_for=str(error),
                checked=before.checked,
                failed=before.failed,
                failures=before.failures,
            )
        position = waiting[0].key[2:] if waiting else end
        return replace(self._run, position=position) if position else after_pass(self._run)

    async def _visit_moved_records(self, within: bytes, until: int) -> None:
        """Check what was renamed, copied or restored since the last step, which a pass could miss.

        That is needless once another pass is certain.
        """
        run, prefixes = self._run, tuple(family + within for family in _FAMILIES)
        if 0 < run.revision < until and not (run.changed or run.is_dry_run):
            try:
                async with aclosing(
                    iter_writes(self._context.metadata.metastore, run.revision, until)
                ) as writes:
                    async for kv in writes:
                        if kv.key.startswith(prefixes) and not _is_new_upload(kv, run):
                            await self._visit(kv)
                        if self._run.changed:
                            break
            except RevisionCompacted:
                self._request_another_pass()
        self._run = replace(self._run, revision=until, checked=run.checked)

    async def _visit(self, kv: KeyValue) -> None:
        if (found := decode_past_object(kv)) is None or found.record.delete_marker:
            return
        self._run = replace(self._run, checked=self._run.checked + 1)
        try:
            is_moved = await self._reencode(found)
        except NotEnoughDrives:
            raise
        except StorageClassHasNoScheme as error:
            self._count_failure(found, f"its storage class {error} has no scheme")
        except (ObjectsError, RecordError, KeyServiceError, _KeepsChanging) as error:
            self._count_failure(found, str(error))
        else:
            if is_moved:
                run = self._run
                self._run = replace(
                    run,
                    objects=run.objects + 1,
                    changed=run.changed + 1,
                    size_bytes=run.size_bytes + found.record.size_bytes,
                )
        note_progress()

    def _count_failure(self, found: ObjectEntry, reason: str) -> None:
        log.warning("%r in bucket %s was not re-encoded: %s", found.key, self._entry.name, reason)
        failures = (*self._run.failures, (found.key, reason))[:_FAILURES_SHOWN_MAX]
        self._run = replace(self._run, failed=self._run.failed + 1, failures=failures)

    async def _reencode(self, found: ObjectEntry) -> bool:
        """Return whether the object's data was stored again, or in a dry run, would be."""
        require_readable(found)
        context, reencoder, first = self._context, self._reencoder, found.record
        wanted = reencoder.with_storage_class(first, first.storage_class, self._entry.record.scheme)
        scheme = reencoder.scheme_of(wanted)
        converter = PartConverter(context, self._entry.record, first, scheme, self._samples)
        parts = await parts_of(first, context.objects)
        if await converter.count_parts_to_keep(parts) == len(parts):
            # Appends follow the scheme in the record.
            if (
                wanted != first
                and not self._run.is_dry_run
                and not await reencoder.relabel(found, wanted, self._compares)
            ):
                self._request_another_pass()
            return False
        if self._run.is_dry_run:
            return True
        if not reencoder.has_enough_drives_for(scheme):
            raise NotEnoughDrives(f"too few drives are writable for {scheme}")
        async with reencoder.moving(first, converter) as move:
            for _ in range(_ATTEMPTS_PER_OBJECT):
                if await move.swap(
                    found, replace(found.record, scheme=wanted.scheme), self._compares
                ):
                    return True
                (kv,) = await context.metadata.metastore.get_many([found.record_key])
                now = None if kv is None else decode_past_object(kv)
                if now is None or now == found or not _is_stored_alike(now.record, first):
                    self._request_another_pass()
                    return False
                require_readable(found := now)
        raise _KeepsChanging("it changes faster than it can be copied: pause its writer")

    def _request_another_pass(self) -> None:
        self._run = replace(self._run, changed=self._run.changed + 1)


def _is_new_upload(kv: KeyValue, run: ReencodingRun) -> bool:
    record = try_decode(ObjectRecord, kv)
    if record is None or record.group_owner or record.modified_ms <= run.started_ms:
        return False
    return isinstance(content_of(record), SingleBlob)


def _is_stored_alike(one: ObjectRecord, other: ObjectRecord) -> bool:
    return (one.encryption, one.storage_class) == (other.encryption, other.storage_class)
