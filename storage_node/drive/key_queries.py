"""Answers which shards a drive holds, from its index alone. No shard is read.

A drive whose index turns out to be damaged holds nothing until the index has been rebuilt.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack

from placement.ids import DriveId
from storage_node.drive.drive import Drive
from storage_node.formats.segment_record import shard_key
from storage_node.index.blob_lookup import encode_shard_key_bounds
from storage_node.index.index import IndexDamaged
from storage_node.interface import DriveKeys, ShardId

THREADED_LOOKUP_BLOBS_MIN = 4
"""Lookups of fewer blobs run on the event loop, which is faster than switching to a thread."""
LISTED_KEYS_MIN = 256
"""The smallest page size for listing shards. No blob has as many, so every page makes progress."""
LISTED_KEYS_MAX = 4096


def preload_entries(
    drives: Mapping[DriveId, Drive], shards: Iterable[tuple[DriveId, ShardId]]
) -> ExitStack:
    """Return a context in which `Drive.find` needs no further query for these shards."""
    keys: dict[DriveId, list[bytes]] = {}
    for drive_id, shard in shards:
        keys.setdefault(drive_id, []).append(shard_key(shard.blob, shard.index))
    preloaded = ExitStack()
    for drive_id, wanted in keys.items():
        if (drive := drives.get(drive_id)) is not None and not drive.health.is_rebuilding:
            preloaded.enter_context(drive.index.preload(wanted))
    return preloaded


async def keys_of_blobs(drive: Drive, blobs: Sequence[bytes]) -> bytes:
    """Return the concatenated keys of the drive's shards of up to `LOOKUP_BLOBS_MAX` blobs."""
    try:
        if len(blobs) < THREADED_LOOKUP_BLOBS_MIN:
            return b"".join([key for blob in blobs for key, _ in drive.index.find_blob(blob)])
        return await drive.lookup.keys(frozenset(blobs), encode_shard_key_bounds(blobs))
    except IndexDamaged as error:
        drive.health.handle_index_damage(error)
        return b""


async def keys_between(drive: Drive, start: bytes, end: bytes, limit: int) -> DriveKeys:
    """List about `limit` of the drive's shards whose blob ids are in [start, end)."""
    limit = min(max(limit, LISTED_KEYS_MIN), LISTED_KEYS_MAX)
    try:
        return DriveKeys(drive.id, *await drive.lookup.keys_between(start, end, limit))
    except IndexDamaged as error:
        drive.health.handle_index_damage(error)
        return DriveKeys(drive.id, b"", end)
