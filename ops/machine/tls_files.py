"""Replaces a machine's certificates and keys together, so that a crash leaves a matching set."""

import fcntl
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import msgspec

from ops.config.errors import ConfigError
from ops.machine.checked_json import decode_checksummed_json, encode_checksummed_json
from ops.machine.directory import MachineDirectory
from ops.store.directory import flush_directory, write_durably


class _PendingFiles(msgspec.Struct, frozen=True):
    contents: dict[str, bytes]


@contextmanager
def consistent_tls_files(directory: MachineDirectory) -> Iterator[None]:
    """Finish an interrupted replacement, and keep others from starting one. Raises OSError."""
    directory.key.parent.mkdir(mode=0o700, exist_ok=True)
    descriptor = os.open(directory.key.parent, os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        _write_pending_files(directory)
        yield
    finally:
        os.close(descriptor)


def replace_tls_files(directory: MachineDirectory, files: Mapping[Path, bytes]) -> None:
    """Write these files in DIR/tls. Call it inside `consistent_tls_files`. Raises OSError."""
    pending = _PendingFiles({path.name: content for path, content in files.items()})
    write_durably(_pending_path(directory), encode_checksummed_json(pending))
    _write_pending_files(directory)


def _pending_path(directory: MachineDirectory) -> Path:
    return directory.key.with_name("pending.json")


def _write_pending_files(directory: MachineDirectory) -> None:
    path = _pending_path(directory)
    try:
        pending = decode_checksummed_json(path.read_bytes(), _PendingFiles)
    except FileNotFoundError:
        return
    except ValueError as error:
        raise ConfigError(f"{path} is damaged. Delete it, and start the machine again") from error
    for name, content in pending.contents.items():
        write_durably(path.with_name(name), content)
    path.unlink()
    flush_directory(path.parent)
