"""Measures the serial time of requests, which limits a store however many cores it has.

The serial time is the CPU time per request for which the busiest Python process, other than a
gateway worker, holds its interpreter lock. Each machine has twelve drives. The last release runs
beside this tree, and the rounds alternate between them. See ops/docs/benchmarks.md.
"""

import argparse
import json
import os
import shutil
import signal
import sys
import tempfile
import uuid
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from typing import NamedTuple

import pytest

from ops.config.environment import CANARY_SECONDS, NODE_PROCESSES
from ops.processes.drives.count import default_process_count
from tests.bench import _load as load
from tests.bench import _watch as watch
from tests.bench.__main__ import ROOT, Row, table
from tests.bench._lock_clock import LockClock
from tests.bench.large.store import SLOWEST_SCRUB
from tests.support.machines import killed_at_the_end, new_machines, start_cluster
from tests.support.releases import LAST_RELEASE, extract_release
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess
from tests.support.waiting import eventually

DRIVES = 12
CORES = 16
MIB = 1 << 20
NODE_ROLES = ("storage", "node", "drives")
LESS_PERIODIC_WORK = {**SLOWEST_SCRUB, CANARY_SECONDS: "0"}


class Case(NamedTuple):
    name: str
    size_bytes: int
    connections: int
    requests_each: int
    """The number of requests that each connection sends in a round."""


PUTS = (
    Case("PUT 8 MiB", 8 * MIB, 6, 2),
    Case("PUT 1 MiB", MIB, 12, 3),
    Case("PUT 64 KiB", 64 << 10, 48, 6),
    Case("PUT 1 KiB", 1024, 48, 16),
)
"""Small objects come last, so that background work on them is not charged to a few large ones."""
CASES = {"serve": PUTS, "up": (Case("GET 8 MiB", 8 * MIB, 6, 3), *PUTS)}


class Store(NamedTuple):
    """The main process and the gateway of each machine."""

    roots: Sequence[int]
    targets: Sequence[load.Target]


class Process(NamedTuple):
    pid: int
    role: str


class Usage(NamedTuple):
    """CPU seconds of all processes, and those with the lock held for each one but the workers."""

    cpu: float
    locked: Mapping[Process, float]


def build_launcher(environment: Mapping[str, str]) -> tuple[str, ...]:
    """Set the variables with `env`, because the test helpers take any PYTHONPATH for a release."""
    return ("env", *(f"{name}={value}" for name, value in environment.items()))


@contextmanager
def run_serve(directory: Path, environment: dict[str, str]) -> Iterator[Store]:
    options = ("--drives", str(DRIVES), "--workers", "2")
    store = StoreProcess(directory / "data", options, launcher=build_launcher(environment))
    try:
        store.start()
        assert store.process is not None
        yield Store([store.process.pid], [load.Target(store.endpoint, *store.credentials)])
    finally:
        store.kill()


@contextmanager
def run_cluster(directory: Path, environment: dict[str, str]) -> Iterator[Store]:
    with killed_at_the_end(new_machines(directory, 3)) as machines:
        for machine in machines:
            machine.environment, machine.launcher = environment, build_launcher(environment)
            machine.drives = tuple(machine.folder / f"d{n}" for n in range(1, DRIVES + 1))
            for drive in machine.drives:
                drive.mkdir(exist_ok=True)
        start_cluster(machines)
        eventually(lambda: machines[0].admin("status")["state"] == "ok", 120)
        keys = json.loads((machines[0].state / "credentials.json").read_text())
        try:
            yield Store(
                [machine.process.pid for machine in machines if machine.process],
                [load.Target(one.url, keys["access_key"], keys["secret_key"]) for one in machines],
            )
        except Exception as error:
            for machine in machines:  # the logs are about to be deleted
                error.add_note(f"{machine.name} with {environment}:\n{machine.output[-2000:]}")
            raise


def read_usage(store: Store, clock: LockClock) -> Usage:
    cpu, locked = 0.0, {}
    for pid in (pid for root in store.roots for pid in watch.tree(root)):
        cpu += watch.own_cpu_seconds(pid)
        role = Path(f"/proc/{pid}/comm").read_text().removeprefix("ostraka ").strip()
        if not role.startswith("worker"):
            locked[Process(pid, role)] = clock.read_seconds(pid)
    return Usage(cpu, locked)


def require_process_count(store: Store, clock: LockClock, count: int) -> None:
    found = [process.role for process in read_usage(store, clock).locked].count("drives")
    expected = count * len(store.roots) if count > 1 else 0
    assert found == expected, f"{found} drive processes are running instead of {expected}"


def send_requests(store: Store, case: Case, method: str, prefix: str) -> int:
    """Send one round of requests, divided evenly among the gateways, and return their number."""
    body = os.urandom(case.size_bytes) if method == "PUT" else None

    def send_to(machine: int) -> int:
        def send(connection: HTTPConnection, signer: load.Signer, thread: int, turn: int) -> None:
            path = f"/bench/{prefix}/{machine}/{thread}/{turn}"
            load.request(connection, signer, method, path, body)

        target, connections = store.targets[machine], case.connections // len(store.targets)
        return load.run(target, connections, 60, send, case.requests_each).operations

    with ThreadPoolExecutor(len(store.targets)) as pool:
        return sum(pool.map(send_to, range(len(store.targets))))


def measure_round(store: Store, case: Case, clock: LockClock, number: int) -> Usage:
    """Return the usage per request. Round 0 also writes the objects that GETs read."""
    method = case.name.split()[0]
    prefix = "read" if method == "GET" else uuid.uuid4().hex
    if method == "GET" and number == 0:
        send_requests(store, case, "PUT", prefix)
    before = read_usage(store, clock)
    count = send_requests(store, case, method, prefix)
    after = read_usage(store, clock)
    assert before.locked.keys() == after.locked.keys(), "a process started or ended in a round"
    locked = {one: (after.locked[one] - start) / count for one, start in before.locked.items()}
    return Usage((after.cpu - before.cpu) / count, locked)


def find_busiest(rounds: Sequence[Usage], roles: Sequence[str] = ()) -> tuple[float, str]:
    """Return the serial time in seconds, and the role of the process that determines it.

    Each process is averaged first. The busiest of each round would mostly reflect where that
    round's few objects happened to be placed.
    """
    return max(
        (sum(usage.locked[process] for usage in rounds) / len(rounds), process.role)
        for process in rounds[0].locked
        if not roles or process.role in roles
    )


def summarize(case: Case, rounds: Sequence[Usage], baseline: Sequence[Usage] | None) -> Row:
    seconds, role = find_busiest(rounds)
    row: Row = {
        "busiest": role,
        "serial_ms": round(seconds * 1000, 3),
        "ceiling_ops_s": round(1 / seconds),
        "ceiling_mib_s": round(case.size_bytes / MIB / seconds),
        "node_serial_ms": round(find_busiest(rounds, NODE_ROLES)[0] * 1000, 3),
        "cpu_ms": round(median(usage.cpu for usage in rounds) * 1000, 2),
    }
    if baseline:
        pairs = zip(rounds, baseline, strict=True)
        row["serial_ratio"] = round(seconds / find_busiest(baseline)[0], 2)
        row["cpu_ratio"] = round(median(now.cpu / then.cpu for now, then in pairs), 2)
    return row


def compare(
    kind: str, sides: Mapping[str, dict[str, str]], baseline: str, clock: LockClock, rounds: int
) -> Iterator[Row]:
    """Run a store with each side's environment, and yield a row for each case and side."""
    with ExitStack() as stack:
        stores, run = {}, run_serve if kind == "serve" else run_cluster
        for name, environment in sides.items():
            directory = Path(tempfile.mkdtemp(dir=clock.directory))
            stack.callback(shutil.rmtree, directory)
            stores[name] = stack.enter_context(run(directory, environment | LESS_PERIODIC_WORK))
            if name != baseline:
                require_process_count(stores[name], clock, int(environment[NODE_PROCESSES]))
            target = stores[name].targets[0]
            load.request(target.connect(), load.Signer(target), "PUT", "/bench")
        for case in CASES[kind]:
            results: dict[str, list[Usage]] = {name: [] for name in stores}
            for number in range(rounds + 1):
                for name in list(stores)[:: 1 if number % 2 else -1]:
                    usage = measure_round(stores[name], case, clock, number)
                    if number:  # round 0 warms up
                        results[name].append(usage)
            for name, usages in results.items():
                figures = summarize(case, usages, results.get(baseline))
                yield {"store": kind, "request": case.name, "code": name, **figures}


def extract_baseline(commit: str, directory: Path) -> Path | None:
    """Return a commit's tree with this tree's compiled modules, or None if it is unavailable."""
    try:
        tree = extract_release(commit, directory)
    except pytest.skip.Exception as error:
        print(f"{error}, so there are no ratios", file=sys.stderr)
        return None
    for module in ROOT.glob("gateway/**/*.so"):
        shutil.copy(module, tree / module.relative_to(ROOT))
    return tree


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kinds", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument(
        "--processes",
        nargs="+",
        type=int,
        choices=range(1, DRIVES + 1),
        metavar="N",
        default=[default_process_count(CORES, DRIVES)],
        help=f"numbers of processes that hold a machine's drives (default: as on {CORES} cores)",
    )
    parser.add_argument("--against", default=LAST_RELEASE, metavar="COMMIT")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument(
        "--quick", dest="rounds", action="store_const", const=1, help="run only one round"
    )
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the stores are removed
    CLEAN_ENVIRONMENT.pop(NODE_PROCESSES, None)  # earlier releases reject it
    rows: list[Row] = []
    with tempfile.TemporaryDirectory() as directory:
        clock, sides = LockClock(Path(directory)), {}
        if tree := extract_baseline(options.against, Path(directory, "baseline")):
            sides[options.against] = clock.environment(tree)
        for count in options.processes:
            sides[f"processes={count}"] = clock.environment(ROOT) | {NODE_PROCESSES: str(count)}
        for kind in options.kinds:
            for row in compare(kind, sides, options.against, clock, options.rounds):
                print(*row.values(), file=sys.stderr)  # progress
                rows.append(row)
    print(json.dumps(rows) if options.json else table(rows))


if __name__ == "__main__":
    main()
