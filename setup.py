"""Keeps the files of earlier builds out of an installation. `pyproject.toml` has all other settings."""

import shutil
import sys
from pathlib import Path

from setuptools import setup
from setuptools.command.build import build


class CleanBuild(build):
    """pip builds in the clone, where setuptools would reuse modules that an upgrade has removed."""

    def run(self) -> None:
        for package in {name.partition(".")[0] for name in self.distribution.packages}:
            if (built := Path(self.build_lib, package)).exists():
                shutil.rmtree(built)
        super().run()


if sys.platform != "linux":  # before pip tries to build the dependencies
    sys.exit("Ostraka runs only on Linux, so use a container or a virtual machine.")
setup(cmdclass={"build": CleanBuild})
