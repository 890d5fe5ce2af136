"""Measures the CPU time for which other Python processes hold their interpreter locks."""

import os
import subprocess
import sys
from pathlib import Path

_PID_MAX = 1 << 22
_TOTAL_SIZE_BYTES = 8
_SITECUSTOMIZE = """
from ctypes import pythonapi as api

with open({totals!r}, "r+b") as totals:
    if api.start_lock_clock(totals.fileno(), api.PyEval_SaveThread, api.PyEval_RestoreThread):
        raise SystemExit("cannot observe the interpreter lock of this Python")
"""


class LockClock:
    """Compiles `_lock_clock.c` into a directory, and reads the totals that it records there."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._library, self._totals = directory / "lock_clock.so", directory / "totals"
        source = Path(__file__).with_suffix(".c")
        options = ["-O2", "-shared", "-fPIC", "-pthread", "-ldl"]
        subprocess.run(["cc", source, "-o", self._library, *options], check=True)
        self._totals.touch()
        os.truncate(self._totals, _PID_MAX * _TOTAL_SIZE_BYTES)
        (directory / "sitecustomize.py").write_text(_SITECUSTOMIZE.format(totals=str(self._totals)))

    def environment(self, tree: Path) -> dict[str, str]:
        """Return the variables for a measured process that runs the code in `tree`."""
        return {"LD_PRELOAD": str(self._library), "PYTHONPATH": f"{self.directory}:{tree}"}

    def read_seconds(self, pid: int) -> float:
        """Return the total of all threads of a process. It is 0 for programs other than Python."""
        with self._totals.open("rb") as totals:
            total = os.pread(totals.fileno(), _TOTAL_SIZE_BYTES, pid * _TOTAL_SIZE_BYTES)
        return int.from_bytes(total, sys.byteorder) / 1e9
