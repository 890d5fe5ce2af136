"""The stored forms of drive classes: tags in blob ids, the map, schemes in records, and placement."""

import dataclasses

from gateway.domain.storage_classes import scheme_from_record, scheme_to_record
from placement.cluster_map import ClusterMap, MapDrive
from placement.drive_classes import HDD, SSD, with_drive_class
from placement.hashing import Placement
from placement.ids import BlobId, DriveId, Epoch, Slot
from placement.schemes import Scheme

BLOB = BlobId(bytes(range(16)))
MAP = ClusterMap(
    Epoch(7),
    tuple(
        MapDrive(
            Slot(n),
            DriveId(bytes([n])),
            "n",
            f"h{n % 3}",
            "z",
            drive_class=SSD if n < 2 else HDD,
            class_weight_factor=1 + n / 8,
        )
        for n in range(7)
    ),
    Scheme(2, 1),
    classes=(("COLD", Scheme(3, 2, drive_class=HDD)), ("WIDE", Scheme(4, 2))),
    stored_format=6,
    bucket_schemes=(Scheme(1, 1, drive_class=SSD),),
    small_object_bytes=1 << 17,
)
SMALL_MAP = dataclasses.replace(MAP, drives=MAP.drives[1:3])
SMALL_MAP_BYTES = bytes.fromhex(
    "05019a07cd1000930201ce00100000929a01c40101a16ea26831a17acb3ff0000000000000a27570c2a37373"
    "64cb3ff20000000000009a02c40102a16ea26832a17acb3ff0000000000000a27570c2a3686464cb3ff40000"
    "0000000090909294a4434f4c440302ce0010000094a4574944450402ce0010000081a4434f4c44a368646491"
    "940101ce00100000a3737364ce00020000"
)


def test_tags_in_blob_ids() -> None:
    assert with_drive_class(BLOB, SSD).hex() == "0001020304050607c17373640c0d0e0f"
    assert with_drive_class(BLOB, HDD).hex() == "0001020304050607c16864640c0d0e0f"


def test_map_bytes() -> None:
    assert SMALL_MAP.encode() == SMALL_MAP_BYTES
    assert ClusterMap.decode(SMALL_MAP_BYTES) == SMALL_MAP


def test_retired_schemes_are_a_trailing_field_of_the_map() -> None:
    retired = dataclasses.replace(SMALL_MAP, stored_schemes=frozenset([Scheme(8, 3).on(SSD)]))
    stored = bytes.fromhex("05019b") + SMALL_MAP_BYTES[3:] + bytes.fromhex("91930803a3737364")
    assert retired.encode() == stored
    assert ClusterMap.decode(stored) == retired


def test_schemes_in_records() -> None:
    for name, recorded in (("", (4, 2)), (SSD, (4, 2, 0)), (HDD, (4, 2, 1))):
        assert scheme_to_record(Scheme(4, 2, drive_class=name)) == recorded
        assert scheme_from_record(recorded) == Scheme(4, 2, drive_class=name)


def orders(name: str) -> list[str]:
    blobs = [with_drive_class(BlobId(bytes([first]) * 16), name) for first in (0, 85, 170, 255)]
    return ["".join(str(d.slot) for d in Placement(MAP).write_order(blob, 3)) for blob in blobs]


def test_order_of_drives() -> None:
    assert orders(SSD) == ["1025346", "1052643", "1025463", "0125643"]
    assert orders(HDD) == ["2345610", "6543210", "4562310", "6245310"]
