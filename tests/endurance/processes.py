"""Samples the memory and open files of every process, and checks those of the first machine."""

import csv
import re
import threading
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

from storage_node.drive.reader import OPEN_FILES_MAX
from storage_node.formats.layout import FILES, SEGMENTS
from tests.bench._watch import tree
from tests.endurance.journal import Journal
from tests.endurance.leaks import (
    ETCD_MEMORY_TOLERANCE_BYTES,
    MEMORY_TOLERANCE_BYTES,
    OPEN_FILES_TOLERANCE,
    Levels,
)
from tests.support.machines import Machine
from tests.support.open_files import files_of_process

INTERVAL_SECONDS = 3.0
_MEMORY_FIELDS = re.compile(r"^(?:RssAnon|RssShmem|VmSwap):\s*(\d+) kB", re.MULTILINE)
"""Mapped files are left out, because the kernel can reclaim their pages."""


class Sample(NamedTuple):
    name: str
    pid: int
    memory_bytes: int
    open_files: int
    """The descriptors, without those of `cached_files`."""
    cached_files: int
    """The open shard files and segments, up to the size of their cache, which fills and empties."""


def sample_processes(machine: Machine) -> list[Sample]:
    samples, process = [], machine.process
    for pid in tree(process.pid) if process else ():
        try:
            status = Path(f"/proc/{pid}/status").read_text()
        except FileNotFoundError, ProcessLookupError:
            continue
        name = status.partition("\n")[0].removeprefix("Name:").strip()
        memory_bytes = 1024 * sum(map(int, _MEMORY_FIELDS.findall(status)))
        files = files_of_process(pid)
        cached = sum(_count_cached(files, drive) for drive in machine.drives)
        samples.append(Sample(name, pid, memory_bytes, len(files) - cached, cached))
    return samples


def _count_cached(files: list[str], drive: Path) -> int:
    directories = tuple(f"{drive.resolve()}/{name}/" for name in (FILES, SEGMENTS))
    return min(sum(file.startswith(directories) for file in files), OPEN_FILES_MAX)


class ProcessSampler(threading.Thread):
    """Writes the samples of all machines to a CSV file."""

    def __init__(self, machines: list[Machine], path: Path) -> None:
        super().__init__(daemon=True)
        self._machines, self._path = machines, path
        self._at_start = sample_processes(machines[0])
        self._series = defaultdict[int, list[Sample]](list)
        self.stopping = threading.Event()

    def run(self) -> None:
        with self._path.open("w", buffering=1) as file:
            rows = csv.writer(file)
            rows.writerow(("time", "machine", *Sample._fields))
            while not self.stopping.wait(INTERVAL_SECONDS):
                for machine in self._machines:
                    for sample in sample_processes(machine):
                        rows.writerow((time.strftime("%F %T"), machine.name, *sample))
                        self._series[sample.pid].append(sample)

    def follow_restarted_etcd(self) -> None:
        """Check the first machine's current etcd and its supervisor, instead of the first ones."""
        now = {each.name: each for each in sample_processes(self._machines[0])}
        self._at_start = [now[old.name] if "etcd" in old.name else old for old in self._at_start]

    def check(self, journal: Journal) -> str:
        """Report the first machine's processes that leak or have exited, and return the figures."""
        running = {sample.pid for sample in sample_processes(self._machines[0])}
        memory_growth, files_growth = [], []
        for name, pid, *_ in self._at_start:
            if pid not in running:
                journal.report_problem(f"the process `{name}` of the first machine has exited")
                continue
            memory = Levels.of([sample.memory_bytes / 2**20 for sample in self._series[pid]])
            files = Levels.of([sample.open_files for sample in self._series[pid]])
            allowed_bytes = (
                ETCD_MEMORY_TOLERANCE_BYTES if name == "etcd" else MEMORY_TOLERANCE_BYTES
            )
            for levels, tolerance, unit in (
                (memory, allowed_bytes / 2**20, "MiB of memory"),
                (files, OPEN_FILES_TOLERANCE, "open files"),
            ):
                text = f"`{name}` had {', '.join(f'{level:.1f}' for level in levels)} {unit}"
                if levels.is_leaking(tolerance):
                    journal.report_problem(f"a process does not level off: {text}")
                else:
                    journal.note(text)
            memory_growth.append(memory.growth)
            files_growth.append(files.growth)
        return (
            f"largest growth of a process {max(memory_growth, default=0):.1f} MiB"
            f" and {max(files_growth, default=0):.0f} open files"
        )
