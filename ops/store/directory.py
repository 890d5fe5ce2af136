"""The directory of `ostraka serve DIR`: format marker, lock, keys and credentials.

DIR/ostraka.json       format versions, cluster id, drive paths in slot order
DIR/credentials.json   root credentials (mode 0600)
DIR/cluster.key        the key that seals secrets at rest (mode 0600)
DIR/metadata/          embedded metadata
DIR/driveN/            drives made by --drives
DIR/run/               sockets of the running processes
"""

import contextlib
import errno
import json
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from pathlib import Path
from typing import Any

from ops.config.mistyped_paths import (
    describe_minio_conflict,
    find_missing_mount,
    find_similar_directory,
)
from ops.config.serve import DRIVES_DEFAULT, DRIVES_MAX, DriveSetting, assign_slots, default_drives
from ops.errors import convert_errors
from ops.store.drive_matching import (
    DriveMismatch,
    RecordedDrives,
    find_cluster_id,
    match_drives,
    require_distinct_directories,
)
from ops.store.drive_probe import DriveDirectoryProbe, probe_drives, run_on_drives
from ops.store.drive_secrets import StoreSecrets, delete_secrets, read_secrets, write_secrets
from ops.store.key_file import read_cluster_key
from placement.errors import OperatorError
from placement.key_chain import includes_key, is_intact_key
from placement.runtime.clock import Randomness
from placement.runtime.descriptors import open_locked
from placement.runtime.paths import is_directory, path_exists
from placement.runtime.user_files import UserFileError
from storage_node.drive.lock import in_use_message, is_drive_locked
from storage_node.formats.checked_fields import has_checksum, has_valid_checksum, with_checksum
from storage_node.formats.identity import (
    ALLOWED_IN_EMPTY_DRIVE,
    IDENTITY_NAME,
    DriveIdentity,
    DriveRejected,
    read_identity,
)
from storage_node.io.files import OsFileLayer, fsync_directory

log = logging.getLogger("ostraka.store")

FORMAT_VERSION = 2
MIN_READER_VERSION = 2
"""Programs that know only older formats must not open DIR: its metadata may lag behind the drives."""
MACHINE_NAME = "machine.json"
"""The marker file in the directory of a cluster machine, which `ostraka up` runs."""
MACHINE_MOVING_NAME = "machine.moving.json"
"""The marker file in a store that `ostraka up` is converting to a cluster machine."""

DriveCountCheck = Callable[[int], None]
"""A callback that may reject a start. It gets the number of drives before anything is written."""


class MigrationStage(Enum):
    """The migration stage of DIR, given by its marker's file name. `serve` opens only SERVED."""

    SERVED = "ostraka.json"
    MOVING = "ostraka.moving.json"
    """The metadata is being copied into a cluster."""
    MOVED = "ostraka.moved.json"
    """A cluster has taken over the metadata and the drives."""


class StoreDirectoryError(OperatorError):
    """The store directory cannot be used. The message is written for the operator."""


class DamagedFileError(StoreDirectoryError):
    """A JSON file in DIR, such as the marker ostraka.json, is damaged."""


@dataclass(frozen=True, slots=True)
class StoreDirectory:
    """An open, locked store directory (DIR).

    Every process of the store inherits `lock`, so DIR stays locked until the last one exits.
    """

    path: Path
    cluster_id: bytes
    cluster_key: bytes
    is_new: bool
    drives: tuple[DriveSetting, ...]
    lock: int
    stage: MigrationStage = MigrationStage.SERVED
    removed: tuple[DriveSetting, ...] = ()
    """Former drives, whose slots are never reused.

    An entry without a path stands for a gap in the slots that was found when a lost DIR was
    restored.
    """
    skipped_paths: tuple[str, ...] = ()
    """Paths of removed drives that `--drive` still lists."""
    moved: tuple[DriveSetting, ...] = ()
    """Drives whose path differs from the one recorded in ostraka.json."""
    is_path_assumed: bool = False
    """True if a missing drive is assumed to have moved like others that have new paths."""
    unresponsive: frozenset[str] = frozenset()
    """Paths of the drives that hung when their identity was read."""

    @property
    def responsive_drives(self) -> tuple[DriveSetting, ...]:
        """The drives that can be accessed without waiting for another timeout."""
        return tuple(drive for drive in self.drives if drive.path not in self.unresponsive)

    @property
    def is_uninitialized(self) -> bool:
        """Whether no start has yet written metadata or formatted a drive."""
        return self.is_new or not (
            any(self.metadata.iterdir())
            or self.unresponsive
            or any(os.path.lexists(f"{drive.path}/{IDENTITY_NAME}") for drive in self.drives)
        )

    @property
    def metadata(self) -> Path:
        return self.path / "metadata"

    @property
    def run(self) -> Path:
        """The directory of the sockets and the lock file."""
        return self.path / "run"

    @property
    def has_marker(self) -> bool:
        """Whether ostraka.json exists. A directory that was just restored has none yet."""
        return path_exists(self.path / self.stage.value)

    def set_stage(self, stage: MigrationStage) -> None:
        """Record the migration stage durably, by renaming the store's marker file."""
        for earlier in MigrationStage:
            if earlier is not stage and path_exists(self.path / earlier.value):
                (self.path / earlier.value).rename(self.path / stage.value)
        flush_directory(self.path)


def write_durably(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Replace a small file atomically and durably, through a temporary file."""
    temporary = path.with_name(path.name + ".tmp")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
    try:
        if os.write(descriptor, data) != len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(temporary))
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    temporary.rename(path)
    flush_directory(path.parent)


def flush_directory(path: Path) -> None:
    """Make a directory's entries durable."""
    fsync_directory(OsFileLayer(), str(path))


def open_directory(
    path: Path,
    drives: tuple[DriveSetting, ...],
    randomness: Randomness,
    last_check: DriveCountCheck = lambda _: None,
    given_key: bytes | None = None,
) -> StoreDirectory:
    """Lock DIR and find its drives, or create a new store.

    `given_key` is a cluster key from outside DIR. It is not written to DIR here, because only the
    metadata can confirm it: the caller writes it once the store has started.

    Raises StoreDirectoryError, OSError, or whatever `last_check` raises. A failure leaves no new
    file or directory behind.
    """
    _reject_migrated(path)
    if not path_exists(path / "ostraka.json"):
        _reject_mistaken_path(path)
    with contextlib.ExitStack() as undo:
        try:
            for directory_path in (*reversed(path.parents), path, path / "run", path / "metadata"):
                if not is_directory(directory_path):
                    directory_path.mkdir(
                        mode=0o700 if directory_path.parent == path else 0o777, exist_ok=True
                    )
                    undo.callback(_remove_if_empty, directory_path)
        except OSError as error:
            raise StoreDirectoryError(f"{path} cannot be used: {error.strerror}") from error
        had_lock_file = path_exists(path / "run" / "lock")
        lock = lock_directory(path)
        undo.callback(os.close, lock)
        if not had_lock_file:
            undo.callback((path / "run" / "lock").unlink)
        _reject_migrated(path)  # a migration may have run before the lock was free
        with convert_errors(DriveMismatch, to=StoreDirectoryError):
            directory = _open_locked_directory(
                path, drives, randomness, last_check, lock, given_key
            )
        undo.pop_all()
    return directory


def _remove_if_empty(directory_path: Path) -> None:
    with contextlib.suppress(OSError):
        directory_path.rmdir()


def _open_locked_directory(
    path: Path,
    drives: tuple[DriveSetting, ...],
    randomness: Randomness,
    last_check: DriveCountCheck,
    lock: int,
    given_key: bytes | None,
) -> StoreDirectory:
    marker = path / "ostraka.json"
    damage: DamagedFileError | None = None
    if path_exists(marker):
        try:
            recorded = _read_marker(path, marker)
            return _open_existing(path, recorded, drives, lock, last_check, given_key)
        except DamagedFileError as error:
            damage = error
    candidates = drives or tuple(
        d for d in default_drives(path, DRIVES_MAX) if is_directory(Path(d.path))
    )
    probes = probe_drives(drive.path for drive in candidates)
    restored = _restore_marker(path, candidates, probes, lock, last_check, given_key)
    if restored is not None:
        marker.unlink(missing_ok=True)  # it is rewritten before any other file
        return restored
    if damage is not None:
        raise StoreDirectoryError(
            f"{damage}: restore it from a copy, or name all drives of the store with --drive so "
            "that it can be rebuilt"
        ) from damage
    if path_exists(path / "metadata" / "metadata.sqlite"):
        raise StoreDirectoryError(
            f"{path} holds metadata but its marker ostraka.json is missing: restore it from a "
            "copy, or name all drives of the store with --drive"
        )
    require_distinct_directories(list(probes), probes)
    drives = drives or default_drives(path, DRIVES_DEFAULT)
    _require_formattable(drives, probes)
    last_check(len(drives))
    _create_drive_directories(drives)
    # An existing key may be the only copy of another store's key.
    if given_key is None and not path_exists(path / "cluster.key"):
        write_durably(path / "cluster.key", randomness.token(32))
    key = _read_cluster_key(path, given_key)
    return StoreDirectory(path, randomness.token(16), key, True, assign_slots(drives), lock)


def _require_formattable(
    drives: Sequence[DriveSetting], probes: Mapping[str, DriveDirectoryProbe]
) -> None:
    """Raise StoreDirectoryError unless all these drives can be formatted."""
    for drive in drives:
        if drive.path in probes and not probes[drive.path].is_responsive:
            raise StoreDirectoryError(
                f"drive {drive.path} does not respond: check its disk and its mount, or leave it "
                "out"
            )
        require_usable_drive(drive)


def _create_drive_directories(drives: Sequence[DriveSetting]) -> None:
    for drive in drives:
        if drive.may_adopt:
            Path(drive.path).mkdir(exist_ok=True)


def _restore_marker(
    path: Path,
    given: tuple[DriveSetting, ...],
    probes: Mapping[str, DriveDirectoryProbe],
    lock: int,
    last_check: DriveCountCheck,
    given_key: bytes | None,
) -> StoreDirectory | None:
    """Rebuild a lost ostraka.json from the drives' identities. Return None if there are no drives.

    Raises StoreDirectoryError and DriveMismatch.
    """
    responsive = [drive for drive in given if probes[drive.path].is_responsive]
    _require_drives_unlocked([drive.path for drive in responsive])
    cluster_id = find_cluster_id(list(probes), probes)
    if cluster_id is None:
        return None
    given = tuple(
        replace(drive, may_adopt=found.adopted_by_drives_flag and Path(drive.path).parent == path)
        if (found := probes[drive.path].identity)
        else drive
        for drive in given
    )
    match = match_drives(RecordedDrives(cluster_id), given, probes)
    store_secrets = read_secrets(responsive, cluster_id)
    if store_secrets is None and given_key is None:
        if not path_exists(path / "cluster.key"):
            raise StoreDirectoryError(
                "the drives belong to a store whose directory is lost, including "
                f"{path / 'cluster.key'}: {cluster_key_recovery_advice(path)}. Secrets and encrypted objects "
                "cannot be decrypted without that key"
            )
        _read_cluster_key(path)
    last_check(len(match.drives))
    for name, data in (
        ("cluster.key", store_secrets.cluster_key if store_secrets else None),
        ("credentials.json", store_secrets.credentials if store_secrets else None),
    ):
        if data is not None and not path_exists(path / name):
            write_durably(path / name, data)
    return StoreDirectory(
        path,
        cluster_id,
        _read_cluster_key(path, given_key),
        is_new=False,
        drives=match.drives,
        lock=lock,
        removed=match.removed,
        unresponsive=_unresponsive_paths(probes),
    )


def _unresponsive_paths(probes: Mapping[str, DriveDirectoryProbe]) -> frozenset[str]:
    return frozenset(path for path, probe in probes.items() if not probe.is_responsive)


def _require_drives_unlocked(paths: Sequence[str]) -> None:
    """Raise StoreDirectoryError if another process holds the lock of one of these drives."""
    for path, is_used in run_on_drives(is_drive_locked, paths).items():
        if is_used:
            raise StoreDirectoryError(in_use_message(path))


def write_or_delete_drive_secrets(directory: StoreDirectory, *, wanted: bool) -> list[str]:
    """Write the cluster key and root credentials to the drives, or delete them if not `wanted`.

    Return the paths of the drives on which that failed. Raises OSError.
    """
    if not wanted:
        return delete_secrets(directory.responsive_drives, directory.cluster_id)
    file = directory.path / "credentials.json"
    credentials = file.read_bytes() if path_exists(file) else None
    store_secrets = StoreSecrets(directory.cluster_key, credentials)
    return write_secrets(directory.responsive_drives, directory.cluster_id, store_secrets)


def _reject_mistaken_path(path: Path) -> None:
    """Reject a path that is probably a mistake: a new, empty store would look like data loss."""
    if path_exists(path / IDENTITY_NAME):
        raise StoreDirectoryError(
            f"{path} is a drive of a store, not a store directory: pass the store's directory "
            "instead"
        )
    if conflict := describe_minio_conflict(path):
        raise StoreDirectoryError(conflict)
    if (point := find_missing_mount(path)) is not None:
        raise StoreDirectoryError(f"nothing is mounted at {point}: run `mount {point}` first")
    if (meant := find_similar_directory(path, MigrationStage.SERVED.value)) is not None:
        raise StoreDirectoryError(
            f"{path} does not exist, but {meant} is a store: serve that one, or run `mkdir "
            f"{path}` first if you want a new store"
        )


def require_usable_drive(drive: DriveSetting, cluster_id: bytes = b"") -> None:
    """Raise StoreDirectoryError unless this store can format or adopt the drive."""
    path = Path(drive.path)
    if not is_directory(path):
        if drive.may_adopt and not os.path.lexists(path):
            return
        raise StoreDirectoryError(
            f"drive {path} is not a directory: give the mount point of a drive",
            "not_a_directory",
            path=str(path),
        )
    if not drive.may_adopt and (point := find_missing_mount(path)) is not None:
        raise StoreDirectoryError(
            f"drive {path} is not mounted: run `mount {point}` first",
            "drive_not_mounted",
            path=str(path),
        )
    if contains_formatted_drive(path):
        identity = read_drive_identity(drive.path) if cluster_id else None
        if identity and identity.cluster_id == cluster_id:
            return  # formatted by an interrupted start
        raise StoreDirectoryError(
            f"drive {path} belongs to another store: serve that store's directory, or name an "
            "empty drive",
            "drive_of_another_store",
            path=str(path),
        )


def contains_formatted_drive(path: Path) -> bool:
    """Return whether the directory holds a formatted drive.

    Raises StoreDirectoryError if it holds none and is unreadable, unwritable or not empty.
    """
    try:
        names = set(os.listdir(path))
    except OSError as error:
        raise StoreDirectoryError(
            f"drive {path} cannot be read: {error.strerror}", "drive_unreadable", path=str(path)
        ) from error
    if IDENTITY_NAME in names:
        return True
    if names - ALLOWED_IN_EMPTY_DRIVE:
        conflict = describe_minio_conflict(path)
        message = conflict or f"drive {path} is not empty: name an empty directory on it"
        raise StoreDirectoryError(message, "drive_not_empty", path=str(path))
    if not os.access(path, os.W_OK | os.X_OK):
        raise StoreDirectoryError(
            f"drive {path} cannot be written to: `chown` it to the store's user",
            "drive_not_writable",
            path=str(path),
        )
    return False


def read_drive_identity(path: str) -> DriveIdentity | None:
    with convert_errors(DriveRejected, to=StoreDirectoryError):
        return read_identity(OsFileLayer(), path)


def _reject_migrated(path: Path) -> None:
    if path_exists(path / MACHINE_NAME):
        raise StoreDirectoryError(
            f"{path} is a machine of a cluster: run it with `ostraka up --dir {path}`, which "
            "serves all stored data"
        )
    if path_exists(path / MACHINE_MOVING_NAME) and not path_exists(
        path / MigrationStage.SERVED.value
    ):
        raise StoreDirectoryError(
            f"{path} is being converted to a machine of a cluster: continue with `ostraka up "
            f"--dir {path}`, or cancel with `ostraka admin migrate {path} --cancel`"
        )
    if path_exists(path / MigrationStage.MOVED.value):
        raise StoreDirectoryError(f"{path} has moved to a cluster: its drives are served by a node")
    if path_exists(path / MigrationStage.MOVING.value):
        raise StoreDirectoryError(
            f"{path} is being moved to a cluster: continue with `ostraka admin migrate`, or add "
            "--cancel to that command to cancel the move"
        )


def open_for_migration(path: Path) -> StoreDirectory:
    """Lock and open a store directory at any migration stage. Raises StoreDirectoryError."""
    for stage in MigrationStage:
        marker = path / stage.value
        if path_exists(marker):
            lock = lock_directory(path)
            root = path.absolute()
            try:
                opened = _open_existing(root, _read_marker(root, marker), (), lock, stage=stage)
            except (DriveMismatch, StoreDirectoryError) as error:
                os.close(lock)
                raise StoreDirectoryError(str(error)) from error
            return replace(opened, stage=stage)
    raise StoreDirectoryError(f"{path} is not a store: it has no ostraka.json")


def lock_store(path: Path) -> tuple[int, bytes | None]:
    """Lock DIR without reading its key. Return the lock, and the cluster id if it is readable.

    Raises StoreDirectoryError and OSError.
    """
    _reject_migrated(path)
    marker, cluster_id = path / "ostraka.json", None
    if path_exists(marker):
        with contextlib.suppress(DamagedFileError):
            cluster_id = _read_marker(path, marker).cluster_id
    (path / "run").mkdir(mode=0o700, exist_ok=True)
    return lock_directory(path), cluster_id


def cluster_key_recovery_advice(path: Path | str) -> str:
    """Return the advice on how to recover the cluster key of the store in `path`."""
    return f"restore it from a copy, or run `ostraka admin backup restore FILE {path}`"


def load_directory(path: Path, known_key: bytes | None = None) -> StoreDirectory:
    """Read a store directory without locking it (`lock` is -1). Raises StoreDirectoryError."""
    marker = path / "ostraka.json"
    if not path_exists(marker):
        raise StoreDirectoryError(f"{path} is not a store: it has no ostraka.json")
    root = path.absolute()
    store = _read_marker(root, marker)
    key = known_key or _read_cluster_key(root)
    return StoreDirectory(
        root, store.cluster_id, key, False, store.drives, -1, removed=store.removed
    )


def write_marker(directory: StoreDirectory) -> None:
    """Write ostraka.json with the format version, the cluster id and the drives in slot order.

    This is the last step of a first start. An unchanged marker is not rewritten, because the disk
    may be full.
    """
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
    if not path_exists(marker) or marker.read_bytes() != content:
        write_durably(marker, content, mode=0o644)


def upgrade_marker_format(path: Path) -> None:
    """Raise the format version in ostraka.json, so that older releases do not open the store.

    Raises StoreDirectoryError and OSError.
    """
    marker = path / "ostraka.json"
    if not path_exists(marker):
        return  # the next start rebuilds a lost marker in the current format
    content = read_checked_json(marker)
    try:
        if int(content["min_reader_version"]) >= MIN_READER_VERSION:
            return
    except (ValueError, TypeError, KeyError) as error:
        raise DamagedFileError(f"{marker} is not readable: {error}") from error
    content |= {"format_version": FORMAT_VERSION, "min_reader_version": MIN_READER_VERSION}
    write_durably(marker, json.dumps(with_checksum(content), indent=2).encode(), mode=0o644)


def read_checked_json(file: Path) -> dict[str, Any]:
    """Read a JSON object from a file and verify its checksum, if it has one.

    Raises DamagedFileError, or StoreDirectoryError if the file cannot be read.
    """
    try:
        content = json.loads(file.read_bytes())
    except OSError as error:
        raise StoreDirectoryError(f"{file} cannot be read: {error.strerror}") from error
    except (ValueError, RecursionError) as error:
        raise DamagedFileError(f"{file} is not readable: {error}") from error
    if not isinstance(content, dict) or (has_checksum(content) and not has_valid_checksum(content)):
        raise DamagedFileError(f"{file} is damaged")
    return content


def _stored_path(root: Path, drive: DriveSetting) -> str:
    # Paths inside DIR are stored relative to it, so that DIR can be moved.
    is_inside = Path(drive.path).is_relative_to(os.path.abspath(root))
    return os.path.relpath(drive.path, root) if drive.may_adopt or is_inside else drive.path


def lock_directory(path: Path) -> int:
    """Lock DIR and return the lock's descriptor. Raises StoreDirectoryError and OSError."""
    try:
        return open_locked(path / "run" / "lock", os.O_RDWR | os.O_CREAT)
    except BlockingIOError:
        raise StoreDirectoryError(
            f"{path} is in use by another ostraka process: stop that one first"
        ) from None


def _read_marker(path: Path, marker: Path) -> RecordedDrives:
    """Parse ostraka.json into a drive list. Raises DamagedFileError and StoreDirectoryError."""
    content = read_checked_json(marker)
    try:
        newer = int(content["min_reader_version"]) > FORMAT_VERSION
        cluster_id = bytes.fromhex(content["cluster_id"])
        listed = assign_slots(_parse_drive_entry(path, entry) for entry in content["drives"])
        removed = [d for d in listed if content["drives"][d.slot].get("removed")]
        known = [d for d in listed if not content["drives"][d.slot].get("removed")]
    except KeyError as error:
        raise DamagedFileError(f"{marker} has no field {error}") from error
    except (ValueError, TypeError) as error:
        raise DamagedFileError(f"{marker} is not readable: {error}") from error
    if len(cluster_id) != 16 or not known:
        raise DamagedFileError(f"{marker} is damaged")
    if newer:
        raise StoreDirectoryError(
            f"{path} was written by a newer version of ostraka: upgrade ostraka to open it"
        )
    return RecordedDrives(cluster_id, tuple(known), tuple(removed))


def _open_existing(
    path: Path,
    store: RecordedDrives,
    given: tuple[DriveSetting, ...],
    lock: int,
    last_check: DriveCountCheck = lambda _: None,
    given_key: bytes | None = None,
    stage: MigrationStage = MigrationStage.SERVED,
) -> StoreDirectory:
    """Find the recorded drives at any path. Raises StoreDirectoryError and DriveMismatch."""
    probes = probe_drives(d.path for d in (*store.drives, *store.removed, *given) if d.path)
    match = match_drives(store, given, probes)
    if stage is MigrationStage.SERVED:  # in later stages the cluster's nodes hold the drives
        found = {drive.path: probes[drive.path].identity for drive in match.drives}
        _require_drives_unlocked(
            [d for d, one in found.items() if one and one.cluster_id == store.cluster_id]
        )
    _require_formattable(match.new, probes)
    last_check(len(match.drives))
    _create_drive_directories(match.new)
    _restore_secrets(
        path, [d for d in match.drives if probes[d.path].is_responsive], store.cluster_id
    )
    recorded = {drive.slot: drive.path for drive in store.drives}
    moved = tuple(d for d in match.drives if d.path != recorded.get(d.slot, d.path))
    return StoreDirectory(
        path,
        store.cluster_id,
        _read_cluster_key(path, given_key),
        is_new=False,
        drives=match.drives,
        lock=lock,
        removed=match.removed,
        skipped_paths=match.skipped,
        moved=moved,
        is_path_assumed={probes[drive.path].identity is None for drive in moved} == {True, False},
        unresponsive=_unresponsive_paths(probes),
    )


def _restore_secrets(path: Path, drives: Sequence[DriveSetting], cluster_id: bytes) -> None:
    """Restore a damaged key or credentials file in DIR from the drives' copies, if there are any.

    Missing credentials are not restored: an operator deletes that file to get new root credentials.
    """
    store_secrets = read_secrets(drives, cluster_id)
    if store_secrets is None:
        return
    key, credentials = path / "cluster.key", path / "credentials.json"
    if not path_exists(key) or not includes_key(key.read_bytes(), store_secrets.cluster_key):
        log.warning("%s was damaged or missing and is restored from the copy on the drives", key)
        write_durably(key, store_secrets.cluster_key)
    if store_secrets.credentials is not None and path_exists(credentials):
        try:
            read_checked_json(credentials)
        except DamagedFileError:
            log.warning("%s was damaged and is restored from the copy on the drives", credentials)
            write_durably(credentials, store_secrets.credentials)


def _parse_drive_entry(root: Path, entry: dict[str, Any]) -> DriveSetting:
    if not entry["path"]:
        return DriveSetting("", may_adopt=False)
    path = os.path.normpath(root / entry["path"])
    is_gone = bool(entry.get("gone")) and not os.path.exists(f"{path}/{IDENTITY_NAME}")
    return DriveSetting(path, bool(entry["made_here"]), is_gone, bool(entry.get("by_command")))


def _read_cluster_key(path: Path, given: bytes | None = None) -> bytes:
    """Return the key in DIR. A given key stands in for a missing file or for its predecessor."""
    key = path / "cluster.key"
    try:
        cluster_key = key.read_bytes()
        with contextlib.suppress(UserFileError):  # reported below
            cluster_key = read_cluster_key(key)
    except FileNotFoundError as error:
        if given is not None:
            return given
        raise StoreDirectoryError(
            f"{key} is missing: {cluster_key_recovery_advice(path)}"
        ) from error
    except OSError as error:
        raise StoreDirectoryError(f"{key} cannot be read: {error.strerror}") from error
    if given is not None and includes_key(given, cluster_key):
        return given
    if given is not None and not includes_key(cluster_key, given):
        raise StoreDirectoryError(
            f"the given cluster key differs from the store's key in {key}: give that key or "
            "none, or move that file away if it is damaged"
        )
    if not is_intact_key(cluster_key):
        raise StoreDirectoryError(
            f"{key} is damaged (it must hold 32 bytes, or an exported key): {cluster_key_recovery_advice(path)}"
        )
    return cluster_key
