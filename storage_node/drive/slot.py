"""The state of one configured drive of a node, which persists while it fails and is reopened."""

import asyncio
from collections import Counter
from dataclasses import dataclass, field

from placement.ids import DriveId, Slot
from storage_node.drive.drive import Drive
from storage_node.drive.health import IndexDamageRisk
from storage_node.drive.lock import DriveLock
from storage_node.index.shard_count import ShardCounter
from storage_node.interface import INDEX_REBUILDING, INDEX_REBUILT, DriveCondition, DriveReport

REOPEN_SECONDS_MIN = 0.5


@dataclass(slots=True)
class DriveSlot:
    """The state of one configured drive path of a node, and its open drive, if any."""

    slot: Slot
    path: str
    may_adopt: bool
    expected: DriveId | None
    lock: DriveLock
    drive: Drive | None = None
    condition: DriveCondition = DriveCondition.MISSING
    reason: str = ""
    capacity_bytes: int = 0
    free_bytes: int = 0
    errors: int = 0
    busy: float = 0.0
    read_seconds: float = 0.0
    measured_at: float = 0.0
    reopen_at: float = 0.0
    reopen_delay_seconds: float = REOPEN_SECONDS_MIN
    opened_at: float = 0.0
    space_probe_at: float = 0.0
    identity_check_at: float = 0.0
    index_damage_risk: IndexDamageRisk = IndexDamageRisk.NONE
    index_size_bytes: int = 0
    """The size that the index may reach while it is being rebuilt."""
    boot: str = ""
    """The machine's boot id and the drive's device number when the drive was last opened."""
    was_opened: bool = False
    has_reserve_file: bool = False
    repairs: Counter[str] = field(default_factory=Counter)
    rebuild: asyncio.Future[None] | None = field(default=None)
    count: ShardCounter | None = None
    counting: asyncio.Future[None] | None = field(default=None)
    maintenance: asyncio.Task[None] | None = field(default=None)

    def report(self) -> DriveReport:
        drive = self.drive
        repairs = _format_repairs(self.repairs)
        if drive is not None and drive.health.is_rebuilding:
            repairs = repairs.replace(INDEX_REBUILT, INDEX_REBUILDING)
        return DriveReport(
            drive=drive.id if drive is not None else self.expected or DriveId(bytes(16)),
            path=self.path,
            condition=drive.health.condition if drive is not None else self.condition,
            capacity_bytes=self.capacity_bytes,
            free_bytes=self.free_bytes,
            shards=drive.index.count if drive is not None else 0,
            quarantined=sum(drive.index.damaged.values()) if drive is not None else 0,
            errors=self.errors + (drive.counters.errors if drive is not None else 0),
            reason=drive.health.reason if drive is not None else self.reason,
            busy=self.busy if drive is not None else 0.0,
            repairs=repairs,
            device=drive.probe.device if drive is not None else 0,
            history=drive.history.encode() if drive is not None else b"",
        )


def _format_repairs(repairs: Counter[str]) -> str:
    times = [
        f"{repair} ({count} times)" if count > 1 else repair for repair, count in [*repairs.items()]
    ]
    return "; ".join(times)
