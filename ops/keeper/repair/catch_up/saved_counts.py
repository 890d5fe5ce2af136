"""Stores counts of blobs by redundancy, so that a new leader has them without reading any record."""

import logging
import zlib

import msgspec

from gateway.metadata.records import Record, encode
from ops.keeper.repair.shard_scan import ScanPosition
from ops.keeper.tolerant_reads import try_decode
from placement.ids import DriveId
from placement.metastore.interface import KeyValue

SIZE_BYTES_MAX = 768 << 10
"""The largest count that is stored. 16,384 partitions and two schemes on 1,000 drives fit."""

log = logging.getLogger("ostraka.keeper.repair")


class CounterState(msgspec.Struct, array_like=True, frozen=True):
    """A `RedundancyCounter`. Its bit masks are little-endian, with a bit for each of `drives`."""

    drives: list[DriveId]
    held: list[tuple[int, bytes, list[bytes], int, int]]
    """The k, the masks, the number of blobs and their size, for each set of drives."""
    coarse: dict[int, tuple[int, int]]
    m: int
    schemes: list[tuple[int, int, str]]
    is_complete: bool


class SavedCount(Record, frozen=True, kw_only=True):
    """A count up to `position`. It is valid with the checkpoints that have the same `since`."""

    since: int
    epoch: int
    began_at_seconds: float
    position: ScanPosition
    compressed: bytes


def encode_count(
    state: CounterState, *, since: int, epoch: int, began_at_seconds: float, position: ScanPosition
) -> bytes | None:
    """Return the stored form of a count, or None if it is too large."""
    compressed = zlib.compress(msgspec.msgpack.encode(state))
    if len(compressed) > SIZE_BYTES_MAX:
        return None
    return encode(
        SavedCount(
            since=since,
            epoch=epoch,
            began_at_seconds=began_at_seconds,
            position=position,
            compressed=compressed,
        )
    )


def decode_count(found: KeyValue | None, since: int) -> tuple[SavedCount, CounterState] | None:
    """Return a stored count, or None if it is missing, damaged or older than the last scan."""
    saved = try_decode(SavedCount, found)
    if saved is None or saved.since != since:
        return None
    try:
        return saved, msgspec.msgpack.decode(zlib.decompress(saved.compressed), type=CounterState)
    except (zlib.error, msgspec.DecodeError) as error:
        log.warning("the blobs are counted again, because the stored count is damaged: %s", error)
        return None
