"""Drops the leading slashes of keys as MinIO does, except from keys that are stored with them.

Call these functions after authentication and before authorization, so that signatures cover the key
that was sent, and policies see the key that is accessed.
"""

from collections.abc import Iterable

from gateway.context import Context
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import NoSuchBucket
from gateway.metadata.multipart.uploads import parse_upload_id
from placement.ids import UploadId
from placement.metastore.pages import get_all


async def resolve_key(context: Context, bucket: str, key: str, upload_id: str = "") -> str:
    return (await find_shortened_keys(context, bucket, [key], upload_id)).get(key, key)


async def find_shortened_keys(
    context: Context, bucket: str, sent: Iterable[str], upload_id: str = ""
) -> dict[str, str]:
    """Return the keys that lose their slashes. An upload keeps the key with which it began."""
    candidates = [key for key in sent if key.startswith("/") and key.lstrip("/")]
    if not candidates:
        return {}
    try:
        entry = await context.metadata.buckets.read_unchecked(bucket)
    except NoSuchBucket:  # also for a snapshot, whose keys are taken literally
        return {}
    upload = parse_upload_id(upload_id)
    owners = {each: key for key in candidates for each in _record_keys(entry, key, upload)}
    found = await get_all(context.metadata.metastore, list(owners))
    stored = {owners[kv.key] for kv in found if kv is not None}
    return {key: key.lstrip("/") for key in candidates if key not in stored}


def _record_keys(entry: BucketEntry, key: str, upload_id: UploadId | None) -> tuple[bytes, bytes]:
    if upload_id is not None:
        upload = keys.upload(entry.bucket_id, key.encode(), upload_id)
        return upload, keys.finished_upload_key(upload)
    return entry.object_key(key), keys.delete_marker_key(entry.object_key(key))
