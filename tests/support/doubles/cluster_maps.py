"""Builds cluster maps."""

from placement.ids import DriveId
from placement.membership.records import DriveRecord

TIB = 1 << 40


def record(number: int, host: str = "", zone: str = "z", capacity: int = TIB) -> DriveRecord:
    host = host or f"h{number}"
    return DriveRecord(
        drive=bytes([number]) * 16,
        node=host,
        address=host,
        host=host,
        zone=zone,
        path=f"/d{number}",
        condition="up",
        capacity_bytes=capacity,
    )


def ids(*numbers: int) -> list[DriveId]:
    return [DriveId(bytes([number]) * 16) for number in numbers]
