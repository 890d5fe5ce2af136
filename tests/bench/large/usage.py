"""Measures the CPU time and the peak memory of each of a store's processes."""

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.bench._watch import cpu_seconds, own_cpu_seconds
from tests.bench.large.store import Store
from tests.support.local_cluster import descendants

DATABASES = ("etcd", "postgres")
MEMORY_POLL_SECONDS = 0.5
CpuSeconds = dict[str, float]
"""CPU time by the name of the process, such as `node1` or `keeper2/writer`."""


def _ostraka_processes(store: Store) -> Iterator[tuple[str, int]]:
    for name, main_pid in store.ostraka_pids().items():
        yield name, main_pid
        for pid in descendants(main_pid):
            with suppress(OSError):  # the process has ended
                title = Path(f"/proc/{pid}/cmdline").read_text().rstrip("\0").split()
                if title[:1] == ["ostraka"]:
                    yield f"{name}/{title[1]}", pid


def read_cpu(store: Store) -> CpuSeconds:
    used = {name: cpu_seconds(pid) for name, pid in store.database_pids().items()}
    for name, pid in _ostraka_processes(store):
        used[name] = used.get(name, 0.0) + own_cpu_seconds(pid)
    return used


def subtract(after: CpuSeconds, before: CpuSeconds) -> CpuSeconds:
    return {name: seconds - before.get(name, 0.0) for name, seconds in after.items()}


def scale(used: CpuSeconds, factor: float) -> CpuSeconds:
    return {name: seconds * factor for name, seconds in used.items()}


def ostraka_total(used: CpuSeconds) -> float:
    return sum(seconds for name, seconds in used.items() if name not in DATABASES)


def busiest_keeper_share(used: CpuSeconds) -> float:
    """Return the largest share of the keepers' CPU time. PostgreSQL's writers are not keepers."""
    by_machine: CpuSeconds = {}
    for name, seconds in used.items():
        if role_of(name) == "keeper":
            machine = name.partition("/")[0]
            by_machine[machine] = by_machine.get(machine, 0.0) + seconds
    return max(by_machine.values()) / sum(by_machine.values())


def role_of(name: str) -> str:
    return re.sub(r"[-\d]+$", "", name.rpartition("/")[2])


@contextmanager
def peak_memory(store: Store) -> Iterator[dict[str, float]]:
    """Yield the highest resident size of any Ostraka process during the block, in MiB by role."""
    peaks: dict[str, float] = {}
    stop = threading.Event()

    def sample() -> None:
        while not stop.wait(MEMORY_POLL_SECONDS):
            for name, pid in _ostraka_processes(store):
                with suppress(OSError):  # the process has ended
                    status, role = Path(f"/proc/{pid}/status").read_text(), role_of(name)
                    if found := re.search(r"VmHWM:\s*(\d+)", status):
                        peaks[role] = max(peaks.get(role, 0.0), round(int(found[1]) / 1024, 1))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield peaks
    finally:
        stop.set()
        thread.join()
