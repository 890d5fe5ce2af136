"""Compares the records of both sites page by page, and checks that this site can read their data."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from gateway.blobs.content.manifest import body_blobs
from gateway.blobs.errors import BlobDamaged, BlobUnavailable
from gateway.context import Context
from gateway.domain.encryption import EncryptionKind
from gateway.kms.interface import KeyNotFound, KeyUnusable
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import BlobRef, ObjectRecord, RecordError, decode
from gateway.metadata.sites.followed import OBJECT_FAMILIES, is_same_version, next_family
from gateway.operations.objects.encryption import decode_envelope, unwrap_data_key
from gateway.sites.exports import scan_records
from gateway.sites.messages import PeerRecord
from ops.keeper.sites.primary import Primary
from ops.keeper.sites.settings import SettingsCopier
from placement.runtime.progress import note_progress

SAMPLED_BYTES_PER_PAGE: Final = 4 << 20
SAMPLED_OBJECTS_PER_PAGE: Final = 10


class PageComparison(NamedTuple):
    """A page of records: the keys that differ, the equal versions, and where the next one starts."""

    record_count: int
    different: list[bytes]
    equal: list[ObjectEntry]
    next_key: bytes | None


async def compare_page(
    context: Context, primary: Primary, settings: SettingsCopier, start: bytes
) -> PageComparison:
    theirs, ours = await primary.scan(start), await scan_records(context.metadata, start)
    end = min(filter(None, (theirs.next_key, ours.next_key)), default=None)
    found = [key for key in theirs.records | ours.records if end is None or key < end]
    different, equal = [], []
    for key in found:
        own, wanted = ours.records.get(key), theirs.records.get(key)
        if not key.startswith(OBJECT_FAMILIES):
            if await settings.needs_copy(key, own, wanted):
                different.append(key)
        elif own and wanted and (record := _decode_if_equal(own, wanted)):
            equal.append(ObjectEntry(key, record, own.mod_revision))
        else:
            different.append(key)
    return PageComparison(len(found), different, equal, end or next_family(start))


def _decode_if_equal(own: PeerRecord, wanted: PeerRecord) -> ObjectRecord | None:
    try:
        record = decode(ObjectRecord, own.value)
        return record if is_same_version(record, decode(ObjectRecord, wanted.value)) else None
    except RecordError:
        return None


async def find_unreadable(
    context: Context, versions: Sequence[ObjectEntry], *, reads_all_data: bool
) -> list[ObjectEntry]:
    """Return the versions whose data or key is lost. Raises BlobUnavailable if that is unknown.

    Every version must have enough shards. A random sample is also read, unless all data is.
    """
    stored = [each for each in versions if not each.record.delete_marker]
    lost = await _find_failing(context, stored, 0)
    if not reads_all_data:
        stored.sort(key=lambda _: context.randomness.uniform())
        del stored[SAMPLED_OBJECTS_PER_PAGE:]
    for each in stored:
        if each not in lost:
            limit = 1 << 63 if reads_all_data else SAMPLED_BYTES_PER_PAGE // len(stored)
            lost += await _find_failing(context, [each], limit)
    return lost


async def _find_failing(
    context: Context, versions: Sequence[ObjectEntry], read_bytes_max: int
) -> list[ObjectEntry]:
    """Check the versions together, and each half of them if that fails."""
    try:
        await _check(context, versions, read_bytes_max)
    except BlobUnavailable:
        raise
    except BlobDamaged, RecordError, KeyNotFound, KeyUnusable:
        if middle := len(versions) // 2:
            first = await _find_failing(context, versions[:middle], read_bytes_max)
            return first + await _find_failing(context, versions[middle:], read_bytes_max)
        (now,) = await context.metadata.metastore.get_many([versions[0].record_key])
        return list(versions) if now and now.mod_revision == versions[0].mod_revision else []
    return []


async def _check(context: Context, versions: Sequence[ObjectEntry], read_bytes_max: int) -> None:
    objects, unchecked = context.objects, list[BlobRef]()
    for version in versions:
        envelope = decode_envelope(version.record.encryption)
        if envelope is not None and envelope.kind != EncryptionKind.SSE_C.value:
            await unwrap_data_key(context, envelope, None)
        for blob in await body_blobs(version.record, objects):
            if length := min(blob.size_bytes, read_bytes_max):
                read_bytes_max -= length
                async for _ in (await objects.read([(blob, 0, length)])).chunks():
                    note_progress()
            else:
                unchecked.append(blob)
        if len(unchecked) >= len(versions) or version is versions[-1]:
            await objects.require_shards(unchecked)
            unchecked = []
