"""The socket directories of gateways are removed, even after a kill."""

import os
import tempfile
import time
from pathlib import Path

import pytest

from ops.store.run_directory import temporary_run_directory


def test_only_directories_of_killed_gateways_are_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    left, young = tmp_path / "ostraka-gateway-left", tmp_path / "ostraka-gateway-young"
    for directory in (left, young):
        directory.mkdir()
        (directory / "worker-0.sock").touch()
    hour_ago = time.time() - 3600
    os.utime(left, (hour_ago, hour_ago))
    with temporary_run_directory() as first:
        os.utime(first, (hour_ago, hour_ago))
        with temporary_run_directory() as second:
            assert sorted(tmp_path.iterdir()) == sorted([young, Path(first), Path(second)])
    assert list(tmp_path.iterdir()) == [young]
