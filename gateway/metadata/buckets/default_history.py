"""Builds the metadata of buckets whose history is on because of the store-wide default.

Deleting such a bucket moves its record to a hidden name (`keys.deleted_bucket_name`). Everything
else is keyed by the bucket's id, so its history is repaired, backed up and expired as before.
"""

import msgspec

from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BucketIsRewinding
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import decode_head
from gateway.metadata.history_format.rewind_records import running_rewind_key
from gateway.metadata.limit_records import StoreSettings
from gateway.metadata.records import BucketHistorySettings, BucketRecord, decode, encode
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Operation,
    Put,
    RangeResult,
    Txn,
    key_absent_condition,
    key_unchanged_since_read_condition,
)


def history_of_new_bucket(settings: RangeResult, now_us: int) -> BucketHistorySettings | None:
    """Return a new bucket's history settings, based on the stored store-wide settings."""
    store = decode(StoreSettings, settings.kvs[0].value) if settings.kvs else StoreSettings()
    if not store.default_keep_seconds:
        return None
    return BucketHistorySettings(
        keep_seconds=store.default_keep_seconds,
        started_us=now_us,
        generation=1,
        generation_started_us=now_us,
        is_default=True,
    )


def with_history_settings(record: BucketRecord, **changes: int | str) -> BucketRecord:
    """Return the record with these fields of its history settings replaced."""
    assert record.history is not None
    return msgspec.structs.replace(
        record,
        history=msgspec.structs.replace(record.history, **changes),
        settings_revision=record.settings_revision + 1,
    )


def rename_history_head_txn(bucket_id: bytes, found: KeyValue | None, name: str) -> Txn:
    """Return the transaction that updates the bucket name stored with a bucket's history."""
    key = history_keys.head_key(bucket_id)
    head = msgspec.structs.replace(decode_head(found), bucket=name)
    unchanged = key_unchanged_since_read_condition(key, found)
    return Txn((unchanged,), (Put(key, encode(head)),))


async def build_soft_delete_txn(
    metastore: Metastore, entry: BucketEntry, requester: str, now_us: int
) -> Txn:
    """Return the transaction that keeps a deleted bucket restorable. Raises BucketIsRewinding."""
    rewind_key = running_rewind_key(entry.bucket_id)
    head, rewind = await metastore.get_many([history_keys.head_key(entry.bucket_id), rewind_key])
    if rewind is not None:
        raise BucketIsRewinding(entry.name)
    hidden = keys.deleted_bucket_name(entry.record.owner, entry.name, entry.bucket_id)
    record = with_history_settings(entry.record, deleted_us=now_us, deleted_by=requester)
    renaming = rename_history_head_txn(entry.bucket_id, head, hidden)
    return Txn(
        (*renaming.compares, key_absent_condition(rewind_key)),
        (*renaming.success, Put(keys.bucket(hidden), encode(record))),
    )


def build_discard_history_writes(deleted: BucketEntry) -> tuple[Operation, ...]:
    """Return the writes that turn a deleted bucket's history off, so that the keeper frees it."""
    return (
        Put(deleted.key, encode(with_history_settings(deleted.record, keep_seconds=0))),
        DeleteRange(keys.bucket_quota_key(deleted.bucket_id)),
        DeleteRange(keys.ENDED_REENCODINGS + deleted.bucket_id),
        DeleteRange(keys.rate_limit_key("bucket", deleted.bucket_id.hex())),
    )
