"""Tells `ostraka import` which versions have lost their data, and admits their restores."""

from collections.abc import Sequence
from typing import Final

from gateway.blobs.content.manifest import body_blobs
from gateway.blobs.errors import BlobDamaged, BlobUnavailable
from gateway.context import Context
from gateway.domain.imports import IMPORT_HEADER, DataState, ImportRequest, worst_data_state
from gateway.domain.version_listing import VersionItem
from gateway.metadata import keys
from gateway.metadata.content import content_of, direct_blobs
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import PreconditionFailed
from gateway.metadata.objects.restores import can_verify_copy
from gateway.metadata.objects.versions import pick_version
from gateway.metadata.records import ListedVersion, ObjectRecord, RecordError, UnreadableRecord
from placement.metastore.pages import get_all

PAGE_SECONDS_MAX = 5.0
"""A listing that checks data ends its page after this long, because a version can have 10,000 parts."""
_VERSIONS_PER_BATCH: Final = 128


async def check_listed_versions(
    context: Context, entry: BucketEntry, items: Sequence[VersionItem[ListedVersion]]
) -> list[DataState]:
    """Return the state of the first versions' data: of at least one, and of all if time allows."""
    until, states = context.clock.monotonic() + PAGE_SECONDS_MAX, list[DataState]()
    while batch := items[len(states) : len(states) + _VERSIONS_PER_BATCH]:
        records = await _read_records(context, entry, batch)
        blobs = [blob for one in records if one for blob in direct_blobs(content_of(one))]
        known = await context.objects.check_blobs(blobs)
        for item, record in zip(batch, records, strict=True):
            is_marker = item.value.delete_marker
            states.append(DataState.PRESENT if is_marker else await _check(context, record, known))
            # Only a manifest costs further requests.
            is_pause = item is batch[-1] or (record and content_of(record).manifest)
            if is_pause and context.clock.monotonic() >= until:
                return states
    return states


async def find_lost_version(
    context: Context, entry: BucketEntry, key: str, request: ImportRequest
) -> ObjectEntry:
    """Return the version that a restore names. Raises PreconditionFailed unless its data is lost."""
    assert request.version is not None
    if found := await context.metadata.versions.find(entry, key, request.version.version_id):
        known = await context.objects.check_blobs(direct_blobs(content_of(found.record)))
        if await _check(context, found.record, known) is DataState.LOST:
            return found
    raise PreconditionFailed(IMPORT_HEADER)


async def _read_records(
    context: Context, entry: BucketEntry, items: Sequence[VersionItem[ListedVersion]]
) -> list[ObjectRecord | None]:
    """Return the full records of listed objects, with None for those that were deleted since."""
    object_keys = [keys.current_object_key(entry.bucket_id, item.key) for item in items]
    wanted = [
        key if item.latest else keys.version(key, item.order)
        for key, item in zip(object_keys, items, strict=True)
    ]
    kvs, records = await get_all(context.metadata.metastore, wanted), []
    for item, key, kv in zip(items, wanted, kvs, strict=True):
        version_id = item.value.version_id
        found = pick_version([key], [kv], version_id)
        if found is None and not item.value.delete_marker:  # it may have become noncurrent
            found = await context.metadata.versions.find(entry, item.key.decode(), version_id)
        records.append(found.record if found else None)
    return records


async def _check(
    context: Context, record: ObjectRecord | None, known: dict[bytes, DataState]
) -> DataState:
    """Return the state of a version's data, given that of the blobs which its record names."""
    if record is None or isinstance(record, UnreadableRecord):
        return DataState.UNKNOWN
    content, objects = content_of(record), context.objects
    state = worst_data_state(known[ref.blob] for ref in direct_blobs(content))
    if state is DataState.PRESENT and content.manifest is not None:
        try:
            parts = await objects.check_blobs(await body_blobs(record, objects))
            state = worst_data_state(parts.values())
        except BlobUnavailable, RecordError:
            state = DataState.UNKNOWN
        except BlobDamaged:
            state = DataState.LOST
    if state is DataState.LOST and not can_verify_copy(record, context.clock.confirmed_ms()):
        return DataState.IRREPLACEABLE
    return state
