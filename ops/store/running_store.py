"""Publishes a running store's URLs in DIR/run/ports.json, for commands on the same machine."""

import contextlib
import json
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec

from ops.store.directory import MigrationStage
from placement.runtime.paths import is_regular_file
from storage_node.formats.checked_fields import has_checksum, has_valid_checksum, with_checksum

PORTS_NAME = "ports.json"
_UNIX_SOCKET_TABLE = Path("/proc/net/unix")
_STORAGE_SOCKET = "/run/storage.sock"


class RunningStoreUrls(msgspec.Struct, frozen=True, kw_only=True):
    """The URLs of a running store, for clients on the same machine.

    `tls_cert` is the certificate that the store presents. Clients pin it, whatever host name it is
    for.
    """

    s3_url: str
    admin_url: str
    region: str = "us-east-1"
    tls_cert: str = ""
    run_inode: int = 0
    """The inode of the directory in which this was written. 0 if an earlier release wrote it."""

    def is_from_another_directory(self, directory: Path) -> bool:
        """Return whether this file was copied into `directory`, and so describes the original."""
        return self.run_inode not in (0, (directory / "run").stat().st_ino)


def write_ports(run: Path, store: RunningStoreUrls) -> None:
    """Write ports.json for local commands.

    Errors, such as a full disk, do not stop the store. Commands then need explicit URLs.
    """
    new = run / f"{PORTS_NAME}.new"
    try:
        store = msgspec.structs.replace(store, run_inode=run.stat().st_ino)
        new.write_text(json.dumps(with_checksum(msgspec.structs.asdict(store))))
        new.replace(run / PORTS_NAME)
    except OSError:
        with contextlib.suppress(OSError):
            (run / PORTS_NAME).unlink(missing_ok=True)


def read_ports(directory: Path) -> RunningStoreUrls | None:
    """Return the URLs that the store last used, or None if ports.json is missing or damaged."""
    with contextlib.suppress(OSError, ValueError, msgspec.DecodeError):
        data = (directory / "run" / PORTS_NAME).read_bytes()
        fields = json.loads(data)
        if isinstance(fields, dict) and (has_valid_checksum(fields) or not has_checksum(fields)):
            return msgspec.json.decode(data, type=RunningStoreUrls)
    return None


def find_running_stores() -> list[Path]:
    """Return the directories of the stores that run on this machine and that this user can read."""
    found = {
        directory
        for directory in _directories_with_sockets()
        if is_regular_file(directory / MigrationStage.SERVED.value)
        and os.access(directory / "run", os.R_OK | os.X_OK)
    }
    return sorted(found)


def _directories_with_sockets() -> Iterator[Path]:
    with contextlib.suppress(OSError):
        for line in _UNIX_SOCKET_TABLE.read_text(errors="surrogateescape").splitlines():
            path = line[line.find("/") :]
            if "/" in line and path.endswith(_STORAGE_SOCKET):
                yield Path(path.removesuffix(_STORAGE_SOCKET))
            elif path.startswith("/proc/") and path.endswith("/storage.sock"):  # a long path
                with contextlib.suppress(OSError):
                    yield Path(os.readlink(path.removesuffix("/storage.sock"))).parent
