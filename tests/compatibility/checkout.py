"""Runs this directory's programs with the code of an earlier release, or of the working tree."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from tests.compatibility.comparison import Interface
from tests.support.compiled_sources import PACKAGES
from tests.support.local_cluster import accepted_variables
from tests.support.releases import ROOT, extract_release, find_earlier_python
from tests.support.store_process import CLEAN_ENVIRONMENT


@dataclass
class Checkout:
    """A directory with Ostraka's packages and chart. `commit` is empty for the working tree."""

    root: Path = ROOT
    commit: str = ""

    @classmethod
    def of_release(cls, commit: str, directory: Path) -> Checkout:
        return cls(extract_release(commit, directory / commit, *PACKAGES, "helm"), commit)

    @classmethod
    def with_renames(cls, directory: Path, renames: Iterable[tuple[str, ...]]) -> Checkout:
        """Copy the working tree. Each rename starts with a file, a text and its replacement."""
        for name in (*PACKAGES, "helm"):
            shutil.copytree(ROOT / name, directory / name)
        for name, old, new, *_ in renames:
            text = (directory / name).read_text()
            assert old in text, f"{name} no longer contains {old}: choose another rename"
            (directory / name).write_text(text.replace(old, new))
        return cls(directory)

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that make Python import this checkout."""
        return {"PYTHONPATH": f"{self.root}:{ROOT}", "PYTHONDONTWRITEBYTECODE": ""}

    def start_command_runner(self) -> subprocess.Popen[str]:
        return self._start(
            find_earlier_python() if self.commit else sys.executable, "command_runner"
        )

    def _start(self, python: str, program: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [python, "-P", "-m", f"tests.compatibility.{program}", self.root],
            env=accepted_variables(CLEAN_ENVIRONMENT | self.variables),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    @cached_property
    def declared(self) -> Interface:
        with self._start(sys.executable, "declared_interface") as process:
            output, _ = process.communicate()
        assert process.returncode == 0, f"cannot read the interface of {self.root}"
        return dict(json.loads(output))
