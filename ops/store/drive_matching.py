"""Matches the directories given to `serve` with the store's slots, by drive identity. Pure.

A drive's identity file names its slot, so paths and their order do not matter. Paths decide only
where a missing drive is expected to return.
"""

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import replace

import msgspec

from ops.config.serve import DriveSetting
from ops.store.drive_probe import DriveDirectoryProbe
from storage_node.formats.identity import DriveIdentity

SLOTS_MAX = 1 << 16
"""The limit on drive numbers (slots) under `serve`. Cluster nodes' drives have higher ones."""


class DriveMismatch(Exception):
    """The given directories do not match the store's drives. The message names the remedy."""


class RecordedDrives(msgspec.Struct, frozen=True):
    """A store's current and removed drives. A removed drive's path may be unknown and empty."""

    cluster_id: bytes
    drives: tuple[DriveSetting, ...] = ()
    removed: tuple[DriveSetting, ...] = ()


class DriveMatch(msgspec.Struct, frozen=True):
    """The result of matching directories with a store's drives.

    `drives` and `removed` are the updated drive list. `new` are the drives that have yet to be
    formatted. `skipped` are given paths that belong to removed drives.
    """

    drives: tuple[DriveSetting, ...]
    removed: tuple[DriveSetting, ...]
    new: tuple[DriveSetting, ...]
    skipped: tuple[str, ...]


def require_distinct_directories(
    paths: Sequence[str], probes: Mapping[str, DriveDirectoryProbe]
) -> None:
    """Raise DriveMismatch if two paths lead to one directory, through a link or a second mount."""
    seen: dict[object, str] = {}
    for path in paths:
        first = seen.setdefault(probes[path].inode or probes[path].real_path, path)
        if first != path:
            raise DriveMismatch(
                f"{first} and {path} are the same directory: check the mounts, and name each "
                "drive once"
            )


def find_cluster_id(
    paths: Sequence[str], probes: Mapping[str, DriveDirectoryProbe]
) -> bytes | None:
    """Return the id of the store whose drives are at these paths, or None if there are no drives.

    Raises DriveMismatch if the drives do not all belong to one store of `serve`.
    """
    stores: dict[bytes, list[str]] = {}
    for path in paths:
        if (identity := probes[path].identity) is not None:
            if identity.slot >= SLOTS_MAX:
                raise DriveMismatch(f"{path} is a drive of a cluster's node: leave it out")
            stores.setdefault(identity.cluster_id, []).append(path)
    if len(stores) > 1:
        groups = "; ".join(", ".join(group) for group in stores.values())
        raise DriveMismatch(
            f"the drives belong to different stores ({groups}): name the drives of one store only"
        )
    return next(iter(stores), None)


def match_drives(
    store: RecordedDrives, given: Sequence[DriveSetting], probes: Mapping[str, DriveDirectoryProbe]
) -> DriveMatch:
    """Assign a directory to each slot. Without `given`, only the recorded paths are considered.

    `probes` covers the given paths and all recorded ones. Raises DriveMismatch.
    """
    return _DriveSlotMatcher(store, given, probes).match()


class _DriveSlotMatcher:
    """Assigns unassigned directories (`_free`) to slots (`_placed`), strongest evidence first."""

    def __init__(
        self,
        store: RecordedDrives,
        given: Sequence[DriveSetting],
        probes: Mapping[str, DriveDirectoryProbe],
    ) -> None:
        self._store = store
        self._probes = probes
        self._known = {drive.slot: drive for drive in store.drives}
        self._recorded = {self._real_path(drive): drive for drive in store.drives}
        require_distinct_directories([drive.path for drive in given], probes)
        named = {self._real_path(d): self._recorded.get(self._real_path(d), d) for d in given}
        named_slots = {found.slot for d in named.values() if (found := self._identity(d))}
        # `--drive` need not list a drive from `drive add`. If it does, its path takes precedence.
        implied = {
            path: drive
            for path, drive in self._recorded.items()
            if (drive.by_command or not given)
            and not ((found := self._identity(drive)) and found.slot in named_slots)
        }
        self._named = named
        self._free = list((implied | named).values())
        self._placed: dict[int, DriveSetting] = {}
        self._skipped: list[str] = []

    def match(self) -> DriveMatch:
        self._assign_identified_drives()
        for drive in self._unassigned_drives():
            if drive in self._free:
                self._assign_directory_to_slot(drive.slot, drive, is_identified=False)
        self._skip_removed()
        for drive in self._unassigned_drives():
            self._assign_directory_to_slot(
                drive.slot, self._new_path_for(drive), is_identified=False
            )
        new = self._assign_new_drives()
        slots = {*self._placed, *(drive.slot for drive in self._store.removed)}
        gaps = (
            DriveSetting("", may_adopt=False, slot=slot)
            for slot in range(max(slots))
            if slot not in slots
        )
        return DriveMatch(
            tuple(self._placed[slot] for slot in sorted(self._placed)),
            (*self._store.removed, *gaps),
            new,
            tuple(self._skipped),
        )

    def _real_path(self, drive: DriveSetting) -> str:
        return self._probes[drive.path].real_path

    def _identity(self, directory: DriveSetting) -> DriveIdentity | None:
        """Return the identity in `directory`, or None if it is not this store's drive."""
        found = self._probes[directory.path].identity
        if found is None or found.cluster_id != self._store.cluster_id or found.slot >= SLOTS_MAX:
            return None
        return found

    def _unassigned_drives(self) -> list[DriveSetting]:
        return [drive for slot, drive in self._known.items() if slot not in self._placed]

    def _assign_directory_to_slot(
        self, slot: int, directory: DriveSetting, *, is_identified: bool
    ) -> None:
        self._free.remove(directory)
        before = self._known.get(slot, directory)
        self._placed[slot] = replace(
            directory,
            slot=slot,
            # An empty directory is reformatted only if `--drives` created both it and the slot's
            # drive.
            may_adopt=directory.may_adopt and before.may_adopt,
            is_gone=before.is_gone and not is_identified,
        )

    def _assign_identified_drives(self) -> None:
        claims: dict[int, list[tuple[DriveSetting, DriveIdentity]]] = {}
        for directory in self._free:
            if (identity := self._identity(directory)) is not None:
                claims.setdefault(identity.slot, []).append((directory, identity))
        removed = {drive.slot for drive in self._store.removed}
        for slot, claimants in claims.items():
            if slot in removed:
                continue
            self._reject_cloned_drives(claimants)
            replaced = {identity.replaces for _, identity in claimants}
            current = [path for path, identity in claimants if identity.drive not in replaced]
            at_recorded_path = [path for path in current if path.slot == slot]
            if len(at_recorded_path or current) != 1:
                paths = " and ".join(directory.path for directory, _ in claimants)
                raise DriveMismatch(
                    f"{paths} have each been drive {slot + 1} of this store: unmount the one that "
                    "was replaced"
                )
            self._assign_directory_to_slot(
                slot, (at_recorded_path or current)[0], is_identified=True
            )

    def _reject_cloned_drives(
        self, claimants: Sequence[tuple[DriveSetting, DriveIdentity]]
    ) -> None:
        require_distinct_directories([directory.path for directory, _ in claimants], self._probes)
        for (one, first), (other, second) in itertools.combinations(claimants, 2):
            if first.drive == second.drive:
                raise DriveMismatch(
                    f"{one.path} and {other.path} are two copies of drive {first.slot + 1} of "
                    "this store: keep the one that the store used last, and unmount or move the "
                    "other"
                )

    def _skip_removed(self) -> None:
        paths = {self._real_path(drive) for drive in self._store.removed if drive.path}
        slots = {drive.slot for drive in self._store.removed}
        for directory in list(self._free):
            if self._real_path(directory) in self._recorded:
                continue
            identity = self._identity(directory)
            if self._real_path(directory) in paths or (identity and identity.slot in slots):
                self._free.remove(directory)
                self._skipped.append(directory.path)

    def _new_path_for(self, drive: DriveSetting) -> DriveSetting:
        """Choose where to expect a missing drive whose recorded path is not available."""
        identity = self._identity(drive)
        is_left_out = identity is not None and identity.slot == drive.slot
        # An empty `--drives` directory would be formatted, hiding that the real drive is not
        # mounted.
        options = [d for d in self._free if self._real_path(d) in self._recorded or not d.may_adopt]
        if is_left_out or not options:
            raise DriveMismatch(
                f"this store has {len(self._known)} drives and {drive.path} is not among those "
                "given: name every drive with --drive, at its present path, even one that has "
                "failed. Drives can be added, not left out: add a drive with `ostraka admin "
                "drive add`, or empty one with `ostraka admin drive drain`"
            )
        name = drive.path.rpartition("/")[2]
        chosen = min(options, key=lambda option: option.path.rpartition("/")[2] != name)
        if self._real_path(chosen) not in self._recorded:
            self._require_no_drive(chosen)
        return chosen

    def _assign_new_drives(self) -> tuple[DriveSetting, ...]:
        taken = {*self._placed, *(drive.slot for drive in self._store.removed)}
        slots = (slot for slot in itertools.count() if slot not in taken)
        new = []
        # Drop a recorded path that was not given and whose drive was found elsewhere.
        for directory in [d for d in self._free if self._real_path(d) not in self._recorded]:
            self._require_no_drive(directory)
            slot = next(slots)
            self._assign_directory_to_slot(slot, directory, is_identified=False)
            new.append(self._placed[slot])
        for directory in self._free:
            if self._real_path(directory) in self._named:
                raise DriveMismatch(
                    f"{directory.path} no longer holds a drive of this store, and all drives were "
                    "found elsewhere: leave it out. To add a new drive there, use `ostraka admin "
                    "drive add`"
                )
        return tuple(new)

    def _require_no_drive(self, directory: DriveSetting) -> None:
        if (own := self._identity(directory)) is not None:
            raise DriveMismatch(
                f"drive {directory.path} was drive {own.slot + 1} of this store and has been "
                "replaced: leave it out, or delete its files to use it as a new drive"
            )
        if self._probes[directory.path].identity is not None:
            raise DriveMismatch(
                f"drive {directory.path} belongs to another store: serve that store's directory, "
                "or name an empty drive"
            )
