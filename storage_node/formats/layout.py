"""Names of the folders and files on a drive."""

import contextlib
import logging
import os

from placement.ids import BlobId
from storage_node.interface import ShardId
from storage_node.io.files import FileLayer, fsync_directory

log = logging.getLogger("ostraka.drive")

SEGMENTS = "segments"
FILES = "files"
TMP = "tmp"
QUARANTINE = "quarantine"
INDEX_NAME = "index.sqlite"
CLEAN_MARKER_NAME = "index.clean"


def file_path(root: str, shard: ShardId) -> str:
    """Where a large shard lies."""
    name = shard.blob.hex()
    return f"{root}/{FILES}/{name[:2]}/{name}.{shard.index}"


def file_directory(root: str, shard: ShardId) -> str:
    """The directory of that file."""
    return f"{root}/{FILES}/{shard.blob.hex()[:2]}"


def quarantine_path(root: str, shard: ShardId) -> str:
    """Where its file is put aside when it cannot be trusted."""
    return f"{root}/{QUARANTINE}/{shard.blob.hex()}.{shard.index}"


def parse_file_name(name: str) -> ShardId | None:
    """The shard that a file name stands for."""
    blob, _, index = name.partition(".")
    try:
        shard = ShardId(BlobId(bytes.fromhex(blob)), int(index))
    except ValueError:
        return None
    return shard if len(shard.blob) == 16 and 0 <= shard.index < 256 else None


def make_directories(files: FileLayer, root: str) -> None:
    """Make what is missing, durably."""
    present = set(files.listdir(root))
    for name in (SEGMENTS, FILES, TMP, QUARANTINE):
        if name not in present:
            files.mkdir(f"{root}/{name}")
    fsync_directory(files, root)


class ShardDirectories:
    """The folders of a drive's files. Each is made with its first file, and stays."""

    def __init__(self, files: FileLayer, root: str) -> None:
        """Those that are there become durable. Raises OSError."""
        self._files = files
        self._parent = f"{root}/{FILES}"
        fsync_directory(files, self._parent)
        self._durable = {f"{self._parent}/{name}" for name in files.listdir(self._parent)}

    def make(self, folder: str) -> None:
        """Durably, before a file goes there; in any thread. Raises OSError."""
        if folder in self._durable:
            return
        with contextlib.suppress(FileExistsError):  # another thread makes it, too
            self._files.mkdir(folder)
        fsync_directory(self._files, self._parent)
        self._durable.add(folder)


def flush_shard_directory(files: FileLayer, folder: str) -> None:
    """Make the entries of a folder of files durable; one that was never made has none. Raises OSError."""
    try:
        fsync_directory(files, folder)
    except FileNotFoundError:
        files.stat(os.path.dirname(folder))  # else the drive is gone


def empty_tmp(files: FileLayer, root: str) -> None:
    """Drop what a dead process had begun to write."""
    for name in files.listdir(f"{root}/{TMP}"):
        files.unlink(f"{root}/{TMP}/{name}")
