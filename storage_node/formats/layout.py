"""The names of the directories and files on a drive."""

import contextlib
import os

from placement.ids import BlobId
from storage_node.interface import ShardId
from storage_node.io.files import FileLayer, fsync_directory

SEGMENTS = "segments"
FILES = "files"
TMP = "tmp"
QUARANTINE = "quarantine"
INDEX_NAME = "index.sqlite"
CLEAN_MARKER_NAME = "index.clean"


def shard_file_path(root: str, shard: ShardId) -> str:
    name = shard.blob.hex()
    return f"{root}/{FILES}/{name[:2]}/{name}.{shard.index}"


def shard_file_directory(root: str, shard: ShardId) -> str:
    return f"{root}/{FILES}/{shard.blob.hex()[:2]}"


def quarantine_path(root: str, shard: ShardId) -> str:
    return f"{root}/{QUARANTINE}/{shard.blob.hex()}.{shard.index}"


def parse_file_name(name: str) -> ShardId | None:
    blob, _, index = name.partition(".")
    try:
        shard = ShardId(BlobId(bytes.fromhex(blob)), int(index))
    except ValueError:
        return None
    return shard if len(shard.blob) == 16 and 0 <= shard.index < 256 else None


def make_directories(files: FileLayer, root: str) -> None:
    """Create a drive's missing top-level directories, durably."""
    present = set(files.listdir(root))
    for name in (SEGMENTS, FILES, TMP, QUARANTINE):
        if name not in present:
            files.mkdir(f"{root}/{name}")
    fsync_directory(files, root)


class ShardDirectories:
    """The subdirectories for a drive's shard files, created on first use and never removed."""

    def __init__(self, files: FileLayer, root: str) -> None:
        """Make the existing subdirectories durable. Raises OSError."""
        self._files = files
        self._parent = f"{root}/{FILES}"
        fsync_directory(files, self._parent)
        self._durable = {f"{self._parent}/{name}" for name in files.listdir(self._parent)}

    def make(self, directory: str) -> None:
        """Create a subdirectory durably if it does not exist. Thread-safe. Raises OSError."""
        if directory in self._durable:
            return
        with contextlib.suppress(FileExistsError):  # another thread created it
            self._files.mkdir(directory)
        fsync_directory(self._files, self._parent)
        self._durable.add(directory)


def flush_shard_directory(files: FileLayer, directory: str) -> None:
    """Flush a directory of shard files, unless it was never created. Raises OSError."""
    try:
        fsync_directory(files, directory)
    except FileNotFoundError:
        files.stat(os.path.dirname(directory))  # raises if the whole drive is missing


def clear_tmp_directory(files: FileLayer, root: str) -> None:
    for name in files.listdir(f"{root}/{TMP}"):
        with contextlib.suppress(FileNotFoundError):  # a test write deletes its own file
            files.unlink(f"{root}/{TMP}/{name}")
