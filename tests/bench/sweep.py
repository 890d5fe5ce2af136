"""Counts the sweep's work per blob: `python -m tests.bench.sweep [OBJECTS...]`.

A real node with 12 drives runs in a child process, and the metadata is in memory. One object in ten
has been renamed. With `--hard-disks`, each envelope read occupies its drive for 10 ms. The next pass
follows 1,000 new objects, and is counted up to the point at which it continues the full scan.
"""

import argparse
import asyncio
import json
import multiprocessing
import os
import tempfile
import time
from collections import Counter, defaultdict
from pathlib import Path
from typing import Any

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, ObjectRecord, encode
from ops.keeper.gc.sweep import OrphanSweep
from ops.keeper.repair.placement_view import PlacementView
from placement.cluster_map import ClusterMap, MapDrive
from placement.hashing import Placement
from placement.ids import BlobId, BucketId, Epoch, Slot
from placement.metastore.interface import Put, Txn
from placement.rpc.client import RpcClient
from placement.rpc.server import RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.schemes import Scheme
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.interface import PutShardRequest
from storage_node.io.files import OsFileLayer
from storage_node.node import Node
from storage_node.rpc.client import NodeClient
from storage_node.rpc.server import build_node_rpc_handlers
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.storage.nodes import node_config

DRIVES = 12
NEW_OBJECTS = 1000
ACCESS_SECONDS = 0.010


class Meter:
    """Counts the calls to a node or a metastore, and the envelopes and keys that they read."""

    def __init__(self, target: Any, name: str, counts: Counter[str], is_slow: bool = False) -> None:
        self._target, self._name, self._counts, self._is_slow = target, name, counts, is_slow
        self._disks: dict[bytes, asyncio.Lock] = defaultdict(asyncio.Lock)
        self.before_scan: Counter[str] | None = None

    def __getattr__(self, method: str) -> Any:
        call = getattr(self._target, method)

        async def counted(*arguments: Any) -> Any:
            if method == "shard_keys" and self.before_scan is None:
                self.before_scan = self._counts.copy()
            self._counts[f"{self._name} calls"] += 1
            results = await call(*arguments)
            if method in ("get_many", "read"):
                self._counts["keys"] += len(results)
            elif method in ("stat", "list") and results:
                self._counts["envelopes"] += len(results)
                if self._is_slow:
                    async with self._disks[results[0].drive]:
                        await asyncio.sleep(ACCESS_SECONDS * len(results))
            return results

        return counted


def serve(directory: Path, ready: Any) -> None:
    async def run() -> None:
        config = node_config(directory, DRIVES)
        node = await Node.open(config, OsFileLayer(), SystemClock(), SystemRandomness())
        await RpcServer(build_node_rpc_handlers(node), name="node").listen_unix(f"{directory}/s")
        ready.set()
        await asyncio.Event().wait()

    asyncio.run(run())


async def fill(node: NodeClient, store: MemoryMetastore, placement: Placement, count: int) -> None:
    for _ in range(count // 100):
        shards, writes = [], []
        for number in range(100):
            blob = BlobId(os.urandom(16))
            key = keys.current_object_key(BucketId(bytes(8)), blob.hex().encode())
            user = key if number % 10 else keys.current_object_key(BucketId(b"renamed!"), blob)
            record = ObjectRecord(
                owner="1", group=blob, size_bytes=0, etag=b"", modified_ms=0, commit_id=b"",
                data=BlobRef(blob=blob, k=4, m=2, stripe_size_bytes=4096, size_bytes=0),
                group_owner=b"" if user == key else key,
            )  # fmt: skip
            writes.append(Put(user, encode(record)))
            if user != key:
                writes.append(Put(keys.group_reference_key(blob, user), b""))
            for index in range(6):
                envelope = ShardEnvelope(blob, blob, index, 4, 2, 4096, 0, key, encode(record))
                drive = placement.write_order(blob)[index].drive_id
                shards.append(PutShardRequest(drive, blob, index, encode_envelope(envelope), 0, 0))
        await node.put(shards, [b""])
        await store.txn(Txn((), tuple(writes)))


async def measure(directory: Path, objects: int, is_slow: bool) -> dict[str, float]:
    client = NodeClient(await RpcClient.connect(f"{directory}/s", name="sweep"))
    ids = [report.drive for report in await client.reports()]
    drives = tuple(MapDrive(Slot(n), drive, "n", "n", "n") for n, drive in enumerate(ids))
    view = PlacementView(Placement(ClusterMap(Epoch(1), drives, Scheme(4, 2))), frozenset(ids))
    store, counts = MemoryMetastore(SystemClock()), Counter[str]()
    await fill(client, store, view.placement, objects)
    node: Any = Meter(client, "node", counts, is_slow)
    metastore: Any = Meter(store, "metadata", counts)
    sweep = OrphanSweep(metastore, {"n": node}, lambda: view, SystemClock())

    began, cpu_began = time.monotonic(), time.process_time()
    while await sweep.work() or sweep.progress.left:
        pass
    row: dict[str, float] = {
        "objects": objects,
        "scan seconds": round(time.monotonic() - began, 1),
        "keeper µs/blob": round((time.process_time() - cpu_began) / objects * 1e6),
    }
    row |= {f"{name}/blob": round(count / objects, 3) for name, count in sorted(counts.items())}

    await fill(client, store, view.placement, NEW_OBJECTS)
    counts.clear()
    node.before_scan = None
    await sweep.work()
    await client.close()
    return row | {f"next pass: {name}": n for name, n in sorted(node.before_scan.items())}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("objects", type=int, nargs="*", default=[5000, 50_000])
    parser.add_argument("--hard-disks", action="store_true")
    parser.add_argument("--json", action="store_true", help="print the rows on one line")
    options = parser.parse_args()
    rows = []
    for objects in options.objects:
        with tempfile.TemporaryDirectory() as directory:
            context = multiprocessing.get_context("fork")
            ready = context.Event()
            node = context.Process(target=serve, args=(Path(directory), ready))
            node.start()
            try:
                if not ready.wait(60):
                    raise SystemExit("the node did not start")
                rows.append(asyncio.run(measure(Path(directory), objects, options.hard_disks)))
            finally:
                node.kill()
                node.join()
    print(json.dumps(rows, indent=None if options.json else 2, ensure_ascii=False))


if __name__ == "__main__":
    main()
