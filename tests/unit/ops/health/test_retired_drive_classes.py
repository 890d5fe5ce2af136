"""Status and plans cover a drive class that no setting names, but that may still hold objects."""

import dataclasses
import itertools
from collections import Counter

from ops.admin.drives.plans import plan_change
from ops.health.assess import assess_health
from ops.health.result import Health
from placement.class_changes import (
    with_bucket_scheme_added,
    with_bucket_schemes,
    with_small_objects_on_ssd,
)
from placement.cluster_map import ClusterMap
from placement.drive_classes import HDD, SSD
from placement.failure_margins import margins_of
from placement.hashing import Placement
from placement.map_changes import (
    change_drive_class,
    drain,
    with_storage_class_retired,
    with_storage_class_scheme,
)
from placement.schemes import Scheme
from tests.support.doubles.class_maps import class_map, classify
from tests.support.doubles.health_inputs import cluster

WIDE = Scheme(4, 2, drive_class=SSD)


def retire(before: ClusterMap, scheme: Scheme) -> ClusterMap:
    """Return the stored map after a bucket has had the scheme and lost it again."""
    named = with_bucket_schemes(before, [scheme])
    return ClusterMap.decode(with_bucket_schemes(named, ()).encode())


def class_warnings(before: ClusterMap, after: ClusterMap) -> list[str]:
    return [w.code for w in plan_change(before, after, []).warnings if "drive_class" in w.code]


def health_after_retiring(scheme: Scheme, classes: str) -> Health:
    inputs = cluster("uuuu uuuu uuuu")
    return assess_health(
        dataclasses.replace(inputs, map=retire(classify(inputs.map, classes), scheme))
    )


def test_plans_warn_about_a_retired_class_until_its_last_drive_leaves() -> None:
    before = retire(class_map("ssshh ssshh ssshh"), WIDE)
    ssds = [drive.drive_id for drive in before.drives_in_class(SSD)]
    for count, expected in (
        (1, []),
        (3, ["drive_class_concentrated"]),
        (6, ["drive_class_too_small"]),
        (9, []),
    ):
        for after in (drain(before, ssds[:count]), change_drive_class(before, ssds[:count], HDD)):
            assert class_warnings(before, after) == expected, count


def test_every_way_of_retiring_a_class_is_remembered() -> None:
    unused, copies = class_map("shh shh shh"), Scheme(1, 2, drive_class=SSD)
    for retired in (
        with_bucket_schemes(with_bucket_scheme_added(unused, copies), ()),
        with_storage_class_retired(with_storage_class_scheme(unused, "FAST", copies), "FAST"),
        with_small_objects_on_ssd(with_small_objects_on_ssd(unused, 1 << 17), 0),
    ):
        after = drain(retired, [retired.drives[0].drive_id])
        assert class_warnings(retired, after) == ["drive_class_too_small"]
    assert not class_warnings(unused, drain(unused, [unused.drives[0].drive_id]))


def test_a_retired_class_lowers_the_tolerance_before_the_keeper_has_counted_it() -> None:
    health = health_after_retiring(Scheme(1, 2, drive_class=SSD), "hhhh hhhh sssh")
    assert health.tolerance.machines == 0
    assert health.has("drive_class_concentrated")


def test_a_retired_class_with_fewer_drives_than_its_scheme_is_reported() -> None:
    health = health_after_retiring(WIDE, "hhhh hhhh ssss")
    assert health.tolerance.machines == 0
    assert health.has("drive_class_too_small")
    emptied = health_after_retiring(WIDE, "hhhh hhhh hhhh")
    assert (emptied.tolerance.machines, emptied.has("drive_class_too_small")) == (1, False)


def test_the_machine_tolerance_of_a_retired_class_matches_its_placement() -> None:
    for ssds in itertools.combinations_with_replacement(range(4), 3):
        retired = retire(class_map(" ".join("s" * count + "hhhh" for count in ssds)), WIDE)
        rows = Placement(retired).of_class(SSD).top_drives_per_partition(WIDE.width)
        most = max(max(Counter(drive.host for drive in row).values()) for row in rows)
        assert margins_of(retired, frozenset()).machines == int(most <= WIDE.m), ssds
