"""Makes the file operations of a real store fail, hang or take longer, and records them.

The store runs with the library that is built from `faulty_disk.c`.
"""

import atexit
import contextlib
import functools
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

OBSERVE, HANG, DELAY = 0, -1, -2
"""The effects other than an errno. `DELAY` adds a tenth of a second to each operation."""


class DiskEvent(NamedTuple):
    """An operation on a path that matched a rule.

    `name` is "write", "rename", "mkdir", "flush" (started), "flushed" (succeeded) or "fault".
    `numbers` are a write's offset and length, or identify a flush. `source` is set for a rename.
    """

    name: str
    path: Path
    numbers: tuple[int, int]
    source: Path


@functools.cache
def _build_library() -> Path:
    if shutil.which("cc") is None:
        pytest.skip("there is no C compiler")
    folder = Path(tempfile.mkdtemp(prefix="faulty-disk-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    built, source = folder / "faulty_disk.so", Path(__file__).with_suffix(".c")
    subprocess.run(["cc", "-shared", "-fPIC", "-pthread", "-o", built, source, "-ldl"], check=True)
    return built


class FaultyDisk:
    """Controls the file operations of the processes that are started with `environment`."""

    def __init__(self, folder: Path) -> None:
        self._rules_path, self._trace_path = folder / "disk.rules", folder / "disk.trace"
        self._rules: list[str] = []
        self._trace_path.touch()
        self.environment = {
            "LD_PRELOAD": str(_build_library()),
            "DISK_FAULT_RULES": str(self._rules_path),
            "DISK_FAULT_TRACE": str(self._trace_path),
        }

    @contextlib.contextmanager
    def rule(self, operations: str, effect: int, pattern: Path) -> Iterator[None]:
        """Apply an effect to some of the operations "read write flush" during the block.

        In `pattern`, `*` also matches slashes. Of two matching rules, the later one applies.
        """
        before = self._rules
        self._set_rules([f"{name} {effect} {pattern}\n" for name in operations.split()] + before)
        try:
            yield
        finally:
            self._set_rules(before)

    def _set_rules(self, rules: list[str]) -> None:
        self._rules = rules
        draft = self._rules_path.with_suffix(".new")
        draft.write_text("".join(rules))
        draft.rename(self._rules_path)

    def events(self) -> list[DiskEvent]:
        """Return all events so far, in the order in which they happened."""
        events = []
        for line in self._trace_path.read_text().split("\n")[:-1]:
            name, first, second, paths = line.split(" ", 3)
            path, _, source = paths.partition("\t")
            events.append(DiskEvent(name, Path(path), (int(first), int(second)), Path(source)))
        return events

    def count_faults(self) -> int:
        """Return how many operations have been failed, held or delayed."""
        return sum(event.name == "fault" for event in self.events())
