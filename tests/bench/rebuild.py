"""Rebuild of one lost drive on modelled hard disks, with real etcd, nodes, gateway and keepers.

    rebuild.py drives                       48 drives against 12, with the same data per drive
    rebuild.py release --checkout DIR       this tree against another checkout, on 12 drives
    rebuild.py clients                      GET latency during a rebuild against an idle cluster

Each cluster has 12 machines and uses 4+2. Progress is read from the drives: a shard counts when its
file appears. "MB/s" runs from the first shard that is read to the last shard that is stored.
"delay s" is the time from the failure to the first read. See `tests/support/hard_disk.py` for the
model.
"""

import argparse
import hashlib
import http.client
import json
import math
import random
import statistics
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from ops.runtime.cpu_limit import usable_cpus
from storage_node.formats.layout import FILES
from storage_node.interface import SEGMENT_SHARD_SIZE_BYTES_MAX, SNAPSHOT_ID_SUFFIX
from tests.bench import _load
from tests.bench.__main__ import Row, table
from tests.bench._watch import cpu_seconds
from tests.support.hard_disk_cluster import HardDiskCluster

MACHINES = 12
K, M = 4, 2
CONNECTIONS = 6
CLIENTS = 2
SATURATED = 0.8
"""The utilization from which a disk, a process or the machine's CPUs count as the limit."""
OBJECT_KIB = {"drives": 576, "release": 8192, "clients": 1024}
"""Default object sizes. The smallest shard files cost the least CPU per disk access."""
DRIVES_SLOWDOWN = 6.0
"""Two cores cannot keep 48 disks busy at any object size, so `drives` slows all disks down."""
SHARDS_PER_DRIVE_MAX = 400
DRIVE_SIZE_BYTES_MAX = 300 << 20


class FilledCluster:
    """A running cluster that holds equal-sized objects and can lose a drive."""

    def __init__(
        self, cluster: HardDiskCluster, object_bytes: int, objects: int, slowdown: float
    ) -> None:
        self._cluster = cluster
        self._slowdown = slowdown
        self._objects = objects
        self._body = random.Random(0).randbytes(object_bytes)
        self._target = _load.Target(cluster.endpoints[0], *cluster.credentials)
        self._is_rebuilt = False

    def fill(self) -> None:
        _load.request(self._target.connect(), _load.Signer(self._target), "PUT", "/bench")
        self._request_every_object("PUT")
        self._cluster.set_slow(True, self._slowdown)

    def read_back(self) -> None:
        """Verify every object. After a complete rebuild, first kill as many machines as may fail."""
        self._cluster.set_slow(False)
        if self._is_rebuilt:
            for number in range(M):
                self._cluster.members[f"node{MACHINES - number}"].kill()
        self._request_every_object("GET")

    def _request_every_object(self, method: str) -> None:
        def work(
            connection: http.client.HTTPConnection, signer: _load.Signer, thread: int, turn: int
        ) -> None:
            number = turn * CONNECTIONS + thread
            if number >= self._objects:
                return
            body = hashlib.sha256(b"%d" % number).digest() + self._body[32:]
            sent = body if method == "PUT" else None
            received = _load.request(connection, signer, method, f"/bench/{number}", sent)
            assert sent or received == body, f"object {number} has the wrong content"

        _load.run(self._target, CONNECTIONS, 1800, work, -(-self._objects // CONNECTIONS))

    @contextmanager
    def reading_clients(self) -> Iterator[list[float]]:
        """Read random objects on `CLIENTS` connections. Yield a growing list of their seconds."""
        latencies: list[float] = []
        stop = threading.Event()

        def client(seed: int) -> None:
            connection, signer = self._target.connect(), _load.Signer(self._target)
            chosen = random.Random(seed)
            while not stop.is_set():
                path, began = f"/bench/{chosen.randrange(self._objects)}", time.monotonic()
                _load.request(connection, signer, "GET", path)
                latencies.append(time.monotonic() - began)

        with ThreadPoolExecutor(CLIENTS) as threads:
            clients = [threads.submit(client, seed) for seed in range(CLIENTS)]
            try:
                yield latencies
            finally:
                stop.set()
        for ended in clients:
            ended.result()

    def lose_drive(self) -> list[Path]:
        """Take a drive's directory away. Return its shard files, relative to the drive."""
        lost = self._cluster.directory / "node1" / "drive1"
        shards = [
            path.relative_to(lost)
            for path in (lost / FILES).glob("*/*")
            if not path.stem.endswith(SNAPSHOT_ID_SUFFIX.hex())
        ]
        lost.rename(lost.with_name("lost"))
        return shards

    def wait_for_traffic(self, counter: str) -> float:
        """Wait until the disks' `counter` has grown by one shard, and return the seconds waited."""

        def total() -> float:
            return math.fsum(getattr(disk, counter) for disk in self._cluster.disk_usage().values())

        began, before = time.monotonic(), total()
        while total() - before < len(self._body) / K:
            assert time.monotonic() < began + 60, "the rebuild did not start"
            time.sleep(0.01)
        return time.monotonic() - began

    def watch_rebuild(self, shards: list[Path], limit_seconds: float) -> Row:
        """Wait until `shards` are on other drives or the time is up, and describe the rebuild."""
        cluster = self._cluster
        began, cpu_before, usage_before = time.time(), self._cpu_by_process(), cluster.disk_usage()
        drives = [path for path in usage_before if path.exists()]
        waiting = list(shards)
        while waiting and time.time() < began + limit_seconds:
            if _appeared_at(drives, waiting[-1]):
                waiting.pop()
            else:
                time.sleep(0.05)
        ended, cpu = time.time(), self._cpu_by_process() - cpu_before
        usage = [cluster.disk_usage()[path].since(usage_before[path]) for path in drives]
        times = sorted(at for shard in shards if (at := _appeared_at(drives, shard)) and at < ended)
        assert len(times) >= 10, f"only {len(times)} shards were rebuilt in {limit_seconds:g} s"
        self._is_rebuilt = len(times) == len(shards)

        shard_mb, watched_seconds = len(self._body) / K / 1e6, ended - began
        seconds = (times[-1] if self._is_rebuilt else ended) - began
        busy = [disk.busy_seconds * self._slowdown / watched_seconds for disk in usage]
        cpu_share = cpu.total() / watched_seconds / usable_cpus()
        row: Row = {
            "drives": len(usage_before),
            "object KiB": len(self._body) >> 10,
            "slowdown": self._slowdown,
            "shards": f"{len(times)}/{len(shards)}",
            "seconds": round(seconds, 1),
            "MB/s": round(len(times) * shard_mb / seconds, 1),
            "seeks/shard": round(sum(disk.seeks for disk in usage) / len(times), 1),
            "mean disk %": round(100 * statistics.mean(busy)),
            "top disk %": round(100 * max(busy)),
            "CPU %": round(100 * cpu_share),
        }
        for kind in ("keeper", "node", "gateway", "etcd"):
            used = sum(value for name, value in cpu.items() if name.startswith(kind))
            row[f"{kind} ms/MB"] = round(1000 * used / (len(times) * shard_mb), 1)
        utilization = {
            "CPU": max(cpu_share, max(cpu.values()) / watched_seconds),
            "disks": max(busy),
        }
        limits = [name for name, share in utilization.items() if share >= SATURATED]
        return row | {"limit": " and ".join(limits) or "waiting"}

    def _cpu_by_process(self) -> Counter[str]:
        members = self._cluster.members.values()
        return Counter({m.name: cpu_seconds(m.process.pid) for m in members if m.process})


def _appeared_at(drives: list[Path], shard: Path) -> float | None:
    """Return the time at which a shard's file was renamed into place on one of the drives."""
    for drive in drives:
        try:
            return (drive / shard).stat().st_ctime
        except FileNotFoundError:
            continue
    return None


@contextmanager
def filled_cluster(
    options: argparse.Namespace, drives: int, checkout: Path | None = None
) -> Iterator[FilledCluster]:
    """Start and fill a cluster, slow its disks down, and read its objects back at the end."""
    with tempfile.TemporaryDirectory(prefix="ostraka-rebuild-") as directory:
        cluster = HardDiskCluster(
            Path(directory),
            keepers=options.keepers,
            checkout=checkout,
            etcd_members=1,
            nodes=MACHINES,
            drives_per_node=drives // MACHINES,
            gateways=1,
            workers=2,
            scheme=f"{K}+{M}",
        )
        cluster.start()
        try:
            objects = options.shards * drives // (K + M)
            filled = FilledCluster(cluster, options.object_kib << 10, objects, options.slowdown)
            filled.fill()
            yield filled
            filled.read_back()
        finally:
            cluster.stop()


def measure_rebuild(
    options: argparse.Namespace, case: str, drives: int, checkout: Path | None = None
) -> Row:
    with filled_cluster(options, drives, checkout) as cluster:
        shards = cluster.lose_drive()
        delay = round(cluster.wait_for_traffic("read_bytes"), 1)
        return {"case": case, "delay s": delay} | cluster.watch_rebuild(shards, options.seconds)


def with_ratio(base: Row, other: Row, *columns: str) -> list[Row]:
    ratios = {name: round(float(str(other[name])) / float(str(base[name])), 2) for name in columns}
    return [base, other, {"case": "ratio", **ratios}]


def compare_drives(options: argparse.Namespace) -> list[Row]:
    few, many = (measure_rebuild(options, f"{drives} drives", drives) for drives in (12, 48))
    return with_ratio(few, many, "MB/s")


def compare_releases(options: argparse.Namespace) -> list[Row]:
    other = measure_rebuild(options, "checkout", 12, options.checkout.resolve())
    return with_ratio(other, measure_rebuild(options, "this tree", 12), "MB/s")


def compare_latencies(options: argparse.Namespace) -> list[Row]:
    with filled_cluster(options, 12) as cluster, cluster.reading_clients() as latencies:
        time.sleep(options.seconds)
        idle = list(latencies)
        shards = cluster.lose_drive()
        cluster.wait_for_traffic("written_bytes")
        latencies.clear()
        rebuild = cluster.watch_rebuild(shards, options.seconds)
        busy = list(latencies)
    return with_ratio(
        {"case": "idle"} | _latency_columns(idle),
        {"case": "rebuild"} | _latency_columns(busy) | rebuild,
        "p50 ms",
        "p99 ms",
    )


def _latency_columns(latencies: list[float]) -> Row:
    percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
    return {
        "GETs": len(latencies),
        "p50 ms": round(1000 * percentiles[49], 1),
        "p99 ms": round(1000 * percentiles[98], 1),
    }


COMPARISONS = {"drives": compare_drives, "release": compare_releases, "clients": compare_latencies}


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("comparison", nargs="?", choices=COMPARISONS, help="default: all")
    parser.add_argument("--checkout", type=Path, metavar="DIR", help="the release to compare with")
    parser.add_argument("--object-kib", type=int, help=f"object size; default: {OBJECT_KIB}")
    parser.add_argument("--shards", type=int, help="shards per drive; default: by object size")
    parser.add_argument(
        "--slowdown",
        type=float,
        help=f"stretch every disk access; default: 1, and {DRIVES_SLOWDOWN:g} for drives",
    )
    parser.add_argument("--keepers", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=25.0, help="time limit of one rebuild")
    parser.add_argument("--json", action="store_true", help="print JSON")
    given = parser.parse_args()
    if given.comparison == "release" and not given.checkout:
        parser.error("release needs --checkout")
    if given.object_kib is not None and given.object_kib << 10 <= K * SEGMENT_SHARD_SIZE_BYTES_MAX:
        parser.error("--object-kib is too small: such shards have no files of their own")
    rows: list[Row] = []
    for name, compare in COMPARISONS.items():
        if given.comparison not in (None, name) or (name == "release" and not given.checkout):
            continue
        options = argparse.Namespace(**vars(given))
        options.object_kib = given.object_kib or OBJECT_KIB[name]
        options.slowdown = given.slowdown or (DRIVES_SLOWDOWN if name == "drives" else 1.0)
        fitting = K * DRIVE_SIZE_BYTES_MAX // (options.object_kib << 10)
        options.shards = given.shards or min(SHARDS_PER_DRIVE_MAX, fitting)
        rows += compare(options)
    print(json.dumps(rows) if given.json else table(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
