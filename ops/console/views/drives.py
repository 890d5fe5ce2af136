"""Prepares machines and drives for display, with the actions that each one allows."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from ops.console.errors import notice_text, parse_notices

_ONLINE_CONDITIONS: Final = ("up", "recovering", "full")
_LOST_CONDITIONS: Final = ("missing", "failed", "away")
COLOR_COUNT: Final = 8
"""The number of colors that machines cycle through in the ring chart."""
NEW_DRIVE_COLOR: Final = 9
"""The color index for drives that a planned change would add."""


class DriveAction(NamedTuple):
    """A menu item that opens the preview of a drive change. `change` is the admin API's name for
    it.
    """

    change: str
    drives: tuple[str, ...]
    new: str = ""
    name: str = ""
    """The display name of the drive to be replaced, if any."""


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

    @property
    def used(self) -> int:
        return self.capacity - self.free

    @property
    def is_unavailable(self) -> bool:
        """Whether the drive is currently unreadable."""
        return self.state in (*_LOST_CONDITIONS, "silent", "out")


class MachineView(NamedTuple):
    """A machine and its drives on the drives page. `name` is "" for a single-machine store."""

    name: str
    color: int
    drives: tuple[DriveRow, ...]
    actions: tuple[DriveAction, ...]

    @property
    def online_count(self) -> int:
        """The number of this machine's drives that are online."""
        return sum(drive.state in (*_ONLINE_CONDITIONS, "draining") for drive in self.drives)

    @property
    def share(self) -> float:
        """The fraction of all shards that this machine stores."""
        return sum(drive.share for drive in self.drives)


def group_by_machine(
    told: Mapping[str, Any], remembered: Iterable[Mapping[str, Any]] = ()
) -> list[MachineView]:
    """Group the admin API's drive list by machine, sorted by zone and host.

    `remembered` is the drive list of the status document, which has the last known values of
    offline drives.
    """
    known = {drive["id"]: drive for drive in remembered}
    by_host: dict[tuple[str, str], list[dict[str, Any]]] = {}
    for drive in told["drives"]:
        seen = known.get(drive["id"], {})
        path = drive["path"] or str(seen.get("path", "")).rpartition(":")[2] or drive["id"][:12]
        shown = {**drive, "path": path, "made_here": seen.get("made_here", False)}
        shown["busy"] = seen.get("busy", 0.0)
        if (
            drive["condition"] in _LOST_CONDITIONS
        ):  # Any free space at that path belongs to another disk.
            shown |= {"capacity_bytes": 0, "shards": seen.get("shards", drive["shards"])}
        by_host.setdefault((drive["zone"], drive["host"]), []).append(shown)
    gone = [
        (drive["id"], f"{host} {drive['path']}")
        for (_, host), drives in by_host.items()
        for drive in drives
        if drive["state"] == "out" or drive["condition"] in _LOST_CONDITIONS
    ]
    return [
        MachineView(
            host,
            number % COLOR_COUNT,
            tuple(_drive_row(drive, gone, is_moving=told["is_moving"]) for drive in drives),
            _machine_actions(drives, told["is_cluster"]),
        )
        for number, ((_, host), drives) in enumerate(sorted(by_host.items()))
    ]


def _drive_row(
    drive: Mapping[str, Any], gone: Sequence[tuple[str, str]], *, is_moving: bool
) -> DriveRow:
    state = drive["condition"] if drive["state"] == "up" else drive["state"]
    if state == "draining" and drive["condition"] == "up" and not (drive["shards"] or is_moving):
        state = "emptied"
    return DriveRow(
        drive["id"],
        drive["path"],
        state,
        " ".join(map(notice_text, parse_notices(drive, "reason_notice", [drive["reason"]]))),
        " ".join(
            map(notice_text, parse_notices(drive, "repair_notices", [drive.get("mended", "")]))
        ),
        drive["capacity_bytes"],
        drive["free_bytes"],
        drive["shards"],
        drive["share"],
        drive["busy"],
        tuple(_drive_actions(drive, gone)),
    )


def _drive_actions(drive: Mapping[str, Any], gone: Sequence[tuple[str, str]]) -> list[DriveAction]:
    this, is_there = (drive["id"],), drive["condition"] in _ONLINE_CONDITIONS
    match drive["state"]:
        case "new":
            return [
                DriveAction("add", this),
                *(DriveAction("replace", (old,), drive["id"], name) for old, name in gone),
            ]
        case "draining":
            return [
                DriveAction("remove", this) if not drive["shards"] else DriveAction("add", this)
            ]
        case "out":
            return [DriveAction("add" if is_there else "remove", this)]
    if is_there:
        return [DriveAction("drain", this), DriveAction("lose", this)]
    if drive["made_here"]:
        return []  # The store refills directories created by `--drives` automatically.
    # Adopting needs the drive's node to be online, to check for a new drive.
    adopted = [DriveAction("adopt", this)] if drive["condition"] in ("missing", "failed") else []
    return [*adopted, DriveAction("out", this)]


def _machine_actions(
    drives: Sequence[Mapping[str, Any]], is_cluster: bool
) -> tuple[DriveAction, ...]:
    used = tuple(drive["id"] for drive in drives if drive["state"] == "up")
    if not is_cluster or not used:
        return ()
    return DriveAction("drain", used), DriveAction("lose", used)


def drive_names(machines: Iterable[MachineView], wanted: Sequence[str]) -> str:
    """Join the display names of some drives, using a machine's name if all its drives are
    included.
    """
    names = []
    for machine in machines:
        some = [drive for drive in machine.drives if drive.id in wanted]
        if machine.name and len(some) == len(machine.drives):
            names.append(machine.name)
        else:
            names += [f"{machine.name} {drive.path}".strip() for drive in some]
    return ", ".join(names)
