"""Ostraka beside MinIO and Garage, on one machine and on three.

It needs `unshare` and `ip`. The peers are the programs `minio` and `garage`, if they are in PATH. In each round, every store is
started afresh and runs all scenarios. A column such as "/ MinIO" divides Ostraka's result by
MinIO's in the same round, and shows the median with the lowest and highest ratio. Progress goes to
standard error. ops/docs/performance.md describes the method.
"""

import argparse
import itertools
import json
import shutil
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.bench.__main__ import table
from tests.bench.comparison.report import OWN_NAME, Case, rows_of
from tests.bench.comparison.scenarios import MIB, SCENARIOS, Sample, Workload
from tests.bench.comparison.stores import Garage, MinIO, Ostraka, Store, enter_private_network
from tests.support.local_cluster import etcd_binary

PEERS = {"MinIO": MinIO, "Garage": Garage}
DIRECTORIES = {"disk": tempfile.gettempdir(), "tmpfs": "/dev/shm"}


class Contender(NamedTuple):
    name: str
    kind: type[Store]
    program: str


def contenders(peers: Sequence[str], checkout: Path | None) -> Iterator[Contender]:
    yield Contender(OWN_NAME, Ostraka, str(Path(sys.executable).with_name("ostraka")))
    if checkout is not None:
        yield Contender("checkout", Ostraka, str(checkout.absolute() / ".venv/bin/ostraka"))
    for name, kind in PEERS.items():
        if name.lower() in peers:
            if program := shutil.which(name.lower()):
                yield Contender(name, kind, program)
            else:
                _print_progress(f"{name} is left out, because `{name.lower()}` is not in PATH")


def measure(contender: Contender, cases: Sequence[Case], seconds: float) -> Iterator[Sample]:
    """Start a new store and run the cases, which agree in their machines and their filesystem."""
    parent = DIRECTORIES["tmpfs" if cases[0].is_in_memory else "disk"]
    with (
        tempfile.TemporaryDirectory(dir=parent) as directory,
        contender.kind(contender.program, Path(directory), cases[0].machines).running() as store,
    ):
        workload = Workload(store, seconds)
        for case in cases:
            sample = workload.run(case.scenario)
            _print_progress(
                f"{contender.name:8} {case.machines} {case.title:33} {_describe(sample)}"
            )
            yield sample


def _describe(sample: Sample) -> str:
    used = sorted(sample.cpu_seconds.items(), key=lambda item: -item[1])[:4]
    used.append(("client", sample.client_cpu_seconds))
    parts = ", ".join(f"{name} {1000 * cpu / sample.operations:.3f}" for name, cpu in used)
    memory = sample.memory_bytes / MIB
    return f"{sample.rate:8.1f} /s {memory:5.0f} MiB {sample.cpu_ms:7.3f} ms CPU ({parts})"


def _print_progress(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    names, peers = [scenario.name for scenario in SCENARIOS], [name.lower() for name in PEERS]
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="length of one scenario")
    parser.add_argument("--machines", type=int, nargs="+", choices=(1, 3), default=(3, 1))
    parser.add_argument("--scenarios", nargs="+", choices=names, default=names)
    parser.add_argument("--peers", nargs="*", choices=peers, default=peers)
    parser.add_argument(
        "--filesystems",
        nargs="+",
        choices=DIRECTORIES,
        default=DIRECTORIES,
        help="the disk is that of TMPDIR; only large objects are measured on tmpfs",
    )
    parser.add_argument("--checkout", type=Path, help="also measure this checkout of Ostraka")
    return parser.parse_args()


def main() -> int:
    options = _parse_arguments()
    enter_private_network()
    stores = list(contenders(options.peers, options.checkout))
    for store in [*stores, Contender("etcd", Store, etcd_binary())]:
        _print_progress(store.kind.version(store.program))
    results: dict[Case, dict[str, list[Sample]]] = defaultdict(lambda: defaultdict(list))
    runs = itertools.product(
        range(options.rounds), options.machines, options.filesystems, range(len(stores))
    )
    for round_number, machines, filesystem, turn in runs:
        # The order rotates, because a store inherits the memory that the previous one warmed up.
        store = stores[(round_number + turn) % len(stores)]
        cases = [
            Case(machines, scenario, filesystem == "tmpfs")
            for scenario in SCENARIOS
            if scenario.name in options.scenarios and (scenario.is_large or filesystem == "disk")
        ]
        # Garage's large writes are limited by the CPU even on a disk.
        if cases and not (store.kind is Garage and filesystem == "tmpfs"):
            for case, sample in zip(cases, measure(store, cases, options.seconds), strict=True):
                results[case][store.name].append(sample)
    rows = rows_of(results)
    print(json.dumps(rows) if options.json else table(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
