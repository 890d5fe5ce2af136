"""Prepares machines and drives for display, with the actions that each one allows."""

from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ops.admin.drives.models import DriveInfo, DriveList
from ops.admin.status import DriveStatus
from ops.console.errors import notice_text

_ONLINE_CONDITIONS: Final = ("up", "recovering", "full")
_LOST_CONDITIONS: Final = ("missing", "failed", "away")
_STATE_TONES: Final = {
    "up": "good",
    "recovering": "warn",
    "full": "warn",
    "silent": "warn",
    "draining": "info",
    "new": "info",
    "emptied": "",
    "out": "",
}
"""The color of each state's badge. All other states are failures."""
COLOR_COUNT: Final = 8
"""The number of colors that machines cycle through in the ring chart."""
NEW_DRIVE_COLOR: Final = 9
"""The color index for drives that a planned change would add."""


class DriveAction(NamedTuple):
    """A menu item that opens the preview of a drive change, named as in the admin API."""

    change: str
    drives: tuple[str, ...]
    new: str = ""
    name: str = ""
    """The display name of the drive to be replaced, if any."""
    label: str = ""
    """The key of the item's text, if it differs from `change`."""


class DriveRow(NamedTuple):
    """One row of the drives table.

    `state` combines the drive's state in the cluster map with the condition that its node reports;
    "emptied" means that it can be removed. `repairs` describes problems that have been repaired.
    `share` is its fraction of all shards, and `busy` is its number of concurrent reads.
    """

    id: str
    path: str
    state: str
    reason: str
    repairs: str
    capacity: int
    free: int
    shards: int
    share: float
    busy: float
    actions: tuple[DriveAction, ...]
    drive_class: str = ""

    @property
    def used(self) -> int:
        return self.capacity - self.free

    @property
    def is_unavailable(self) -> bool:
        return self.state in (*_LOST_CONDITIONS, "silent", "out")

    @property
    def tone(self) -> str:
        return _STATE_TONES.get(self.state, "bad")

    @property
    def next_step(self) -> DriveAction | None:
        """The action that the operator should take next, if any. It is shown as a button."""
        is_waiting = self.state in ("missing", "failed", "emptied", "new", "out")
        return self.actions[0] if is_waiting and self.actions else None


class MachineView(NamedTuple):
    """A machine and its drives on the drives page. `name` is "" for a single-machine store."""

    name: str
    color: int
    drives: tuple[DriveRow, ...]
    actions: tuple[DriveAction, ...]

    @property
    def online_count(self) -> int:
        return sum(drive.state in (*_ONLINE_CONDITIONS, "draining") for drive in self.drives)

    @property
    def drained_count(self) -> int:
        return sum(drive.state == "emptied" for drive in self.drives)

    @property
    def share(self) -> float:
        return sum(drive.share for drive in self.drives)


def group_by_machine(
    drive_list: DriveList, statuses: Iterable[DriveStatus] = (), recreatable: Collection[str] = ()
) -> list[MachineView]:
    """Group the admin API's drive list by machine, sorted by zone and host.

    `statuses` come from the status document, which has the last known values of offline drives.
    `recreatable` has the IDs of the drives whose missing directory can safely be created again.
    """
    status_by_id = {status.id: status for status in statuses}
    by_host: dict[tuple[str, str], list[DriveInfo]] = {}
    for drive in drive_list.drives:
        completed = _fill_in_last_known_info(drive, status_by_id.get(drive.id))
        by_host.setdefault((drive.zone, drive.host), []).append(completed)
    lost = [
        drive
        for drives in by_host.values()
        for drive in drives
        if drive.state == "out" or drive.condition in _LOST_CONDITIONS
    ]
    in_use = sum(drive.state == "up" for drive in drive_list.drives)
    spare_count = in_use - drive_list.scheme.k - drive_list.scheme.m
    return [
        MachineView(
            host,
            number % COLOR_COUNT,
            tuple(
                _drive_row(
                    drive,
                    status_by_id.get(drive.id),
                    lost,
                    is_moving=drive_list.is_moving,
                    can_recreate=drive.id in recreatable,
                    can_drain=spare_count > 0,
                )
                for drive in drives
            ),
            _machine_actions(drives) if drive_list.is_cluster else (),
        )
        for number, ((_, host), drives) in enumerate(sorted(by_host.items()))
    ]


def _fill_in_last_known_info(drive: DriveInfo, status: DriveStatus | None) -> DriveInfo:
    """Fill in the path and shard count that an offline drive cannot report itself."""
    path = drive.path or (status.path.rpartition(":")[2] if status else "") or drive.id[:12]
    if drive.condition not in _LOST_CONDITIONS:
        return replace(drive, path=path)
    # Any capacity reported for that path belongs to another disk.
    return replace(drive, path=path, capacity_bytes=0, shards=(status or drive).shards)


def _drive_row(
    drive: DriveInfo,
    status: DriveStatus | None,
    lost: Sequence[DriveInfo],
    *,
    is_moving: bool,
    can_recreate: bool,
    can_drain: bool,
) -> DriveRow:
    state = drive.condition if drive.state == "up" else drive.state
    if state == "draining" and drive.condition == "up" and not (drive.shards or is_moving):
        state = "emptied"
    if can_recreate:
        actions = [DriveAction("recreate", (drive.id,))]
    else:
        actions = _drive_actions(
            drive, state, lost, is_self_created=bool(status and status.made_here)
        )
    # Gateways of earlier releases send only English texts, without notices.
    return DriveRow(
        drive.id,
        drive.path,
        state,
        notice_text(drive.reason_notice) if drive.reason_notice else drive.reason,
        " ".join(map(notice_text, drive.repair_notices)) or drive.mended,
        drive.capacity_bytes,
        drive.free_bytes,
        drive.shards,
        drive.share,
        status.busy if status else 0.0,
        tuple(action for action in actions if can_drain or action.change != "drain"),
        drive.drive_class,
    )


def _drive_actions(
    drive: DriveInfo, state: str, lost: Sequence[DriveInfo], *, is_self_created: bool
) -> list[DriveAction]:
    ids, is_online = (drive.id,), drive.condition in _ONLINE_CONDITIONS
    return_to_service = DriveAction("add", ids, label="return")
    match state:
        case "new":
            replacements = (
                DriveAction("replace", (old.id,), drive.id, f"{old.host} {old.path}")
                for old in lost
            )
            return [DriveAction("add", ids), *replacements]
        case "draining":
            return [return_to_service if is_online else DriveAction("out", ids)]
        case "emptied":
            return [DriveAction("remove", ids), return_to_service]
        case "out":
            return [return_to_service if is_online else DriveAction("remove", ids)]
    if is_online:
        return [DriveAction("drain", ids), DriveAction("lose", ids)]
    if is_self_created:
        return []  # A directory that `--drives` created cannot be adopted.
    # Adopting needs the drive's node to be online, to check for a new drive.
    adopt = [DriveAction("adopt", ids)] if drive.condition in ("missing", "failed") else []
    return [*adopt, DriveAction("out", ids)]


def _machine_actions(drives: Sequence[DriveInfo]) -> tuple[DriveAction, ...]:
    in_use = tuple(drive.id for drive in drives if drive.state == "up")
    return (DriveAction("drain", in_use), DriveAction("lose", in_use)) if in_use else ()


def drive_names(machines: Iterable[MachineView], drive_ids: Sequence[str]) -> str:
    """Join the display names of drives. A machine's name stands for all of its drives."""
    names = []
    for machine in machines:
        selected = [drive for drive in machine.drives if drive.id in drive_ids]
        if machine.name and len(selected) == len(machine.drives):
            names.append(machine.name)
        else:
            names += [f"{machine.name} {drive.path}".strip() for drive in selected]
    return ", ".join(names)
