"""A cluster of real processes on loopback whose drives can be slowed down to hard disks."""

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.support import hard_disk
from tests.support.hard_disk import DiskStateFile, DiskUsage
from tests.support.local_cluster import (
    OSTRAKA,
    ClusterFailed,
    LocalCluster,
    Member,
    accepted_variables,
    free_ports,
)
from tests.support.store_process import PROGRAM


class HardDiskCluster(LocalCluster):
    """A `LocalCluster` with several keepers whose nodes run under the hard-disk model.

    The drives work at full speed until `set_slow(True)`. With `checkout`, all processes run the
    code in that directory, with its `.venv` if it has one.
    """

    def __init__(
        self, directory: Path, *, keepers: int = 1, checkout: Path | None = None, **options: Any
    ) -> None:
        super().__init__(directory.resolve(), **options)
        self._keepers = keepers
        self._checkout = checkout
        self._python = sys.executable
        self._states: dict[str, DiskStateFile] = {}
        self._drives: dict[Path, tuple[DiskStateFile, int]] = {}
        if checkout is not None:
            self._environment |= {"PYTHONPATH": str(checkout), "PYTHONDONTWRITEBYTECODE": "1"}
            if (checkout / ".venv").exists():
                self._python = str(checkout / ".venv/bin/python")

    def set_slow(self, slow: bool, slowdown: float = 1.0) -> None:
        """Switch the model on or off for all nodes that have been started.

        `slowdown` stretches every access, and must be the same each time that the model is on.
        """
        for state in self._states.values():
            state.slowdown = slowdown if slow else 0.0

    def disk_usage(self) -> dict[Path, DiskUsage]:
        """Return the work that each drive, by directory, has been given while the model was on."""
        return {path: state.usage(number) for path, (state, number) in self._drives.items()}

    def admin(self, *arguments: str, with_json: bool = True) -> Any:
        if self._checkout is None:
            return super().admin(*arguments, with_json=with_json)
        done = subprocess.run(
            [self._python, "-P", "-c", PROGRAM, "admin", *arguments, *["--json"] * with_json],
            env=accepted_variables(self._environment_of("admin") | self._root()),
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        if done.returncode:
            raise ClusterFailed(done.stderr.strip() or done.stdout.strip())
        return json.loads(done.stdout) if with_json else done.stdout

    def _member(self, name: str, kind: str, command: Sequence[str]) -> Member:
        words = command[len(OSTRAKA) :]
        if kind == "node":
            path = self.directory / f"{name}.disks"
            state = self._states[name] = DiskStateFile(path)
            roots = [Path(words[n + 1]) for n, word in enumerate(words) if word == "--drive"]
            self._drives |= {root: (state, number) for number, root in enumerate(roots)}
            command = [self._python, "-P", hard_disk.__file__, str(path), *words]
        elif kind in ("gateway", "keeper") and self._checkout is not None:
            command = [self._python, "-P", "-c", PROGRAM, *words]
        return super()._member(name, kind, command)

    def _start_keeper(self) -> None:
        super()._start_keeper()
        others = []
        for number, port in enumerate(free_ports(self._keepers - 1), 2):
            command = [*OSTRAKA, "keeper", "--admin-port", str(port)]
            command += ["--grace", str(self._grace_seconds)]
            others.append(self._member(f"keeper{number}", "keeper", command))
            others[-1].start()
        for keeper in others:
            keeper.await_output("ready ")
