"""Drives and machines of `ostraka up` are added and removed under load."""

import pytest

from tests.functional.etcd_faults import voter_ids
from tests.functional.steady_load import under_load
from tests.functional.up_cluster import Objects, print_logs
from tests.support import warm_start
from tests.support.machines import killed_at_the_end, new_machines, start_cluster
from tests.support.store_process import CLEAN_ENVIRONMENT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(900)]


@pytest.fixture
def machines(tmp_path):
    """Three running machines, and a fourth that has not joined."""
    with killed_at_the_end(new_machines(tmp_path, 4)) as made:
        start_cluster(made[:3])
        yield made
        print_logs(made)


def shards_by_path(machine):
    """Return the number of shards on each drive that is in use."""
    drives = machine.admin("drive", "list")
    return {drive["path"]: drive["shards"] for drive in drives if drive["slot"] is not None}


def test_drives_and_machines_are_added_and_removed_under_load(machines):
    first, leaver, third, newcomer = machines
    objects = Objects(first)
    objects.await_ok(first)
    with under_load(objects.credentials, [machine.url for machine in machines]):
        added = third.folder / "d3"
        added.mkdir()
        third.drives += (added,)
        third.stop()
        third.up(*(word for drive in third.drives for word in ("--drive", str(drive))))
        newcomer.up("--join", first.invite())
        for machine in (third, newcomer):
            machine.await_output("added new drives")
            machine.await_output("ready http://")
        new = [str(drive) for drive in (added, *newcomer.drives)]
        eventually(lambda: all(map(shards_by_path(first).get, new)), 180)

        key_copy = leaver.drives[0] / "ostraka.key"  # as `serve --key-on-drives` leaves it
        key_copy.write_text("{}")
        left = warm_start.run(["leave", "--dir", str(leaver.state)], CLEAN_ENVIRONMENT, 400)
        assert left.returncode == 0, left.stdout + left.stderr
        assert leaver.process.wait(60) == 0
        assert not key_copy.exists()
        kept = {file.name for file in leaver.state.rglob("*") if file.is_file()}
        assert kept == {"machine.json", "state.json", "etcd.members", "etcd.members.json", "left"}
    staying = [first, third, newcomer]
    assert shards_by_path(first).keys() == {str(drive) for m in staying for drive in m.drives}
    eventually(lambda: voter_ids(first).keys() == {"m1", "m3", "m4"}, 60)
    objects.await_ok(first)

    # The new machine has taken over the shards and the vote, so another machine may fail.
    first.kill()
    objects.check([third, newcomer])
