"""Placement and polling: their memory and CPU in one worker, and the balance of maps.

`python tests/bench/bench_placement.py [--json] [PART...]`. The parts are:

- `worker`: the memory and CPU that a worker spends on placement once it has read and written small and
  large blobs in every partition, with and without a full lineage, and the time of one lookup.
- `polls`: the cost of a round that polls every node, against a round that polls the nodes that are due.
  The nodes are real RPC servers with made-up reports.
- `changes`: the cost of adding a drive, for the admin command and for the processes that follow the map.
- `balance`: the drives that hold most and least against their shares by weight, the data that moves when a
  drive joins or leaves against its share, and the drives that share a partition with one drive.
"""

import argparse
import asyncio
import json
import random
import tempfile
import time
import tracemalloc
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

from gateway.blobs.topology import Topology
from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, encode
from placement.balance import balance_map, measure_imbalance, rebalance_with_drives
from placement.cluster_map import PARTITIONS_DEFAULT, PARTITIONS_MIN, ClusterMap, MapDrive
from placement.fair_shares import fair_shares
from placement.hashing import Placement
from placement.ids import BlobId, DriveId, Epoch, Partition, Slot
from placement.map_changes import LINEAGE_MAX
from placement.membership.records import DriveRecord, NodeRecord
from placement.membership.view import MembershipView
from placement.metastore.interface import Put, Txn
from placement.rpc.client import RpcClient
from placement.rpc.server import RpcServer
from placement.runtime.clock import SystemClock
from placement.runtime.malloc import tune_allocator
from placement.schemes import Scheme
from storage_node.interface import DriveCondition, DriveReport, NodeInterface
from storage_node.node import Node
from storage_node.rpc.client import NodeClient
from storage_node.rpc.server import build_node_rpc_handlers
from tests.support.doubles.memory_metastore import MemoryMetastore

SMALL = (6, PARTITIONS_DEFAULT, 3, 1)
LARGE = (1000, PARTITIONS_DEFAULT, 50, 1)
SIZES = (
    (6, PARTITIONS_MIN, 6, 1),
    (7, PARTITIONS_MIN, 7, 1),
    (12, PARTITIONS_MIN, 6, 1),
    (30, PARTITIONS_MIN, 30, 1),
    (30, PARTITIONS_MIN, 10, 3),
    (100, PARTITIONS_MIN, 20, 5),
    (300, PARTITIONS_MIN, 50, 5),
    (1000, PARTITIONS_MIN, 50, 1),
    (300, PARTITIONS_DEFAULT, 50, 5),
    LARGE,
    (1000, PARTITIONS_DEFAULT, 100, 10),
)
"""Drives, partitions, hosts, zones."""
LOOKUPS = 200_000
ROUNDS = 5
POLL_ROUNDS = 100
WORKERS_PER_MACHINE = 16
Row = dict[str, object]


def cluster_of(drives: int, partitions: int, hosts: int, zones: int) -> ClusterMap:
    """Return a map with drives of two sizes, spread over the given numbers of hosts and zones."""
    placed = tuple(drive_of(i, hosts, zones, 1.0 + (i // hosts) % 2) for i in range(drives))
    return ClusterMap(Epoch(1), placed, Scheme(4, 2), partitions)


def drive_of(number: int, hosts: int, zones: int, weight: float) -> MapDrive:
    """Return a drive. Drives are assigned to hosts and zones in rotation."""
    host = number % hosts
    names = (f"n{host}", f"h{host}", f"z{host % zones}")
    return MapDrive(Slot(number), DriveId(number.to_bytes(16)), *names, weight)


def fill(placement: Placement) -> None:
    """Compute the preferred drives of every partition."""
    for number in range(placement.map.partition_count):
        placement.preferred_drives(Partition(number), placement.map.scheme.width)


def cpu_ms(work: Callable[[], object]) -> float:
    before = time.thread_time()
    work()
    return round((time.thread_time() - before) * 1e3, 2)


def reports_of(drives: Sequence[MapDrive]) -> tuple[DriveReport, ...]:
    up = DriveCondition.UP
    return tuple(
        DriveReport(d.drive_id, f"/mnt/{d.slot}", up, 1 << 44, 1 << 43, 9, 0, 0) for d in drives
    )


def drives_by_node(cluster: ClusterMap) -> dict[str, list[MapDrive]]:
    nodes: dict[str, list[MapDrive]] = {}
    for drive in cluster.drives:
        nodes.setdefault(drive.node, []).append(drive)
    return nodes


async def topology_of(maps: Sequence[ClusterMap], nodes: Mapping[str, NodeInterface]) -> Topology:
    """Return a topology that has loaded the last of `maps`, and whose drives are all registered."""
    clock = SystemClock()
    metastore = MemoryMetastore(clock)
    for cluster in maps:
        current = Put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=cluster.epoch)))
        await metastore.txn(
            Txn((), (Put(keys.map_epoch_key(cluster.epoch), cluster.encode()), current))
        )
    view = MembershipView(metastore, clock)
    for drive in maps[-1].drives:
        place: dict[str, Any] = {"address": drive.node, "host": drive.host, "zone": drive.zone}
        view.nodes[drive.node] = NodeRecord(name=drive.node, run=b"", started_ms=0, **place)
        view.drives[drive.drive_id] = DriveRecord(
            drive=drive.drive_id,
            node=drive.node,
            path="",
            condition="up",
            capacity_bytes=1,
            **place,
        )
    topology = Topology(nodes, metastore, clock, view=view)
    await topology.start()
    await topology.close()
    return topology


class ReportingNode:
    """A node that only reports its drives as up."""

    def __init__(self, drives: Sequence[MapDrive]) -> None:
        self._drives = drives

    async def reports(self) -> tuple[DriveReport, ...]:
        return reports_of(self._drives)


def worker(drives: int, partitions: int, hosts: int, zones: int, ancestors: int) -> Row:
    """Measure a worker's placement under a map to which `ancestors` drives were added in turn."""
    whole = cluster_of(drives, partitions, hosts, zones)
    maps = [
        replace(
            whole,
            epoch=Epoch(number + 1),
            drives=whole.drives[: drives - ancestors + number],
            lineage=tuple(map(Epoch, range(1, number + 1))),
        )
        for number in range(ancestors + 1)
    ]
    nodes = {
        name: cast("NodeInterface", ReportingNode(own))
        for name, own in drives_by_node(whole).items()
    }
    chance = random.Random(1)
    blobs = [BlobId(chance.randbytes(16)) for _ in range(LOOKUPS)]

    def use(topology: Topology) -> None:
        for blob in blobs:
            for size_bytes, width in ((1, 3), (1 << 20, 6)):
                topology.plans.plan_write(blob, size_bytes)
                topology.expected_drives(blob, width)

    def nanoseconds(lookup: Callable[[BlobId, int], object]) -> int:
        best = min(
            cpu_ms(lambda: any(lookup(blob, 3) is None for blob in blobs)) for _ in range(ROUNDS)
        )
        return round(best * 1e6 / LOOKUPS)

    topology = asyncio.run(topology_of(maps, nodes))
    row: Row = {
        "case": f"worker, {drives} drives, {partitions} partitions, {ancestors} earlier maps",
        "first_use_cpu_ms": round(cpu_ms(lambda: use(topology)) - cpu_ms(lambda: use(topology))),
        "small_put_lookup_ns": nanoseconds(topology.plans.plan_write),
        "small_get_lookup_ns": nanoseconds(topology.expected_drives),
    }
    topology = asyncio.run(topology_of(maps, nodes))
    tracemalloc.start()
    use(topology)
    row["memory_mib"] = round(tracemalloc.get_traced_memory()[0] / (1 << 20), 1)
    tracemalloc.stop()
    return row


async def polls(drives: int, partitions: int, hosts: int, zones: int) -> list[Row]:
    """Serve the nodes in this thread, and measure a worker that polls them from another thread."""
    cluster = cluster_of(drives, partitions, hosts, zones)
    servers: dict[str, RpcServer] = {}
    replies = 0

    def serve_reports(own: Sequence[MapDrive]) -> tuple[DriveReport, ...]:
        nonlocal replies
        replies += 1
        return reports_of(own)

    async def poll(directory: str, *, every_node: bool) -> float:
        clients = {
            name: NodeClient(await RpcClient.connect(f"{directory}/{name}", name="worker"))
            for name in servers
        }
        topology = await topology_of([cluster], clients)
        nonlocal replies
        replies, before = 0, time.thread_time()
        for _ in range(POLL_ROUNDS):
            await (topology.health.poll() if every_node else topology.health.poll_due_nodes())
        seconds = time.thread_time() - before
        for client in clients.values():
            await client.close()
        return seconds

    found: list[Row] = []
    with tempfile.TemporaryDirectory() as directory:
        for name, own in drives_by_node(cluster).items():
            node = cast("Node", SimpleNamespace(reports=lambda own=own: serve_reports(own)))
            servers[name] = RpcServer(build_node_rpc_handlers(node), name=name)
            await servers[name].listen_unix(f"{directory}/{name}")
        for every_node in (True, False):
            before = time.thread_time()
            seconds = await asyncio.to_thread(asyncio.run, poll(directory, every_node=every_node))
            # There are as many machines as nodes, so a node answers all polls of one machine's workers.
            scale = WORKERS_PER_MACHINE / POLL_ROUNDS
            found.append(
                {
                    "case": f"polling {'every node' if every_node else 'due nodes'}, {drives} drives, {hosts} nodes",
                    "worker_cpu_ms_per_second": round(seconds * 1e3 / POLL_ROUNDS, 2),
                    "node_polls_per_second": round(replies * scale),
                    "node_cpu_ms_per_second": round((time.thread_time() - before) * 1e3 * scale, 1),
                }
            )
        for server in servers.values():
            await server.close()
    return found


def changes(drives: int, partitions: int, hosts: int, zones: int) -> Row:
    """Measure the CPU time to create a map, to add a drive, and to follow that change."""
    before = time.thread_time()
    cluster = balance_map(cluster_of(drives, partitions, hosts, zones))
    created = time.thread_time()
    tuned = rebalance_with_drives(cluster, (*cluster.drives, drive_of(drives, hosts, zones, 1.0)))
    added = time.thread_time()
    grown = replace(tuned, epoch=Epoch(2), lineage=(Epoch(1),))
    placement = Placement(cluster)
    fill(placement)
    after = Placement(grown, [cluster], placement)
    closed = Placement(replace(grown, epoch=Epoch(3)), [cluster], after)
    return {
        "case": f"one more drive, {drives} drives, {partitions} partitions",
        "first_map_cpu_ms": round((created - before) * 1e3),
        "change_cpu_ms": round((added - created) * 1e3),
        "first_lookup_cpu_ms": cpu_ms(lambda: after.preferred_drives(Partition(0), 6)),
        "all_partitions_cpu_ms": cpu_ms(lambda: fill(after)),
        "all_partitions_after_moves_end_cpu_ms": cpu_ms(lambda: fill(closed)),
    }


def balance(drives: int, partitions: int, hosts: int, zones: int) -> Row:
    """Measure the largest deviation from fair shares, and the movement when a drive is added or
    removed.
    """
    plain = cluster_of(drives, partitions, hosts, zones)
    above, below = measure_imbalance(plain)
    now = balance_map(plain)
    row: Row = {
        "case": f"{drives} drives, {partitions} partitions, {hosts} hosts, {zones} zones",
        "by_weight_above_percent": round(above * 100, 2),
        "by_weight_below_percent": round(below * 100, 2),
    }
    row |= _off("new", now)
    shared = [
        own
        for own in Placement(now).top_drives_per_partition(now.scheme.width)
        if now.drives[0] in own
    ]
    row["peers_of_one_drive"] = len({drive.slot for own in shared for drive in own}) - 1
    more = rebalance_with_drives(now, (*now.drives, drive_of(drives, hosts, zones, 1.0)))
    row |= _off("joined", more)
    row["joined_moved_by_share"] = _moved(now, more, _share(more, -1))
    if drives > now.scheme.width:
        less = rebalance_with_drives(now, now.drives[1:])
        row |= _off("left", less)
        row["left_moved_by_share"] = _moved(now, less, _share(now, 0))
    return row


def _off(name: str, cluster: ClusterMap) -> Row:
    above, below = measure_imbalance(cluster)
    names = (f"{name}_above_percent", f"{name}_below_percent")
    return dict(zip(names, (round(above * 100, 2), round(below * 100, 2)), strict=True))


def _share(cluster: ClusterMap, place: int) -> float:
    width = cluster.scheme.width
    return fair_shares(cluster.drives, width)[place] / width


def _moved(before: ClusterMap, after: ClusterMap, share: float) -> float:
    width, count = before.scheme.width, before.partition_count
    old, new = Placement(before), Placement(after)
    moved = 0
    for partition in map(Partition, range(count)):
        held = {drive.slot for drive in old.preferred_drives(partition, width)}
        moved += sum(drive.slot not in held for drive in new.preferred_drives(partition, width))
    return round(moved / (width * count) / share, 3)


PARTS: dict[str, Callable[[], list[Row]]] = {
    "worker": lambda: [worker(*SMALL, 0), worker(*LARGE, 0), worker(*LARGE, LINEAGE_MAX)],
    "polls": lambda: [row for size in (SMALL, LARGE) for row in asyncio.run(polls(*size))],
    "changes": lambda: [changes(*SMALL), changes(*LARGE)],
    "balance": lambda: [balance(*size) for size in SIZES],
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.add_argument("parts", nargs="*", choices=PARTS, help="the parts to run (default: all)")
    options = parser.parse_args()
    tune_allocator()  # as every process does
    found = [row for part in options.parts or PARTS for row in PARTS[part]()]
    if options.json:
        print(json.dumps(found))
        return
    for row in found:
        print("  ".join(f"{name} {value}" for name, value in row.items()))


if __name__ == "__main__":
    main()
