"""Copies of the cluster key and root credentials on the drives, in case DIR is lost."""

import contextlib
import json
import os
from collections.abc import Callable, Sequence
from typing import NamedTuple

from ops.config.serve import DriveSetting
from ops.store.drive_probe import run_on_drives
from storage_node.formats.checked_fields import has_valid_checksum, with_checksum
from storage_node.formats.identity import DriveRejected, read_identity
from storage_node.io.files import OsFileLayer, fsync_directory, read_small_file, write_atomically

SECRETS_NAME = "ostraka.key"
_SIZE_BYTES_MAX = 64 << 10


class StoreSecrets(NamedTuple):
    """The secrets that `--key-on-drives` stores. `credentials` holds credentials.json, if any."""

    cluster_key: bytes
    credentials: bytes | None


def write_secrets(
    drives: Sequence[DriveSetting], cluster_id: bytes, store_secrets: StoreSecrets
) -> list[str]:
    """Write the secrets to the store's drives that lack them. Return the drives that failed."""
    fields = {
        "cluster_id": cluster_id.hex(),
        "cluster_key": store_secrets.cluster_key.hex(),
        "credentials": None
        if store_secrets.credentials is None
        else store_secrets.credentials.decode(),
    }
    data = json.dumps(with_checksum(fields), indent=1).encode()

    def keep(root: str) -> None:
        if _read_cluster_id(root) == cluster_id and _read_secrets_file(root) != data:
            write_atomically(OsFileLayer(), root, SECRETS_NAME, data)
            fsync_directory(OsFileLayer(), root)

    return _run_and_collect_failures(keep, drives)


def delete_secrets(drives: Sequence[DriveSetting], cluster_id: bytes) -> list[str]:
    """Delete the secrets from the drives, and return the drives on which that failed.

    Another store's drive keeps its copy, which may be the only one.
    """

    def drop(root: str) -> None:
        # Check first: on a frozen filesystem, unlink blocks even if there is no such file.
        if os.path.lexists(f"{root}/{SECRETS_NAME}") and _read_cluster_id(root) in (
            None,
            cluster_id,
        ):
            os.unlink(f"{root}/{SECRETS_NAME}")

    return _run_and_collect_failures(drop, drives)


def _run_and_collect_failures(
    work: Callable[[str], None], drives: Sequence[DriveSetting]
) -> list[str]:
    """Run `work` on each drive, and return the drives on which it failed or timed out."""

    def attempt(root: str) -> bool:
        try:
            work(root)
        except OSError:
            return False
        return True

    paths = [drive.path for drive in drives]
    succeeded = run_on_drives(attempt, paths)
    return [path for path in paths if not succeeded.get(path)]


def read_secrets(drives: Sequence[DriveSetting], cluster_id: bytes) -> StoreSecrets | None:
    """Return the intact copy of the store's secrets that has the newest key, or None."""
    copies = []
    for data in run_on_drives(_read_secrets_file, [drive.path for drive in drives]).values():
        with contextlib.suppress(ValueError, KeyError, TypeError, AttributeError):
            fields = json.loads(data)
            if has_valid_checksum(fields) and fields["cluster_id"] == cluster_id.hex():
                credentials = fields["credentials"]
                copy = StoreSecrets(
                    bytes.fromhex(fields["cluster_key"]),
                    None if credentials is None else credentials.encode(),
                )
                copies.append(copy)
    return max(copies, key=lambda copy: len(copy.cluster_key), default=None)


def _read_cluster_id(root: str) -> bytes | None:
    with contextlib.suppress(DriveRejected, OSError):
        identity = read_identity(OsFileLayer(), root)
        return None if identity is None else identity.cluster_id
    return None


def _read_secrets_file(root: str) -> bytes:
    with contextlib.suppress(OSError):
        return read_small_file(OsFileLayer(), f"{root}/{SECRETS_NAME}", _SIZE_BYTES_MAX)
    return b""
