"""Finds and deletes the shards of unused blobs, on all nodes concurrently.

A blob is first looked up on its likely drives: the preferred drives and the first spare under each
cluster map in use, and any online drive that is draining or out. All drives are searched only if a
shard is missing there, or if that spare holds one. Writes and repairs use spares in order, so
surplus copies on spares usually include the first. The sweep deletes any copy that is left
elsewhere.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import Enum, auto
from itertools import islice
from typing import Protocol

from gateway.metadata.records import BlobRef
from ops.keeper.batches import chunks, run_concurrently
from placement.cluster_map import ClusterMap, DriveState, MapDrive
from placement.ids import BlobId, DriveId
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import NodeInterface, ShardId

LOOKUPS_PER_CALL = 64
"""The lookups per request. It is small, because a node checks a request's drives one by one."""
DELETES_PER_CALL = 256
BLOBS_PER_CALL = 256
"""The number of blobs per request when all drives are searched."""
DRIVES_PER_DELETE = 6
"""A node gets one concurrent delete request for this many drives. Each request deletes a few shards
per group commit, so one at a time is slow, and many at once would block the node's event loop.
"""

FoundShards = dict[BlobId, set[tuple[str, DriveId, int]]]
"""The node, drive and index of the shards of each blob."""


class WideSearch(Enum):
    """When all drives are searched for a blob that is not complete on its likely drives."""

    ALWAYS = auto()
    IF_ANY_SHARD_IS_LEFT = auto()
    """For blobs that another keeper may have deleted already."""
    NEVER = auto()


class ShardPlacementSource(Protocol):
    """The part of `Topology` that tells where shards are placed."""

    @property
    def map(self) -> ClusterMap: ...

    @property
    def offline(self) -> frozenset[DriveId]: ...

    def candidate_drives_per_map(
        self, blob: BlobId, width: int
    ) -> Sequence[Sequence[MapDrive]]: ...


def offline_drives_in_use(topology: ShardPlacementSource) -> frozenset[DriveId]:
    """Return the offline drives that are expected back."""
    out = {drive.drive_id for drive in topology.map.drives if drive.state is DriveState.OUT}
    return topology.offline - out


def prefers_any_of(
    ref: BlobRef, topology: ShardPlacementSource, drives: frozenset[DriveId]
) -> bool:
    """Return whether one of the `drives` is a preferred drive of a blob, under any map in use."""
    width = ref.k + ref.m
    orders = topology.candidate_drives_per_map(BlobId(ref.blob), width)
    return any(drive.drive_id in drives for order in orders for drive in islice(order, width))


def has_too_many_offline(
    ref: BlobRef, topology: ShardPlacementSource, offline: frozenset[DriveId]
) -> bool:
    """Return whether more than m of a blob's preferred drives are offline.

    Deleting it now would leave enough shards for the sweep to suspect a lost record.
    """
    width = ref.k + ref.m
    return len(offline) > ref.m and any(
        sum(drive.drive_id in offline for drive in islice(order, width)) > ref.m
        for order in topology.candidate_drives_per_map(BlobId(ref.blob), width)
    )


async def delete_blobs(
    nodes: Mapping[str, NodeInterface],
    refs: Sequence[BlobRef],
    topology: ShardPlacementSource | None = None,
    search: WideSearch = WideSearch.ALWAYS,
) -> int:
    """Delete the shards of the blobs and return their number. Raises PeerUnavailable.

    Without a `topology`, all drives are searched for every blob.
    """
    nodes = dict(nodes)
    widths = dict(sorted((BlobId(ref.blob), ref.k + ref.m) for ref in refs))
    found = (
        {} if topology is None else await _find_on_likely_drives(nodes, widths, topology, search)
    )
    found |= await _find_on_all_drives(nodes, [blob for blob in widths if blob not in found])
    shards: dict[str, list[tuple[DriveId, ShardId]]] = {}
    for blob, holders in found.items():
        for name, drive, index in sorted(holders):
            shards.setdefault(name, []).append((drive, ShardId(blob, index)))

    async def delete(name: str, some: Sequence[tuple[DriveId, ShardId]]) -> None:
        await nodes[name].delete(some)

    await _call_nodes(shards, delete, DELETES_PER_CALL, DRIVES_PER_DELETE)
    return sum(map(len, shards.values()))


async def _find_on_likely_drives(
    nodes: Mapping[str, NodeInterface],
    widths: Mapping[BlobId, int],
    topology: ShardPlacementSource,
    search: WideSearch,
) -> FoundShards:
    """Find the blobs that need no search of all drives.

    Normally, their shards are all on their expected drives, with none on a spare drive.
    """
    lookups: dict[str, list[tuple[DriveId, BlobId]]] = {}
    expected: dict[BlobId, dict[DriveId, str]] = {}
    offline = topology.offline
    leaving = {
        drive.drive_id: drive.node
        for drive in topology.map.drives
        if drive.state is not DriveState.UP and drive.drive_id not in offline
    }
    for some in chunks(list(widths), BLOBS_PER_CALL):
        for blob in some:
            width = widths[blob]
            orders = [
                list(islice(order, width + 1))
                for order in topology.candidate_drives_per_map(blob, width)
            ]
            preferred = {d.drive_id: d.node for order in orders for d in order[:width]}
            spares = {d.drive_id: d.node for order in orders for d in order[width:]}
            expected[blob] = preferred | leaving
            for drive, name in (expected[blob] | spares).items():
                if name in nodes:
                    lookups.setdefault(name, []).append((drive, blob))
        await asyncio.sleep(0)  # computing placement must not block the keeper's other jobs
    found: FoundShards = {blob: set() for blob in widths}

    async def query_node(name: str, some: Sequence[tuple[DriveId, BlobId]]) -> None:
        wanted: dict[DriveId, list[BlobId]] = {}
        for drive, blob in some:
            wanted.setdefault(drive, []).append(blob)
        for blob, holders in (await nodes[name].holders_on(wanted)).items():
            found[blob].update((name, drive, index) for drive, index in holders)

    await _call_nodes(lookups, query_node, LOOKUPS_PER_CALL, drives_per_call=1)
    if search is WideSearch.NEVER:
        return found
    return {
        blob: holders
        for blob, holders in found.items()
        if (not holders and search is WideSearch.IF_ANY_SHARD_IS_LEFT)
        or (
            {index for _, _, index in holders} == set(range(widths[blob]))
            and all(drive in expected[blob] for _, drive, _ in holders)
        )
    }


async def _find_on_all_drives(
    nodes: Mapping[str, NodeInterface], blobs: Sequence[BlobId]
) -> FoundShards:
    found: FoundShards = {blob: set() for blob in blobs}

    async def search(name: str) -> None:
        for some in chunks(blobs, BLOBS_PER_CALL):
            for blob, holders in zip(some, await nodes[name].holders(some), strict=True):
                found[blob].update((name, drive, index) for drive, index in holders)

    await gather_all(map(search, nodes))
    return found


async def _call_nodes[T](
    items: Mapping[str, Sequence[tuple[DriveId, T]]],
    call: Callable[[str, Sequence[tuple[DriveId, T]]], Awaitable[None]],
    items_per_call: int,
    drives_per_call: int,
) -> None:
    """Call `call` with batches of each node's items, one at a time per `drives_per_call` drives."""

    async def call_node(name: str) -> None:
        ordered = sorted(items[name], key=lambda item: item[0])
        drives = len({drive for drive, _ in ordered})
        await run_concurrently(
            lambda some: call(name, some),
            chunks(ordered, items_per_call),
            math.ceil(drives / drives_per_call),
        )

    await gather_all(map(call_node, items))
