"""Fixtures of the probes."""

from pathlib import Path

import pytest

from tests.support.releases import extract_release

PREVIOUS_RELEASE = "5d71307a"


@pytest.fixture
def previous_release(tmp_path: Path) -> Path:
    """A directory with the code of the previous release, taken from the repository's history."""
    return extract_release(PREVIOUS_RELEASE, tmp_path / "release")
