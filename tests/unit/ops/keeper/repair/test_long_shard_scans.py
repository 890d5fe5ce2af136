"""A shard scan that takes hours finishes and does not block other repairs."""

import asyncio
from collections.abc import Sequence

import pytest

from gateway.metadata import keys
from gateway.metadata.records import BlobRef
from ops.keeper.repair import repair
from ops.keeper.repair import shard_scan as inventory
from placement.buffer import Buffer
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from placement.metastore.interface import DeleteRange, Txn
from storage_node.interface import PutShardRequest, ShardHolder, ShardId, ShardOutcome
from tests.support.doubles.memory_node import MemoryNode
from tests.support.doubles.repair_cluster import DRIVES, Cluster, run


def test_scan_resumes_where_a_node_failed_to_respond(monkeypatch: pytest.MonkeyPatch) -> None:
    """Restarting instead would never reach the last objects if a node restarts every few
    minutes.
    """
    monkeypatch.setattr(repair, "NODE_RETRY_SECONDS", 0.0)
    monkeypatch.setattr(inventory, "PAGE_RECORDS", 10)

    async def scenario(cluster: Cluster) -> None:
        cluster.wipe(DRIVES[1])
        cluster.live = frozenset(DRIVES)
        holders, calls = cluster.node.holders, 0

        async def sometimes(blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
            nonlocal calls
            calls += 1
            if calls % 3 == 0:
                raise PeerUnavailable("it restarts")
            return await holders(blobs)

        cluster.node.holders = sometimes  # type: ignore[method-assign]
        await cluster.repair.work()
        assert calls > 3
        assert cluster.repair.progress.examined == 40
        assert cluster.repair.progress.tolerance == 2
        assert cluster.node.calls.count("begin_term") == 1 + calls // 3

        async def never(blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
            cluster.clock.seconds += 20.0
            raise PeerUnavailable("it hangs")

        cluster.node.holders = never  # type: ignore[method-assign]
        cluster.repair.progress.due = True
        with pytest.raises(PeerUnavailable):
            await cluster.repair.work()

    run(scenario)


def test_blobs_with_small_shards_are_repaired_concurrently() -> None:
    """With one flush per blob, rebuilding a drive of small objects would take days."""

    async def scenario(cluster: Cluster) -> None:
        cluster.wipe(DRIVES[1])
        cluster.live = frozenset(DRIVES)
        put, under_way, most = cluster.node.put, 0, 0

        async def flushed(
            shards: Sequence[PutShardRequest],
            payload: Sequence[Buffer],
            *,
            background: bool = False,
        ) -> tuple[ShardOutcome, ...]:
            nonlocal under_way, most
            under_way += 1
            most = max(most, under_way)
            await asyncio.sleep(0.001)
            under_way -= 1
            return await put(shards, payload, background=background)

        cluster.node.put = flushed  # type: ignore[method-assign]
        await cluster.repair.work()
        assert most == repair.SMALL_AT_ONCE
        assert cluster.repair.progress.tolerance == 2

    run(scenario)


def test_damage_reported_during_a_scan_is_repaired_before_the_scan_ends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(inventory, "PAGE_RECORDS", 10)

    async def scenario(cluster: Cluster) -> None:
        holders, damaged = cluster.node.holders, list[tuple[DriveId, ShardId]]()

        async def slowly(blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
            cluster.clock.seconds += 20.0
            found = await holders(blobs)
            if not damaged:
                shard = ShardId(blobs[0], 0)
                damaged.append((cluster.placement.write_order(blobs[0])[0].drive_id, shard))
            elif not cluster.node.reported and damaged[0][1].blob not in blobs:
                drive, shard = damaged[0]
                del cluster.node.drives[drive].shards[shard]
                cluster.node.reported.append(damaged[0])
            return found

        cluster.node.holders = slowly  # type: ignore[method-assign]
        await cluster.repair.work()
        drive, shard = damaged[0]
        assert cluster.node.reported
        assert shard in cluster.node.drives[drive].shards

    run(scenario)


def test_object_deleted_during_a_rebuild_does_not_count_as_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The rebuild runs between reading a page of records and locating their blobs."""
    monkeypatch.setattr(inventory, "PAGE_RECORDS", 10)

    async def scenario(cluster: Cluster) -> None:
        damaged, rounds = cluster.node.damaged, 0

        async def slowly(limit: int) -> Sequence[tuple[DriveId, ShardId]]:
            nonlocal rounds
            rounds += 1
            cluster.clock.seconds += 20.0
            if rounds == 2:
                await cluster.metastore.txn(Txn((), (DeleteRange(keys.OBJECTS, b"o0"),)))
                for drive in cluster.node.drives.values():
                    drive.shards.clear()
            return await damaged(limit)

        cluster.node.damaged = slowly  # type: ignore[method-assign,assignment]
        await cluster.repair.work()
        assert rounds == 2
        assert 0 < cluster.repair.progress.examined <= 10
        assert cluster.repair.progress.unreadable == 0

    run(scenario)


def test_shard_locations_are_queried_from_all_nodes_concurrently() -> None:
    async def main() -> None:
        everybody = asyncio.Barrier(3)

        class CountingNode(MemoryNode):
            async def holders(self, blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
                async with asyncio.timeout(5):
                    await everybody.wait()
                return await super().holders(blobs)

        nodes = {name: CountingNode([drive]) for name, drive in zip("abc", DRIVES, strict=False)}
        ref = BlobRef(blob=bytes(16), k=1, m=1, stripe_size_bytes=1, size_bytes=1)
        (found,) = await inventory.locate_blobs([ref], nodes)
        assert found.missing == (0, 1)

    asyncio.run(main())
