"""Tolerance, space and problems by drive class, and the space check of a drain."""

import dataclasses
from typing import Any

import pytest

from ops.admin.drives.plans import plan_change
from ops.admin.drives.views import drive_view
from ops.health.assess import assess_health
from ops.health.keeper_findings import KeeperFindings
from ops.health.result import Health
from ops.health.text import health_headline
from placement.class_changes import with_counted_schemes
from placement.drive_classes import HDD, SSD
from placement.map_changes import drain
from placement.schemes import Scheme
from storage_node.interface import DriveCondition, DriveReport
from tests.support.doubles.class_maps import class_map, classify
from tests.support.doubles.health_inputs import cluster, machine

ON_SSD: dict[str, Any] = {"bucket_schemes": (Scheme(2, 2, drive_class=SSD),)}
BY_SIZE = {"small_object_bytes": 1 << 17}


def health_of(drives: str, use: dict[str, Any], classes: str = "shh shh shh shh") -> Health:
    inputs = cluster(drives)
    changed = dataclasses.replace(classify(inputs.map, classes), **use)
    return assess_health(dataclasses.replace(inputs, map=changed))


def test_each_class_has_its_own_tolerance_and_space() -> None:
    health = health_of("muu uuu uuu uuu", BY_SIZE)
    found = {
        c.name: (c.writable_drives, c.free_bytes, c.tolerance.drives) for c in health.drive_classes
    }
    assert found == {SSD: (3, 150, 1), HDD: (8, 400, 2)}
    assert assess_health(cluster("uuu uuu")).drive_classes == ()


def test_a_class_that_cannot_take_its_objects_is_reported() -> None:
    for drives, use, expected in (
        ("uuu uuu uuu uuu", ON_SSD | BY_SIZE, set()),
        ("fuu fuu uuu uuu", {}, set()),
        ("fuu fuu uuu uuu", ON_SSD, {"drive_class_full"}),
        ("muu muu uuu uuu", ON_SSD, {"drive_class_unwritable"}),
        ("ouu uuu uuu uuu", ON_SSD, {"drive_class_too_small"}),
        ("fuu fuu uuu uuu", BY_SIZE, {"small_objects_not_on_ssd"}),
        ("uff ufu uuu uuu", BY_SIZE, {"large_objects_not_on_hdd"}),
    ):
        codes = {problem.code for problem in health_of(drives, use).problems}
        assert {code for code in codes if "class" in code or "not_on" in code} == expected, drives
    assert "one drive class fail" in health_headline(health_of("fuu fuu uuu uuu", ON_SSD))


def test_ssds_in_few_machines_lower_the_reported_machine_tolerance() -> None:
    health = health_of("uuu uuu uuu uuu", ON_SSD, "sss shh hhh hhh")
    assert health.tolerance.machines == 0
    assert health.has("drive_class_concentrated")


def test_objects_on_a_class_that_is_no_longer_named_still_lower_the_tolerance() -> None:
    inputs = cluster("uuu uuu uuu uuu")
    inputs = dataclasses.replace(inputs, map=classify(inputs.map, "sss hhh hhh hhh"))
    assert assess_health(inputs).tolerance.machines == 1
    counted = with_counted_schemes(inputs.map, [Scheme(1, 2, drive_class=SSD)], is_complete=True)
    health = assess_health(dataclasses.replace(inputs, map=counted))
    assert health.tolerance.machines == 0
    assert health.has("drive_class_concentrated")


def test_a_drain_needs_room_in_the_drained_drives_class() -> None:
    before = dataclasses.replace(class_map("sssshhhhhh"), small_object_bytes=1 << 17)
    views = []
    for drive in before.drives:
        free = (10 if drive.drive_class == SSD else 5000) << 30
        report = DriveReport(drive.drive_id, "", DriveCondition.UP, 2 * free, free, 9, 0, 0)
        views.append(drive_view(drive.drive_id, drive, None, report))
    after = drain(before, [before.drives[0].drive_id])
    plan = plan_change(before, after, views, {SSD: 400 << 30, HDD: 9000 << 30})
    assert len(plan.shortfalls) == 3
    assert 80 << 30 < plan.moved_bytes < 120 << 30
    assert not plan_change(before, after, views, {SSD: 40 << 30, HDD: 9000 << 30}).shortfalls


@pytest.mark.parametrize("lost", [1, 2, 3])
def test_rebuilt_data_is_not_called_at_risk_when_only_the_next_start_is(lost: int) -> None:
    keeper = KeeperFindings(written_off_slots=frozenset(range(lost)), counted_tolerance=2)
    inputs = machine("x" * lost + "u" * (10 - lost), keeper=keeper)
    changed = dataclasses.replace(classify(inputs.map, "sssshhhhhh"), **ON_SSD)
    health = assess_health(dataclasses.replace(inputs, map=changed))
    text = " ".join(problem.message for problem in health.problems)
    assert "unreadable" not in text
    assert "data loss" not in text
    assert "start again" in text
    assert health.tolerance.drives == max(2 - lost, 0)
    assert [one.tolerance.drives for one in health.drive_classes] == [2, 2]
