"""The folder of `ostraka serve DIR`: format marker, lock, keys and credentials.

DIR/ostraka.json       format versions, cluster id, drive paths in slot order
DIR/credentials.json   root credentials (mode 0600)
DIR/cluster.key        32 random bytes that seal secrets at rest (mode 0600)
DIR/metadata/          embedded metadata
DIR/driveN/            drives made by --drives
DIR/run/               sockets of the running processes
"""

import contextlib
import errno
import fcntl
import json
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from pathlib import Path
from typing import Any

from ops.config.mistyped_paths import missing_mount, neighbour_meant
from ops.config.serve import DRIVES_DEFAULT, DRIVES_MAX, DriveSetting, numbered, own_folders
from ops.store.drive_matching import (
    DriveList,
    DriveMismatch,
    find_cluster_id,
    match_drives,
    require_distinct,
)
from ops.store.drive_probe import Probe, probe_drives, run_on_drives
from ops.store.lost_directory import Secrets, drop_secrets, keep_secrets, read_secrets
from placement.errors import CodedError
from placement.runtime.clock import Randomness
from storage_node.drive.lock import in_use_message, is_in_use
from storage_node.formats.checked_fields import has_checksum, is_intact, with_checksum
from storage_node.formats.identity import (
    ALLOWED_IN_EMPTY_DRIVE,
    IDENTITY_NAME,
    DriveRejected,
    read_identity,
)
from storage_node.io.files import RealFiles

log = logging.getLogger("ostraka.store")

FORMAT_VERSION = 2
MIN_READER_VERSION = 2
"""2: the last changes of the metadata may be in its log on the drives alone."""
MACHINE_NAME = "machine.json"
"""In the folder of a machine of a cluster, which `ostraka up` runs."""
MACHINE_MOVING_NAME = "machine.moving.json"
"""In that of a store which `ostraka up` makes one."""

LastCheck = Callable[[int], None]
"""Called with the number of drives once they are accepted, before anything is written. It may raise."""


class Stage(Enum):
    """What DIR's marker says, by its name: `serve` opens the first alone."""

    SERVED = "ostraka.json"
    MOVING = "ostraka.moving.json"
    """Its metadata is being copied into a cluster."""
    MOVED = "ostraka.moved.json"
    """A cluster has taken over its metadata and its drives."""


class DirectoryRefused(CodedError):
    """The folder cannot be served. The message is one sentence for a person."""


class MarkerDamaged(DirectoryRefused):
    """What DIR/ostraka.json says cannot be relied on; the drives may tell the same."""


@dataclass(frozen=True, slots=True)
class Directory:
    """An opened and locked DIR. `lock` is inherited by every process of the store, so that the
    folder counts as held until the last one has ended."""

    path: Path
    cluster_id: bytes
    cluster_key: bytes
    is_new: bool
    drives: tuple[DriveSetting, ...]
    lock: int
    stage: Stage = Stage.SERVED
    removed: tuple[DriveSetting, ...] = ()
    """Drives that it had: nobody else gets their slots. Those without a path are only known to be missing in the
    list of a folder that was lost."""
    passed_over: tuple[str, ...] = ()
    """Paths of those that `--drive` still names."""
    moved: tuple[DriveSetting, ...] = ()
    """Drives whose path differs from the one in the marker."""
    is_path_assumed: bool = False
    """Some drives were found at new paths, and a missing one is assumed to have moved with them."""
    unresponsive: frozenset[str] = frozenset()
    """Paths of the drives that hung when their identity was read."""

    @property
    def responsive_drives(self) -> tuple[DriveSetting, ...]:
        """The drives that can be accessed without waiting for another timeout."""
        return tuple(drive for drive in self.drives if drive.path not in self.unresponsive)

    @property
    def never_served(self) -> bool:
        """No start has come as far as to write metadata or to take a drive."""
        return self.is_new or not (
            any(self.metadata.iterdir())
            or self.unresponsive
            or any(os.path.lexists(f"{drive.path}/{IDENTITY_NAME}") for drive in self.drives)
        )

    @property
    def metadata(self) -> Path:
        """Folder of the embedded metadata."""
        return self.path / "metadata"

    @property
    def run(self) -> Path:
        """Folder of sockets."""
        return self.path / "run"

    @property
    def is_recorded(self) -> bool:
        """Whether its marker is there; a restored folder has none yet."""
        return (self.path / self.stage.value).exists()

    def enter(self, stage: Stage) -> None:
        """Rename the marker, durably; it may be that of any stage."""
        for earlier in Stage:
            if earlier is not stage and (self.path / earlier.value).exists():
                (self.path / earlier.value).rename(self.path / stage.value)
        flush_folder(self.path)


def write_durably(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Replace a small file: temporary name, flush, rename, flush of the folder."""
    temporary = path.with_name(path.name + ".tmp")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
    try:
        if os.write(descriptor, data) != len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(temporary))
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    temporary.rename(path)
    flush_folder(path.parent)


def flush_folder(path: Path) -> None:
    """Make a folder's entries durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def open_directory(
    path: Path,
    drives: tuple[DriveSetting, ...],
    randomness: Randomness,
    last_check: LastCheck = lambda _: None,
) -> Directory:
    """Lock DIR and find its drives, or create a new store.

    Raises DirectoryRefused, what `last_check` raises, and OSError for what the filesystem refuses. A refusal
    leaves no new file or directory behind.
    """
    _refuse_moved(path)
    if not (path / "ostraka.json").exists():
        _refuse_mistaken(path)
    with contextlib.ExitStack() as undo:
        try:
            for folder in (*reversed(path.parents), path, path / "run", path / "metadata"):
                if not folder.is_dir():
                    folder.mkdir(mode=0o700 if folder.parent == path else 0o777, exist_ok=True)
                    undo.callback(_remove_if_empty, folder)
        except OSError as error:
            raise DirectoryRefused(f"{path} cannot be used: {error.strerror}") from error
        had_lock_file = (path / "run" / "lock").exists()
        lock = lock_directory(path)
        undo.callback(os.close, lock)
        if not had_lock_file:
            undo.callback((path / "run" / "lock").unlink)
        _refuse_moved(path)  # it may have done so until the lock was free
        try:
            directory = _open_locked(path, drives, randomness, last_check, lock)
        except DriveMismatch as error:
            raise DirectoryRefused(str(error)) from error
        undo.pop_all()
    return directory


def _remove_if_empty(folder: Path) -> None:
    with contextlib.suppress(OSError):
        folder.rmdir()


def _open_locked(
    path: Path,
    drives: tuple[DriveSetting, ...],
    randomness: Randomness,
    last_check: LastCheck,
    lock: int,
) -> Directory:
    marker = path / "ostraka.json"
    damage: MarkerDamaged | None = None
    if marker.exists():
        try:
            return _open_existing(path, _read_marker(path, marker), drives, lock, last_check)
        except MarkerDamaged as error:
            damage = error
    there = drives or tuple(d for d in own_folders(path, DRIVES_MAX) if Path(d.path).is_dir())
    probes = probe_drives(drive.path for drive in there)
    restored = _restored(path, there, probes, lock, last_check)
    if restored is not None:
        marker.unlink(missing_ok=True)  # it is written anew before anything else is
        return restored
    if damage is not None:
        raise DirectoryRefused(
            f"{damage}: put your copy of it back, or name all drives of the store with --drive, which tell"
            " what it said"
        ) from damage
    if (path / "metadata" / "metadata.sqlite").exists():
        raise DirectoryRefused(f"{path} holds metadata but its marker ostraka.json is missing")
    require_distinct(list(probes), probes)
    drives = drives or own_folders(path, DRIVES_DEFAULT)
    _require_fit(drives, probes)
    last_check(len(drives))
    _create_folders(drives)
    key = path / "cluster.key"
    if not key.exists():  # else it may be the only copy of what opens another store
        write_durably(key, randomness.token(32))
    return Directory(path, randomness.token(16), _cluster_key(path), True, numbered(drives), lock)


def _require_fit(drives: Sequence[DriveSetting], probes: Mapping[str, Probe]) -> None:
    """Raise DirectoryRefused unless all these drives can be formatted."""
    for drive in drives:
        if drive.path in probes and not probes[drive.path].is_responsive:
            raise DirectoryRefused(
                f"drive {drive.path} does not respond: check its disk and its mount, or leave it out"
            )
        refuse_unfit(drive)


def _create_folders(drives: Sequence[DriveSetting]) -> None:
    for drive in drives:
        if drive.may_adopt:
            Path(drive.path).mkdir(exist_ok=True)


def _restored(
    path: Path,
    given: tuple[DriveSetting, ...],
    probes: Mapping[str, Probe],
    lock: int,
    last_check: LastCheck,
) -> Directory | None:
    """Reconstruct a lost marker from the drives' identities. Return None if there are no drives.

    Raises DirectoryRefused and DriveMismatch.
    """
    responsive = [drive for drive in given if probes[drive.path].is_responsive]
    _require_unused([drive.path for drive in responsive])
    cluster_id = find_cluster_id(list(probes), probes)
    if cluster_id is None:
        return None
    given = tuple(
        replace(drive, may_adopt=found.adopted_by_drives_flag and Path(drive.path).parent == path)
        if (found := probes[drive.path].identity)
        else drive
        for drive in given
    )
    match = match_drives(DriveList(cluster_id), given, probes)
    kept = read_secrets(responsive, cluster_id)
    if kept is None:
        if not (path / "cluster.key").exists():
            raise DirectoryRefused(
                f"the drives belong to a store whose folder is lost, and {path / 'cluster.key'} with it:"
                f" {key_remedy(path)}; without it no secret and no encrypted object can be opened"
            )
        _cluster_key(path)
    last_check(len(match.drives))
    for name, data in (
        ("cluster.key", kept.cluster_key if kept else None),
        ("credentials.json", kept.credentials if kept else None),
    ):
        if data is not None and not (path / name).exists():
            write_durably(path / name, data)
    return Directory(
        path,
        cluster_id,
        _cluster_key(path),
        is_new=False,
        drives=match.drives,
        lock=lock,
        removed=match.removed,
        unresponsive=_unresponsive(probes),
    )


def _unresponsive(probes: Mapping[str, Probe]) -> frozenset[str]:
    return frozenset(path for path, probe in probes.items() if not probe.is_responsive)


def _require_unused(paths: Sequence[str]) -> None:
    """Raise DirectoryRefused if another process holds the lock of one of these drives."""
    for path, is_used in run_on_drives(is_in_use, paths).items():
        if is_used:
            raise DirectoryRefused(in_use_message(path))


def keep_secrets_on_drives(directory: Directory, *, wanted: bool) -> list[str]:
    """Have the drives hold copies of the key and root's credentials, or none; which drives refused that.
    Raises OSError."""
    if not wanted:
        return drop_secrets(directory.responsive_drives, directory.cluster_id)
    file = directory.path / "credentials.json"
    credentials = file.read_bytes() if file.exists() else None
    secrets = Secrets(directory.cluster_key, credentials)
    return keep_secrets(directory.responsive_drives, directory.cluster_id, secrets)


def _refuse_mistaken(path: Path) -> None:
    """A new store where none was meant would look like lost data."""
    if (path / IDENTITY_NAME).exists():
        raise DirectoryRefused(f"{path} is a drive of a store, and no folder for another one")
    if (point := missing_mount(path)) is not None:
        raise DirectoryRefused(f"nothing is mounted at {point}: `mount {point}` first")
    if (meant := neighbour_meant(path, Stage.SERVED.value)) is not None:
        raise DirectoryRefused(
            f"{path} is not there, but {meant} is a store: serve that one, or `mkdir {path}` first if"
            " you want another"
        )


def refuse_unfit(drive: DriveSetting, cluster_id: bytes = b"") -> None:
    """A drive that this store could not take into use: then nothing is written, on the others neither. Raises
    DirectoryRefused."""
    path = Path(drive.path)
    if not path.is_dir():
        if drive.may_adopt and not os.path.lexists(path):
            return
        raise DirectoryRefused(
            f"drive {path} is not a folder: name the mount of a drive",
            "not_a_directory",
            path=str(path),
        )
    if not drive.may_adopt and (point := missing_mount(path)) is not None:
        raise DirectoryRefused(
            f"drive {path} is not mounted: `mount {point}` first",
            "drive_not_mounted",
            path=str(path),
        )
    if holds_drive(path):
        if cluster_id and _cluster_of(drive) == cluster_id:
            return  # from a start that was cut short
        raise DirectoryRefused(
            f"drive {path} belongs to another store: serve that store's folder, or name an empty drive",
            "drive_of_another_store",
            path=str(path),
        )


def holds_drive(path: Path) -> bool:
    """Whether a drive was made in that folder. Raises DirectoryRefused where none could be made."""
    try:
        names = set(os.listdir(path))
    except OSError as error:
        raise DirectoryRefused(
            f"drive {path} cannot be read: {error.strerror}", "drive_unreadable", path=str(path)
        ) from error
    if IDENTITY_NAME in names:
        return True
    if names - ALLOWED_IN_EMPTY_DRIVE:
        raise DirectoryRefused(
            f"drive {path} is not empty: name an empty folder on it",
            "drive_not_empty",
            path=str(path),
        )
    if not os.access(path, os.W_OK | os.X_OK):
        raise DirectoryRefused(
            f"drive {path} cannot be written to: `chown` it to the store's user",
            "drive_not_writable",
            path=str(path),
        )
    return False


def _cluster_of(drive: DriveSetting) -> bytes:
    try:
        identity = read_identity(RealFiles(), drive.path)
    except DriveRejected as error:
        raise DirectoryRefused(str(error)) from error
    return b"" if identity is None else identity.cluster_id


def _refuse_moved(path: Path) -> None:
    if (path / MACHINE_NAME).exists():
        raise DirectoryRefused(
            f"{path} is a machine of a cluster: `ostraka up --dir {path}` runs it, with all that was stored"
        )
    if (path / MACHINE_MOVING_NAME).exists() and not (path / Stage.SERVED.value).exists():
        raise DirectoryRefused(
            f"{path} is being made a machine of a cluster: go on with `ostraka up --dir {path}`, or give it up"
            f" with `ostraka admin migrate {path} --cancel`"
        )
    if (path / Stage.MOVED.value).exists():
        raise DirectoryRefused(f"{path} has moved to a cluster: its drives are served by a node")
    if (path / Stage.MOVING.value).exists():
        raise DirectoryRefused(
            f"{path} is being moved to a cluster: go on with `ostraka admin migrate`, or give it up"
            " with --cancel"
        )


def open_moving(path: Path) -> Directory:
    """Lock the folder of a store at any stage, to move it. Raises DirectoryRefused."""
    for stage in Stage:
        marker = path / stage.value
        if marker.exists():
            lock = lock_directory(path)
            root = path.absolute()
            try:
                opened = _open_existing(root, _read_marker(root, marker), (), lock, stage=stage)
            except (DriveMismatch, DirectoryRefused) as error:
                os.close(lock)
                raise DirectoryRefused(str(error)) from error
            return replace(opened, stage=stage)
    raise DirectoryRefused(f"{path} is no store: there is no ostraka.json")


def lock_store(path: Path) -> tuple[int, bytes | None]:
    """Lock DIR without reading its key. Return the lock, and the store's id if the marker is intact.

    Raises DirectoryRefused and OSError.
    """
    _refuse_moved(path)
    marker, cluster_id = path / "ostraka.json", None
    if marker.exists():
        with contextlib.suppress(MarkerDamaged):
            cluster_id = _read_marker(path, marker).cluster_id
    (path / "run").mkdir(mode=0o700, exist_ok=True)
    return lock_directory(path), cluster_id


def key_remedy(path: Path | str) -> str:
    """Tell the operator how to get back the cluster key of this directory."""
    return f"put your copy of it back, or run `ostraka admin backup restore FILE {path}`"


def load_directory(path: Path) -> Directory:
    """A store's folder as its running processes know it, without its lock (`lock` is -1). Raises
    DirectoryRefused."""
    marker = path / "ostraka.json"
    if not marker.exists():
        raise DirectoryRefused(f"{path} is no store: there is no ostraka.json")
    root = path.absolute()
    store = _read_marker(root, marker)
    key = _cluster_key(root)
    return Directory(root, store.cluster_id, key, False, store.drives, -1, removed=store.removed)


def write_marker(directory: Directory) -> None:
    """Record the format, the cluster and the drives in slot order; last step of a first start.
    What is recorded already is not written again: the disk may be full."""
    marker = directory.path / "ostraka.json"
    removed = {drive.slot for drive in directory.removed}
    fields = {
        "format_version": FORMAT_VERSION,
        "min_reader_version": MIN_READER_VERSION,
        "cluster_id": directory.cluster_id.hex(),
        "drives": [
            {"path": _stored_path(directory.path, drive), "made_here": drive.may_adopt}
            | ({"gone": True} if drive.is_gone else {})
            | ({"by_command": True} if drive.by_command else {})
            | ({"removed": True} if drive.slot in removed else {})
            for drive in sorted((*directory.drives, *directory.removed), key=lambda d: d.slot)
        ],
    }
    content = json.dumps(with_checksum(fields), indent=2).encode()
    if not marker.exists() or marker.read_bytes() != content:
        write_durably(marker, content, mode=0o644)


def raise_format(path: Path) -> None:
    """Keep programs away that do not know of this format. Raises DirectoryRefused, OSError."""
    marker = path / "ostraka.json"
    if not marker.exists():
        return  # it is written when a folder that was lost is served again, and then of this format
    content = read_fields(marker)
    try:
        if int(content["min_reader_version"]) >= MIN_READER_VERSION:
            return
    except (ValueError, TypeError, KeyError) as error:
        raise MarkerDamaged(f"{marker} is not readable: {error}") from error
    content |= {"format_version": FORMAT_VERSION, "min_reader_version": MIN_READER_VERSION}
    write_durably(marker, json.dumps(with_checksum(content), indent=2).encode(), mode=0o644)


def read_fields(file: Path) -> dict[str, Any]:
    """Raises MarkerDamaged, and DirectoryRefused for what cannot be read."""
    try:
        content = json.loads(file.read_bytes())
    except OSError as error:
        raise DirectoryRefused(f"{file} cannot be read: {error.strerror}") from error
    except (ValueError, RecursionError) as error:
        raise MarkerDamaged(f"{file} is not readable: {error}") from error
    if not isinstance(content, dict) or (has_checksum(content) and not is_intact(content)):
        raise MarkerDamaged(f"{file} is damaged")
    return content


def _stored_path(root: Path, drive: DriveSetting) -> str:
    # Relative, so that DIR may be moved as a whole.
    is_inside = Path(drive.path).is_relative_to(os.path.abspath(root))
    return os.path.relpath(drive.path, root) if drive.may_adopt or is_inside else drive.path


def lock_directory(path: Path) -> int:
    """Lock DIR and return the lock's descriptor. Raises DirectoryRefused and OSError."""
    descriptor = os.open(path / "run" / "lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        raise DirectoryRefused(
            f"{path} is in use by another ostraka process: stop that one first"
        ) from None
    return descriptor


def _read_marker(path: Path, marker: Path) -> DriveList:
    """Raises MarkerDamaged and DirectoryRefused."""
    content = read_fields(marker)
    try:
        newer = int(content["min_reader_version"]) > FORMAT_VERSION
        cluster_id = bytes.fromhex(content["cluster_id"])
        listed = numbered(_known_drive(path, entry) for entry in content["drives"])
        removed = [d for d in listed if content["drives"][d.slot].get("removed")]
        known = [d for d in listed if not content["drives"][d.slot].get("removed")]
    except KeyError as error:
        raise MarkerDamaged(f"{marker} has no {error}") from error
    except (ValueError, TypeError) as error:
        raise MarkerDamaged(f"{marker} is not readable: {error}") from error
    if len(cluster_id) != 16 or not known:
        raise MarkerDamaged(f"{marker} is damaged")
    if newer:
        raise DirectoryRefused(
            f"{path} was written by a newer version of ostraka, which this one cannot read"
        )
    return DriveList(cluster_id, tuple(known), tuple(removed))


def _open_existing(
    path: Path,
    store: DriveList,
    given: tuple[DriveSetting, ...],
    lock: int,
    last_check: LastCheck = lambda _: None,
    stage: Stage = Stage.SERVED,
) -> Directory:
    """Find the recorded drives, wherever they are now. Raises DirectoryRefused, DriveMismatch and ConfigError."""
    probes = probe_drives(d.path for d in (*store.drives, *store.removed, *given) if d.path)
    match = match_drives(store, given, probes)
    if stage is Stage.SERVED:  # later the drives belong to the cluster's nodes
        found = {drive.path: probes[drive.path].identity for drive in match.drives}
        _require_unused(
            [d for d, one in found.items() if one and one.cluster_id == store.cluster_id]
        )
    _require_fit(match.new, probes)
    last_check(len(match.drives))
    _create_folders(match.new)
    _mend_secrets(path, [d for d in match.drives if probes[d.path].is_responsive], store.cluster_id)
    recorded = {drive.slot: drive.path for drive in store.drives}
    moved = tuple(d for d in match.drives if d.path != recorded.get(d.slot, d.path))
    return Directory(
        path,
        store.cluster_id,
        _cluster_key(path),
        is_new=False,
        drives=match.drives,
        lock=lock,
        removed=match.removed,
        passed_over=match.skipped,
        moved=moved,
        is_path_assumed={probes[drive.path].identity is None for drive in moved} == {True, False},
        unresponsive=_unresponsive(probes),
    )


def _mend_secrets(path: Path, drives: Sequence[DriveSetting], cluster_id: bytes) -> None:
    """Where drives hold copies, which have checksums, write anew what is damaged here. Credentials that are
    gone were removed, so that root gets others."""
    kept = read_secrets(drives, cluster_id)
    if kept is None:
        return
    key, credentials = path / "cluster.key", path / "credentials.json"
    if not key.exists() or key.read_bytes() != kept.cluster_key:
        log.warning("%s was damaged or gone: it is written anew from the drives' copy", key)
        write_durably(key, kept.cluster_key)
    if kept.credentials is not None and credentials.exists():
        try:
            read_fields(credentials)
        except MarkerDamaged:
            log.warning("%s was damaged: it is written anew from the drives' copy", credentials)
            write_durably(credentials, kept.credentials)


def _known_drive(root: Path, entry: dict[str, Any]) -> DriveSetting:
    if not entry["path"]:
        return DriveSetting("", may_adopt=False)
    path = os.path.normpath(root / entry["path"])
    is_gone = bool(entry.get("gone")) and not os.path.exists(f"{path}/{IDENTITY_NAME}")
    return DriveSetting(path, bool(entry["made_here"]), is_gone, bool(entry.get("by_command")))


def _cluster_key(path: Path) -> bytes:
    key = path / "cluster.key"
    try:
        cluster_key = key.read_bytes()
    except FileNotFoundError as error:
        raise DirectoryRefused(f"{key} is gone: {key_remedy(path)}") from error
    except OSError as error:
        raise DirectoryRefused(f"{key} cannot be read: {error.strerror}") from error
    if len(cluster_key) != 32:
        raise DirectoryRefused(f"{key} is damaged, it must hold 32 bytes: {key_remedy(path)}")
    return cluster_key
