"""Small writes of this source tree beside those of another one, in turn on the same machine:

    git worktree add ../before COMMIT
    python -m tests.bench.small_writes ../before

PUT of 1 KiB, with 16 connections as the disk is and where each flush takes 2 ms longer, as on many SSDs, and with
one connection where it takes 8 ms, as on a hard disk. Prints the rates, the CPU time of all server processes, and
this tree's share of the other's.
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
"""By how much longer a PUT takes when each flush does tells how many it waits for, however busy the machine."""
HERE = Path(__file__).parents[2]
SLOW = """
import sqlite3, time
try:
    import placement.metastore.sqlite.commits as metastore
except ImportError:  # an earlier tree
    import placement.metastore.sqlite.store as metastore
import storage_node.io.flush as flush, storage_node.node as node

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
"""Loaded by every process of the store: what a flush takes is not left to the disk."""


@dataclass
class Side:
    """A new store of one source tree, and what its clients saw: PUTs a second, and CPU milliseconds of each."""

    store: StoreProcess
    rates: list[float] = field(default_factory=list)
    cpu_ms: list[float] = field(default_factory=list)

    def put(self, connections: int, seconds: float) -> None:
        """Store objects for so long."""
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
    """Its store, each of whose flushes takes that much longer."""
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
    """Their stores run beside each other and are asked in turn, since a machine is not equally fast all the
    time."""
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
