"""Takes the code of an earlier release from the repository's history."""

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
RELEASES = ("b2b7d5b", "5d71307a", "3b6c4af5", "15f81247")
"""The commits of the earlier releases, oldest first."""
LAST_RELEASE = RELEASES[-1]
"""The release to which a store can return until its upgrade is finished."""
RELEASE_0_2 = RELEASES[2]
"""The commit of 0.2.0, which has bucket history but neither compression nor appends."""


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
    return directory
