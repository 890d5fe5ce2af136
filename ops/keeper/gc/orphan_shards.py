"""Locates shards and reads their headers (envelopes) in batches, for the orphan sweep."""

import logging
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from ops.keeper.batches import chunks
from ops.keeper.repair.blob_envelopes import BlobEnvelopes, StoredShard, shard_from_stat
from placement.ids import BlobId, DriveId
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import NodeInterface, ShardId, ShardOutcome

SHARDS_PER_CALL = 500

log = logging.getLogger("ostraka.keeper.sweep")


class ListedShard(NamedTuple):
    """A shard that a drive's index lists. Only `locate_shards` fills in `length`."""

    node: str
    drive: DriveId
    shard: ShardId
    length: int = 0


ListedBlobs = Mapping[BlobId, Sequence[ListedShard]]


async def locate_shards(nodes: Mapping[str, NodeInterface], blobs: Sequence[BlobId]) -> ListedBlobs:
    """Ask all nodes for the shards of the blobs. Blobs without shards are left out."""
    located: dict[BlobId, list[ListedShard]] = {}
    names = sorted(nodes)
    for some in chunks(blobs, SHARDS_PER_CALL):
        responses = await gather_all([nodes[name].locate(some) for name in names])
        for name, response in zip(names, responses, strict=True):
            for info in (info for infos in response for info in infos):
                listed = ListedShard(name, info.drive, info.shard, info.length)
                located.setdefault(info.shard.blob, []).append(listed)
    return located


async def read_envelopes(
    nodes: Mapping[str, NodeInterface], shards: Iterable[ListedShard]
) -> dict[BlobId, BlobEnvelopes]:
    """Read the shards' headers (envelopes), and report damaged shards to their nodes.

    A blob is left out if all of the given shards have been deleted since they were listed.
    """
    by_drive: dict[tuple[str, DriveId], list[ShardId]] = defaultdict(list)
    for listed in shards:
        by_drive[listed.node, listed.drive].append(listed.shard)
    read: dict[BlobId, list[StoredShard]] = defaultdict(list)
    await gather_all(
        _read_drive_envelopes(nodes[name], drive, some, read)
        for (name, drive), wanted in by_drive.items()
        for some in chunks(wanted, SHARDS_PER_CALL)
    )
    requested = Counter(shard.blob for wanted in by_drive.values() for shard in wanted)
    return {
        blob: BlobEnvelopes(tuple(read[blob]), count - len(read[blob]))
        for blob, count in requested.items()
        if blob in read
    }


async def _read_drive_envelopes(
    node: NodeInterface,
    drive: DriveId,
    shards: Sequence[ShardId],
    read: dict[BlobId, list[StoredShard]],
) -> None:
    """Read these shards' envelopes into `read`. A blob with only damaged shards gets `[]`."""
    missing: list[ShardId] = []
    results = await node.stat([(drive, shard) for shard in shards])
    for shard, result in zip(shards, results, strict=True):
        if result is ShardOutcome.MISSING:
            missing.append(shard)
            continue
        readable = read.setdefault(shard.blob, [])
        if (stored := await shard_from_stat(node, drive, shard, result)) is not None:
            readable.append(stored)
        elif result is not ShardOutcome.DRIVE_FAILED:
            log.warning("shard %d of blob %s has a damaged header", shard.index, shard.blob.hex())
    if not missing:
        return
    holders = await node.holders_on({drive: [shard.blob for shard in missing]})
    for shard in missing:
        if (drive, shard.index) in holders.get(shard.blob, ()):  # its file has disappeared
            read.setdefault(shard.blob, [])
            await node.report_damage(drive, shard)


async def delete_shards(shards: Sequence[StoredShard]) -> None:
    await gather_all(held.node.delete([(held.drive, held.shard)]) for held in shards)
