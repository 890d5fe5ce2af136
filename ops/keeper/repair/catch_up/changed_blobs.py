"""Lists the blobs of the records that were written between two revisions."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from gateway.blobs.errors import ObjectsError
from gateway.blobs.store import ObjectStore
from gateway.metadata.families import family_of
from gateway.metadata.records import RecordError
from ops.keeper.repair.catch_up.records import ChangedBlob
from ops.keeper.repair.shard_scan import blobs_of
from ops.keeper.tolerant_reads import try_decode
from placement.metastore.interface import KeyValue, Metastore
from placement.metastore.pages import iter_writes


class BlobsUnknown(Exception):
    """A record or its part table is unreadable, so its blobs cannot be listed."""


async def iter_changed_blobs(
    metastore: Metastore, objects: ObjectStore, after: int, until: int
) -> AsyncGenerator[ChangedBlob]:
    """Yield the blobs of the records written after revision `after`, at least up to `until`.

    Raises RevisionCompacted and BlobsUnknown.
    """
    async with aclosing(iter_writes(metastore, after, until)) as writes:
        async for kv in writes:
            for blob in await _blobs_of_change(metastore, objects, kv):
                yield blob


async def _blobs_of_change(
    metastore: Metastore, objects: ObjectStore, kv: KeyValue
) -> list[ChangedBlob]:
    if (family := family_of(kv.key)) is None or not family.holds_blobs:
        return []
    if (record := try_decode(family.record_type, kv)) is None:
        raise BlobsUnknown("a new record is damaged")
    try:
        refs = await blobs_of(record, objects)
    except (ObjectsError, RecordError) as error:
        (current,) = await metastore.get_many([kv.key])
        if current is not None and current.mod_revision == kv.mod_revision:
            raise BlobsUnknown(f"a new part table cannot be read: {error}") from error
        return []  # The object was deleted, or a later change lists its parts.
    return [ChangedBlob(ref=ref, key=kv.key, revision=kv.mod_revision) for ref in refs]
