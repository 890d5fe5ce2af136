"""Turns a drive's index entries and read errors into the results that a node reports."""

from storage_node.drive.drive import Drive
from storage_node.formats.segment_record import parse_shard_key, shard_key
from storage_node.index.index import IndexEntry, decode_entry
from storage_node.index.shard_location import ShardMismatch
from storage_node.interface import ShardId, ShardInfo, ShardOutcome


async def classify_missing_shard(
    drive: Drive, shard: ShardId, entry: IndexEntry, error: FileNotFoundError | ShardMismatch
) -> ShardOutcome | None:
    """Return the outcome for a shard that is not at its indexed location.

    Returns None if compaction has moved the shard, in which case the caller should look it up
    again.
    """
    if not await drive.probe.verify_in_thread():
        return ShardOutcome.DRIVE_FAILED
    if drive.find(shard_key(shard.blob, shard.index)) != entry:
        return None
    return ShardOutcome.DAMAGED if isinstance(error, ShardMismatch) else ShardOutcome.MISSING


async def describe_listed_shard(drive: Drive, key: bytes, data: bytes) -> ShardInfo:
    """Read the envelope for a row of the index. Raises KeyError if the drive fails."""
    entry, envelope = decode_entry(data), b""
    try:
        envelope = await drive.reader.read_envelope(parse_shard_key(key), entry)
    except FileNotFoundError, ShardMismatch:
        pass
    except OSError as error:
        if await drive.probe.handle_read_error(error) is not ShardOutcome.DAMAGED:
            raise KeyError(drive.id) from error
    return make_shard_info(drive, key, entry, envelope)


def make_shard_info(drive: Drive, key: bytes, entry: IndexEntry, envelope: bytes) -> ShardInfo:
    return ShardInfo(
        drive.id, parse_shard_key(key), entry.length, envelope, drive.age_seconds(entry)
    )
