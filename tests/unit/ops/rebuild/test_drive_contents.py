"""A rebuild does not trust unverified shard headers."""

import asyncio
from collections.abc import Sequence
from typing import cast

import msgspec
import pytest

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, encode
from gateway.metadata.snapshots import PART_KIND_PAGES, SnapshotPart
from ops.rebuild.drive_contents import count_shards, find_snapshot_parts
from placement.ids import BlobId, DriveId
from placement.schemes import Scheme
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.interface import (
    DriveCondition,
    DriveReport,
    NodeInterface,
    NodeTooOld,
    ShardId,
    ShardInfo,
)
from tests.support.doubles.class_maps import plain_map
from tests.support.doubles.memory_node import MemoryNode

CLUSTER = b"c" * 16
BLOB = b"b" * 16
PART = SnapshotPart(
    cluster_id=CLUSTER,
    incarnation=1,
    chain=b"n" * 16,
    number=1,
    part=0,
    kind=PART_KIND_PAGES,
    first_revision=0,
    last_revision=9,
    whole=True,
    as_of_ms=5,
    keys=3,
    digest=b"d" * 16,
    before=b"",
    changes_before=b"",
    data=BlobRef(blob=BLOB, k=1, m=2, stripe_size_bytes=1 << 20, size_bytes=100),
)


class Drives:
    """A node with one drive for each given part header. All are copies of one blob."""

    def __init__(self, headers: Sequence[SnapshotPart]) -> None:
        self._shards = {
            DriveId(bytes([index]) * 16): ShardEnvelope(
                CLUSTER, BLOB, index, 1, 2, 1 << 20, 100, keys.SNAPSHOT_PARTS + b"1", encode(part)
            )
            for index, part in enumerate(headers)
        }

    async def reports(self) -> tuple[DriveReport, ...]:
        return tuple(
            DriveReport(drive, "/d", DriveCondition.UP, 1 << 30, 1 << 30, 1, 0, 0)
            for drive in self._shards
        )

    async def search(self, search: object) -> None:
        raise NodeTooOld("this node can only list")

    async def list(
        self, drive: DriveId, after: ShardId | None, limit: int
    ) -> tuple[ShardInfo, ...]:
        if after is not None:
            return ()
        envelope = self._shards[drive]
        shard = ShardId(BlobId(BLOB), envelope.index)
        return (ShardInfo(drive, shard, 108, encode_envelope(envelope), 0.0),)


@pytest.mark.parametrize("place", [0, 1, 2])
def test_corrupt_header_does_not_override_the_intact_ones(place: int) -> None:
    decayed = msgspec.structs.replace(PART, digest=b"x" * 16, last_revision=77)
    headers = [decayed if index == place else PART for index in range(3)]
    nodes = {"n": cast("NodeInterface", Drives(headers))}
    found = asyncio.run(find_snapshot_parts(nodes, CLUSTER, lambda _: None))
    assert found.parts == {BLOB: PART}
    assert len(found.holders[BLOB]) == 3


@pytest.mark.parametrize(("online", "warnings"), [(3, 0), (2, 0), (1, 1), (0, 1)])
async def test_a_search_warns_if_offline_drives_could_hide_an_object(online, warnings) -> None:
    cluster_map, gaps = plain_map("hhh", Scheme(2, 1)), list[str]()
    nodes = {str(one.slot): MemoryNode([one.drive_id]) for one in cluster_map.drives[:online]}
    await count_shards(nodes, cluster_map, gaps.append)
    assert len(gaps) == warnings
