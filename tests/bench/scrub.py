"""Scrub rate per drive on modelled hard disks, with real etcd, nodes and keeper.

Compares 48 drives with 6, on 6 machines with 4+2 and the same data per drive. A pass is set to one
second, so every drive is always behind and is scrubbed as fast as the recovery speed allows. The
rates are those that the keeper reports. See `tests/support/hard_disk.py` for the model.

The default objects make the smallest shard files. Each costs a seek but little CPU, so that two
cores can keep 48 disks busy. For other sizes, `--drives 6` measures one cluster.
"""

import argparse
import http.client
import json
import random
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from ops.runtime.cpu_limit import usable_cpus
from tests.bench import _load
from tests.bench.__main__ import Row, table
from tests.bench._watch import cpu_seconds
from tests.support.cluster_clients import admin
from tests.support.hard_disk_cluster import HardDiskCluster

MACHINES = 6
CONNECTIONS = 6


def fill(cluster: HardDiskCluster, object_bytes: int, objects: int) -> None:
    target = _load.Target(cluster.endpoints[0], *cluster.credentials)
    body = random.Random(0).randbytes(object_bytes)

    def put(
        connection: http.client.HTTPConnection, signer: _load.Signer, thread: int, turn: int
    ) -> None:
        _load.request(connection, signer, "PUT", f"/bench/{thread}-{turn}", body)

    _load.request(target.connect(), _load.Signer(target), "PUT", "/bench")
    _load.run(target, CONNECTIONS, 1800, put, -(-objects // CONNECTIONS))


def next_scrub_status(cluster: HardDiskCluster) -> dict[str, Any]:
    """Wait until the keeper publishes new counters of the scrub, and return them."""

    def read() -> dict[str, Any]:
        jobs = admin(cluster, "status", "--url", cluster.admin_urls[0])["duties"]
        return dict(jobs.get("scrub") or {"bytes": 0})

    before, end = read(), time.monotonic() + 60
    while (status := read())["bytes"] == before["bytes"]:
        assert time.monotonic() < end, "the scrub makes no progress"
        time.sleep(0.2)
    return status


def cpu_by_kind(cluster: HardDiskCluster) -> dict[str, float]:
    seconds = dict.fromkeys(("node", "keeper", "gateway", "etcd"), 0.0)
    for member in cluster.members.values():
        if member.process is not None:
            seconds[member.kind] += cpu_seconds(member.process.pid)
    return seconds


def measure(cluster: HardDiskCluster, seconds: float) -> Row:
    first = next_scrub_status(cluster)
    began, cpu_before, usage_before = time.monotonic(), cpu_by_kind(cluster), cluster.disk_usage()
    time.sleep(seconds)
    last = next_scrub_status(cluster)
    seconds = time.monotonic() - began
    cpu = {kind: used - cpu_before[kind] for kind, used in cpu_by_kind(cluster).items()}
    usage = [now.since(usage_before[path]) for path, now in cluster.disk_usage().items()]
    size_bytes, shards = last["bytes"] - first["bytes"], last["shards"] - first["shards"]
    assert last["damaged"] == last["different"] == 0
    return {
        "case": f"{len(usage)} drives",
        "shard KiB": round(size_bytes / shards / 1024),
        "MB/s per drive": round(size_bytes / 1e6 / seconds / len(usage), 1),
        "shards/s per drive": round(shards / seconds / len(usage)),
        "seeks/shard": round(sum(disk.seeks for disk in usage) / shards, 2),
        "disk %": round(100 * statistics.mean(disk.busy_seconds for disk in usage) / seconds),
        "CPU %": round(100 * sum(cpu.values()) / seconds / usable_cpus()),
        "node CPU s/GB": round(cpu["node"] / size_bytes * 1e9, 2),
        "keeper CPU s/GB": round(cpu["keeper"] / size_bytes * 1e9, 2),
    }


def run_case(options: argparse.Namespace, drives: int) -> Row:
    with tempfile.TemporaryDirectory(prefix="ostraka-scrub-") as directory:
        cluster = HardDiskCluster(
            Path(directory),
            etcd_members=1,
            nodes=MACHINES,
            drives_per_node=drives // MACHINES,
            gateways=1,
            workers=2,
            scheme="4+2",
            environment={"OSTRAKA_SCRUB_PASS_SECONDS": "1"},
        )
        cluster.start()
        try:
            keeper = cluster.members["keeper"]
            keeper.stop()
            url = cluster.admin_urls[0]
            admin(cluster, "settings", "set", "--recovery-speed", options.speed, "--url", url)
            fill(cluster, options.object_kib << 10, options.objects * drives // MACHINES)
            cluster.set_slow(True)
            keeper.start()
            keeper.await_output("ready ")
            time.sleep(4)  # until the keeper leads the scrub and all drives have begun
            return measure(cluster, options.seconds)
        finally:
            cluster.set_slow(False)
            cluster.stop()


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--drives", type=int, nargs="+", default=[6, 48], help="multiples of 6")
    parser.add_argument("--object-kib", type=int, default=576)
    parser.add_argument("--objects", type=int, default=150, help="objects per 6 drives")
    parser.add_argument("--speed", default="max", help="the recovery speed setting")
    parser.add_argument("--seconds", type=float, default=15.0, help="length of one measurement")
    parser.add_argument("--json", action="store_true", help="print JSON")
    options = parser.parse_args()
    rows = [run_case(options, drives) for drives in options.drives]
    if len(rows) > 1:
        few, many = (float(str(row["MB/s per drive"])) for row in (rows[0], rows[-1]))
        rows.append({"case": "ratio", "MB/s per drive": round(many / few, 2)})
    print(json.dumps(rows) if options.json else table(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
