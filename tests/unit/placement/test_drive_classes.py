"""Placement by drive class, and the changes of the map that concern classes."""

import random
from collections import Counter
from typing import Any

import pytest

from placement.class_changes import (
    with_bucket_scheme_added,
    with_drive_classes,
    with_small_objects_on_ssd,
)
from placement.cluster_map import ClusterMap
from placement.drive_classes import HDD, SSD, drive_class_of, with_drive_class
from placement.failure_margins import margins_of
from placement.hashing import Placement
from placement.ids import BlobId
from placement.map_changes import (
    MapChangeError,
    add_drives,
    change_drive_class,
    drain,
    mark_out,
    replace,
    with_storage_class_scheme,
)
from placement.membership.records import DriveRecord
from placement.schemes import Scheme
from tests.support.doubles.class_maps import class_map, classify, plain_map

MIXED = "shhhh shhhh shhhh"
BLOBS = [BlobId(random.Random(number).randbytes(16)) for number in range(200)]


def ssds(cluster: ClusterMap) -> list[Any]:
    return [drive.drive_id for drive in cluster.drives if drive.drive_class == SSD]


def slots(placement: Placement, blob: BlobId, width: int) -> list[int]:
    return [drive.slot for drive in placement.write_order(blob, width)]


def record(drive_class: str) -> DriveRecord:
    where: dict[str, Any] = {"node": "m0", "address": "", "host": "m0", "zone": "z", "path": "/new"}
    return DriveRecord(
        drive=b"n" * 16, condition="up", capacity_bytes=1 << 40, drive_class=drive_class, **where
    )


def test_classes_move_no_untagged_blob_and_tags_need_classes() -> None:
    plain = plain_map(MIXED, Scheme(4, 2))
    before, after = Placement(plain), Placement(classify(plain, MIXED))
    for blob in BLOBS:
        assert slots(before, blob, 6) == slots(after, blob, 6)
        assert slots(before, with_drive_class(blob, SSD), 6) == slots(before, blob, 6)


@pytest.mark.parametrize("machines", [MIXED, " ".join(["ss" + "h" * 20] * 4)])
def test_order_has_the_class_first_and_every_drive_once(machines: str) -> None:
    cluster = class_map(machines)
    placement = Placement(cluster)
    for name, width in ((SSD, 3), (SSD, 12), (HDD, 6), (HDD, 0)):
        own = len(cluster.drives_in_class(name))
        for blob in (with_drive_class(one, name) for one in BLOBS[:20]):
            order = list(placement.write_order(blob, width))
            assert sorted(drive.slot for drive in order) == list(range(len(cluster.drives)))
            assert {drive.drive_class for drive in order[:own]} == {name}
            assert placement.expected_drives(blob, width) == tuple(order[:width])
            assert len({drive.host for drive in order[:3]}) == 3


def test_shards_of_a_lost_ssd_go_to_hard_disks_of_its_machine_and_no_others_move() -> None:
    before = class_map(MIXED)
    lost = before.drives[0]
    old, new = Placement(before), Placement(mark_out(before, [lost.drive_id]), [before])
    for blob in (with_drive_class(one, SSD) for one in BLOBS):
        for was, now in zip(
            old.expected_drives(blob, 3), new.expected_drives(blob, 3), strict=True
        ):
            assert (now.drive_class, now.host) == (HDD, lost.host) if was == lost else now == was


def test_each_class_is_balanced_by_itself() -> None:
    cluster = class_map(" ".join(["ss" + "h" * 8] * 10), partitions=2048)
    for name, width in ((SSD, 3), (HDD, 6)):
        rows = Placement(cluster).of_class(name).top_drives_per_partition(width)
        counts = Counter(drive.slot for row in rows for drive in row)
        fair = 2048 * width / len(cluster.drives_in_class(name))
        assert max(abs(count / fair - 1) for count in counts.values()) < 0.05


def test_a_chance_tag_is_removed() -> None:
    assert drive_class_of(with_drive_class(with_drive_class(BLOBS[0], HDD), "")) == ""


def test_added_drives_get_their_detected_class_and_replacements_the_old_one() -> None:
    cluster = class_map(MIXED)
    assert add_drives(cluster, [record(SSD)]).drives[-1].drive_class == SSD
    assert replace(cluster, ssds(cluster)[0], record(HDD)).drives[0].drive_class == SSD
    assert not add_drives(plain_map(MIXED, Scheme(4, 2)), [record(SSD)]).uses_drive_classes


def test_a_class_in_use_cannot_be_drained_or_changed_below_its_width() -> None:
    unused = class_map(MIXED)
    drain(unused, ssds(unused))
    for cluster in (
        with_small_objects_on_ssd(unused, 1 << 17),
        with_storage_class_scheme(unused, "FAST", Scheme(2, 1, drive_class=SSD)),
        with_bucket_scheme_added(unused, Scheme(1, 2, drive_class=SSD)),
    ):
        with pytest.raises(MapChangeError, match="2 ssd drives would be left"):
            drain(cluster, ssds(cluster)[:1])
        with pytest.raises(MapChangeError, match="2 ssd drives would be left"):
            change_drive_class(cluster, ssds(cluster)[:1], HDD)
        assert change_drive_class(cluster, [cluster.drives[1].drive_id], SSD).open_epochs


@pytest.mark.parametrize(
    ("machines", "code"),
    [
        ("shhhh shhhh hhhh", "too_few_drives_in_class"),
        ("shh shh sh", "too_few_drives_in_class"),
        ("ssshh hhhh hhhh", "class_in_too_few_domains"),
        ("shhhh shhhh sss", "class_in_too_few_domains"),
    ],
)
def test_small_objects_are_not_separated_at_the_cost_of_redundancy(
    machines: str, code: str
) -> None:
    with pytest.raises(MapChangeError) as raised:
        with_small_objects_on_ssd(class_map(machines), 1 << 17)
    assert raised.value.code == code


def test_classes_are_not_guessed_for_offline_drives() -> None:
    with pytest.raises(MapChangeError, match="is unknown because it is offline"):
        with_drive_classes(plain_map(MIXED, Scheme(4, 2)), {})


def test_margins_are_computed_for_each_class() -> None:
    cluster = with_bucket_scheme_added(class_map(MIXED), Scheme(2, 1, drive_class=SSD))
    offline = frozenset(ssds(cluster)[:1])
    assert [margins_of(cluster, offline, (), name).drives for name in ("", SSD, HDD)] == [0, 0, 2]
    assert margins_of(class_map(MIXED), offline).drives == 1
