"""Re-encodes objects that were written at reduced width, once enough drives are online.

A write that finds fewer than k + m live drives uses a narrower scheme with the same m, and queues
its record. When the drives return, the object is re-encoded with its intended scheme.
"""

import logging

import msgspec

from gateway.blobs.errors import NotEnoughDrives, ObjectsError
from gateway.metadata import keys
from gateway.metadata.content import content_of, count_linked_parts
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import ObjectRecord, RecordError, decode
from ops.keeper.job_status import ReencodingStatus
from ops.keeper.reencoding.scheme_change import ObjectReencoder
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Range,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.writes import write_if_unchanged
from placement.runtime.clock import Clock

PAGE_ENTRIES = 100
TOO_FEW_DRIVES_RETRY_SECONDS = 60.0
"""The delay after a pass in which no object fit on the live drives, unless their number changes.

By then, new entries or a changed scheme may fit.
"""

log = logging.getLogger("ostraka.keeper.reencode")


class _QueuePass(msgspec.Struct):
    """The state of one pass over the queue of objects to re-encode with more shards.

    All entries are checked against `live`, the number of writable drives at the start, so that the
    pass's result holds for that number.
    """

    live: int
    after: bytes = keys.REDUCED_WIDTH
    reencodable: int = 0
    waiting: int = 0


class WidthRestoration:
    """The job that re-encodes objects written with fewer shards while drives were offline."""

    def __init__(self, metastore: Metastore, scheme_change: ObjectReencoder, clock: Clock) -> None:
        self._metastore = metastore
        self._scheme_change = scheme_change
        self._clock = clock
        self._walk: _QueuePass | None = None
        self._insufficient_drive_count: int | None = None
        self._insufficient_since = 0.0
        self.progress = ReencodingStatus()

    async def work(self) -> bool:
        """Process one page of the queue, and return True if more may be due immediately.

        An object that cannot be re-encoded stays queued for the next pass.
        """
        walk = self._walk or _QueuePass(self._scheme_change.live_drives())
        end = prefix_end(keys.REDUCED_WIDTH)
        page = await self._metastore.range(Range(walk.after, end, limit=PAGE_ENTRIES))
        if self._walk is None:
            self.progress.pending = page.count
            if self._recently_found_too_few_drives(walk.live):
                return False
            self._walk = walk
        for entry in page.kvs:
            # Advance first, so that a failing entry cannot block the others.
            walk.after = entry.key + b"\x00"
            try:
                await self._reencode(entry, walk)
            except NotEnoughDrives as error:
                log.info("re-encoding is postponed: %s", error)  # drives went offline again
                return False
            except (ObjectsError, RecordError) as error:
                log.warning("%r was not re-encoded: %s", entry.key, error)
        if page.more:
            return True
        self._walk = None
        self._insufficient_drive_count = (
            walk.live if walk.waiting and not walk.reencodable else None
        )
        self._insufficient_since = self._clock.monotonic()
        return False

    def _recently_found_too_few_drives(self, live: int) -> bool:
        """Return whether a recent pass found that no object fits on `live` drives."""
        age = self._clock.monotonic() - self._insufficient_since
        return self._insufficient_drive_count == live and age < TOO_FEW_DRIVES_RETRY_SECONDS

    async def _reencode(self, entry: KeyValue, walk: _QueuePass) -> None:
        record_key = entry.key[len(keys.REDUCED_WIDTH) :]
        (current,) = await self._metastore.get_many([record_key])
        settle = (key_unchanged_condition(entry.key, entry.mod_revision),)
        record = None if current is None else decode(ObjectRecord, current.value)
        if current is None or record is None or await self._keeps_its_width(record):
            await write_if_unchanged(self._metastore, entry, DeleteRange(entry.key))
            return
        scheme = self._scheme_change.scheme_of(record)
        if not self._scheme_change.has_enough_drives_for(scheme, walk.live):
            walk.waiting += 1
            return
        walk.reencodable += 1
        if not self._scheme_change.has_enough_drives_for(scheme):
            return
        found = ObjectEntry(record_key, record, current.mod_revision)
        self.progress.done += await self._scheme_change.reencode_and_swap(found, record, settle)

    async def _keeps_its_width(self, record: ObjectRecord) -> bool:
        content = content_of(record)
        # An appended object would be rewritten whole, for the sake of a small part.
        if record.delete_marker or count_linked_parts(content):
            return True
        return content.manifest is not None and await self._scheme_change.has_full_width(record)
