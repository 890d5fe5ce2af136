"""Balance of cluster maps, and the movement that changes cause."""

import functools
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from placement import partition_tables
from placement.balance import balance_map, measure_imbalance, rebalance_with_drives
from placement.cluster_map import NEWEST_FORMAT, ClusterMap, DriveState, MapDrive
from placement.fair_shares import fair_shares
from placement.hashing import NUMPY_DRIVES_MIN, DriveRanking, Placement
from placement.ids import BlobId, DriveId, Epoch, Partition, Slot
from placement.map_changes import (
    LINEAGE_MAX,
    MapChangeError,
    add_drives,
    balance,
    close_earlier_epochs,
    drain,
    first_map,
    mark_out,
    scale_weights_to_capacity,
)
from placement.map_changes import replace as replace_drive
from placement.membership.records import DriveRecord
from placement.schemes import Scheme
from tests.support.doubles.cluster_maps import rank_writable_slots
from tests.support.topologies import topologies

TIB = 1 << 40
placement_of = functools.lru_cache(maxsize=8)(Placement)
"""Placing every partition of a map takes most of the time in these tests."""


@pytest.fixture(autouse=True)
def maps_are_placed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("placement.balance.Placement", placement_of)


def record(number: int, host: str = "", zone: str = "z", tib: float = 1) -> DriveRecord:
    host = host or f"h{number}"
    return DriveRecord(
        drive=number.to_bytes(16),
        node=host,
        address=host,
        host=host,
        zone=zone,
        path=f"/d{number}",
        condition="up",
        capacity_bytes=int(tib * TIB),
    )


@functools.cache
def cluster_of(
    count: int, hosts: int, zones: int, scheme: Scheme, partitions: int = 1 << 12
) -> ClusterMap:
    """Return a map with a mix of 1 TiB and 2 TiB drives."""
    records = [
        record(i, f"h{i % hosts}", f"z{i % hosts % zones}", 1 + i // hosts % 2)
        for i in range(count)
    ]
    return first_map(records, scheme, partitions)


def preferred_slots(cluster: ClusterMap) -> list[set[Slot]]:
    placement, width = placement_of(cluster), cluster.scheme.width
    return [
        {drive.slot for drive in placement.write_order_for_width(Partition(partition))[:width]}
        for partition in range(cluster.partition_count)
    ]


def moved_share(before: ClusterMap, after: ClusterMap) -> float:
    pairs = zip(preferred_slots(before), preferred_slots(after), strict=True)
    moved = sum(len(new - old) for old, new in pairs)
    return moved / (before.scheme.width * before.partition_count)


SIZES = [
    (7, 7, 1, Scheme(4, 2)),
    (12, 6, 1, Scheme(4, 2)),
    (30, 30, 1, Scheme(4, 2)),
    (30, 10, 3, Scheme(4, 2)),
    (100, 20, 5, Scheme(8, 3)),
    pytest.param(300, 300, 1, Scheme(4, 2), marks=pytest.mark.soak),
    (300, 50, 5, Scheme(4, 2)),
]


@pytest.mark.parametrize(("count", "hosts", "zones", "scheme"), SIZES)
def test_drives_of_a_new_map_are_within_5_percent_of_their_weights(
    count: int, hosts: int, zones: int, scheme: Scheme
) -> None:
    made = cluster_of(count, hosts, zones, scheme)
    assert max(measure_imbalance(made)) <= 0.05
    assert made.balanced


@pytest.mark.parametrize(("count", "hosts", "zones", "scheme"), SIZES)
def test_map_changes_keep_the_balance_and_move_little_data(
    count: int, hosts: int, zones: int, scheme: Scheme
) -> None:
    now = cluster_of(count, hosts, zones, scheme, 1 << 10 if count <= 30 else 1 << 12)
    chance = Random(count)
    for number in range(2 if count <= 100 else 1):
        grown = add_drives(now, [record(1000 + number, f"h{number}", f"z{number % zones}")])
        assert max(measure_imbalance(grown)) <= 0.05
        share = fair_shares(grown.drives, scheme.width)[-1] / scheme.width
        assert 0.9 * share <= moved_share(now, grown) <= 1.3 * share + 0.002
        now = close_earlier_epochs(grown)
        gone = chance.choice(now.drives)
        fair = fair_shares(now.drives, scheme.width)[now.drives.index(gone)] / scheme.width
        drained = drain(now, [gone.drive_id])
        assert max(measure_imbalance(drained)) <= 0.05
        # The drive's shards move. Keeping hosts and zones even can move some other shards too.
        assert moved_share(now, drained) <= 1.1 * fair + 0.02
        now = close_earlier_epochs(drained)
        now = replace(now, drives=tuple(d for d in now.drives if d.drive_id != gone.drive_id))


@pytest.mark.parametrize("partitions", [1 << 12, 1 << 14])
def test_seventh_equal_node_receives_a_seventh_of_the_data(partitions: int) -> None:
    six = first_map([record(i) for i in range(6)], Scheme(4, 2), partitions)
    seven = add_drives(six, [record(6)])
    assert 1 / 7 <= moved_share(six, seven) * 1.02 <= 1.3 / 7
    by_index = Placement(seven, [six])
    changed = total = 0
    for partition in map(Partition, range(0, partitions, 7)):
        old, new = (
            Placement(six).preferred_drives(partition, 6),
            by_index.preferred_drives(partition, 6),
        )
        changed += sum(a.slot != b.slot for a, b in zip(old, new, strict=True))
        total += 6
    assert changed / total <= 1.3 / 7


def test_map_stays_readable_by_0_1_0_until_an_operator_balances_it() -> None:
    made = cluster_of(8, 8, 1, Scheme(4, 2))
    assert made.encode()[:2] == bytes([NEWEST_FORMAT - 1, 3])
    old = replace(made, binds_fragments=False, stored_format=0)
    grown = close_earlier_epochs(add_drives(old, [record(77)]))
    assert grown.encode()[0] == 2
    assert balance(grown).encode()[0] == 3


def test_old_map_keeps_its_placement_until_an_operator_balances_it() -> None:
    made = cluster_of(30, 30, 1, Scheme(4, 2))
    plain = tuple(replace(drive, tuned_weight=None) for drive in made.drives)
    old = ClusterMap.decode(replace(made, drives=plain, balanced=False).encode())
    assert not old.balanced
    grown = add_drives(old, [record(77)])
    assert not grown.balanced
    assert all(drive.tuned_weight is None for drive in grown.drives)
    with pytest.raises(MapChangeError, match="still being moved"):
        balance(grown)
    quiet = close_earlier_epochs(grown)
    after = balance(quiet)
    assert after.balanced
    assert (after.open_epochs, after.lineage[-1]) == ((quiet.epoch,), quiet.epoch)
    assert max(measure_imbalance(after)) <= 0.03 < max(measure_imbalance(quiet))
    assert moved_share(quiet, after) < 0.03
    with pytest.raises(MapChangeError, match="already balanced"):
        balance(close_earlier_epochs(after))


def test_marking_a_drive_out_moves_only_its_own_shards() -> None:
    made = cluster_of(30, 30, 1, Scheme(4, 2))
    lost = made.drives[3]
    after = mark_out(made, [lost.drive_id])
    before = {drive.slot: drive.effective_weight for drive in made.drives}
    assert {drive.slot: drive.effective_weight for drive in after.drives} == before
    for old, new in zip(preferred_slots(made), preferred_slots(after), strict=True):
        assert old - new <= {lost.slot}


def test_replacing_a_drive_or_rescaling_weights_moves_nothing() -> None:
    made = cluster_of(30, 30, 1, Scheme(4, 2))
    assert any(drive.tuned_weight is not None for drive in made.drives)
    swapped = replace_drive(made, made.drives[5].drive_id, record(99, zone="z0", tib=9))
    assert preferred_slots(swapped) == preferred_slots(made)
    assert preferred_slots(scale_weights_to_capacity(made, 17.3 * TIB)) == preferred_slots(made)


def test_enlarged_drive_receives_data_in_proportion_to_its_growth() -> None:
    made = cluster_of(30, 30, 1, Scheme(4, 2))
    heavier = (replace(made.drives[0], weight=2.0), *made.drives[1:])
    after = rebalance_with_drives(made, heavier)
    assert max(measure_imbalance(after)) <= 0.05
    grown = sum(Slot(0) in slots for slots in preferred_slots(after))
    before = sum(Slot(0) in slots for slots in preferred_slots(made))
    share = (grown - before) / made.partition_count / 6
    assert moved_share(made, after) <= 1.3 * share


@settings(max_examples=25, deadline=None)
@given(topologies(), st.integers(1, 14))
def test_shares_add_up_and_balancing_never_worsens_the_largest_deviation(
    drives: tuple[MapDrive, ...], width: int
) -> None:
    shares = fair_shares(drives, width)
    assert sum(shares) == pytest.approx(min(width, len(drives)))
    assert all(-1e-9 <= share <= 1 + 1e-9 for share in shares)
    scheme = Scheme(width, 0)
    plain = ClusterMap(Epoch(1), drives, scheme, 256)
    tuned = balance_map(plain)

    def worst(cluster: ClusterMap) -> float:
        held = Counter(slot for slots in preferred_slots(cluster) for slot in slots)
        return max(
            abs(held[d.slot] - s * 256) / max(0.025 * s * 256, 1)
            for d, s in zip(cluster.drives, shares, strict=True)
        )

    assert worst(tuned) <= max(worst(plain), 1.0) + 1e-9
    assert [d.slot for d in tuned.drives] == [d.slot for d in plain.drives]


@st.composite
def large_topologies(draw: st.DrawFn) -> tuple[MapDrive, ...]:
    count = draw(st.integers(NUMPY_DRIVES_MIN, 150))
    hosts, zones = draw(st.integers(1, count)), draw(st.integers(1, 9))
    chance = Random(draw(st.integers(0, 1 << 20)))
    return tuple(
        MapDrive(
            Slot(i * 3),
            DriveId(i.to_bytes(16)),
            "n",
            f"h{chance.randrange(hosts)}",
            f"z{chance.randrange(zones)}",
            chance.choice([0.5, 1.0, 1.0, 7.3]),
            tuned_weight=chance.choice([None, 0.7, 1.1]),
        )
        for i in range(count)
    )


@settings(max_examples=25, deadline=None)
@given(large_topologies(), st.integers(0, (1 << 16) - 1))
def test_bulk_ordering_matches_single_partition_ordering(
    drives: tuple[MapDrive, ...], partition: int
) -> None:
    many = ClusterMap(Epoch(1), drives, Scheme(4, 2), 1 << 16, balanced=True)
    placement = Placement(many)
    for each in (partition, partition ^ 1, 0, (1 << 16) - 1):
        slots = tuple(drive.slot for drive in placement.write_order_for_width(Partition(each)))
        assert slots == rank_writable_slots(replace(many, drives=drives), Partition(each))
        assert slots == reference_order(drives, Partition(each))


def reference_order(drives: Sequence[MapDrive], partition: Partition) -> tuple[Slot, ...]:
    """Return the partition's drive order, computed by the reference rule."""
    field = DriveRanking(drives)
    return tuple(
        field.drives[place].slot
        for place in field._spread_across_failure_domains(field._rank(partition))
    )


def test_near_ties_fall_back_to_the_reference_rule(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    drives = tuple(
        MapDrive(Slot(i), DriveId(i.to_bytes(16)), "n", f"h{i % 9}", f"z{i % 4}") for i in range(70)
    )
    monkeypatch.setattr(partition_tables, "NEAR_TIE_TOLERANCE", 1e-3)
    placement = Placement(ClusterMap(Epoch(1), drives, Scheme(4, 2)))
    for partition in map(Partition, range(200)):
        slots = tuple(drive.slot for drive in placement.write_order_for_width(partition))
        assert slots == reference_order(drives, partition)


@settings(max_examples=8, deadline=None)
@given(st.lists(st.sampled_from(["add", "out", "close"]), min_size=1, max_size=7))
def test_reusing_results_from_an_earlier_map_changes_no_order(changes: list[str]) -> None:
    maps = [first_map([record(i) for i in range(70)], Scheme(4, 2), 1 << 12)]
    blobs = [BlobId(bytes([i, 77]) + bytes(14)) for i in range(0, 256, 37)]
    known: Placement | None = None
    for number, change in enumerate(changes):
        by_epoch = {each.epoch: each for each in maps}
        ancestors = [by_epoch[epoch] for epoch in maps[-1].lineage]
        known = Placement(maps[-1], ancestors, known)
        fresh = Placement(maps[-1], ancestors)
        for blob in blobs:
            assert known.write_order(blob, 6) == fresh.write_order(blob, 6)
            assert known.read_order(blob, 6) == fresh.read_order(blob, 6)
        now = close_earlier_epochs(maps[-1])
        up = [d.drive_id for d in now.drives if d.state is DriveState.UP]
        if change == "add":
            maps += [now, add_drives(now, [record(200 + number)])]
        elif change == "out":
            maps += [now, mark_out(now, up[:1])]
        else:
            maps.append(now)


def test_processes_agree_after_more_changes_than_the_lineage_records() -> None:
    """One process has seen every map, and the other has just started."""
    maps = [first_map([record(i) for i in range(9)], Scheme(4, 2), 1 << 12)]
    known: Placement | None = None
    for number in range(2 * LINEAGE_MAX):
        now = close_earlier_epochs(maps[-1])
        drives = [drive.drive_id for drive in now.drives if drive.state is DriveState.UP]
        changed = drain(now, drives[:1]) if number % 2 else add_drives(now, [record(20 + number)])
        for cluster in (now, changed):
            maps.append(cluster)
            by_epoch = {each.epoch: each for each in maps}
            ancestors = [by_epoch[epoch] for epoch in cluster.lineage]
            known, fresh = Placement(cluster, ancestors, known), Placement(cluster, ancestors)
            for partition in map(Partition, range(0, 1 << 12, 64)):
                assert known.preferred_drives(partition, 6) == fresh.preferred_drives(partition, 6)
