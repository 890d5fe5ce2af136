"""Restores a backup into a `serve` directory, or its cluster key into an `up` directory."""

import asyncio
import contextlib
import itertools
import os
from dataclasses import dataclass
from pathlib import Path

from ops.errors import OperationFailed
from ops.machine.directory import MachineDirectory
from ops.processes.node.drives import read_cluster_id
from ops.rebuild.backup_file import CREDENTIALS_NAME, KEY_NAME, BackupFile
from ops.store.directory import MACHINE_NAME, lock_store, write_durably
from placement.key_chain import includes_key, is_intact_key
from placement.runtime.paths import is_directory, path_exists


@dataclass(frozen=True, slots=True)
class RestoreResult:
    """The outcome of a restore. `metadata_keys` is None if the metadata was left as it is."""

    metadata_keys: int | None
    is_key_restored: bool
    former_key: Path | None
    """Where a different cluster key that was in the directory is kept."""
    is_machine: bool = False


def restore_directory(backup: BackupFile, directory: Path) -> RestoreResult:
    """Restore the cluster key or the metadata from a backup, whichever the store's directory lacks.

    If the cluster key was lost or damaged, existing metadata is kept, because it is newer than the
    backup. Raises OperationFailed, StoreDirectoryError, ConfigError and OSError.
    """
    key = backup.read_cluster_key()
    if path_exists(directory / MACHINE_NAME):
        return _restore_machine_key(backup, key, directory)
    with contextlib.ExitStack() as held:
        cluster_id = None
        if is_directory(directory):
            lock, cluster_id = lock_store(directory)
            held.callback(os.close, lock)
        _require_same_store(backup, key, directory, cluster_id)
        metadata = directory / "metadata" / "metadata.sqlite"
        directory.mkdir(parents=True, exist_ok=True)
        metadata.parent.mkdir(mode=0o700, exist_ok=True)
        is_restored, former = _write_cluster_key(directory / KEY_NAME, key)
        if CREDENTIALS_NAME in backup.names() and not path_exists(directory / CREDENTIALS_NAME):
            write_durably(directory / CREDENTIALS_NAME, backup.read(CREDENTIALS_NAME))
        if is_restored and path_exists(metadata):
            return RestoreResult(None, is_restored, former)
        return RestoreResult(backup.restore(str(metadata), key, keep=True), is_restored, former)


def _restore_machine_key(backup: BackupFile, key: bytes, directory: Path) -> RestoreResult:
    settings = MachineDirectory(directory).settings()
    cluster_id = asyncio.run(read_cluster_id(settings.drives if settings else ()))
    _require_same_store(backup, key, directory, cluster_id or None)
    is_restored, former = _write_cluster_key(directory / KEY_NAME, key)
    if not is_restored:
        raise OperationFailed(
            f"{directory} is a machine of a cluster, and its cluster key is intact. If the cluster's metadata is"
            " lost, restore it with `ostraka up --restore FILE`"
        )
    return RestoreResult(None, is_restored, former, is_machine=True)


def _require_same_store(
    backup: BackupFile, key: bytes, directory: Path, cluster_id: bytes | None
) -> None:
    """Raise OperationFailed if the directory belongs to another store, or may hold another store's
    key.

    If the cluster ids match, a key that does not include the backup's is safe to replace.
    """
    if cluster_id is not None:
        if cluster_id.hex() != backup.manifest.cluster_id:
            raise OperationFailed(
                f"the backup belongs to a different store than {directory}: use a backup of this "
                "store"
            )
        return
    present = _read_file_or_empty(directory / KEY_NAME)
    if is_intact_key(present) and not (includes_key(present, key) or includes_key(key, present)):
        raise OperationFailed(
            f"{directory / KEY_NAME} differs from the backup's key, and may be the only copy of another store's"
            " key: move it away, or restore into an empty directory"
        )


def _write_cluster_key(file: Path, key: bytes) -> tuple[bool, Path | None]:
    """Write the cluster key unless the file already holds it or a newer one.

    Return whether it was written, and the path to which the file's previous content was saved.
    """
    present, former = _read_file_or_empty(file), None
    if includes_key(present, key):
        return False, None
    if present:
        names = (file.with_name(f"{file.name}.replaced-{number}") for number in itertools.count(1))
        former = next(name for name in names if not path_exists(name))
        write_durably(former, present)
    write_durably(file, key)
    return True, former


def _read_file_or_empty(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return b""
