"""CPU per S3 request, with the records in etcd, in PostgreSQL, and in a PostgreSQL with many keys.

    python -m tests.bench.records --keys 50000000 --directory DIR load
    python -m tests.bench.records --keys 50000000 --directory DIR cpu
    python -m tests.bench.records --keys 50000000 --directory DIR memory

Each cluster has one etcd member, one node with three drives, one gateway worker and one keeper, and
PostgreSQL has no standby. The clusters take turns, and the median of the turns is reported. The CPU
time is that of all processes. The keeper's jobs are suspended, because their first pass
over the loaded records would be charged to the requests. `memory` lets them run.

Requests use random keys. The large database starts with nothing in memory. All loaded records refer
to one 1 KiB object, so a GET costs little besides its lookup.
"""

import argparse
import asyncio
import json
import random
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote

from tests.bench import _load as load
from tests.bench import _records as records
from tests.bench import _watch as watch
from tests.support.local_cluster import LocalCluster
from tests.support.postgres_process import PostgresCluster
from tests.support.signals import suspend

FEW_KEYS = 100_000
BUCKET = "/bench"
BODY = bytes(1024)
OPERATIONS = ("GET", "LIST", "PUT")
_DATABASE = "records1"
_SETTINGS = {"shared_buffers": "512MB", "max_wal_size": "2GB", "checkpoint_timeout": "15min"}
_LOAD_SETTINGS = {**_SETTINGS, "wal_level": "minimal", "max_wal_senders": "0"}
Row = dict[str, object]


class Store:
    """One cluster with `keys` records, whose data stays in a directory."""

    def __init__(self, directory: Path, engine: str, keys: int) -> None:
        self.name = f"{engine}-{keys}"
        self.keys = keys
        self.uses_postgres = engine == "postgres"
        self.folder = directory / self.name
        self._roots: dict[str, int] = {}
        self._target = load.Target("", "", "")
        self._random = random.Random()

    @contextmanager
    def _cluster(self, url: str) -> Iterator[LocalCluster]:
        cluster = LocalCluster(
            self.folder / "cluster",
            etcd_members=1,
            nodes=1,
            drives_per_node=3,
            gateways=1,
            database=url,
            keeper_options=["--metadata-single-server"] if url else [],
        )
        try:
            cluster.start()
            self._target = load.Target(cluster.endpoints[0], *cluster.credentials)
            self._roots = {m.kind: m.process.pid for m in cluster.members.values() if m.process}
            yield cluster
        finally:
            cluster.stop()

    def _put_template(self) -> None:
        connection, signer = self._target.connect(), load.Signer(self._target)
        load.request(connection, signer, "PUT", BUCKET)
        load.request(connection, signer, "PUT", f"{BUCKET}/{records.TEMPLATE}", BODY)
        connection.close()

    def create(self) -> None:
        """Create the cluster and its records, unless an earlier run did."""
        mark = self.folder / "loaded"
        if mark.exists():
            return
        self.folder.mkdir(parents=True)
        if self.uses_postgres:
            with PostgresCluster(folder=self.folder / "db", settings=_LOAD_SETTINGS) as postgres:
                url = postgres.create_database()
                with self._cluster(url):
                    self._put_template()
                asyncio.run(records.load_into_postgres(url, self.keys))
                postgres.primary.sql("SELECT pg_stat_reset()", _DATABASE)  # No vacuum is due.
        else:
            with self._cluster("") as cluster:
                self._put_template()
                asyncio.run(records.load_into_etcd(cluster.etcd_urls, self.keys))
        mark.touch()

    @contextmanager
    def running(self) -> Iterator[None]:
        if not self.uses_postgres:
            with self._cluster(""):
                yield
            return
        if self.keys > FEW_KEYS:
            records.evict_from_page_cache(self.folder / "db")
        with (
            PostgresCluster(folder=self.folder / "db", settings=_SETTINGS) as postgres,
            self._cluster(postgres.url(_DATABASE)),
        ):
            assert postgres.primary.process is not None
            self._roots["postgres"] = postgres.primary.process.pid
            yield

    def suspend_jobs(self) -> None:
        """Suspend the keeper and its supervisor, whose first child is the metadata writer."""
        pids = watch.tree(self._roots["keeper"])
        suspend(pids[0], *pids[2:])

    def _send(self, operation: str, connection: HTTPConnection, signer: load.Signer) -> None:
        if operation == "PUT":
            key = records.s3_key(self._random.getrandbits(64)).decode()
            load.request(connection, signer, "PUT", f"{BUCKET}/{key}", BODY)
            return
        key = records.loaded_key(self._random.randrange(self.keys - 1000), self.keys).decode()
        if operation == "GET":
            assert load.request(connection, signer, "GET", f"{BUCKET}/{key}") == BODY
        else:
            query = f"list-type=2&start-after={quote(key, safe='')}"
            assert b"<KeyCount>1000<" in load.request(
                connection, signer, "GET", BUCKET, query=query
            )

    def measure(self, operation: str, connections: int, seconds: float) -> dict[str, float]:
        """Return the microseconds of CPU time per request, for each kind of process and in all."""
        before = {kind: watch.cpu_seconds(pid) for kind, pid in self._roots.items()}
        count = load.run(
            self._target,
            connections,
            seconds,
            lambda connection, signer, *_: self._send(operation, connection, signer),
        ).operations
        used = {
            "writer" if kind == "keeper" else kind: (watch.cpu_seconds(pid) - before[kind])
            / count
            * 1e6
            for kind, pid in self._roots.items()
        }
        return {"all": sum(used.values()), **used}

    def memory_mib(self, kind: str) -> int:
        """Return the private memory of a kind's processes, which leaves out the shared code."""
        kib = 0
        for pid in watch.tree(self._roots[kind]):
            text = Path(f"/proc/{pid}/smaps_rollup").read_text()
            kib += int(text.partition("Private_Dirty:")[2].split()[0])
        return kib >> 10

    def database_sizes(self) -> Row:
        """Return the size of the database's files, and how much of them the page cache holds."""
        files = [path for path in self.folder.glob("db/primary/base/*/*") if path.is_file()]
        command = ["fincore", "--bytes", "--noheadings", "--output=RES,SIZE", *map(str, files)]
        sizes = list(map(int, subprocess.check_output(command).split()))
        cached, total = sum(sizes[::2]), sum(sizes[1::2])
        return {"store": self.name, "database_mb": total // 10**6, "cached_mb": cached // 10**6}


def compare_cpu(stores: Sequence[Store], options: argparse.Namespace) -> Iterator[Row]:
    """Yield a row for each operation and store, with its ratio to the store before it."""
    turns: dict[tuple[str, str], list[dict[str, float]]] = defaultdict(list)
    with ExitStack() as stack:
        for store in stores:
            stack.enter_context(store.running())
            store.measure("PUT", options.connections, 0.5)
            store.suspend_jobs()
        for operation in OPERATIONS:
            for _ in range(options.turns):
                for store in stores:
                    costs = store.measure(operation, options.connections, options.seconds)
                    turns[operation, store.name].append(costs)
        sizes = [store.database_sizes() for store in stores if store.uses_postgres]
    for operation in OPERATIONS:
        previous = 0.0
        for store in stores:
            own = turns[operation, store.name]
            costs = {kind: statistics.median(turn[kind] for turn in own) for kind in own[0]}
            row: Row = {"operation": operation, "store": store.name}
            if previous:
                row["ratio"] = round(costs["all"] / previous, 2)
            yield row | {f"{kind}_us": round(value) for kind, value in costs.items()}
            previous = costs["all"]
    yield from sizes


def compare_memory(stores: Sequence[Store], options: argparse.Namespace) -> Iterator[Row]:
    """Yield the peak memory of gateway and keeper, with the jobs running and bursts of requests."""
    for store in stores:
        peaks = {"gateway": 0, "keeper": 0}
        with store.running():
            until = time.monotonic() + options.memory_seconds
            for operation in OPERATIONS:
                store.measure(operation, options.connections, options.seconds)
            while time.monotonic() < until:
                peaks = {kind: max(peak, store.memory_mib(kind)) for kind, peak in peaks.items()}
                time.sleep(1)
        yield {"store": store.name, **{f"{kind}_mib": peak for kind, peak in peaks.items()}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("step", nargs="?", choices=("load", "cpu", "memory"), default="cpu")
    parser.add_argument("--json", action="store_true", help="print all rows as one list")
    parser.add_argument("--keys", type=int, default=0, help="size of the large database")
    parser.add_argument("--directory", type=Path, help="keep the loaded clusters here")
    parser.add_argument("--connections", type=int, default=32)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5, help="length of one turn")
    parser.add_argument("--memory-seconds", type=float, default=180.0)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="records") as name:
        Path(name).chmod(0o755)  # As root, PostgreSQL runs as another user.
        directory = (options.directory or Path(name)).absolute()
        stores = [Store(directory, engine, FEW_KEYS) for engine in ("etcd", "postgres")]
        stores += [Store(directory, "postgres", options.keys)] if options.keys else []
        for store in stores:
            store.create()
        rows: list[Row] = []
        if options.step == "cpu":
            rows += compare_cpu(stores, options)
        elif options.step == "memory":
            rows += compare_memory(stores[1:], options)
    print(json.dumps(rows) if options.json else "\n".join(map(json.dumps, rows)))


if __name__ == "__main__":
    main()
