"""Lists the blobs that a pass of the sweep checks, and chooses which shard of each to read."""

from collections.abc import Collection, Mapping

import msgspec

from ops.keeper.gc import sweep_plan
from ops.keeper.gc.orphan_rules import is_low_on_space
from ops.keeper.gc.orphan_shards import ListedShard
from ops.keeper.repair.drive_listing import list_blobs
from placement.ids import BlobId, DriveId
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import LOST, READABLE, SHARD_KEY, DriveReport, NodeInterface, ShardId

NEW_SHARDS_PER_READ = 1 << 16
"""The most new shards that are listed at a time, on all drives together."""
NEW_SHARDS_PER_DRIVE_MAX = 1024
LEFTOVERS_PER_DRIVE_MAX = 256
RECENT_BLOB_IDS_MAX = 100_000
"""How many recent blob ids are remembered, so that a blob is checked once and not per shard."""


class OnlineDrives(msgspec.Struct, frozen=True):
    """The reports of the online drives, by node name."""

    by_node: dict[str, list[DriveReport]]

    @property
    def reports(self) -> list[DriveReport]:
        return [report for reports in self.by_node.values() for report in reports]

    @property
    def shards(self) -> int:
        return sum(report.shards for report in self.reports)

    @property
    def low_on_space(self) -> frozenset[DriveId]:
        return frozenset(report.drive for report in self.reports if is_low_on_space(report))

    @property
    def with_shards(self) -> frozenset[DriveId]:
        return frozenset(report.drive for report in self.reports if report.shards)


async def read_online_drives(nodes: Mapping[str, NodeInterface]) -> OnlineDrives:
    names = sorted(nodes)
    responses = await gather_all([nodes[name].reports() for name in names])
    return OnlineDrives(
        {
            name: [report for report in reports if report.condition not in LOST]
            for name, reports in zip(names, responses, strict=True)
        }
    )


async def list_shards_on_drained_drives(
    nodes: Mapping[str, NodeInterface], drives: OnlineDrives, drained: Collection[DriveId]
) -> list[ListedShard]:
    """List one page of the shards left on each of the `drained` drives. Raises PeerUnavailable."""
    return [
        ListedShard(name, report.drive, info.shard)
        for name, reports in drives.by_node.items()
        for report in reports
        if report.drive in drained and report.condition in READABLE
        for info in await nodes[name].list(report.drive, None, LEFTOVERS_PER_DRIVE_MAX)
    ]


class NewShardPage(msgspec.Struct, frozen=True):
    """A page of `shard_count` new shards: one to read per blob, and each drive's next cursor."""

    to_read: list[ListedShard]
    shard_count: int
    marks: dict[bytes, bytes]
    has_gap: bool
    """True if a drive may have received shards that it can no longer list."""
    has_more: bool


class NewShardReader:
    """Lists the shards that all drives have received since the sweep's previous pass."""

    def __init__(self, nodes: Mapping[str, NodeInterface], drives: OnlineDrives) -> None:
        self._nodes = nodes
        self._drives = drives
        share = NEW_SHARDS_PER_READ // max(len(drives.reports), 1)
        self._limit = max(min(share, NEW_SHARDS_PER_DRIVE_MAX), 1)
        self._seen: set[BlobId] = set()
        self._seen_earlier: set[BlobId] = set()

    async def read(self, marks: Mapping[bytes, bytes]) -> NewShardPage:
        """Return the new shards after the cursors `marks`. Raises NodeTooOld and PeerUnavailable.

        A drive that is offline or rebuilds its index loses its cursor. When it returns, `has_gap`
        is set, because it may hold shards of objects that were deleted in the meantime.
        """
        responses = await gather_all(
            self._nodes[name].arrivals(
                {r.drive: marks.get(r.drive, b"") for r in reports if r.condition in READABLE},
                self._limit,
            )
            for name, reports in self._drives.by_node.items()
        )
        if len(self._seen) > RECENT_BLOB_IDS_MAX:
            self._seen_earlier, self._seen = self._seen, set()
        blobs: dict[BlobId, list[tuple[str, DriveId, int]]] = {}
        for name, response in zip(self._drives.by_node, responses, strict=True):
            for arrived in response:
                for blob, index in SHARD_KEY.iter_unpack(arrived.keys or b""):
                    if blob not in self._seen and blob not in self._seen_earlier:
                        blobs.setdefault(blob, []).append((name, arrived.drive, index))
        self._seen.update(blobs)
        drives = [arrived for response in responses for arrived in response]
        counts = [len(arrived.keys or b"") // SHARD_KEY.size for arrived in drives]
        return NewShardPage(
            [_choose_shard(blob, shards, 0) for blob, shards in blobs.items()],
            sum(counts),
            {arrived.drive: arrived.mark for arrived in drives},
            has_gap=any(arrived.keys is None for arrived in drives),
            has_more=self._limit in counts,
        )


class ScanPage(msgspec.Struct, frozen=True):
    """A page of a full scan: `shard_count` shards with blob ids below `end`, and which to read."""

    to_read: list[ListedShard]
    shard_count: int
    end: bytes


async def read_scan_page(
    nodes: Mapping[str, NodeInterface], start: bytes, end: bytes, scan_number: int | None
) -> ScanPage:
    """List the first blobs in [start, end), and choose one shard of each.

    Successive scans choose different shards. If `scan_number` is None, all shards are chosen.
    """
    page = await list_blobs(nodes, start, end, sweep_plan.PAGE_SHARDS)
    to_read: list[ListedShard] = []
    shard_count = 0
    for blob, locations in page.blobs.items():
        shards = [(at.node, at.drive, i) for i, copies in locations.items() for at in copies]
        shard_count += len(shards)
        if scan_number is None:
            to_read += [ListedShard(node, drive, ShardId(blob, i)) for node, drive, i in shards]
        else:
            to_read.append(_choose_shard(blob, shards, scan_number))
    return ScanPage(to_read, shard_count, page.end)


def _choose_shard(blob: BlobId, shards: list[tuple[str, DriveId, int]], turn: int) -> ListedShard:
    """Choose a shard by random bits of the blob id, which spreads the reads over the drives."""
    node, drive, index = shards[(int.from_bytes(blob[6:8], "big") + turn) % len(shards)]
    return ListedShard(node, drive, ShardId(blob, index))
