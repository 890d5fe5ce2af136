"""Tells commands on the same machine where a running store answers: DIR/run/ports.json."""

import contextlib
import json
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec

from ops.store.directory import Stage
from storage_node.formats.checked_fields import has_checksum, is_intact, with_checksum

PORTS_NAME = "ports.json"
_SOCKETS = Path("/proc/net/unix")
_STORAGE_SOCKET = "/run/storage.sock"


class RunningStore(msgspec.Struct, frozen=True, kw_only=True):
    """Where it answers, for who is on this machine. `tls_cert`: the certificate that its ports show, by
    which it is known whatever name it is for."""

    s3_url: str
    admin_url: str
    region: str = "us-east-1"
    tls_cert: str = ""
    run_inode: int = 0
    """The inode of the directory in which this was written. 0 if an earlier release wrote it."""

    def was_copied_to(self, directory: Path) -> bool:
        """Return whether this file came into `directory` by copying, so that it describes the original."""
        return self.run_inode not in (0, (directory / "run").stat().st_ino)


def write_ports(run: Path, store: RunningStore) -> None:
    """For the commands of whoever may read the store's folder. On a full disk they must be told the
    ports: the store goes on."""
    new = run / f"{PORTS_NAME}.new"
    try:
        store = msgspec.structs.replace(store, run_inode=run.stat().st_ino)
        new.write_text(json.dumps(with_checksum(msgspec.structs.asdict(store))))
        new.replace(run / PORTS_NAME)
    except OSError:
        with contextlib.suppress(OSError):
            (run / PORTS_NAME).unlink(missing_ok=True)


def read_ports(directory: Path) -> RunningStore | None:
    """Where the store of that folder answers, or did when it ran last; None where nothing says so, or what
    does is damaged."""
    with contextlib.suppress(OSError, ValueError, msgspec.DecodeError):
        data = (directory / "run" / PORTS_NAME).read_bytes()
        fields = json.loads(data)
        if isinstance(fields, dict) and (is_intact(fields) or not has_checksum(fields)):
            return msgspec.json.decode(data, type=RunningStore)
    return None


def running_stores() -> list[Path]:
    """The folders of the stores that run on this machine, as far as this user may read them."""
    found = {
        folder
        for folder in _socket_folders()
        if (folder / Stage.SERVED.value).is_file() and os.access(folder / "run", os.R_OK | os.X_OK)
    }
    return sorted(found)


def _socket_folders() -> Iterator[Path]:
    with contextlib.suppress(OSError):
        for line in _SOCKETS.read_text(errors="surrogateescape").splitlines():
            path = line[line.find("/") :]
            if "/" in line and path.endswith(_STORAGE_SOCKET):
                yield Path(path.removesuffix(_STORAGE_SOCKET))
            elif path.startswith("/proc/") and path.endswith("/storage.sock"):  # of a deep folder
                with contextlib.suppress(OSError):
                    yield Path(os.readlink(path.removesuffix("/storage.sock"))).parent
