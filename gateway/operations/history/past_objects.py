"""Opens history buckets (`gateway.s3.history_names`) and looks up objects in them."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from msgspec.structs import replace

from gateway.access.authorization import HistoryBucketEntry
from gateway.context import Context
from gateway.metadata import keys
from gateway.metadata.bucket_history.last_records import find_latest_metadata
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import (
    BucketHistoryExpired,
    BucketHistoryInvalid,
    BucketHistoryOff,
    NoSuchBucket,
    NoSuchBucketSnapshot,
    NoSuchKey,
)
from gateway.metadata.history_format.instants import PointInTime
from gateway.metadata.record_authorization import check_bucket_access, check_object_access
from gateway.metadata.store import Metadata
from gateway.metadata.unreadable import require_readable
from gateway.s3.errors import ErrorCode, S3Error, invalid_request
from gateway.s3.history_names import HistoryBucketName, parse_history_bucket_name, parse_time_label
from gateway.s3.message import Principal
from placement.metastore.pages import iter_keys_with_prefix

_NAMES_PER_READ: Final = 1000
_HISTORY_UNAVAILABLE_ERRORS: Final = (
    BucketHistoryExpired,
    BucketHistoryInvalid,
    BucketHistoryOff,
    NoSuchBucketSnapshot,
)


def cached_source_bucket(metadata: Metadata, name: HistoryBucketName) -> str | None:
    """Return the real bucket's name for a point-in-time alias, if that needs no metadata read."""
    if not name.name_hash:
        return name.bucket
    return next(filter(name.is_shortened_from, metadata.buckets.cached), None)


async def find_source_bucket(metadata: Metadata, name: HistoryBucketName) -> str | None:
    """Return the real bucket's name for a point-in-time alias, or None if no bucket matches."""
    if (cached := cached_source_bucket(metadata, name)) is not None:
        return cached
    async for kv in iter_keys_with_prefix(
        metadata.metastore, keys.bucket(name.bucket), page_keys=_NAMES_PER_READ, keys_only=True
    ):
        if name.is_shortened_from(bucket := kv.key.removeprefix(keys.BUCKETS).decode()):
            return bucket
    return None


async def _read_source_bucket(metadata: Metadata, bucket: str) -> tuple[BucketEntry, str]:
    """Resolve a point-in-time alias to (bucket, snapshot name or time). Raises NoSuchBucket."""
    name = parse_history_bucket_name(bucket)
    source = None if name is None else await find_source_bucket(metadata, name)
    if name is None or source is None:
        raise NoSuchBucket(bucket)
    return await metadata.buckets.read_unchecked(source), name.label


def as_history_bucket(entry: BucketEntry) -> HistoryBucketEntry:
    """Return the bucket's entry without versioning and lifecycle rules, for views of its past."""
    record = replace(entry.record, versioning="")
    return HistoryBucketEntry(*entry._replace(record=record, lifecycle=()))


async def _resolve_point_in_time(metadata: Metadata, entry: BucketEntry, label: str) -> PointInTime:
    time_us = parse_time_label(label)
    if time_us is None:
        return await metadata.bucket_history.at_snapshot(entry, label)
    if time_us // 1000 > metadata.now_ms():
        raise BucketHistoryInvalid("the time is in the future")
    return await metadata.bucket_history.at_time(entry, time_us)


@contextmanager
def translate_history_errors(bucket: str) -> Iterator[None]:
    """Convert the errors for a snapshot or time that cannot be read to NoSuchBucket."""
    try:
        yield
    except _HISTORY_UNAVAILABLE_ERRORS as error:
        code = ErrorCode.NO_SUCH_BUCKET
        raise S3Error(code, f"{code.message}: {error}.", details={"BucketName": bucket}) from None


async def open_history_bucket(
    context: Context, bucket: str, principal: Principal
) -> tuple[BucketEntry, PointInTime]:
    """Authorize a request for a bucket's past. Return the real bucket and the point in time.

    Raises NoSuchBucket, NotBucketOwner or AccessDenied.
    """
    entry, label = await _read_source_bucket(context.metadata, bucket)
    check_bucket_access(as_history_bucket(entry), principal)
    with translate_history_errors(bucket):
        return entry, await _resolve_point_in_time(context.metadata, entry, label)


async def find_past_object(
    context: Context, bucket: str, key: str, principal: Principal, version: bytes | None
) -> tuple[BucketEntry, ObjectEntry]:
    """Look up an object in a history bucket and check the principal's access to it.

    Raises NoSuchBucket, NoSuchKey, NotBucketOwner, AccessDenied, or InvalidRequest for a version.
    """
    if version is not None:
        raise invalid_request(
            "A snapshot or earlier state of a bucket has no versions. Omit the version ID."
        )
    metadata = context.metadata
    entry, label = await _read_source_bucket(metadata, bucket)
    history_bucket = as_history_bucket(entry)
    with translate_history_errors(bucket):
        try:
            point = await _resolve_point_in_time(metadata, entry, label)
            (state,) = await metadata.bucket_history.lookup_many(
                entry, point, [entry.object_key(key)]
            )
        except _HISTORY_UNAVAILABLE_ERRORS:
            check_bucket_access(
                history_bucket, principal
            )  # others must not learn which snapshots exist
            raise
    past = None if state.past is None or state.past.record.delete_marker else state.past
    check_object_access(history_bucket, past, principal)
    if past is None:
        raise NoSuchKey(key.encode())
    require_readable(past)
    # A caller without an authorizer owns the bucket and the object, and no policy applies.
    if principal.authorizer is not None:
        for later in await with_last_tags_and_acls(context, history_bucket, past, principal):
            check_object_access(history_bucket, later, principal)
    return history_bucket, past


async def with_last_tags_and_acls(
    context: Context, bucket: BucketEntry, past: ObjectEntry, principal: Principal
) -> list[ObjectEntry]:
    """Return copies of a past object with its later tags and ACLs. A read must be allowed on each.

    The result is empty for an object that is still in the bucket.
    """
    if not past.record_key.startswith(keys.PAST_OBJECTS):
        return []
    variants = []
    for later in await find_latest_metadata(context.metadata.metastore, past):
        if principal.identity_id or principal.account_id != bucket.record.owner:
            require_readable(later)  # Only the owner may restore an object whose tags are unknown.
        # Another account that overwrites an object has no say in who may read the old one.
        acl = later.record.acl if later.record.owner == past.record.owner else past.record.acl
        variants.append(replace(past, record=replace(past.record, tags=later.record.tags, acl=acl)))
    return variants
