"""`ostraka admin backup`: saves a store's metadata and keys in one file, and restores them."""

import json
import tempfile
import time
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from ops.admin.metadata_copy import SnapshotIndex, SnapshotPartData
from ops.admin.sites.settings_restore import RestoredSettings
from ops.cli.admin.client import find_admin_port
from ops.cli.admin.cluster_gateway import find_gateway
from ops.cli.admin.direct import run
from ops.cli.admin.options import AdminOptions, Json, command
from ops.cli.admin.output import print_message, print_outcome, time_text
from ops.cli.cluster_options import ClusterOptions
from ops.config.environment import CLUSTER_KEY_FILE
from ops.config.errors import ConfigError
from ops.errors import OperationFailed, convert_errors
from ops.rebuild.backup_file import (
    CREDENTIALS_NAME,
    KEY_NAME,
    BackupFile,
    BackupManifest,
    write_backup,
)
from ops.store.file_owner import switch_to_directory_owner
from ops.store.key_file import read_cluster_key
from ops.text.units import size_text
from placement.errors import MetastoreUnavailable
from placement.runtime.paths import is_directory, path_exists

ROTATION_WAIT_SECONDS = 90
_LOAD_SECONDS = 1800.0
backup_app = typer.Typer(
    help="Back up and restore metadata and keys. Objects stay on the drives.", no_args_is_help=True
)
ExistingBackup = Annotated[
    Path, typer.Argument(metavar="FILE", help="A file from `ostraka admin backup create`.")
]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        envvar=CLUSTER_KEY_FILE,
        help="File with the cluster key. Default: the one in the store's directory.",
    ),
]


@command(backup_app, "create")
def create(
    options: AdminOptions,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The backup file to create.")],
    cluster_key_file: KeyFile = None,
) -> None:
    """Save the metadata and keys of a running store, and test that they can be restored.

    The metadata is at most half a minute old. Keep the file safe: it contains the keys to all data.
    """
    if path_exists(file):
        raise OperationFailed(f"{file} exists already: name a new file")
    if not is_directory(file.absolute().parent):
        raise OperationFailed(
            f"the directory {file.absolute().parent} does not exist: create it first"
        )
    with convert_errors(OSError, to=ConfigError):
        store = find_admin_port(options.url, options.directory).store
        secrets = _read_secret_files(store, cluster_key_file, options.directory)
    about = _read_manifest(options)

    def parts() -> Iterator[bytes]:
        for part in about.parts:
            named = {"number": str(part.number), "part": str(part.part)}
            yield options.get(SnapshotPartData, "/api/v1/metadata-copy-part", **named).data

    with convert_errors(MetastoreUnavailable, OSError, to=OperationFailed):
        written = write_and_test_backup(file, about, parts(), secrets)
    _print_summary(file, about, written, as_json=options.as_json)


def _read_manifest(options: AdminOptions) -> BackupManifest:
    """Describe the drives' copy of the metadata, after waiting for it to include a recent rotation."""
    for _ in range(ROTATION_WAIT_SECONDS):
        index = options.get(SnapshotIndex, "/api/v1/metadata-copy")
        if not index.lacks_rotation:
            break
        time.sleep(1)
    else:
        print_message(
            "warning: this backup may still hold keys that were replaced. Create another one later",
            err=True,
        )
    return msgspec.convert(index, BackupManifest, from_attributes=True)


@backup_app.command()
def check(file: ExistingBackup, as_json: Json = False) -> None:
    """Test a backup by restoring it into a temporary directory next to it."""
    with convert_errors(MetastoreUnavailable, OSError, to=OperationFailed):
        written = _test_restore(file)
        backup = BackupFile(file)
        backup.close()
    _print_summary(file, backup.manifest, written, as_json=as_json)


@command(backup_app, "restore")
def restore(
    cluster: ClusterOptions,
    file: ExistingBackup,
    directory: Annotated[
        Path | None,
        typer.Argument(
            metavar="DIR",
            help="The directory of `serve` or `up`. Without it, a cluster's records are restored.",
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Restore metadata and keys into the directory of a stopped store, or metadata into an empty etcd or database.

    If the directory of `serve` or `up` still has its metadata but has lost its cluster key, this
    command restores only the key. It keeps the metadata, which is newer than the backup.
    """
    with convert_errors(MetastoreUnavailable, OSError, to=OperationFailed):
        if directory is None:
            written = _restore_cluster(file, cluster)
            document: dict[str, object] = {"keys": written}
            lines = [f"{written} keys are back: start the nodes, then gateways and keepers"]
        else:
            document, lines = _restore_directory(file, directory.absolute())
    typer.echo(json.dumps(document) if as_json else "\n".join(lines))


@command(backup_app, "restore-settings")
def restore_settings(options: AdminOptions, file: ExistingBackup) -> None:
    """Restore users, keys, empty buckets and settings into a running store on new drives."""
    with closing(BackupFile(file)) as backup:
        body = {"records": b64encode(msgspec.msgpack.encode(backup.read_settings())).decode()}
    done = options.request(
        RestoredSettings, "POST", "/api/v1/settings-restore", body, _LOAD_SECONDS
    )
    message = (
        f"Restored {done.accounts:,} accounts, {done.access_keys:,} access keys and {done.buckets:,}"
        f" empty buckets as of {time_text(backup.manifest.as_of_ms)}. Revoke again any access that"
        " was revoked since. `ostraka import` copies objects from a replica."
    )
    print_outcome(done, message, as_json=options.as_json)


def _restore_directory(file: Path, directory: Path) -> tuple[dict[str, object], list[str]]:
    """Restore a backup into a directory, and return the result as JSON and as text lines."""
    from ops.cli.admin.backup_restore import restore_directory

    with closing(BackupFile(file)) as backup:
        switch_to_directory_owner(directory)
        with convert_errors(ConfigError, to=OperationFailed):
            result = restore_directory(backup, directory)
    lines = []
    if result.former_key is not None:
        lines.append(f"{KEY_NAME} was not this store's key: it is kept as {result.former_key}")
    start = (
        f"`ostraka up --dir {directory}`"
        if result.is_machine
        else "`ostraka serve` with its drives"
    )
    if result.metadata_keys is None:
        lines.append(
            f"the cluster key is back in {directory}, and the metadata is unchanged: start {start}"
        )
    else:
        lines.append(f"{result.metadata_keys} keys are back in {directory}: start {start}")
    document: dict[str, object] = {
        "keys": result.metadata_keys or 0,
        "cluster_key_restored": result.is_key_restored,
        "former_cluster_key": result.former_key and str(result.former_key),
    }
    return document, lines


def _restore_cluster(file: Path, cluster: ClusterOptions) -> int:
    from ops.rebuild.from_backup import restore_cluster

    with closing(BackupFile(file)) as backup:
        settings = cluster.settings()
        return run(restore_cluster(backup, settings))


def _read_secret_files(
    store: Path | None, key_file: Path | None, directory: Path | None
) -> dict[str, bytes]:
    """Return the secret files to include in a backup, by name.

    Raises ConfigError, OSError and UserFileError.
    """
    if store is None and key_file is None and (gateway := find_gateway(directory)) is not None:
        return {KEY_NAME: gateway.settings.cluster_key}
    key_path = key_file or (store / KEY_NAME if store else None)
    if key_path is None:
        raise ConfigError(
            "name the cluster key: --cluster-key-file FILE, or --dir DIR on one machine"
        )
    secrets = {KEY_NAME: read_cluster_key(key_path)}
    if store is not None and path_exists(store / CREDENTIALS_NAME):
        secrets[CREDENTIALS_NAME] = (store / CREDENTIALS_NAME).read_bytes()
    return secrets


def write_and_test_backup(
    file: Path, about: BackupManifest, parts: Iterable[bytes], secrets: Mapping[str, bytes]
) -> int:
    """Write a backup, test it, and return the number of metadata keys in it.

    A backup that cannot be restored is deleted. Raises OperationFailed and OSError.
    """
    write_backup(file, about, parts, secrets)
    try:
        return _test_restore(file)
    except BaseException:
        file.unlink()
        raise


def _test_restore(file: Path) -> int:
    """Restore a backup into a temporary directory next to it, and return the number of keys."""
    with (
        closing(BackupFile(file)) as backup,
        tempfile.TemporaryDirectory(dir=file.absolute().parent, prefix=".ostraka-") as folder,
    ):
        return backup.restore(f"{folder}/metadata.sqlite", backup.read(KEY_NAME), keep=False)


def _print_summary(file: Path, about: BackupManifest, written: int, *, as_json: bool) -> None:
    size = file.stat().st_size
    summary = {"file": str(file), "as_of_ms": about.as_of_ms, "keys": written, "size_bytes": size}
    when = time_text(about.as_of_ms)
    message = (
        f"{file} ({size_text(size)}) holds the metadata as of {when} and the store's keys;"
        f" a trial restored {written:,} metadata records"
    )
    print_outcome(summary, message, as_json=as_json)
