"""The transactions that create, fill, complete and abort multipart uploads."""

from collections.abc import Iterator, Sequence
from functools import partial

import msgspec

from gateway.domain.conditions import WriteConditions
from gateway.domain.notifications import EventCause
from gateway.domain.quotas import UsageAmount
from gateway.metadata import keys
from gateway.metadata.content import NoData, content_of, with_content
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import (
    BlobGroupReclaimed,
    CommitPreconditionFailed,
    TooMuchContention,
)
from gateway.metadata.multipart.uploads import (
    BLOBS_PER_GARBAGE_ENTRY,
    COMPLETING,
    DONE,
    OPEN,
    PartEntry,
    PartList,
    UploadEntry,
    decode_upload_entry,
    parts_unchanged_compare,
    with_open_state,
)
from gateway.metadata.records import (
    BlobRef,
    GarbageRecord,
    ObjectRecord,
    PartRecord,
    UploadRecord,
    decode,
    encode,
)
from gateway.metadata.store import Metadata
from gateway.metadata.transactions import blob_groups
from gateway.metadata.transactions.retry import OBJECT_CONFLICT_ATTEMPTS_MAX, UnknownOutcomeGuard
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.metadata.transactions.write_windows import find_window_compare
from placement.errors import OutcomeUnknown
from placement.ids import UploadId
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
    prefix_end,
)
from placement.metastore.transactions import matches


async def create(metadata: Metadata, bucket: BucketEntry, key: str, record: UploadRecord) -> None:
    """Create a multipart upload. Raises NoSuchBucket or TooMuchContention."""
    upload_key = keys.upload(bucket.bucket_id, key.encode(), UploadId(record.upload_id))
    upload_keys = (upload_key, keys.finished_upload_key(upload_key), keys.garbage(record.upload_id))
    attempts = metadata.transactions.attempts(
        TooMuchContention("the bucket is being changed by other requests; try again"),
        OBJECT_CONFLICT_ATTEMPTS_MAX,
    )
    while await attempts.next():
        _, window = await blob_groups.build_replay_guard_compares(
            metadata.metastore, upload_keys[-1]
        )
        txn = Txn(
            (bucket.unchanged, *map(key_absent_condition, upload_keys), window),
            (Put(upload_key, encode(record)),),
        )
        if (await metadata.transactions.run(txn)).succeeded:
            return
        bucket, found = await _read_with_bucket(metadata, bucket, upload_keys)
        if any(found):
            return  # an earlier attempt succeeded, though the upload may have ended since


async def commit_part(
    metadata: Metadata,
    bucket: BucketEntry,
    upload: UploadEntry,
    number: int,
    part: PartRecord,
    *,
    value: bytes,
    stored: StoredBlob,
    now_ms: int,
) -> None:
    """Commit a part, whose encoding is `value`, and queue any part it replaces as garbage.

    Raises CommitPreconditionFailed (for `stored`, or for the upload's key if the upload is no
    longer open), BlobGroupReclaimed, NoSuchBucket, TooMuchContention or OutcomeUnknown.
    """
    part_key = keys.part(upload.upload_id, number)
    garbage_key = keys.garbage(part.data.blob)
    (previous,) = await metadata.metastore.get_many((part_key,))
    wanted = (upload.key, part_key, garbage_key, *(compare.key for compare in stored.compares))
    attempts = metadata.transactions.commit_attempts("part upload")
    with UnknownOutcomeGuard() as guard:
        while await attempts.next():
            if attempts.number:
                bucket, found = await _read_with_bucket(metadata, bucket, wanted)
                found_upload, previous, garbage, *compared = found
                # Even if the last attempt certainly failed, an earlier one may have arrived late.
                if guard.is_unknown and _part_was_committed(part, previous, garbage):
                    return
                current = decode_upload_entry(found_upload)
                if current is None or current.record.state != OPEN:
                    if guard.is_unknown:
                        raise OutcomeUnknown(
                            "the part may have been committed before the upload ended"
                        )
                    raise CommitPreconditionFailed(upload.key)
                if garbage is not None:
                    raise BlobGroupReclaimed(part.data.blob)
                for compare, kv in zip(stored.compares, compared, strict=True):
                    if not matches(compare, kv):
                        if guard.is_unknown and compare == find_window_compare(stored.compares):
                            raise OutcomeUnknown(
                                "the part may have been committed and then replaced"
                            )
                        raise CommitPreconditionFailed(compare.key)
                upload = current
            writes: list[Operation] = [Put(part_key, value), *stored.puts]
            if previous is not None:
                writes.append(_part_garbage_write(decode(PartRecord, previous.value), now_ms))
            compares = (
                bucket.unchanged,
                key_unchanged_condition(upload.key, upload.mod_revision),
                key_unchanged_since_read_condition(part_key, previous),
                key_absent_condition(garbage_key),
                *stored.compares,
            )
            growth = partial(_usage_added_by_part, part, previous)
            applied = await metadata.quotas.run(bucket, growth, Txn(compares, tuple(writes)))
            if applied.succeeded:
                return
            guard.is_unknown = guard.is_unknown or not applied.certain


def _part_was_committed(part: PartRecord, found: KeyValue | None, garbage: KeyValue | None) -> bool:
    """Return whether a part whose commit response was lost was in fact committed.

    The part counts as committed even if it has since been replaced.
    """
    if found is not None and decode(PartRecord, found.value).commit_id == part.commit_id:
        return True
    if garbage is None:
        return False
    return decode(GarbageRecord, garbage.value).commit_id == part.commit_id


def _usage_added_by_part(part: PartRecord, previous: KeyValue | None) -> UsageAmount:
    """Return how much a part adds to its bucket's usage, less the part that it replaces."""
    replaced = 0 if previous is None else decode(PartRecord, previous.value).size_bytes
    return UsageAmount(part.size_bytes - replaced)


def _part_garbage_write(part: PartRecord, now_ms: int) -> Put:
    entry = GarbageRecord(commit_id=part.commit_id, queued_ms=now_ms, blobs=(part.data,))
    return Put(keys.garbage(part.data.blob), encode(entry))


async def begin_completion(
    metadata: Metadata,
    bucket: BucketEntry,
    upload: UploadEntry,
    parts: PartList,
    *,
    token: bytes,
    now_ms: int,
) -> UploadEntry | None:
    """Set an upload to `completing` if its parts are unchanged since they were read.

    Return None after a lost race; the caller must then read everything again. This takes over from
    any completion in progress, whose commit will fail.
    """
    record = msgspec.structs.replace(
        upload.record, state=COMPLETING, token=token, completing_ms=now_ms
    )
    txn = Txn(
        (
            bucket.unchanged,
            key_unchanged_condition(upload.key, upload.mod_revision),
            parts_unchanged_compare(upload.upload_id, parts.revision),
        ),
        (Put(upload.key, encode(record)),),
    )
    applied = await metadata.transactions.run(txn)
    return UploadEntry(upload.key, record, applied.revision) if applied.succeeded else None


async def reopen_upload(metadata: Metadata, upload: UploadEntry) -> UploadEntry | None:
    """Set an upload back to `open` after a failed completion, so that it accepts parts again.

    Return None if something else changed the upload first.
    """
    record = with_open_state(upload.record)
    applied = await metadata.transactions.run(
        Txn(
            (key_unchanged_condition(upload.key, upload.mod_revision),),
            (Put(upload.key, encode(record)),),
        )
    )
    return UploadEntry(upload.key, record, applied.revision) if applied.succeeded else None


async def finish(
    metadata: Metadata,
    bucket: BucketEntry,
    upload: UploadEntry,
    record_key: bytes,
    record: ObjectRecord,
    *,
    value: bytes,
    stored_manifest: StoredBlob | None,
    previous: ObjectEntry | None,
    conditions: WriteConditions | None,
    unused: Sequence[PartEntry],
    reduced_width: bool,
    now_ms: int,
    cause: EventCause | None = None,
    lost: ObjectEntry | None = None,
) -> ObjectRecord:
    """Commit the object of a `completing` upload and set the upload to `done`, atomically.

    The part records are deleted and the `unused` parts are queued as garbage. `reduced_width` means
    that some part is stored at reduced width. Raises the errors of `Commits.commit`, including
    CommitPreconditionFailed for the upload's key if another completion or an abort came first.
    """
    assert upload.record.state == COMPLETING
    start = keys.upload_parts_prefix(upload.upload_id)
    compares = [key_unchanged_condition(upload.key, upload.mod_revision)]
    operations: list[Operation] = [
        DeleteRange(upload.key),
        DeleteRange(start, prefix_end(start)),
        *_unused_parts_garbage_writes(upload, unused, now_ms),
    ]
    if stored_manifest is not None:
        compares.append(key_absent_condition(keys.garbage(stored_manifest.ref.blob)))
    try:
        return await metadata.commits.commit(
            bucket,
            record_key,
            record,
            value=value,
            stored=stored_manifest,
            previous=previous,
            conditions=conditions,
            new_group=True,
            reduced_width=reduced_width,
            compares=compares,
            operations=operations,
            extra_write=lambda made: Put(
                keys.finished_upload_key(upload.key),
                encode(_completed_upload_record(upload.record, made, now_ms)),
            ),
            counted_bytes=record.size_bytes + sum(part.record.size_bytes for part in unused),
            cause=cause,
            lost=lost,
        )
    except BlobGroupReclaimed as error:
        # The group is garbage: the upload was aborted, or completed and then overwritten.
        raise CommitPreconditionFailed(upload.key) from error


def _completed_upload_record(
    upload: UploadRecord, record: ObjectRecord, now_ms: int
) -> UploadRecord:
    """Return the record of a completed upload: enough to repeat the response, but no blobs."""
    result = with_content(record, NoData(record.size_bytes, content_of(record).saved_bytes))
    result = msgspec.structs.replace(result, headers=(), metadata=())
    return msgspec.structs.replace(
        upload, state=DONE, result=result, headers=(), metadata=(), completing_ms=now_ms
    )


def _unused_parts_garbage_writes(
    upload: UploadEntry, unused: Sequence[PartEntry], now_ms: int
) -> Iterator[Put]:
    for index, start in enumerate(range(0, len(unused), BLOBS_PER_GARBAGE_ENTRY)):
        blobs: tuple[BlobRef, ...] = tuple(
            part.record.data for part in unused[start : start + BLOBS_PER_GARBAGE_ENTRY]
        )
        entry = GarbageRecord(commit_id=b"", queued_ms=now_ms, blobs=blobs)
        yield Put(keys.garbage(upload.upload_id + index.to_bytes(2, "big")), encode(entry))


async def abort(
    metadata: Metadata, bucket: BucketEntry, upload: UploadEntry, *, now_ms: int
) -> bool:
    """Abort an unfinished upload and queue its parts as one garbage group.

    Return False if the upload changed first. Raises NoSuchBucket.
    """
    assert upload.record.state != DONE
    entry = GarbageRecord(
        commit_id=b"", queued_ms=now_ms, group=upload.upload_id, owner_key=upload.key
    )
    txn = Txn(
        (bucket.unchanged, key_unchanged_condition(upload.key, upload.mod_revision)),
        (DeleteRange(upload.key), Put(keys.garbage(upload.upload_id), encode(entry))),
    )
    applied = await metadata.transactions.run(txn)
    if applied.succeeded or applied.certain:
        return applied.succeeded
    return await _is_queued_as_garbage(metadata, bucket, upload.key, upload.upload_id)


async def was_aborted(
    metadata: Metadata, bucket: BucketEntry, key: str, upload_id: UploadId
) -> bool:
    """Return whether the upload was aborted and its parts await deletion. Raises NoSuchBucket."""
    upload_key = keys.upload(bucket.bucket_id, key.encode(), upload_id)
    return await _is_queued_as_garbage(metadata, bucket, upload_key, upload_id)


async def _is_queued_as_garbage(
    metadata: Metadata, bucket: BucketEntry, upload_key: bytes, upload_id: bytes
) -> bool:
    _, (queued,) = await _read_with_bucket(metadata, bucket, (keys.garbage(upload_id),))
    return queued is not None and decode(GarbageRecord, queued.value).owner_key == upload_key


async def _read_with_bucket(
    metadata: Metadata, bucket: BucketEntry, wanted: Sequence[bytes]
) -> tuple[BucketEntry, tuple[KeyValue | None, ...]]:
    """Read the bucket and some other keys atomically. Raises NoSuchBucket."""
    found_bucket, *found = await metadata.metastore.get_many((bucket.key, *wanted))
    return metadata.buckets.require_same_bucket(bucket, found_bucket), tuple(found)
