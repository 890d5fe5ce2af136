"""Compares small writes in this source tree with those in another one, on the same machine.

Run `git worktree add ../before COMMIT`, then `python -m tests.bench.small_writes ../before`.

The cases are 1 KiB PUTs over 16 connections, with real flushes and with 2 ms added to each (like
many SSDs), and over one connection with 8 ms added (like a hard disk). The output has the rates,
the CPU time of all server processes, and the ratios between the trees.
"""

import argparse
import json
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path
from statistics import median

from tests.bench import _load as load
from tests.bench import _watch as watch
from tests.support.store_process import StoreProcess

BODY = bytes(range(256)) * 4
CASES = (("16 connections", 16, 0.0), ("16, 2 ms a flush", 16, 2.0), ("1, 8 ms a flush", 1, 8.0))
LONGER_MS = 50.0
"""Delaying each flush by this much shows how many flushes a PUT waits for, even on a busy
machine.
"""
HERE = Path(__file__).parents[2]
SLOW = """
import sqlite3, time
try:
    import placement.metastore.sqlite.commits as metastore, storage_node.io.flush as flush
except ImportError:  # the module layout of 5d71307a
    import placement.metastore.sqlite_commits as metastore, storage_node.flush as flush
import storage_node.node as node

SECONDS = {seconds}
commit, flush_one = metastore.commit, flush._flush_one

def slow_commit(connection):
    if connection.execute("PRAGMA synchronous").fetchone()[0] == 2:  # FULL: SQLite flushes
        time.sleep(SECONDS)
    commit(connection)

def slow_flush(files, fd, whole):
    time.sleep(SECONDS)
    return flush_one(files, fd, whole)

metastore.commit, flush._flush_one = slow_commit, slow_flush
node.open_flusher = flush.ThreadFlusher
"""
"""A sitecustomize module that delays the flushes of every store process."""


@dataclass
class Side:
    """A new store of one source tree, with its measured PUT rates and CPU milliseconds per PUT."""

    store: StoreProcess
    rates: list[float] = field(default_factory=list)
    cpu_ms: list[float] = field(default_factory=list)

    def put(self, connections: int, seconds: float) -> None:
        """Store objects for `seconds` and record the result."""
        assert self.store.process is not None
        target = load.Target(self.store.endpoint, *self.store.credentials)
        turn_of_all = len(self.rates)

        def put(connection: HTTPConnection, signer: load.Signer, thread: int, turn: int) -> None:
            load.request(connection, signer, "PUT", f"/bench/{turn_of_all}/{thread}/{turn}", BODY)

        cpu = watch.cpu_seconds(self.store.process.pid)
        result = load.run(target, connections, seconds, put)
        cpu = watch.cpu_seconds(self.store.process.pid) - cpu
        self.rates.append(result.operations / result.seconds)
        self.cpu_ms.append(cpu / result.operations * 1000)


@contextmanager
def running(tree: Path, flush_ms: float) -> Iterator[Side]:
    """Run the store of a source tree, adding `flush_ms` to each flush."""
    with tempfile.TemporaryDirectory() as folder:
        if flush_ms:
            Path(folder, "sitecustomize.py").write_text(SLOW.format(seconds=flush_ms / 1000))
        path = f"{folder}:{tree.resolve()}"
        store = StoreProcess(
            Path(folder, "data"), environment={"PYTHONPATH": path}, started_in=Path(folder)
        )
        try:
            store.start()
            target = load.Target(store.endpoint, *store.credentials)
            load.request(target.connect(), load.Signer(target), "PUT", "/bench")
            yield Side(store)
        finally:
            store.kill()


def measure(
    trees: dict[str, Path], connections: int, flush_ms: float, seconds: float, rounds: int
) -> dict[str, Side]:
    """Run the stores side by side and measure them alternately, because machine speed varies over
    time.
    """
    with ExitStack() as ends:
        sides = {name: ends.enter_context(running(tree, flush_ms)) for name, tree in trees.items()}
        for number in range(rounds + 1):
            for side in list(sides.values())[:: 1 if number % 2 else -1]:
                side.put(connections, seconds)
        for side in sides.values():  # the first round warms up
            del side.rates[0], side.cpu_ms[0]
    return sides


def compare(before: Path | None, seconds: float, rounds: int) -> Iterator[dict[str, object]]:
    """A row for each case."""
    trees = {"now": HERE} if before is None else {"before": before, "now": HERE}
    for name, connections, flush_ms in CASES:
        sides = measure(trees, connections, flush_ms, seconds, rounds)
        row: dict[str, object] = {"scenario": f"put-1k, {name}"}
        for figure, of in (("ops_s", "rates"), ("cpu_ms_op", "cpu_ms")):
            for which, side in sides.items():
                row[f"{figure}_{which}"] = round(median(getattr(side, of)), 3)
            if before is not None:
                pairs = zip(getattr(sides["now"], of), getattr(sides["before"], of), strict=True)
                row[f"{figure}_ratio"] = round(median(now / then for now, then in pairs), 3)
        if connections == 1:
            waits = measure(trees, connections, flush_ms + LONGER_MS, seconds, rounds)
            for which, side in waits.items():
                longer_ms = 1000 / median(side.rates) - 1000 / median(sides[which].rates)
                row[f"flushes_{which}"] = round(longer_ms / LONGER_MS, 2)
        yield row


def main() -> None:
    """Print a line of JSON for each case, or with `--json` a list."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", type=Path, nargs="?", help="another source tree")
    parser.add_argument("--seconds", type=float, default=1.0, help="of each round")
    parser.add_argument("--rounds", type=int, default=16)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    rows = compare(options.before, options.seconds, options.rounds)
    if options.json:
        print(json.dumps(list(rows)))
        return
    for row in rows:
        print(json.dumps(row), flush=True)


if __name__ == "__main__":
    main()
