"""Spreading over zones never costs the tolerance of a machine."""

import dataclasses
import random
from collections import Counter

import msgspec

from placement.cluster_map import ClusterMap
from placement.hashing import Placement
from placement.map_changes import (
    add_drives,
    balance,
    close_earlier_epochs,
    first_map,
    mark_out,
    return_to_service,
)
from placement.membership.records import DriveRecord
from placement.schemes import Scheme

PARTITIONS = 64


def records_of(zones, sizes=None):
    """Return the drives of one machine for each letter, which names its zone."""
    return [
        DriveRecord(
            drive=bytes([number, position]) * 8,
            node=f"m{number}:9100",
            host=f"m{number}",
            zone=zone,
            path=str(position),
            address="",
            condition="up",
            capacity_bytes=1 << 40,
        )
        for number, zone in enumerate(zones)
        for position in range(sizes[number] if sizes else 4)
    ]


def most_shards(cluster, domain):
    rows = Placement(cluster).top_drives_per_partition(cluster.scheme.width)
    return max(max(Counter(getattr(drive, domain) for drive in row).values()) for row in rows)


def slots_of(cluster):
    rows = Placement(cluster).top_drives_per_partition(cluster.scheme.width)
    return [[drive.slot for drive in row] for row in rows]


def as_earlier_releases_placed(cluster):
    drives = tuple(dataclasses.replace(one, is_zone_ignored=False) for one in cluster.drives)
    return dataclasses.replace(cluster, drives=drives)


def test_a_new_map_survives_a_machine_whenever_it_would_without_zones():
    chosen, outcomes = random.Random(1), Counter[bool]()
    for _ in range(120):
        zones = chosen.choices("abc", k=chosen.randint(3, 6))
        sizes = [chosen.randint(1, 4) for _ in zones]
        scheme = Scheme(*chosen.choice([(2, 1), (2, 2), (4, 2), (4, 3), (8, 3)]))
        if scheme.width > sum(sizes):
            continue
        cluster = first_map(records_of(zones, sizes), scheme, PARTITIONS)
        case = (zones, sizes, scheme)
        if sum(min(size, scheme.m) for size in sizes) >= scheme.width:
            assert most_shards(cluster, "host") <= scheme.m, case
        by_zone = Counter(drive.zone for drive in cluster.drives)
        if sum(min(size, scheme.m) for size in by_zone.values()) >= scheme.width:
            assert most_shards(cluster, "zone") <= scheme.m, case
        outcomes[cluster.drives[0].is_zone_ignored] += 1
    assert min(outcomes[True], outcomes[False]) > 5, outcomes


def test_the_choice_follows_machines_that_are_added_lost_and_back():
    records = records_of("aabc")
    two_zones = first_map(records[:12], Scheme(4, 2), PARTITIONS)
    three_zones = close_earlier_epochs(add_drives(two_zones, records[12:]))
    assert most_shards(three_zones, "zone") == 2
    lost = [record.drive for record in records[12:]]
    without = mark_out(three_zones, lost, auto_out=lost)
    assert most_shards(without, "host") == 2
    assert slots_of(return_to_service(without, lost)) == slots_of(three_zones)


def test_an_existing_map_keeps_its_placement_until_it_is_balanced():
    records = records_of("aab", [4, 4, 5])
    old = as_earlier_releases_placed(first_map(records[:12], Scheme(4, 2), PARTITIONS))
    grown = close_earlier_epochs(add_drives(ClusterMap.decode(old.encode()), records[12:]))
    assert most_shards(grown, "host") == 3
    assert most_shards(balance(grown), "host") == 2


def test_a_release_that_ignores_the_new_field_places_shards_in_the_same_way():
    cluster = first_map(records_of("aab"), Scheme(4, 2), PARTITIONS)
    cluster = dataclasses.replace(cluster, stored_format=0)
    data = cluster.encode()
    assert ClusterMap.decode(data) == cluster
    weights, fields = msgspec.msgpack.decode(data[1:])
    fields[3] = [drive[:10] for drive in fields[3]]
    earlier = ClusterMap.decode(data[:1] + msgspec.msgpack.encode([weights, fields]))
    assert not any(drive.is_zone_ignored for drive in earlier.drives)
    assert slots_of(earlier) == slots_of(cluster)
