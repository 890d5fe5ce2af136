"""Errors and warnings of `ostraka admin drive out`."""

import dataclasses

import pytest

from ops.admin.drives.edits import require_empty
from ops.admin.drives.out import plan_declaring_drives_lost
from placement.cluster_map import ClusterMap, DriveState
from placement.map_changes import MapChangeError, drain, first_map, mark_out
from placement.schemes import Scheme
from tests.support.doubles.cluster_maps import ids, record
from tests.support.doubles.drive_views import views
from tests.support.error_codes import raises_code


def seven_drive_map() -> ClusterMap:
    return first_map([record(n) for n in range(7)], Scheme(4, 2), 16)


@pytest.mark.parametrize("condition", ["up", "full", "recovering"])
def test_online_drive_cannot_be_marked_out(condition: str) -> None:
    with raises_code(MapChangeError, "drive_online"):
        plan_declaring_drives_lost(
            seven_drive_map(), views(seven_drive_map(), {3: condition}), ["3"]
        )


@pytest.mark.parametrize("condition", ["away", "missing", "failed"])
def test_one_of_seven_drives_is_marked_out_without_warnings_even_during_a_move(
    condition: str,
) -> None:
    now = drain(eight_drive_map(), ids(7))
    plan = plan_declaring_drives_lost(now, views(now, {3: condition}), ["3"])
    assert [d.slot for d in plan.new.drives if d.state is DriveState.OUT] == [3]
    assert plan.new.open_epochs == (2, 1)
    assert not [w for w in plan.warnings if w.code in ("too_many_lost", "node_still_registered")]


def eight_drive_map() -> ClusterMap:
    return first_map([record(n) for n in range(8)], Scheme(4, 2), 16)


def test_warnings_name_data_that_cannot_be_rebuilt_or_read() -> None:
    now = seven_drive_map()
    (silent, *_) = plan_declaring_drives_lost(now, views(now, {3: "silent"}), ["3"]).warnings
    assert silent.code == "node_still_registered"
    (few,) = [
        w
        for w in plan_declaring_drives_lost(
            now, views(now, {2: "away", 3: "away"}), ["2", "3"]
        ).warnings
        if w.code == "too_few_to_rebuild"
    ]
    assert few.values == {"left": 5, "scheme": "4+2"}
    many = plan_declaring_drives_lost(
        now, views(now, {1: "away", 2: "failed", 3: "away"}), ["3"]
    ).warnings
    assert [w for w in many if w.code == "too_many_lost" and w.values["lost"] == 3]


def test_marking_a_drive_out_twice_does_not_change_the_map() -> None:
    now = mark_out(seven_drive_map(), ids(3))
    assert plan_declaring_drives_lost(now, views(now, {3: "away"}), ["3"]).new == now


@pytest.mark.parametrize(
    ("state", "condition", "shards", "why"),
    [
        ("up", "up", 0, "drive_not_drained"),
        ("draining", "up", 0, None),
        ("draining", "full", 3, "drive_holds_shards"),
        ("draining", "recovering", 0, "drive_recovering"),
        ("draining", "failed", 0, "drive_offline"),
        ("draining", "missing", 0, "drive_offline"),
        ("draining", "away", 0, "drive_offline"),
        ("out", "away", 0, None),
        ("out", "failed", 0, None),
        ("out", "up", 3, "drive_holds_shards"),  # the drive has returned
        ("out", "recovering", 0, "drive_recovering"),
    ],
)
def test_drive_is_removed_only_when_known_to_be_empty(
    state: str, condition: str, shards: int, why: str | None
) -> None:
    (drive, *_) = views(seven_drive_map(), {0: condition})
    drive = dataclasses.replace(drive, state=state, shards=shards)
    if why is None:
        require_empty(drive)
    else:
        with raises_code(MapChangeError, why, **({"shards": shards} if shards else {})):
            require_empty(drive)
