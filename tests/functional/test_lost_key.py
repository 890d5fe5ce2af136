"""The command that `serve` recommends for a lost cluster key brings back the store, with its latest objects."""

import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.bucket_contents import contents
from tests.support.health_oracle import check_health
from tests.support.mounted_stores import fill, new_store
from tests.support.waiting import eventually

DAMAGES: dict[str, Callable[[Path], object]] = {
    "key gone": lambda directory: (directory / "cluster.key").unlink(),
    "key wrong": lambda directory: (directory / "cluster.key").write_bytes(bytes(32)),
    "directory gone": shutil.rmtree,
}


@pytest.mark.parametrize(
    "damage",
    [
        pytest.param("key wrong", marks=pytest.mark.faults),
        pytest.param("key gone", marks=pytest.mark.soak),
        pytest.param("directory gone", marks=pytest.mark.soak),
    ],
)
def test_the_recommended_restore_loses_nothing(tmp_path, damage):
    store, _ = new_store(tmp_path, 3)
    backup = str(tmp_path / "backup.tar")
    try:
        store.start()
        create = ("backup", "create", backup, "--dir", str(store.directory))
        eventually(lambda: store.run_admin(*create).exit_code == 0, 90)
        stored = fill(store)
        store.kill()
        DAMAGES[damage](store.directory)
        refusal = store.run_to_end()[1]
        advice = re.search(r"`ostraka admin (backup restore FILE [^`]+)`", refusal)
        assert advice is not None, refusal
        result = store.run_admin_offline(*advice[1].replace("FILE", backup).split())
        assert result.exit_code == 0, result.output
        assert contents(store.start().client()) == stored
        check_health(store)
    finally:
        store.kill()
