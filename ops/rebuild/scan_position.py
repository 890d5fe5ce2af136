"""Saves how far `ostraka admin rebuild later` has got, so that an interrupted run continues.

The position holds each drive's cursor, and the blobs found so far, which the next run examines
again. It is deleted when the scan ends, so a run after a complete one starts from the beginning.
"""

import logging
from collections.abc import Iterable

from gateway.metadata import keys
from gateway.metadata.records import Record, encode
from ops.keeper.tolerant_reads import try_decode
from ops.rebuild.drive_scan import ShardPage
from placement.errors import MetastoreFull
from placement.ids import BlobId, DriveId
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Operation,
    Put,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.runtime.clock import Clock

SAVE_INTERVAL_SECONDS = 10.0
_UNSAVED_BLOBS_MAX = 4096
_BLOB_SIZE_BYTES = 16
DELETE_SCAN_POSITION = DeleteRange(keys.LATER_SCAN, prefix_end(keys.LATER_SCAN))

log = logging.getLogger("ostraka.rebuild")


class SavedScan(Record, frozen=True, kw_only=True):
    """A scan for the writes since `since_ms`, after the rebuild that began `incarnation`.

    Its `blob_count` results are in the keys that follow this record's.
    """

    incarnation: int
    since_ms: int
    cursors: dict[bytes, bytes | None]
    blob_count: int


class ScanPosition:
    """The position of one scan. Of two concurrent scans, only the first to save keeps saving."""

    def __init__(self, metastore: Metastore, clock: Clock, incarnation: int, since_ms: int) -> None:
        self._metastore = metastore
        self._clock = clock
        self._incarnation, self._since_ms = incarnation, since_ms
        self._revision = self._blob_count = 0
        self._unsaved: list[bytes] = []
        self._saved_at = clock.monotonic()
        self._is_saving = True
        self.cursors: dict[DriveId, bytes | None] = {}

    async def load(self) -> list[BlobId]:
        """Adopt the position of an interrupted scan, and return the blobs that it had found."""
        stored = [
            kv async for kv in iter_keys_with_prefix(self._metastore, keys.LATER_SCAN, page_keys=16)
        ]
        if not stored:
            return []
        saved = try_decode(SavedScan, stored[0])
        ids = b"".join([kv.value for kv in stored[1:]])
        expected = self._incarnation, self._since_ms, len(ids) // _BLOB_SIZE_BYTES
        if saved is None or (saved.incarnation, saved.since_ms, saved.blob_count) != expected:
            await self.delete()
            return []
        self._revision, self._blob_count = stored[0].mod_revision, saved.blob_count
        self.cursors = {DriveId(drive): cursor for drive, cursor in saved.cursors.items()}
        starts = range(0, len(ids), _BLOB_SIZE_BYTES)
        return [BlobId(ids[at : at + _BLOB_SIZE_BYTES]) for at in starts]

    async def advance(self, page: ShardPage, found: Iterable[bytes]) -> None:
        """Record that a page has been examined, and that it held the blobs `found`."""
        if not self._is_saving:
            return
        self.cursors[page.drive] = page.cursor
        self._unsaved += found
        is_due = self._clock.monotonic() - self._saved_at >= SAVE_INTERVAL_SECONDS
        if is_due or len(self._unsaved) >= _UNSAVED_BLOBS_MAX:
            await self._save()

    async def _save(self) -> None:
        writes: list[Operation] = []
        if self._unsaved:
            key = keys.LATER_SCAN + self._blob_count.to_bytes(8, "big")
            writes.append(Put(key, b"".join(self._unsaved)))
        self._blob_count += len(self._unsaved)
        self._unsaved, self._saved_at = [], self._clock.monotonic()
        saved = SavedScan(
            incarnation=self._incarnation,
            since_ms=self._since_ms,
            cursors={bytes(drive): cursor for drive, cursor in self.cursors.items()},
            blob_count=self._blob_count,
        )
        unchanged = key_unchanged_condition(keys.LATER_SCAN, self._revision)
        try:
            done = await self._metastore.txn(
                Txn((unchanged,), (Put(keys.LATER_SCAN, encode(saved)), *writes))
            )
            self._is_saving, self._revision = done.succeeded, done.revision
        except MetastoreFull as error:
            log.warning("cannot save the position of the scan: %s", error)
            self._is_saving = False

    async def finish(self) -> None:
        if self._revision:
            await self.delete()

    async def delete(self) -> None:
        await self._metastore.txn(Txn((), (DELETE_SCAN_POSITION,)))
