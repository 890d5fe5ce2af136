"""The console's views of machines, drives and the drive ring."""

import dataclasses
import re
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ops.admin.drives.edits import require_empty
from ops.admin.drives.models import DriveList
from ops.admin.drives.out import drive_loss_warnings, find_lost_drives
from ops.admin.drives.plans import redundancy_warnings
from ops.admin.drives.views import DriveView
from ops.admin.errors import Notice
from ops.admin.status import DriveStatus
from ops.config.serve import DriveSetting
from ops.console.errors import notice_text
from ops.console.views.drives import DriveAction, drive_names, group_by_machine
from ops.console.views.ring import draw_ring
from ops.store.directory import StoreDirectoryError, require_usable_drive
from ops.text.language import DEFAULT_LANGUAGE, set_language, translate
from placement.cluster_map import ClusterMap, MapDrive
from placement.ids import DriveId, Epoch, Slot
from placement.map_changes import MapChangeError, drain
from placement.schemes import Scheme
from storage_node.interface import IDENTITY_REPAIRED, INDEX_REBUILDING, INDEX_REBUILT

TAG = "<img src=x onerror=…>"


def drive_list(*drives: dict[str, Any], is_cluster: bool = True) -> DriveList:
    """Return a drive list like the one from the admin port."""
    defaults = {"slot": 0, "node": "n:1", "host": "a", "zone": "z", "path": "/d", "state": "up", "reason": "",
             "condition": "up", "capacity_bytes": 9, "free_bytes": 4, "shards": 3}  # fmt: skip
    document = {
        "examples": [],
        "warnings": [],
        "scheme": {"k": 4, "m": 2},
        "epoch": 1,
        "is_cluster": is_cluster,
        "is_moving": False,
        "drives": [
            {**defaults, "id": f"{number:032x}", "share": 1 / len(drives), **drive}
            for number, drive in enumerate(drives)
        ],
    }
    return msgspec.convert(document, DriveList)


def last_known(number: int, path: str = "/d", **values: Any) -> DriveStatus:
    return DriveStatus(
        id=f"{number:032x}", path=path, state="up", capacity_bytes=0, free_bytes=0, **values
    )


@pytest.mark.parametrize(
    ("drive", "changes"),
    [
        ({}, ["drain", "lose"]),
        ({"condition": "failed"}, ["adopt", "out"]),
        ({"condition": "away"}, ["out"]),
        ({"state": "draining"}, ["add"]),
        ({"state": "draining", "shards": 0}, ["remove", "add"]),
        ({"state": "draining", "condition": "away", "shards": 0}, ["out"]),
        ({"state": "out"}, ["add"]),
        ({"state": "out", "condition": "away"}, ["remove"]),
        ({"state": "new"}, ["add"]),
    ],
)
def test_available_actions_for_a_cluster_drive(drive: dict[str, Any], changes: list[str]) -> None:
    (machine,) = group_by_machine(drive_list(drive, *[{}] * 6))
    assert [action.change for action in machine.drives[0].actions] == changes


def test_new_drive_can_replace_an_offline_one() -> None:
    _, new = group_by_machine(drive_list({"condition": "away"}, {"host": "b", "state": "new"}))
    taken, replacing = new.drives[0].actions
    assert (taken.change, replacing.change) == ("add", "replace")
    assert (replacing.drives, replacing.new) == (("0" * 32,), f"{1:032x}")
    assert replacing.name == "a /d"


def test_lost_drive_on_a_single_machine_is_replaced_in_place() -> None:
    gone = {"condition": "missing", "host": "", "zone": ""}
    (machine,) = group_by_machine(
        drive_list(gone, *[{**gone, "condition": "up"}] * 6, is_cluster=False)
    )
    changes = [[action.change for action in drive.actions] for drive in machine.drives[:2]]
    assert changes == [["adopt", "out"], ["drain", "lose"]]
    assert machine.actions == ()
    made_here = [last_known(0, made_here=True)]
    (machine,) = group_by_machine(drive_list(gone, is_cluster=False), made_here)
    assert machine.drives[0].actions == (), "it cannot be adopted"
    (machine,) = group_by_machine(drive_list(gone, is_cluster=False), made_here, {"0" * 32})
    assert machine.drives[0].next_step == DriveAction("recreate", ("0" * 32,))


def test_offline_drives_show_their_last_known_path() -> None:
    remembered = [last_known(0, "m:9100:/mnt/d1")]
    machines = group_by_machine(
        drive_list({"path": "", "condition": "away"}, {"host": "b"}), remembered
    )
    assert drive_names(machines, ["0" * 32]) == "a"
    assert machines[0].drives[0].path == "/mnt/d1"


def test_drive_states_reflect_the_current_condition() -> None:
    """Past repairs do not affect the state, and a missing drive does not show another disk's
    data.
    """
    repair_notices = [{"code": "index_rebuilt", "message": ""}]
    drives = drive_list(
        {"state": "draining", "shards": 0},
        {"state": "draining"},
        {"repair_notices": repair_notices},
        {"condition": "missing", "shards": 0, "reason": "the folder was replaced by another"},
    )
    remembered = [
        last_known(2, busy=3.5),
        last_known(3, shards=590),
    ]
    (machine,) = group_by_machine(drives, remembered)
    _, _, healthy, missing = machine.drives
    assert [drive.state for drive in machine.drives] == ["emptied", "draining", "up", "missing"]
    assert machine.online_count == 2
    assert (healthy.reason, healthy.repairs, healthy.busy) == (
        "",
        translate("drive_notices.index_rebuilt"),
        3.5,
    )
    assert (missing.capacity, missing.shards) == (0, 590)
    assert [arc.is_unavailable for arc in draw_ring([machine], ()).arcs] == [
        False,
        False,
        False,
        True,
    ]
    (machine,) = group_by_machine(msgspec.structs.replace(drives, is_moving=True))
    assert machine.drives[0].state == "draining", "shards may still come back"


def test_every_drive_notice_has_a_translation(tmp_path: Path) -> None:
    lone = ClusterMap(
        Epoch(1),
        tuple(MapDrive(Slot(n), DriveId(bytes([n]) * 16), "", "", "") for n in range(6)),
        Scheme(4, 2),
        16,
    )
    notices = [
        *redundancy_warnings(lone),
        *redundancy_warnings(dataclasses.replace(lone, scheme=Scheme(6, 0))),
    ]
    (tmp_path / "file").touch()
    for path in (tmp_path / "nowhere", tmp_path):
        with pytest.raises(StoreDirectoryError) as refused:
            require_usable_drive(DriveSetting(str(path), may_adopt=False))
        notices.append(Notice(refused.value.code, str(refused.value), refused.value.values))
    seen = [
        DriveView(one.drive_id, one.slot, "", "", "", "/d", "up", condition, 9, 9, 9)
        for one, condition in zip(lone.drives, ["silent"] * 3 + ["up"] * 3, strict=True)
    ]
    notices += drive_loss_warnings(lone, seen, seen[:3])
    for rejected_change in (
        lambda: drain(lone, [lone.drives[0].drive_id]),
        lambda: find_lost_drives(seen, ["5"]),
        lambda: require_empty(seen[5]),
        lambda: require_empty(dataclasses.replace(seen[5], state="draining")),
        lambda: require_empty(dataclasses.replace(seen[0], state="draining", shards=0)),
        lambda: drain(dataclasses.replace(lone, open_epochs=(Epoch(0),), scheme=Scheme(2, 1)), []),
    ):
        with pytest.raises(MapChangeError) as not_done:
            rejected_change()
        notices.append(Notice(not_done.value.code, str(not_done.value), not_done.value.values))
    repairs = "; ".join([IDENTITY_REPAIRED, INDEX_REBUILT, INDEX_REBUILDING])
    notices += dataclasses.replace(seen[5], repairs=repairs).to_info(0.0).repair_notices
    set_language("de", "")
    try:
        assert [each for each in notices if notice_text(each) == each.message] == []
        assert "bleiben 5" in notice_text(notices[0])
        assert notice_text(Notice("drive_already_in_use", "", {"path": "/a"})) == (
            "/a wird bereits verwendet."
        )
    finally:
        set_language(DEFAULT_LANGUAGE, "")
    assert notice_text(Notice("unknown", "anything else")) == "anything else"


def test_the_ring_is_closed_and_shows_files() -> None:
    machines = group_by_machine(drive_list({}, {}, {"host": TAG}, {"host": TAG, "share": 0.0}))
    ring = draw_ring(machines, [["0" * 32, f"{2:032x}", "unknown"]])
    assert [arc.color for arc in ring.arcs] == [0, 1, 1]
    assert ring.files[0].count("M0 0L") == 2
    (alone,) = draw_ring(group_by_machine(drive_list({})), ()).arcs
    begin, end = re.findall(r"(-?[\d.]+ -?[\d.]+)(?:A|$)", alone.path)
    assert begin != end, "an arc with equal ends would be invisible"


def test_ring_labels_name_machines_or_drives_and_do_not_overlap() -> None:
    def labels(*drives: dict[str, Any]) -> list[tuple[str, str, str]]:
        ring = draw_ring(group_by_machine(drive_list(*drives)), ())
        return [(label.name, label.share, label.anchor) for label in ring.labels]

    assert labels({}, {}, {}, {"host": "storage-node-12"}) == [
        ("a", "75.0%", "start"),
        ("stora…de-12", "25.0%", "end"),
    ]
    drives = [{"host": "", "path": f"/mnt/d{number}"} for number in range(100)]
    assert [name for name, _, _ in labels(*drives)] == [f"d{n}" for n in range(0, 100, 8)]
