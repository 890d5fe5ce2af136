"""Checks whether a key has other versions, or is also the name of a folder."""

from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from placement.metastore.interface import Metastore, Range, prefix_end


async def has_other_records(
    metastore: Metastore, entry: BucketEntry, key: str, record_key: bytes
) -> bool:
    """Return whether `key` or the folder of that name has any version but the one at `record_key`."""
    folder = entry.object_key(key.removesuffix("/") + "/").removesuffix(keys.KEY_TERMINATOR)
    prefixes = [
        prefix
        for start in (entry.object_key(key), folder)
        for prefix in (start, keys.delete_marker_key(start), keys.noncurrent_versions_prefix(start))
    ]
    pages = await metastore.read(
        [Range(prefix, prefix_end(prefix), limit=2, keys_only=True) for prefix in prefixes]
    )
    return any(kv.key != record_key for page in pages for kv in page.kvs)
