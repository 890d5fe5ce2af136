"""Compares large stores with stores of a hundredth of their size, and runs every job on them.

The stores and the results are kept in DIR, so a run can be interrupted, or done in parts. See
"Large stores" in ops/docs/benchmarks.md.
"""

import argparse
import fcntl
import signal
import subprocess
import sys
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from tests.bench.large import comparisons, costs, jobs, optional_jobs, recovery, usage
from tests.bench.large.cluster import ClusterStore
from tests.bench.large.comparisons import SIZE_RATIO, Reading, Turns, Workload
from tests.bench.large.preparation import prepare
from tests.bench.large.results import (
    Comparison,
    Figure,
    StepResult,
    find_finished_steps,
    format_results,
    load_results,
    save_results,
)
from tests.bench.large.store import ServeStore, Store
from tests.release.results import FAILED_BEFORE_RESUMING
from tests.tools.cache import PUBLIC_CACHE

SIZES = {"serve": 2_000_000, "etcd": 500_000, "postgres": 500_000}
SIZE_MIN = 10_000
COMPARISONS: dict[str, Callable[[Store, Workload], Turns]] = {
    "idle": comparisons.measure_idle,
    "requests": comparisons.measure_requests,
    "restart": comparisons.measure_restarts,
    "headers": comparisons.measure_header_reads,
}
JOBS: dict[str, Callable[[Store], Iterator[Figure]]] = {
    "count": jobs.run_redundancy_count,
    "scrub": jobs.run_scrub,
    "sweep": jobs.run_sweep,
    "rows": jobs.run_row_check,
    "snapshot": jobs.run_snapshot,
    "collection": jobs.run_garbage_collection,
    "lifecycle": jobs.run_lifecycle,
    "inventory": jobs.run_inventory,
    "notifications": jobs.run_notifications,
    "rewind": jobs.run_rewind,
    "replication": optional_jobs.run_replication_backfill,
    "reencoding": optional_jobs.run_reencoding,
    "ldap": optional_jobs.run_ldap_check,
    "moves": jobs.run_shard_moves,
    "backup": recovery.run_backup_and_restore,
    "metadata": recovery.run_rebuild_from_drives,
    "index": recovery.run_index_rebuild,
    "verify": recovery.run_verification,
}
LARGE_ONLY = {"garbage": costs.measure_garbage, "rebuild": costs.measure_rebuild, **JOBS}
STEPS = (*COMPARISONS, *LARGE_ONLY)


def open_store(directory: Path, kind: str, size: int) -> Store:
    if kind == "serve":
        return ServeStore(directory / f"{kind}-{size}", size)
    return ClusterStore(directory / f"{kind}-{size}", size, has_postgres=kind == "postgres")


def compare(name: str, stores: dict[str, Store], workload: Workload, result: StepResult) -> None:
    readings: dict[str, list[Reading]] = {size: [] for size in stores}
    with ExitStack() as stack:
        turns: deque[tuple[str, Turns]] = deque()
        for size, store in stores.items():
            store.report(name)
            prepare(store)
            result.peak_mib[size] = stack.enter_context(usage.peak_memory(store))
            turns.append((size, stack.enter_context(closing(COMPARISONS[name](store, workload)))))
        while turns:
            size, step = turns.popleft()
            for reading in step:
                if reading is None:
                    turns.append((size, step))
                    break
                readings[size].append(reading)
    for small, large in zip(*readings.values(), strict=True):
        by_process = {"small": small.by_process, "large": large.by_process}
        shown = {size: used for size, used in by_process.items() if used}
        result.figures.append(Comparison(large.name, small.value, large.value, large.target, shown))


def run_on_large(name: str, store: Store, result: StepResult) -> None:
    store.report(name)
    store.usual_constants = jobs.UNPACED_METADATA_READS if name in JOBS else {}
    prepare(store)
    with usage.peak_memory(store) as result.peak_mib["large"]:
        for figure in LARGE_ONLY[name](store):
            result.figures.append(figure)  # one by one, so that a failure keeps the earlier ones


def run_kind(kind: str, options: argparse.Namespace) -> bool:
    """Run the chosen steps, print all saved results of these stores, and return whether all ran."""
    size = options.objects or SIZES[kind]
    stores = {
        "small": open_store(options.directory, kind, size // SIZE_RATIO),
        "large": open_store(options.directory, kind, size),
    }
    chosen = {*options.steps, *(JOBS if "jobs" in options.steps else ())}
    chosen.discard("headers" if kind == "serve" else "rows")
    file = options.directory / f"{kind}-{size}.json"
    results, has_failed = load_results(file), False
    if options.resume:
        chosen -= find_finished_steps(results, commit := describe_commit())
        for name, step in results.items():
            if step.error and step.commit == commit:
                print(f"{FAILED_BEFORE_RESUMING}: {name}: {step.error}")
    if "fill" in chosen:
        for store in stores.values():
            prepare(store)
    for name in (step for step in STEPS if step in chosen):
        result = results[name] = StepResult(time.strftime("%Y-%m-%d %H:%M"), describe_commit())
        try:
            if name in COMPARISONS:
                compare(name, stores, Workload(size, options.idle_seconds), result)
            else:
                run_on_large(name, stores["large"], result)
        except Exception as error:  # the other steps can still run
            traceback.print_exc()
            result.error, has_failed = f"{type(error).__name__}: {error}", True
        results = {step: results[step] for step in STEPS if step in results}
        save_results(file, results)
    print(f"{kind}: {size:,} against {size // SIZE_RATIO:,} objects ({file})\n")
    print(format_results(results), end="\n\n", flush=True)
    return not has_failed


def describe_commit() -> str:
    command = ["git", "-C", str(Path(__file__).parent), "describe", "--always", "--dirty"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


def parse_options(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.bench large", description=__doc__)
    parser.add_argument("--kinds", nargs="+", choices=list(SIZES), default=list(SIZES))
    parser.add_argument(
        "--steps",
        nargs="*",
        choices=["fill", "jobs", *STEPS],
        default=["fill", *STEPS],
        metavar="STEP",
        help=f"fill, {', '.join(step for step in STEPS if step not in JOBS)}, and jobs, which stands"
        f" for {', '.join(JOBS)}. Default: all. Without a step, print the saved results",
    )
    parser.add_argument(
        "--objects",
        type=int,
        metavar="N",
        help="objects in the large store. Default: 2,000,000 for serve, 500,000 for a cluster",
    )
    parser.add_argument("--resume", action="store_true", help="skip what this commit has finished")
    parser.add_argument("--idle-seconds", type=float, default=600.0, help="default: %(default)g")
    parser.add_argument(
        "--directory",
        type=lambda text: Path(text).resolve(),
        default=PUBLIC_CACHE.with_name("ostraka-bench"),
        metavar="DIR",
        help="default: %(default)s",
    )
    options = parser.parse_args(arguments)
    if options.objects is not None and options.objects < SIZE_MIN:
        parser.error(f"--objects must be at least {SIZE_MIN}")
    if not options.idle_seconds >= 1:
        parser.error("--idle-seconds must be at least 1")
    return options


def main(arguments: Sequence[str]) -> int:
    """Return 1 if a step has failed. A missed target is a result, and no failure."""
    options = parse_options(arguments)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.directory.mkdir(parents=True, exist_ok=True)
    with (options.directory / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"Another run uses {options.directory}. Wait for it, or choose --directory.")
        try:
            succeeded = [run_kind(kind, options) for kind in options.kinds]
        except KeyboardInterrupt:
            sys.exit("Interrupted. The stores and the results of the finished steps are kept.")
    return 0 if all(succeeded) else 1
