"""Changes quotas and store-wide settings. Other processes see changes in milliseconds."""

from collections.abc import Callable

from msgspec.structs import replace

from gateway.domain.quotas import QUOTA_MAX, Quota
from gateway.metadata import keys
from gateway.metadata.errors import BucketBusy, QuotaInvalid, TooMuchContention
from gateway.metadata.limit_records import QuotaRecord, StoreSettings, UsageRecord
from gateway.metadata.records import decode, encode
from gateway.metadata.store import Metadata
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    Operation,
    Put,
    Txn,
    key_exists_condition,
    key_unchanged_since_read_condition,
)


async def set_bucket_quota(metadata: Metadata, bucket: str, quota: Quota | None) -> None:
    """Set a bucket's quota, or remove it if `quota` is None.

    Raises NoSuchBucket, QuotaInvalid or BucketBusy.
    """
    attempts = metadata.transactions.attempts(BucketBusy(bucket))
    while await attempts.next():
        entry = await metadata.buckets.read_unchecked(bucket)
        change = _build_quota_write(keys.bucket_quota_key(entry.bucket_id), quota, bucket)
        if await _try_write(metadata, entry.unchanged, change):
            return


async def set_account_quota(metadata: Metadata, name_or_id: str, quota: Quota | None) -> None:
    """Set the quota for all of an account's buckets together, or remove it if `quota` is None.

    Raises NoSuchAccount or QuotaInvalid.
    """
    record = await metadata.accounts.get_by_name_or_id(name_or_id)
    change = _build_quota_write(keys.account_quota_key(record.account_id), quota, "")
    if not await _try_write(
        metadata, key_exists_condition(keys.account(record.account_id)), change
    ):
        raise TooMuchContention(f"account {record.name} was deleted during the request")


async def read_quota(metadata: Metadata, key: bytes) -> Quota | None:
    (found,) = await metadata.metastore.get_many([key])
    return None if found is None else decode(QuotaRecord, found.value).quota


async def read_usage(metadata: Metadata, bucket_id: bytes) -> UsageRecord | None:
    """Read the usage that the keeper last published for a bucket, or None if there is none."""
    (found,) = await metadata.metastore.get_many([keys.usage(bucket_id)])
    return None if found is None else decode(UsageRecord, found.value)


async def read_store_settings(metadata: Metadata) -> StoreSettings:
    (found,) = await metadata.metastore.get_many([keys.STORE_SETTINGS])
    return StoreSettings() if found is None else decode(StoreSettings, found.value)


async def change_settings(
    metadata: Metadata, change: Callable[[StoreSettings], StoreSettings]
) -> StoreSettings:
    """Apply `change` to the store-wide settings and return the result. Raises TooMuchContention."""
    attempts = metadata.transactions.attempts(
        TooMuchContention("the settings are being changed by other requests; try again")
    )
    while await attempts.next():
        (found,) = await metadata.metastore.get_many([keys.STORE_SETTINGS])
        current = StoreSettings() if found is None else decode(StoreSettings, found.value)
        new = change(current)
        compare = key_unchanged_since_read_condition(keys.STORE_SETTINGS, found)
        if new == current or await _try_write(
            metadata, compare, Put(keys.STORE_SETTINGS, encode(new))
        ):
            return new


async def turn_on_minio_compatibility(metadata: Metadata) -> None:
    """Store the setting, and apply it in this process without waiting for the watch."""
    await change_settings(metadata, lambda old: replace(old, minio_compatibility=True))
    metadata.quotas.settings = replace(metadata.quotas.settings, minio_compatibility=True)


def _build_quota_write(key: bytes, quota: Quota | None, name: str) -> Operation:
    if quota is None:
        return DeleteRange(key)
    if quota == Quota():
        raise QuotaInvalid("a quota must limit bytes, objects or both")
    for limit in quota:
        if limit is not None and not 0 <= limit <= QUOTA_MAX:
            raise QuotaInvalid(f"a quota must be a number from 0 to {QUOTA_MAX}")
    record = QuotaRecord(
        name=name,
        size_bytes_max=-1 if quota.size_bytes_max is None else quota.size_bytes_max,
        objects_max=-1 if quota.objects_max is None else quota.objects_max,
    )
    return Put(key, encode(record))


async def _try_write(metadata: Metadata, compare: Compare, change: Operation) -> bool:
    return (await metadata.transactions.run(Txn((compare,), (change,)))).succeeded
