"""Reads of stored multipart uploads, including the keeper's queries.

An upload's record is in one of three states:

- `open`: the upload accepts parts. The record is under the key prefix `u/`.
- `completing`: the parts are frozen, and the completion identified by `token` is running or was
  interrupted. The record is still under `u/`.
- `done`: the record has moved to `f/`, where listings do not see it. It stays for an hour, so that
  a repeated completion gets the same response. Stores older than 0.1.0 have some done uploads under
  `u/`, which are read too.

Part records are at `p/<upload id><number>`. All parts of an upload form one blob group (the unit of
garbage collection), which has the upload's id. Their shards name the upload's key as their owner.
Blobs are deleted through the garbage queue under `g/`:

- A part that replaces another queues the old blob as `g/<blob>`.
- A completion deletes the part records and queues the unused blobs in entries `g/<upload id><number
  2>`. Each lists up to `BLOBS_PER_GARBAGE_ENTRY` blobs and has no group.
- Aborting the upload or deleting its bucket deletes the upload's record and queues `g/<upload id>`
  with the group and owner key, but no blobs: the part records remain as the list. The garbage
  collector marks the entry as claimed for deletion, deletes the blobs from `remaining_parts`, calls
  `delete_part_records`, and only then deletes the entry. No part can be added, because UploadPart
  requires the upload's record to be unchanged.
- The sweep finds blobs whose part was never committed (`blob_in_use`, `claim_blob_for_deletion`).
"""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import NamedTuple

import msgspec

from gateway.domain.multipart_listing import (
    PositionAfterKey,
    PositionAfterPrefix,
    PositionAfterUpload,
    UploadItem,
    UploadPage,
    UploadPosition,
)
from gateway.metadata import keys
from gateway.metadata.content import content_of, direct_blobs
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.records import (
    BlobRef,
    GarbageRecord,
    ObjectRecord,
    PartRecord,
    RecordError,
    UploadRecord,
    decode,
    encode,
)
from gateway.metadata.store import Metadata
from gateway.metadata.unreadable import entry_or_placeholder
from placement.ids import UploadId
from placement.metastore.interface import (
    OPERATIONS_MAX,
    Compare,
    DeleteRange,
    KeyValue,
    Metastore,
    Put,
    Range,
    RangeResult,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    no_puts_since_condition,
    prefix_end,
)
from placement.metastore.pages import iter_pages_with_prefix
from placement.runtime.clock import Randomness

OPEN = "open"
COMPLETING = "completing"
DONE = "done"

DONE_RETENTION_MS = 3600 * 1000
STALE_COMPLETION_MS = 3600 * 1000
PAGE_RECORDS = 1000
BLOBS_PER_GARBAGE_ENTRY = 256
_ID_SIZE_BYTES = 16
_TIME_SIZE_BYTES = 6

PartTableCheck = Callable[[BlobRef, bytes], Awaitable[bool]]
"""A callback that tells whether an object's stored part list includes a blob (True if unknown)."""


class UploadEntry(NamedTuple):
    """A multipart upload's record, as read at `mod_revision`."""

    key: bytes
    record: UploadRecord
    mod_revision: int

    @property
    def upload_id(self) -> UploadId:
        """The upload's id, which is also the blob group of its parts."""
        return UploadId(self.record.upload_id)


class PartEntry(NamedTuple):
    """An uploaded part's number and record."""

    number: int
    record: PartRecord


class PartList(msgspec.Struct, frozen=True):
    """An upload's parts in number order, read starting at `revision`."""

    entries: tuple[PartEntry, ...]
    revision: int
    more: bool = False


def new_upload_id(now_ms: int, randomness: Randomness) -> UploadId:
    """Generate an upload id: Unix milliseconds, then 10 random bytes, so that ids sort by age."""
    time = now_ms.to_bytes(_TIME_SIZE_BYTES, "big")
    return UploadId(time + randomness.token(_ID_SIZE_BYTES - _TIME_SIZE_BYTES))


def parse_upload_id(text: str) -> UploadId | None:
    """Parse the upload id in a request. Return None if it is malformed."""
    try:
        raw = bytes.fromhex(text)
    except ValueError:
        return None
    return UploadId(raw) if len(raw) == _ID_SIZE_BYTES and raw.hex() == text else None


def decode_upload_entry(kv: KeyValue | None) -> UploadEntry | None:
    if kv is None:
        return None
    return UploadEntry(kv.key, decode(UploadRecord, kv.value), kv.mod_revision)


def decode_part_entry(kv: KeyValue) -> PartEntry:
    return PartEntry(int.from_bytes(kv.key[-2:], "big"), decode(PartRecord, kv.value))


def parts_unchanged_compare(upload_id: bytes, revision: int) -> Compare:
    """Return a transaction condition that no part of the upload changed after `revision`."""
    return no_puts_since_condition(keys.upload_parts_prefix(UploadId(upload_id)), revision)


# Reading


async def find(
    metadata: Metadata, bucket: BucketEntry, key: str, upload_id: UploadId
) -> tuple[UploadEntry | None, ObjectEntry | None]:
    """Read an upload and the current object at its key atomically. Raises NoSuchBucket."""
    upload_key = keys.upload(bucket.bucket_id, key.encode(), upload_id)
    record_key = bucket.object_key(key)
    upload, finished, current = await metadata.snapshot(
        bucket, (Range(upload_key), Range(keys.finished_upload_key(upload_key)), Range(record_key))
    )
    found = upload.kvs or finished.kvs
    return (
        decode_upload_entry(found[0] if found else None),
        entry_or_placeholder(record_key, current.kvs[0] if current.kvs else None),
    )


async def read_parts(metastore: Metastore, upload_id: bytes) -> PartList:
    """Read all parts of an upload.

    The pages are not read atomically. To confirm that they are consistent, add
    `parts_unchanged_compare` for the returned revision to the conditions of the transaction.
    """
    entries: list[PartEntry] = []
    revision = 0
    async for page in _part_pages(metastore, upload_id):
        revision = revision or page.revision
        entries.extend(map(decode_part_entry, page.kvs))
    return PartList(tuple(entries), revision)


async def page_of_parts(
    metadata: Metadata, bucket: BucketEntry, upload: UploadEntry, *, after: int, limit: int
) -> PartList | None:
    """Return up to `limit` parts with numbers above `after`, or None if the upload has ended.

    Raises NoSuchBucket.
    """
    after = min(after, 0xFFFE)
    start = keys.part(upload.upload_id, after + 1)
    end = prefix_end(keys.upload_parts_prefix(upload.upload_id))
    found_upload, found = await metadata.snapshot(
        bucket, (Range(upload.key), Range(start, end, limit=max(limit, 1)))
    )
    current = decode_upload_entry(found_upload.kvs[0] if found_upload.kvs else None)
    if current is None or current.record.state == DONE:
        return None
    if not limit:  # the metadata store would treat a limit of 0 as unlimited
        return PartList((), found.revision)
    return PartList(tuple(map(decode_part_entry, found.kvs)), found.revision, found.more)


class UploadListingSource:
    """Supplies pages of a bucket's uploads to `gateway.domain.multipart_listing`.

    Completed uploads are stored under another prefix. Stores older than 0.1.0 have some under this
    one, and those are not listed.
    """

    def __init__(self, metadata: Metadata, bucket: BucketEntry) -> None:
        self._metadata = metadata
        self._bucket = bucket

    async def page(
        self, prefix: bytes, after: UploadPosition | None, limit: int
    ) -> UploadPage[UploadRecord]:
        """Return a page of the uploads whose keys start with `prefix`. Raises NoSuchBucket."""
        uploads = keys.bucket_uploads_prefix(self._bucket.bucket_id)
        start = uploads + keys.escape(prefix)
        end = prefix_end(start)
        match after:
            case PositionAfterUpload():
                upload_id = UploadId(after.upload_id)
                start = max(
                    start, keys.upload(self._bucket.bucket_id, after.key, upload_id) + b"\x00"
                )
            case PositionAfterKey():
                start = max(
                    start, prefix_end(uploads + keys.escape(after.key) + keys.KEY_TERMINATOR)
                )
            case PositionAfterPrefix():
                start = max(start, prefix_end(uploads + keys.escape(after.prefix)))
            case None:
                pass
        if start >= end:
            return UploadPage([], more=False)
        (found,) = await self._metadata.snapshot(self._bucket, (Range(start, end, limit=limit),))
        return UploadPage([_to_listing_item(kv) for kv in found.kvs], found.more)


def _to_listing_item(kv: KeyValue) -> UploadItem[UploadRecord]:
    key = keys.s3_key_of_record_key(keys.object_key_of_upload(kv.key))
    record = decode(UploadRecord, kv.value)
    return UploadItem(key, record.upload_id, None if record.state == DONE else record)


# Queries of the keeper


async def blob_in_use(
    metastore: Metastore,
    upload_key: bytes,
    blob: bytes,
    *,
    record: bytes = b"",
    table_names: PartTableCheck | None = None,
) -> bool:
    """Return whether a blob of an upload's group is in use or already queued for deletion.

    A blob is in use if it is listed by a part or the manifest of the unfinished upload, by the
    completed object, or by a copy or version that shares the group. If an object's part table is in
    a manifest, every blob of the group counts unless `table_names` says otherwise. `record` is the
    record from the blob's envelope; its part number avoids a scan of all parts.
    """
    return (await _read_blob_usage(metastore, upload_key, blob, record, table_names)).used


async def claim_blob_for_deletion(
    metastore: Metastore,
    upload_key: bytes,
    blob: bytes,
    *,
    now_ms: int,
    record: bytes = b"",
    table_names: PartTableCheck | None = None,
) -> bool:
    """Reserve an upload's unused blob for deletion, so that no later commit can refer to it.

    Return False if the blob is in use or a concurrent change interfered. This writes the garbage
    entry `g/<blob>`, which an uncommitted UploadPart requires to be absent. The conditions of the
    transaction detect a part committed since the read, a completion (which changes the upload's
    record and checks its manifest blob like a part) and a new copy (which adds a reference). A
    later copy lists only its source's blobs, and no source lists this one.
    """
    usage = await _read_blob_usage(metastore, upload_key, blob, record, table_names)
    if usage.used:
        return False
    upload_id = upload_key[-_ID_SIZE_BYTES:]
    entry = GarbageRecord(
        commit_id=b"", queued_ms=now_ms, group=b"", owner_key=upload_key, claimed=True
    )
    references = keys.group_references_prefix(upload_id)
    txn = Txn(
        (
            key_unchanged_condition(upload_key, usage.upload_revision),
            key_unchanged_condition(keys.object_key_of_upload(upload_key), usage.object_revision),
            no_puts_since_condition(references, usage.revision),
            parts_unchanged_compare(upload_id, usage.revision),
            key_absent_condition(keys.garbage(blob)),
        ),
        (Put(keys.garbage(blob), encode(entry)),),
    )
    return (await metastore.txn(txn)).succeeded


async def remaining_parts(
    metastore: Metastore, upload_id: bytes
) -> AsyncIterator[list[PartRecord]]:
    """Yield pages of an aborted upload's parts, whose blobs are to be deleted.

    Damaged part records are skipped, which leaves their blobs to the orphan sweep.
    """
    async for page in _part_pages(metastore, upload_id):
        parts: list[PartRecord] = []
        for kv in page.kvs:
            with contextlib.suppress(RecordError):
                parts.append(decode(PartRecord, kv.value))
        yield parts


async def delete_part_records(metastore: Metastore, upload_id: bytes) -> None:
    """Delete an aborted upload's part records. Call this after deleting their blobs."""
    start = keys.upload_parts_prefix(UploadId(upload_id))
    await metastore.txn(Txn((), (DeleteRange(start, prefix_end(start)),)))


async def clean_up_stale_uploads(metastore: Metastore, age_ms: Callable[[UploadEntry], int]) -> int:
    """Delete uploads completed an hour ago, and reopen those stuck in `completing` for an hour.

    Return the number changed. `age_ms` gives the time that an upload has been in its state.
    """
    changed = 0
    for family in (keys.UPLOADS, keys.FINISHED_UPLOADS):
        async for page in _upload_pages(metastore, family):
            for entry in page:
                change = _stale_upload_write(entry, age_ms(entry))
                if change is not None:
                    txn = Txn((key_unchanged_condition(entry.key, entry.mod_revision),), (change,))
                    changed += (await metastore.txn(txn)).succeeded
    return changed


def _stale_upload_write(entry: UploadEntry, age_ms: int) -> Put | DeleteRange | None:
    if entry.record.state == DONE and age_ms >= DONE_RETENTION_MS:
        return DeleteRange(entry.key)
    if entry.record.state == COMPLETING and age_ms >= STALE_COMPLETION_MS:
        return Put(entry.key, encode(with_open_state(entry.record)))
    return None


def with_open_state(record: UploadRecord) -> UploadRecord:
    return msgspec.structs.replace(record, state=OPEN, token=b"", completing_ms=0)


class _BlobUsage(NamedTuple):
    used: bool
    upload_revision: int
    object_revision: int
    revision: int


async def _read_blob_usage(
    metastore: Metastore,
    upload_key: bytes,
    blob: bytes,
    record: bytes,
    table_names: PartTableCheck | None,
) -> _BlobUsage:
    upload_id = UploadId(upload_key[-_ID_SIZE_BYTES:])
    references = keys.group_references_prefix(upload_id)
    queue = keys.garbage(upload_id)
    number = _part_number(record)
    found_upload, found_object, reference, queued, queued_group, part = await metastore.read(
        [
            Range(upload_key),
            Range(keys.object_key_of_upload(upload_key)),
            Range(references, prefix_end(references), limit=1, keys_only=True),
            Range(keys.garbage(blob), keys_only=True),
            Range(queue, prefix_end(queue)),
            Range(keys.part(upload_id, number)),
        ]
    )
    upload = decode_upload_entry(found_upload.kvs[0] if found_upload.kvs else None)
    used = (
        bool(queued.kvs)
        or any(_garbage_lists_blob(kv, upload_id, blob) for kv in queued_group.kvs)
        or any(decode_part_entry(kv).record.data.blob == blob for kv in part.kvs)
        or await _any_object_uses_blob(found_object.kvs, upload_id, blob, table_names)
    )
    if upload is not None and upload.record.state != DONE and not used:
        manifest = upload.record.manifest
        used = manifest is not None and manifest.blob == blob
        if not used and not number:
            used = await _any_part_uses_blob(metastore, upload_id, blob)
    if reference.kvs and not used:
        used = await _any_copy_uses_blob(metastore, upload_id, blob, table_names)
    return _BlobUsage(
        used,
        upload.mod_revision if upload is not None else 0,
        found_object.kvs[0].mod_revision if found_object.kvs else 0,
        found_upload.revision,
    )


def _part_number(record: bytes) -> int:
    """Return the part number in the record from a shard's header, or 0 for a non-part record."""
    if not record:
        return 0
    try:
        return decode(PartRecord, record).number
    except RecordError:  # a manifest's envelope holds the object's record
        return 0


def _garbage_lists_blob(queued: KeyValue, upload_id: bytes, blob: bytes) -> bool:
    entry = decode(GarbageRecord, queued.value)
    return entry.group == upload_id or any(ref.blob == blob for ref in entry.blobs)


async def _any_object_uses_blob(
    found: Iterable[KeyValue | None],
    upload_id: bytes,
    blob: bytes,
    table_names: PartTableCheck | None,
) -> bool:
    for kv in found:
        record = None if kv is None else decode(ObjectRecord, kv.value)
        if record is None or record.group != upload_id:
            continue
        content = content_of(record)
        if any(ref.blob == blob for ref in direct_blobs(content)):
            return True
        if content.manifest and (table_names is None or await table_names(content.manifest, blob)):
            return True
    return False


async def _any_part_uses_blob(metastore: Metastore, upload_id: bytes, blob: bytes) -> bool:
    async for page in _part_pages(metastore, upload_id):
        for kv in page.kvs:
            if blob in kv.value and decode(PartRecord, kv.value).data.blob == blob:
                return True
    return False


async def _any_copy_uses_blob(
    metastore: Metastore, upload_id: UploadId, blob: bytes, table_names: PartTableCheck | None
) -> bool:
    """Return whether any copy or version that shares the upload's data uses this blob.

    Copies list all their source's blobs, so the first reference usually finds a blob in use.
    """
    references = keys.group_references_prefix(upload_id)
    start, end = references, prefix_end(references)
    limit = 1
    while True:
        page = await metastore.range(Range(start, end, limit=limit, keys_only=True))
        if not page.kvs:
            return False
        users = await metastore.get_many([kv.key[len(references) :] for kv in page.kvs])
        if await _any_object_uses_blob(users, upload_id, blob, table_names):
            return True
        if not page.more:
            return False
        start, limit = page.kvs[-1].key + b"\x00", OPERATIONS_MAX


def _part_pages(metastore: Metastore, upload_id: bytes) -> AsyncIterator[RangeResult]:
    return iter_pages_with_prefix(
        metastore, keys.upload_parts_prefix(UploadId(upload_id)), page_keys=PAGE_RECORDS
    )


async def _upload_pages(metastore: Metastore, family: bytes) -> AsyncIterator[list[UploadEntry]]:
    async for page in iter_pages_with_prefix(metastore, family, page_keys=PAGE_RECORDS):
        yield list(_decode_readable_uploads(page.kvs))


def _decode_readable_uploads(kvs: Iterable[KeyValue]) -> Iterator[UploadEntry]:
    """Decode upload records, skipping damaged ones."""
    for kv in kvs:
        with contextlib.suppress(RecordError):
            yield UploadEntry(kv.key, decode(UploadRecord, kv.value), kv.mod_revision)
