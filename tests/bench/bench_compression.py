"""Measures the space that compressed logs take, and what compression costs for incompressible data.

Space is the growth of segments and shard files while copies of a log are uploaded, against `zstd -3`
of the whole file times the overhead of 4+2. `zst_file_ratio` is the same for uploading the .zst file
without compression, which shows the fixed cost of an object. Without `--logs`, the logs are dpkg's
and the access log of this run.

CPU time is that of all processes of one store, whose two buckets take turns.
"""

import argparse
import json
import random
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ops.config.environment import CANARY_SECONDS
from storage_node.formats.layout import FILES, SEGMENTS
from tests.bench.__main__ import Row, table
from tests.bench._load import Signer, Target, request
from tests.bench._watch import own_cpu_seconds, tree
from tests.support.store_process import StoreProcess, served

MIB = 1 << 20
OVERHEAD = 6 / 4
REQUESTS_BY_SIZE = {4 << 10: 200, 64 << 10: 100, MIB: 12, 16 * MIB: 2}
"""The number of requests in one turn, by object size."""
COMPRESSED_BYTES_PER_LOG = 8 * MIB
DPKG_LOG = Path("/var/log/dpkg.log")


@contextmanager
def new_store(*options: str) -> Iterator[StoreProcess]:
    """Run a store with the buckets "plain" and "compressed"."""
    with (
        tempfile.TemporaryDirectory() as folder,
        served(
            Path(folder) / "store", ("--workers", "1", *options), {CANARY_SECONDS: "0"}
        ) as store,
    ):
        for bucket in ("plain", "compressed"):
            store.client().create_bucket(Bucket=bucket)
        store.admin("bucket", "compression", "compressed", "on")
        yield store


def measure_turn(store: StoreProcess, method: str, bucket: str, body: bytes, turn: int) -> float:
    """Return the CPU seconds per request of one turn."""
    assert store.process is not None
    target, pids = Target(store.endpoint, *store.credentials), tree(store.process.pid)
    connection, signer, count = target.connect(), Signer(target), REQUESTS_BY_SIZE[len(body)]
    began = sum(map(own_cpu_seconds, pids))
    for number in range(count):
        path = f"/{bucket}/{len(body)}/{turn}/{number}"
        request(connection, signer, method, path, body if method == "PUT" else None)
    seconds = sum(map(own_cpu_seconds, pids)) - began
    connection.close()
    return seconds / count


def measure_cpu(store: StoreProcess, rounds: int) -> Iterator[Row]:
    for size_bytes in REQUESTS_BY_SIZE:
        body = random.Random(size_bytes).randbytes(size_bytes)
        for method in ("PUT", "GET"):
            turns = []
            for turn in range(rounds + 1):
                order = ("plain", "compressed")[:: 1 if turn % 2 else -1]
                turns.append({b: measure_turn(store, method, b, body, turn) for b in order})
            del turns[0]  # it warms up
            yield {
                "case": f"CPU, {method} {size_bytes >> 10} KiB",
                "ratio": round(statistics.median(t["compressed"] / t["plain"] for t in turns), 3),
                "plain_us": round(1e6 * statistics.median(t["plain"] for t in turns)),
            }


def bytes_on_drives(store: StoreProcess) -> int:
    """Return the space of all shard files and segments, without what segments have preallocated."""
    segments = store.directory.glob(f"drive*/{SEGMENTS}/*")
    files = store.directory.glob(f"drive*/{FILES}/*/*")
    return sum(len(path.read_bytes().rstrip(b"\0")) for path in segments) + sum(
        512 * path.stat().st_blocks for path in files
    )


def measure_growth(bucket: str, data: bytes, copies: int) -> tuple[float, int]:
    """Return the bytes that each uploaded copy adds to the drives, and the size of its blob.

    The store is new, so that background work for earlier writes adds nothing.
    """
    with new_store() as store:
        target = Target(store.endpoint, *store.credentials)
        connection, signer = target.connect(), Signer(target)
        request(connection, signer, "PUT", f"/{bucket}/first", data)
        before = bytes_on_drives(store)
        for number in range(copies):
            request(connection, signer, "PUT", f"/{bucket}/{number}", data)
        connection.close()
        growth = bytes_on_drives(store) - before
        (blob,) = store.admin("object", "locate", bucket, "0")
    return growth / copies, blob["size_bytes"]


def measure_space(log: Path) -> Row:
    data = log.read_bytes()
    zst = subprocess.run(["zstd", "-3", "-c"], input=data, capture_output=True, check=True).stdout
    copies = min(-(-COMPRESSED_BYTES_PER_LOG // len(zst)), 1000)
    on_disk, blob_bytes = measure_growth("compressed", data, copies)
    zst_on_disk, _ = measure_growth("plain", zst, copies)
    return {
        "case": f"space, {log.name} of {len(data) >> 10} KiB",
        "ratio": round(on_disk / (len(zst) * OVERHEAD), 3),
        "zst_file_ratio": round(zst_on_disk / (len(zst) * OVERHEAD), 3),
        "blob_ratio": round(blob_bytes / len(zst), 3),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--logs", nargs="+", type=Path, metavar="FILE")
    parser.add_argument("--rounds", type=int, default=20, help="turns of each bucket per case")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        access_log = Path(folder) / "access.log"
        with new_store("--access-log", str(access_log)) as store:
            rows = list(measure_cpu(store, options.rounds))
        logs = options.logs or [log for log in (access_log, DPKG_LOG) if log.exists()]
        rows += map(measure_space, logs)
    print(json.dumps(rows) if options.json else table(rows))


if __name__ == "__main__":
    main()
