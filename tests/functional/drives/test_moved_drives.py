"""`serve` restarts with its drives at other paths, and with as many lost as status allows."""

import re
import shutil

import pytest

from tests.support.bucket_contents import contents
from tests.support.health_oracle import HealthOracle, check_health
from tests.support.machines import killed_at_the_end, new_machines, start_cluster
from tests.support.mounted_stores import fill, new_store, options
from tests.support.waiting import eventually


def test_a_killed_store_starts_with_its_drives_moved_and_reordered(tmp_path):
    store, mounts = new_store(tmp_path, 6)
    try:
        stored = fill(store.start())
        store.kill()
        moved = [mount.rename(tmp_path / f"e{6 - n}") for n, mount in enumerate(mounts)]
        store.options = options(sorted(moved))
        store.start()
        assert f"drive 1 is now at {moved[0]}" in store.output
        assert contents(store.client()) == stored
        drives = store.admin("drive", "list")
        assert [(drive["path"], drive["condition"]) for drive in drives] == [
            (str(mount), "up") for mount in moved
        ]
        check_health(store)
    finally:
        store.kill()


@pytest.mark.soak
def test_the_advice_for_lost_drives_works_after_the_others_moved(tmp_path):
    store, mounts = new_store(tmp_path, 6)
    try:
        fill(store.start())
        assert store.stop() == 0
        for mount in mounts[:3]:
            shutil.rmtree(mount)
            mount.mkdir()
        store.options = options([mount.rename(tmp_path / f"e{mount.name}") for mount in mounts])
        advice = re.search(r"`ostraka admin (drive out [^`]+)`", store.run_to_end()[1])
        assert advice is not None
        result = store.run_admin_offline(*advice[1].split())
        assert result.exit_code == 0, result.output
        store.start()
    finally:
        store.kill()


@pytest.mark.timeout(300)
@pytest.mark.parametrize("loses_dir", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_drive_that_is_out_does_not_count_as_missing_at_a_restart(tmp_path, loses_dir):
    store, mounts = new_store(tmp_path, 7)
    try:
        stored = fill(store.start())
        shutil.rmtree(mounts[6])
        if loses_dir:  # stopping takes a snapshot, and then only the log gets the later changes
            # Log records are not rebuilt, so none after the snapshot may rely on this drive.
            eventually(lambda: '"tolerance": 1' in store.run_admin("status", "--json").stdout, 30)
            store.stop()
            store.constants = {
                "ops.keeper.metadata_snapshots.FIRST_RUN_DELAY_SECONDS_MAX": 3600.0,
                "ops.keeper.metadata_snapshots.FIRST_RUN_INTERVAL_DIVISOR": 0.001,
            }
            store.start()
        eventually(lambda: store.run_admin("drive", "out", str(mounts[6])).exit_code == 0, 30)

        def is_rebuilt():
            status = store.admin("status")
            return status["tolerance"] == 2 and not status["moving"]

        eventually(is_rebuilt, 120)
        if loses_dir:
            store.admin("backup", "create", str(tmp_path / "b.tar"), "--dir", str(store.directory))
        store.kill()
        for lost in (*mounts[:2], *([store.directory / "metadata"] if loses_dir else [])):
            shutil.rmtree(lost)
        assert contents(store.start().client()) == stored
        check_health(store)
    finally:
        store.kill()


@pytest.mark.soak
@pytest.mark.timeout(400)
def test_a_machine_of_a_cluster_finds_its_drives_swapped_and_moved(tmp_path):
    with killed_at_the_end(new_machines(tmp_path, 1)) as (machine,):
        start_cluster([machine], "--machines", "1", "--etcd-members", "1")
        credentials = machine.state / "credentials.json"
        machine.client(credentials).create_bucket(Bucket="bucket")
        machine.client(credentials).put_object(Bucket="bucket", Key="key", Body=b"object")
        before = {drive["path"]: drive["id"] for drive in machine.admin("drive", "list")}
        machine.kill()
        first, second = machine.drives
        moved = first.rename(tmp_path / "moved")
        second.rename(first)
        machine.up("--drive", str(moved), "--drive", str(first)).await_output("ready http://")
        expected = {str(moved): before[str(first)], str(first): before[str(second)]}

        def online():
            drives = machine.admin("drive", "list")
            return {drive["path"]: drive["id"] for drive in drives if drive["condition"] == "up"}

        eventually(lambda: online() == expected, 60)
        assert contents(machine.client(credentials)) == {"key": b"object"}
        HealthOracle.of_machine(machine, credentials).check()
