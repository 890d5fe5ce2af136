"""The stored records of each partition range: the shard scan's request, and the repair progress.

Neither is needed for safety. If one is lost or damaged, the range is listed again.
"""

import logging
from collections import defaultdict
from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, Record, encode
from ops.keeper.framework.layout import RangeLayout
from ops.keeper.tolerant_reads import try_decode
from placement.cluster_map import PARTITIONS_MAX
from placement.hashing import partition_of
from placement.ids import BlobId
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_empty_condition,
)
from placement.metastore.pages import has_keys

REQUEST_PREFIX = keys.REPAIR + b"request/"
_PROGRESS_PREFIX = keys.REPAIR + b"range/"

log = logging.getLogger("ostraka.keeper.repair")


class RangeRequest(Record, frozen=True, kw_only=True):
    """A request that a partition range's keeper finish its repairs and then delete the request.

    The leader also lists `partitions` again, or all of them with `everything`. `slots` are drives
    that lack some of their shards. `blobs` are repaired without a listing, which also works with
    nodes of earlier releases.
    """

    everything: bool = False
    partitions: tuple[int, ...] = ()
    slots: tuple[int, ...] = ()
    blobs: tuple[BlobRef, ...] = ()


class RangeProgress(Record, frozen=True, kw_only=True):
    """The checksum of the drive states (signature) at the last repair of each partition of a range.

    The signature is 0 if the pass failed, or if the request of `request_revision` still waits for it.
    `pass_size` is the number of partitions that the leader found to fit into one pass.
    """

    signatures: tuple[int, ...] = ()
    request_revision: int = 0
    pass_size: int = PARTITIONS_MAX


async def post_requests(metastore: Metastore, layout: RangeLayout, request: RangeRequest) -> None:
    """Ask every partition range for repair. Only a full-repair request replaces pending ones."""
    partitions: dict[int, list[int]] = defaultdict(list)
    blobs: dict[int, list[BlobRef]] = defaultdict(list)
    for partition in request.partitions:
        partitions[partition // layout.range_size].append(partition)
    for ref in request.blobs:
        blobs[partition_of(BlobId(ref.blob), layout.range_count)].append(ref)
    puts = tuple(
        Put(
            REQUEST_PREFIX + bytes([number]),
            encode(
                replace(request, partitions=tuple(partitions[number]), blobs=tuple(blobs[number]))
            ),
        )
        for number in range(layout.range_count)
    )
    compares = () if request.everything else (prefix_empty_condition(REQUEST_PREFIX),)
    await metastore.txn(Txn(compares, puts))


async def has_open_requests(metastore: Metastore) -> bool:
    return await has_keys(metastore, REQUEST_PREFIX)


async def read_requests(metastore: Metastore, ranges: range) -> dict[int, tuple[int, RangeRequest]]:
    """Return the revision and the content of each open repair request, by range number."""
    return {
        kv.key[-1]: (kv.mod_revision, _decode_or_default(kv, RangeRequest(everything=True)))
        for kv in await _read_range_records(metastore, REQUEST_PREFIX, ranges)
    }


async def close_requests(metastore: Metastore, revisions: Mapping[int, int]) -> None:
    """Delete these ranges' repair requests, except any rewritten since the given revision."""
    found = {REQUEST_PREFIX + bytes([number]): revision for number, revision in revisions.items()}
    compares = tuple(key_unchanged_condition(key, revision) for key, revision in found.items())
    await metastore.txn(Txn(compares, tuple(DeleteRange(key) for key in found)))


async def read_progress(metastore: Metastore, ranges: range) -> dict[int, RangeProgress]:
    return {
        kv.key[-1]: _decode_or_default(kv, RangeProgress())
        for kv in await _read_range_records(metastore, _PROGRESS_PREFIX, ranges)
    }


async def save_progress(metastore: Metastore, progress: Mapping[int, RangeProgress]) -> None:
    puts = tuple(
        Put(_PROGRESS_PREFIX + bytes([number]), encode(one)) for number, one in progress.items()
    )
    await metastore.txn(Txn((), puts))


async def _read_range_records(
    metastore: Metastore, prefix: bytes, ranges: range
) -> tuple[KeyValue, ...]:
    if not ranges:
        return ()
    start, end = prefix + bytes([ranges.start]), prefix + bytes([ranges.stop])
    return (await metastore.range(Range(start, end))).kvs


def _decode_or_default[R: Record](kv: KeyValue, default: R) -> R:
    message = "range %d is listed again, because its record is damaged: %s"
    return try_decode(type(default), kv, partial(log.warning, message, kv.key[-1])) or default
