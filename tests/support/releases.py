"""Takes the code of an earlier release from the repository's history."""

import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from tests.support.skips import require_tool
from tests.tools.recipes import EARLIER_RELEASE

ROOT = Path(__file__).parents[2]
RELEASES = ("b2b7d5b", "5d71307a", "3b6c4af5", "15f81247")
"""The commits of the earlier releases, oldest first."""
LAST_RELEASE = RELEASES[-1]
"""The release to which a store can return until its upgrade is finished."""
RELEASE_0_2 = RELEASES[2]
"""The commit of 0.2.0, which has bucket history but neither compression nor appends."""
_MARKER_NAME = ".earlier-release"


def extract_release(commit: str, directory: Path, *paths: str) -> Path:
    """Write a commit's files, or only those under `paths`, into a new directory and return it.

    Skip the test if the commit is missing.
    """
    archive = subprocess.run(
        ["git", "archive", commit, *paths], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"the commit {commit} is not in this checkout's history")
    directory.mkdir()
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    (directory / _MARKER_NAME).touch()
    return directory


def find_earlier_python() -> str:
    """Return the Python that has the libraries of earlier releases, which do not support ours."""
    return str(require_tool(EARLIER_RELEASE) / "bin/python")


def with_matching_python[Word](
    command: Sequence[Word], environment: Mapping[str, str]
) -> list[Word | str]:
    """Return the command, with another Python if PYTHONPATH starts with an extracted release."""
    first = environment.get("PYTHONPATH", "").partition(":")[0]
    python = find_earlier_python() if Path(first, _MARKER_NAME).exists() else sys.executable
    return [python if word == sys.executable else word for word in command]
