"""Measures what bucket history adds to small writes, and how soon the change feed shows a commit.

Run `python -m tests.bench.bucket_history [CASE …]`. The cases are:

- `cpu`: CPU time of all server processes per 1 KiB PUT and per DELETE, with history on and off.
  The stores run side by side and are loaded alternately, because machine speed varies over time.
- `instructions`: Python bytecode instructions of the gateway and the storage process per request,
  which resolves differences that timing cannot.
- `feed`: the time from sending a PUT until a waiting request for changes has its response. That
  includes the PUT, so it is an upper bound for the time from the commit.

With `--before TREE`, the first two cases also compare this tree with another source tree. With
`--cluster`, `cpu` and `feed` use a small cluster with etcd in place of `serve`.
"""

import argparse
import json
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import pairwise
from pathlib import Path
from statistics import median, quantiles

from tests.bench import _load as load
from tests.bench import _watch as watch
from tests.bench.cluster import ClusterProcess
from tests.support.change_feed import FeedClient, receive
from tests.support.store_process import StoreProcess, processes_of

BODY = bytes(range(256)) * 4
HERE = Path(__file__).parents[2]
STEPS = (("put new", "PUT"), ("overwrite", "PUT"), ("delete", "DELETE"))
ROLES = ("worker", "storage")
CONNECTIONS = 16
COUNTER = """
import mmap, os, sys, threading

def start():
    global total
    with open(f"{os.path.dirname(__file__)}/{os.getpid()}.count", "w+b") as file:
        file.truncate(8)
        total = memoryview(mmap.mmap(file.fileno(), 8)).cast("Q")

def count(frame, event, argument):
    total[0] += event == "opcode"
    return count

def trace(frame, event, argument):
    if is_on[0]:
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        return count

with open(f"{os.path.dirname(__file__)}/is-on", "r+b") as file:
    is_on = mmap.mmap(file.fileno(), 1)
start()
os.register_at_fork(after_in_child=start)
sys.settrace(trace)
threading.settrace(trace)
"""
"""A sitecustomize module that counts a process's instructions in a file, once `is-on` says so."""

Row = dict[str, object]


@contextmanager
def running(
    tree: Path, *, has_history: bool, is_counted: bool = False, is_cluster: bool = False
) -> Iterator[StoreProcess]:
    """Run a new store of a source tree, with the bucket "bench"."""
    with tempfile.TemporaryDirectory() as folder:
        if is_counted:
            Path(folder, "sitecustomize.py").write_text(COUNTER)
            Path(folder, "is-on").write_bytes(b"\0")
        store = StoreProcess(
            Path(folder, "data"),
            ("--workers", "1") if is_counted else (),
            {"PYTHONPATH": f"{folder}:{tree.resolve()}"},
            started_in=Path(folder),
        )
        if is_cluster:
            store = ClusterProcess(store.directory)
        try:
            store.start().client().create_bucket(Bucket="bench")
            if is_cluster:
                (store.admin_url,) = json.loads(Path(folder, "data/cluster.json").read_text())[
                    "admin"
                ]
            if has_history:
                store.admin("bucket", "history", "bench", "--keep", "1d")
            if is_counted:
                with Path(folder, "is-on").open("r+b") as file:
                    file.write(b"\1")
            yield store
        finally:
            store.stop()


def start_sides(ends: ExitStack, before: Path | None, **options: bool) -> dict[str, StoreProcess]:
    trees = {"on": HERE, "off": HERE} | ({} if before is None else {"before": before})
    if before is not None and (before / "gateway/metadata/bucket_history").exists():
        trees["before_on"] = before
    return {
        name: ends.enter_context(running(tree, has_history=name.endswith("on"), **options))
        for name, tree in trees.items()
    }


def send(store: StoreProcess, method: str, prefix: str, connections: int, each: int) -> None:
    """Send `each` requests for distinct keys on every connection."""

    def work(connection: HTTPConnection, signer: load.Signer, thread: int, turn: int) -> None:
        body = BODY if method == "PUT" else None
        load.request(connection, signer, method, f"/bench/{prefix}/{thread}/{turn}", body)

    load.run(load.Target(store.endpoint, *store.credentials), connections, 600, work, each)


def cpu_seconds(store: StoreProcess) -> float:
    assert store.process is not None
    return sum(map(watch.own_cpu_seconds, watch.tree(store.process.pid)))


def build_row(scenario: str, unit: str, costs: dict[str, float]) -> Row:
    row: Row = {"scenario": scenario}
    row |= {f"{unit}_{name}": round(cost, 1) for name, cost in costs.items()}
    row["on_to_off"] = round(costs["on"] / costs["off"], 3)
    if "before" in costs:
        row["off_to_before"] = round(costs["off"] / costs["before"], 3)
    if "before_on" in costs:
        row["on_to_before_on"] = round(costs["on"] / costs["before_on"], 3)
    return row


def measure_cpu(options: argparse.Namespace, each: int = 50) -> Iterator[Row]:
    """Charge each step everything that its store does until its next step, such as sequencing."""
    with ExitStack() as ends:
        sides, rounds = (
            start_sides(ends, options.before, is_cluster=options.cluster),
            options.rounds,
        )
        for store in sides.values():
            send(store, "PUT", "warm-up", CONNECTIONS, each)
        for step, method in STEPS:
            began = {name: cpu_seconds(store) for name, store in sides.items()}
            for number in range(rounds):
                for store in list(sides.values())[:: 1 if number % 2 else -1]:
                    send(store, method, str(number), CONNECTIONS, each)
            time.sleep(1.5)  # for the keeper to number the last changes
            count = rounds * CONNECTIONS * each
            costs = {
                name: (cpu_seconds(store) - began[name]) / count * 1e6
                for name, store in sides.items()
            }
            yield build_row(f"{step}, {CONNECTIONS} connections", "cpu_us", costs)


def count_requests(store: StoreProcess, method: str, count: int) -> dict[str, float]:
    """Return the instructions per request by role. The first quartile avoids periodic jobs."""
    files = [store.directory.parent / f"{processes_of(store, role)[0]}.count" for role in ROLES]
    target, body = load.Target(store.endpoint, *store.credentials), BODY * (method == "PUT")
    totals = []
    with closing(target.connect()) as connection:
        for turn in range(count):
            load.request(connection, load.Signer(target), method, f"/bench/{turn}", body)
            time.sleep(0.02)  # for the work that follows the response
            totals.append([int.from_bytes(file.read_bytes(), "little") for file in files])
    return {
        role: quantiles(after[at] - before[at] for before, after in pairwise(totals))[0]
        for at, role in enumerate(ROLES)
    }


def measure_instructions(options: argparse.Namespace) -> Iterator[Row]:
    """Count single requests. Only the worker's count is independent of the disk's timing."""
    with ExitStack() as ends:
        sides = start_sides(ends, options.before, is_counted=True)
        for step, method in STEPS:
            counts = {
                name: count_requests(store, method, options.rounds * 8)
                for name, store in sides.items()
            }
            for role in ROLES:
                costs = {name: by_role[role] for name, by_role in counts.items()}
                yield build_row(f"{step}, {role}", "instructions", costs)


def measure_feed(options: argparse.Namespace) -> Iterator[Row]:
    with running(HERE, has_history=True, is_cluster=options.cluster) as store:
        target = load.Target(store.endpoint, *store.credentials)
        connection, signer = target.connect(), load.Signer(target)
        feed = FeedClient(store.endpoint, store.credentials, "bench")
        cursor, put_ms, feed_ms = feed.page()["cursor"], [], []
        for turn in range(options.rounds * 40):
            began = time.perf_counter()
            load.request(connection, signer, "PUT", f"/bench/unobserved/{turn}", BODY)
            put_ms.append((time.perf_counter() - began) * 1000)
            waiting = feed.send(cursor=feed.read_all(cursor)[1], wait=30)
            time.sleep(0.01)
            began = time.perf_counter()
            load.request(connection, signer, "PUT", f"/bench/observed/{turn}", BODY)
            page = receive(waiting)
            feed_ms.append((time.perf_counter() - began) * 1000)
            assert [change["key"] for change in page["changes"]] == [f"observed/{turn}"]
            cursor = page["cursor"]
            time.sleep(0.01)
        connection.close()
    p99_ms = quantiles(feed_ms, n=100)[98]
    yield {
        "scenario": "PUT to feed, idle store",
        "put_p50_ms": round(median(put_ms), 2),
        "feed_p50_ms": round(median(feed_ms), 2),
        "feed_p99_ms": round(p99_ms, 2),
        "feed_p99_to_put_p50": round(p99_ms / median(put_ms), 2),
    }


CASES = {"cpu": measure_cpu, "instructions": measure_instructions, "feed": measure_feed}


def main() -> None:
    """Print a line of JSON for each result, or with `--json` a list."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(CASES))
    against = parser.add_mutually_exclusive_group()
    against.add_argument("--cluster", action="store_true", help="use a cluster with etcd")
    against.add_argument("--before", type=Path, metavar="TREE", help="another source tree")
    parser.add_argument("--rounds", type=int, default=12)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    cases = [CASES[name] for name in options.cases or CASES]
    rows = (row for case in cases for row in case(options))
    if options.json:
        print(json.dumps(list(rows)))
        return
    for row in rows:
        print(json.dumps(row), flush=True)


if __name__ == "__main__":
    main()
