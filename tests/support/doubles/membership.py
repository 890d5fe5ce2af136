"""Builds membership records of nodes and drives."""

from placement.ids import DriveId
from placement.membership.records import (
    DriveRecord,
    NodeRecord,
)

DRIVE = DriveId(b"d" * 16)


def node(name: str = "n1:9100", run: bytes = b"run-1") -> NodeRecord:
    return NodeRecord(name=name, address=name, host="h", zone="z", run=run, started_ms=1)


def drive(
    node_name: str = "n1:9100", condition: str = "up", drive_id: bytes = DRIVE
) -> DriveRecord:
    return DriveRecord(
        drive=drive_id,
        node=node_name,
        address=node_name,
        host="h",
        zone="z",
        path="/d",
        condition=condition,
        capacity_bytes=100,
    )
