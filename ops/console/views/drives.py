"""Machines and drives as pages show them, and what can be done with them. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from ops.console.errors import notice_text, notices_in

THERE: Final = ("up", "recovering", "full")
_GONE: Final = ("missing", "failed", "away")
COLOURS: Final = 8
"""Machines that follow one another in the ring look different."""
NEW: Final = 9
"""The colour of what is not there yet."""


class Action(NamedTuple):
    """Leads to a page that says what it would do. `change` as the admin port knows it."""

    change: str
    drives: tuple[str, ...]
    new: str = ""
    name: str = ""
    """Of the other drive, where there is one."""


class Drive(NamedTuple):
    """`state`: what counts most of what the map and its node say; "emptied": it can be taken out. `mended`:
    what was wrong there and is not any more. `share`: the part of all shards. `busy`: reads under way at a
    time."""

    id: str
    path: str
    state: str
    reason: str
    mended: str
    capacity: int
    free: int
    shards: int
    share: float
    busy: float
    actions: tuple[Action, ...]

    @property
    def used(self) -> int:
        """What is not free."""
        return self.capacity - self.free

    @property
    def is_gone(self) -> bool:
        """Whether nobody can read there now."""
        return self.state in (*_GONE, "silent", "out")


class Machine(NamedTuple):
    """`name` is "" on one machine."""

    name: str
    colour: int
    drives: tuple[Drive, ...]
    actions: tuple[Action, ...]

    @property
    def serving(self) -> int:
        """How many drives serve."""
        return sum(drive.state in (*THERE, "draining") for drive in self.drives)

    @property
    def share(self) -> float:
        """The part of all shards that lies here."""
        return sum(drive.share for drive in self.drives)


def machines_of(
    told: Mapping[str, Any], remembered: Iterable[Mapping[str, Any]] = ()
) -> list[Machine]:
    """In order of name, each with its drives. `remembered`: what the store's status says of them, also of
    those that are away."""
    known = {drive["id"]: drive for drive in remembered}
    by_host: dict[tuple[str, str], list[dict[str, Any]]] = {}
    for drive in told["drives"]:
        seen = known.get(drive["id"], {})
        path = drive["path"] or str(seen.get("path", "")).rpartition(":")[2] or drive["id"][:12]
        shown = {**drive, "path": path, "made_here": seen.get("made_here", False)}
        shown["busy"] = seen.get("busy", 0.0)
        if drive["condition"] in _GONE:  # what is free there now is another disk's
            shown |= {"capacity_bytes": 0, "shards": seen.get("shards", drive["shards"])}
        by_host.setdefault((drive["zone"], drive["host"]), []).append(shown)
    gone = [
        (drive["id"], f"{host} {drive['path']}")
        for (_, host), drives in by_host.items()
        for drive in drives
        if drive["state"] == "out" or drive["condition"] in _GONE
    ]
    return [
        Machine(
            host,
            number % COLOURS,
            tuple(_shown(drive, gone, is_moving=told["is_moving"]) for drive in drives),
            _of_machine(drives, told["is_cluster"]),
        )
        for number, ((_, host), drives) in enumerate(sorted(by_host.items()))
    ]


def _shown(drive: Mapping[str, Any], gone: Sequence[tuple[str, str]], *, is_moving: bool) -> Drive:
    state = drive["condition"] if drive["state"] == "up" else drive["state"]
    if state == "draining" and drive["condition"] == "up" and not (drive["shards"] or is_moving):
        state = "emptied"
    return Drive(
        drive["id"],
        drive["path"],
        state,
        " ".join(map(notice_text, notices_in(drive, "reason_notice", [drive["reason"]]))),
        " ".join(map(notice_text, notices_in(drive, "repair_notices", [drive.get("mended", "")]))),
        drive["capacity_bytes"],
        drive["free_bytes"],
        drive["shards"],
        drive["share"],
        drive["busy"],
        tuple(_of_drive(drive, gone)),
    )


def _of_drive(drive: Mapping[str, Any], gone: Sequence[tuple[str, str]]) -> list[Action]:
    this, is_there = (drive["id"],), drive["condition"] in THERE
    match drive["state"]:
        case "new":
            return [
                Action("add", this),
                *(Action("replace", (old,), drive["id"], name) for old, name in gone),
            ]
        case "draining":
            return [Action("remove", this) if not drive["shards"] else Action("add", this)]
        case "out":
            return [Action("add" if is_there else "remove", this)]
    if is_there:
        return [Action("drain", this), Action("lose", this)]
    if drive["made_here"]:
        return []  # folders that `--drives` made are filled again by themselves
    # Only its node can look whether a new drive lies there.
    adopted = [Action("adopt", this)] if drive["condition"] in ("missing", "failed") else []
    return [*adopted, Action("out", this)]


def _of_machine(drives: Sequence[Mapping[str, Any]], is_cluster: bool) -> tuple[Action, ...]:
    used = tuple(drive["id"] for drive in drives if drive["state"] == "up")
    if not is_cluster or not used:
        return ()
    return Action("drain", used), Action("lose", used)


def names_of(machines: Iterable[Machine], wanted: Sequence[str]) -> str:
    """Of these drives: the machine's, where they are all that it has."""
    names = []
    for machine in machines:
        some = [drive for drive in machine.drives if drive.id in wanted]
        if machine.name and len(some) == len(machine.drives):
            names.append(machine.name)
        else:
            names += [f"{machine.name} {drive.path}".strip() for drive in some]
    return ", ".join(names)
