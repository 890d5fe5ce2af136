"""A map change is rejected if the moved shards do not fit. Drives are weighted by size."""

import dataclasses

import pytest

from ops.admin.drives.edits import require_space_for_moves
from ops.admin.drives.out import plan_declaring_drives_lost
from ops.admin.drives.plans import plan_change
from ops.admin.drives.views import DriveView
from ops.store.serve_map import DriveSize, next_map
from placement.ids import DriveId, Slot
from placement.map_changes import MapChangeError, add_drives, drain, first_map, replace, reweight
from placement.membership.records import DriveRecord
from placement.schemes import Scheme
from tests.support.error_codes import raises_code

GB = 10**9


def drive_id(number):
    return DriveId(bytes([number + 1]) * 16)


def record(number, host="h"):
    return DriveRecord(
        drive=drive_id(number), node=host, address="", host=host, zone="z", path=f"/d{number:02}",
        condition="up", capacity_bytes=100 * GB,
    )  # fmt: skip


def view(number, free_gb, host="h", **fields):
    default = DriveView(
        drive_id(number), number, host, host, "z", f"/d{number}", "up", "up", 100 * GB, free_gb * GB, 1
    )  # fmt: skip
    return dataclasses.replace(default, **fields)


def check(now, new, seen, stored_gb):
    plan = plan_change(now, new, seen, {"": stored_gb * GB})
    require_space_for_moves(now, plan, seen)
    return plan


SEVEN = first_map([record(number) for number in range(7)], Scheme(4, 2), 256)
DRAINED = drain(SEVEN, [drive_id(6)])


def test_one_full_drive_prevents_a_drain_although_the_total_would_fit():
    roomy = [view(number, 40) for number in range(7)]
    assert not check(SEVEN, DRAINED, roomy, 420).shortfalls
    with pytest.raises(
        MapChangeError,
        match=r"h:/d0 would receive about (8\.[4-9]|9|10)[.\d]* GiB and has room for 4\.5[89] GiB.*drive add",
    ):
        check(SEVEN, DRAINED, [view(0, 5), *roomy[1:]], 420)


def test_space_on_other_hosts_does_not_help_when_shards_must_stay_on_their_host():
    hosts = [f"h{number // 3}" for number in range(9)]
    now = first_map([record(n, host) for n, host in enumerate(hosts)], Scheme(4, 2), 256)
    new = drain(now, [drive_id(0)])
    seen = [view(number, 20 if host == "h0" else 40, host) for number, host in enumerate(hosts)]
    with raises_code(MapChangeError, "not_enough_space", drives=2):
        check(now, new, seen, 540)
    seen = [view(number, 40 if host == "h0" else 1, host) for number, host in enumerate(hosts)]
    check(now, new, seen, 540)


def test_drives_on_one_filesystem_share_its_free_space():
    check(SEVEN, DRAINED, [view(number, 1, device=5) for number in range(7)], 90)
    separate = [*(view(number, 30, device=5) for number in range(6)), view(6, 30, device=6)]
    with raises_code(MapChangeError, "not_enough_space", drives=1):
        check(SEVEN, DRAINED, separate, 420)


def test_dead_drive_can_be_marked_out_or_replaced_without_free_space():
    full = [view(number, 1) for number in range(6)]
    dead = [*full, view(6, 0, condition="away")]
    assert any(
        warning.code == "not_enough_space"
        for warning in plan_declaring_drives_lost(SEVEN, dead, ["6"], {"": 600 * GB}).warnings
    )
    small = view(7, 1, slot=None, state="new")
    replaced = replace(SEVEN, drive_id(6), record(7))
    assert check(SEVEN, replaced, [*dead, small], 600).shortfalls
    assert check(SEVEN, add_drives(SEVEN, [record(7)]), [*dead, small], 600).shortfalls
    with raises_code(MapChangeError, "not_enough_space", name="h:/d7"):
        check(SEVEN, replaced, [*full, view(6, 1), small], 600)


def slots(count):
    return {Slot(number): drive_id(number) for number in range(count)}


def sizes(*gigabytes):
    return {drive_id(n): DriveSize(size * GB, n + 1) for n, size in enumerate(gigabytes)}


def weights(cluster):
    return [round(drive.weight / cluster.drives[0].weight, 2) for drive in cluster.drives]


def test_a_new_store_weights_its_drives_by_size():
    assert weights(next_map(None, slots(3), sizes=sizes(100, 200, 400))) == [1, 2, 4]
    shared = {drive_id(n): DriveSize((100 + n) * GB, 7) for n in range(3)}  # as ZFS reports them
    assert weights(next_map(None, slots(3), sizes=shared)) == [1, 1, 1]


def test_equal_weights_of_an_older_store_change_only_on_request():
    old, measured = next_map(None, slots(3)), sizes(100, 100, 400, 400)
    assert old is not None
    assert next_map(old, slots(3), sizes=measured) is None
    assert weights(next_map(old, slots(4), sizes=measured)) == [1, 1, 1, 2]
    capacities = {drive: size.capacity_bytes for drive, size in measured.items()}
    new = reweight(old, capacities)
    assert (weights(new), new.open_epochs) == ([1, 1, 4], (old.epoch,))
    with raises_code(MapChangeError, "already_weighted"):
        reweight(dataclasses.replace(new, open_epochs=()), capacities)
    with raises_code(MapChangeError, "drive_size_unknown"):
        reweight(old, capacities | {drive_id(1): 0})
