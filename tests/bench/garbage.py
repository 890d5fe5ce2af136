"""Measures how garbage collection and the shard scan scale with the number of drives.

`python tests/bench/garbage.py [--json] [--rate]`. It counts the requests to nodes and the index
probes per blob, with real nodes behind sockets, for 6 and for 60 drives.

With `--rate`, it measures the deletes per second of modelled clusters instead. Their disks take 10 ms
per index probe, as if no index were cached. A group commit takes 30 ms, and so does a metadata
transaction. The job runs with the keeper's pauses, and shares one core with the whole model.
"""

import argparse
import asyncio
import json
import random
import tempfile
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from gateway.metadata.records import BlobRef
from ops.keeper.batches import chunks
from ops.keeper.framework.job import Job
from ops.keeper.framework.runner import Keeper
from ops.keeper.gc import garbage
from ops.keeper.repair.shard_scan import PAGE_RECORDS, blobs_per_lookup, locate_blobs
from placement.hashing import Placement
from placement.ids import BlobId, DriveId
from placement.metastore.interface import Txn, TxnResult
from placement.rpc.client import RpcClient
from placement.rpc.server import RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.supervised_tasks import cancel_and_wait
from storage_node.interface import PutShardRequest, ShardHolder, ShardId, ShardOutcome
from storage_node.io.files import OsFileLayer
from storage_node.node import DELETE_BATCH_SIZE, Node
from storage_node.rpc.client import NodeClient
from storage_node.rpc.server import build_node_rpc_handlers
from tests.bench.__main__ import table
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.queued_garbage import (
    FixedTopology,
    blob_ref,
    placement_of,
    queue_garbage,
)
from tests.support.node_calls import put_shards
from tests.support.storage.nodes import envelope_of, node_config

BLOBS = 8000
LAYOUTS = ((3, 2), (10, 6), (30, 2))
"""Nodes, and drives per node. The first layout is the base of the ratios."""
MODELLED_LAYOUTS = ((3, 4, 1500), (10, 10, 12_000), (50, 20, 32_000))
"""Nodes, drives per node, and blobs."""
PROBE_SECONDS, COMMIT_SECONDS = 0.010, 0.030
Row = dict[str, object]

counts: Counter[str] = Counter()


class CountingNode(Node):
    """Counts one index probe for each blob on each drive, and for each deleted shard."""

    async def holders_on(self, blobs: Mapping[DriveId, Sequence[BlobId]]) -> Any:
        counts["probes"] += sum(map(len, blobs.values()))
        return await super().holders_on(blobs)

    async def delete(self, shards: Sequence[tuple[DriveId, ShardId]]) -> tuple[ShardOutcome, ...]:
        counts["probes"] += len(shards)
        return await super().delete(shards)


class CountingClient(NodeClient):
    """Counts the requests to a node."""

    async def _call(self, *arguments: Any, **options: Any) -> Any:
        counts["calls"] += 1
        return await super()._call(*arguments, **options)


def random_blobs(count: int) -> list[BlobRef]:
    chance = random.Random(count)
    return [blob_ref(chance.randbytes(16)) for _ in range(count)]


async def start_node(stack: AsyncExitStack, folder: Path, drives: int) -> tuple[Node, NodeClient]:
    node = await CountingNode.open(
        node_config(folder, drives), OsFileLayer(), SystemClock(), SystemRandomness()
    )
    stack.push_async_callback(node.close)
    server = RpcServer(build_node_rpc_handlers(node), name="node")
    await server.listen_unix(str(folder / "s"))
    stack.push_async_callback(server.close, drain_seconds=1)
    rpc = await RpcClient.connect(str(folder / "s"), name="bench")
    stack.push_async_callback(rpc.close)
    return node, CountingClient(rpc)


async def store(nodes: Mapping[str, Node], placement: Placement, refs: Sequence[BlobRef]) -> None:
    for some in chunks(refs, 1000):
        shards: dict[str, list[PutShardRequest]] = {name: [] for name in nodes}
        for blob in (BlobId(ref.blob) for ref in some):
            for index, drive in enumerate(placement.expected_drives(blob, 6)):
                envelope = envelope_of(blob, index, 1)
                shards[drive.node].append(
                    PutShardRequest(drive.drive_id, blob, index, envelope, 0, 1)
                )
        for name, node in nodes.items():
            await put_shards(node, shards[name], [b"x"])


async def count_work(node_count: int, drives: int) -> dict[str, Counter[str]]:
    """Return the counts of the shard scan and of garbage collection in one cluster."""
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        nodes: dict[str, Node] = {}
        clients: dict[str, Any] = {}
        for name in map(str, range(node_count)):
            (folder / name).mkdir()
            nodes[name], clients[name] = await start_node(stack, folder / name, drives)
        placement = placement_of({n: [r.drive for r in nodes[n].reports()] for n in nodes})
        refs = random_blobs(BLOBS)
        await store(nodes, placement, refs)
        counts.clear()
        for page in chunks(refs, max(PAGE_RECORDS, blobs_per_lookup(len(nodes)))):
            assert not any(blob.missing for blob in await locate_blobs(page, clients, placement))
        scan = counts.copy()
        counts.clear()
        metastore = MemoryMetastore(SystemClock())
        await queue_garbage(metastore, refs)
        job = collector(metastore, clients, placement)
        while await job.work():
            pass
        collection = counts.copy()
        assert not any(blob.shards for blob in await locate_blobs(refs, clients))
        return {"shard scan": scan, "garbage collection": collection}


def collector(metastore: Any, nodes: Any, placement: Placement) -> garbage.GarbageCollector:
    garbage.GRACE_SECONDS = 0.0
    objects: Any = None  # no blob has a part table
    return garbage.GarbageCollector(
        metastore, objects, nodes, SystemClock(), FixedTopology([placement])
    )


async def measure_counts() -> list[Row]:
    results = [await count_work(*layout) for layout in LAYOUTS]
    return [
        {"job": job, "nodes": nodes, "drives": nodes * drives}
        | {f"{what} per blob": round(found[job][what] / BLOBS, 3) for what in ("calls", "probes")}
        | {f"{what} ratio": round(found[job][what] / base[what], 2) for what in ("calls", "probes")}
        for job, base in results[0].items()
        for (nodes, drives), found in zip(LAYOUTS, results, strict=True)
    ]


class ModelledNode:
    """A node that only remembers shard indexes, and waits as long as hard disks would."""

    def __init__(self, drives: Sequence[DriveId]) -> None:
        self.indexes: dict[DriveId, dict[BlobId, int]] = {drive: {} for drive in drives}
        self._disks = {drive: asyncio.Lock() for drive in drives}

    async def holders_on(self, blobs: Mapping[DriveId, Sequence[BlobId]]) -> Any:
        found: dict[BlobId, list[ShardHolder]] = {}
        for drive, wanted in blobs.items():
            async with self._disks[drive]:
                await asyncio.sleep(len(wanted) * PROBE_SECONDS)
            for blob in wanted:
                index = self.indexes[drive].get(blob)
                found.setdefault(blob, []).extend([] if index is None else [(drive, index)])
        return found

    async def delete(self, shards: Sequence[tuple[DriveId, ShardId]]) -> None:
        for some in chunks(shards, DELETE_BATCH_SIZE):
            await asyncio.sleep(COMMIT_SECONDS)
            for drive, shard in some:
                del self.indexes[drive][shard.blob]


class SlowMetastore(MemoryMetastore):
    """A metadata store whose transactions take `COMMIT_SECONDS`."""

    is_slow = False

    async def txn(self, txn: Txn) -> TxnResult:
        await asyncio.sleep(COMMIT_SECONDS if self.is_slow else 0)
        return await super().txn(txn)


async def measure_rate(node_count: int, drives: int, blobs: int) -> Row:
    ids = {
        str(node): [DriveId(bytes([node, drive]) * 8) for drive in range(drives)]
        for node in range(node_count)
    }
    nodes = {name: ModelledNode(each) for name, each in ids.items()}
    placement, refs = placement_of(ids), random_blobs(blobs)
    for blob in (BlobId(ref.blob) for ref in refs):
        for index, drive in enumerate(placement.expected_drives(blob, 6)):
            nodes[drive.node].indexes[drive.drive_id][blob] = index
    metastore = SlowMetastore(SystemClock())
    await queue_garbage(metastore, refs)
    metastore.is_slow = True
    job = collector(metastore, nodes, placement)
    finished = asyncio.Event()

    async def work() -> bool:
        has_more = await job.work()
        if job.deleted == blobs:
            finished.set()
        return has_more

    keeper = Keeper([Job("garbage", work, every_seconds=3.0)], SystemClock())
    began, began_cpu = time.monotonic(), time.process_time()
    running = asyncio.create_task(keeper.run())
    await finished.wait()
    await cancel_and_wait(running)
    return {
        "drives": node_count * drives,
        "deletes per second": round(blobs / (time.monotonic() - began)),
        "CPU µs per delete": round((time.process_time() - began_cpu) / blobs * 1e6),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--rate", action="store_true")
    options = parser.parse_args()
    if options.rate:
        rows = [asyncio.run(measure_rate(*layout)) for layout in MODELLED_LAYOUTS]
    else:
        rows = asyncio.run(measure_counts())
    print(json.dumps(rows) if options.json else table(rows))


if __name__ == "__main__":
    main()
