"""Simulates the rebuild of one lost hard disk in virtual time: `python -m tests.sim.rebuild`.

The production keepers and nodes run on modelled disks, cores and 10 Gbit/s links, with 4+2 and no
clients. Only the partitions of the lost disk hold objects. Several values of --disks or --shards
give one run each. With --tb, the time for a full disk is extrapolated from the last two runs, and
"ms/shard" shows whether the time grows linearly.
"""

import argparse
import asyncio
import gc
import itertools
import logging
import multiprocessing
import os
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from placement.runtime.descriptors import raise_descriptor_limit
from placement.runtime.malloc import tune_allocator
from storage_node.interface import SEGMENT_SHARD_SIZE_BYTES_MAX
from tests.bench.__main__ import Row, table
from tests.sim.loop import VirtualLoop
from tests.sim.rebuild.cluster import SCHEME, Rebuild, RebuildCluster, Setup
from tests.sim.run import tmpfs_directory

PARTITIONS_PER_DRIVE = 16
"""The default ratio for small clusters too, so that every partition holds many objects."""


def simulate(setup: Setup) -> Rebuild:
    """Run one simulation in a separate process, because its tasks and files are never closed."""
    with (
        tempfile.TemporaryDirectory(prefix="ostraka-sim-", dir=tmpfs_directory()) as directory,
        ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as process,
    ):
        return process.submit(_run, setup, Path(directory)).result()


def _run(setup: Setup, directory: Path) -> Rebuild:
    loop = VirtualLoop()
    asyncio.set_event_loop(loop)
    return loop.run_until_complete(RebuildCluster(loop, directory, setup).run())


def describe(setup: Setup, rebuild: Rebuild) -> Row:
    return {
        "drives": setup.machines * setup.disks_per_machine,
        "shards": setup.shards,
        "partitions": f"{rebuild.partitions}/{setup.partitions}",
        "seconds": round(rebuild.seconds, 1),
        "MB/s": round(setup.shards * rebuild.shard_bytes / 1e6 / rebuild.seconds, 1),
        "seeks/shard": round(rebuild.seeks / setup.shards, 1),
        "disks used": rebuild.disks_used,
    } | {
        f"top {kind} %": round(100 * seconds / rebuild.seconds)
        for kind, seconds in rebuild.busy_seconds.items()
    }


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.rebuild", description=__doc__)
    parser.add_argument("--machines", type=int, default=12)
    parser.add_argument("--disks", type=int, nargs="+", default=[1, 4], help="per machine")
    parser.add_argument("--shards", type=int, nargs="+", default=[2000], help="on the lost disk")
    parser.add_argument("--object-mib", type=float, default=8.0)
    parser.add_argument("--partitions", type=int, help=f"default: {PARTITIONS_PER_DRIVE} per drive")
    parser.add_argument(
        "--cpu-ms-per-mb",
        type=float,
        default=10.0,
        help="CPU time of the keepers for each rebuilt MB, and also of the nodes; 0 is no limit",
    )
    parser.add_argument("--tb", type=float, help="extrapolate to this much data on the lost disk")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    object_bytes = int(options.object_mib * (1 << 20))
    if object_bytes <= SCHEME.k * SEGMENT_SHARD_SIZE_BYTES_MAX:
        parser.error("--object-mib is too small: such shards have no files of their own")
    if options.machines * min(options.disks) <= SCHEME.width:
        parser.error(f"a rebuild needs more than {SCHEME.width} disks")
    sizes = sorted(set(options.shards))
    if options.tb and len(sizes) < 2:
        parser.error("--tb needs at least two values of --shards")
    if os.environ.get("PYTHONHASHSEED") != "0":  # sets of bytes must iterate in the same order
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, "-m", "tests.sim.rebuild", *sys.argv[1:]])
    raise_descriptor_limit()  # for the drives' indexes
    errors = logging.StreamHandler()
    errors.addFilter(lambda record: bool(record.exc_info))  # the failure of a drive is expected
    logging.basicConfig(level=logging.ERROR, handlers=[errors])
    tune_allocator()
    gc.set_threshold(200_000, 100, 100)  # the heap is large and holds little garbage

    rows: list[Row] = []
    for disks in options.disks:
        fitting = 1 << (PARTITIONS_PER_DRIVE * options.machines * disks - 1).bit_length()
        setups = [
            Setup(
                machines=options.machines,
                disks_per_machine=disks,
                partitions=options.partitions or fitting,
                object_bytes=object_bytes,
                shards=shards,
                cpu_ms_per_mb=options.cpu_ms_per_mb,
                seed=options.seed,
            )
            for shards in sizes
        ]
        runs = [(setup, simulate(setup)) for setup in setups]
        rows.append(describe(*runs[0]))
        for (smaller, faster), (setup, rebuild) in itertools.pairwise(runs):
            slope = (rebuild.seconds - faster.seconds) / (setup.shards - smaller.shards)
            rows.append(describe(setup, rebuild) | {"ms/shard": round(1000 * slope, 2)})
        if options.tb:
            added_shards = options.tb * 1e12 / rebuild.shard_bytes - setup.shards
            hours = (rebuild.seconds + slope * added_shards) / 3600
            rows[-1][f"hours for {options.tb:g} TB"] = round(hours, 1)
    print(table(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
