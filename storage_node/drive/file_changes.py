"""Orders the renames and removals of a drive's shard files.

A shard file is indexed before it is renamed into place, and is removed only by the index save that
follows its delete. Both can affect the same path, so two rules apply:

- Claiming a path for a new file cancels any queued removal of the older file.
- A removal of the new file is postponed until the claim is released.
"""

import contextlib
import os

from storage_node.formats.layout import flush_shard_directory, quarantine_path, shard_file_path
from storage_node.interface import ShardId
from storage_node.io.fd_cache import FdCache
from storage_node.io.files import FileLayer

Removals = dict[str, str | None]
"""Maps each file to remove to its quarantine path, or to None if it is to be deleted."""


class PendingFileChanges:
    """The shard files of one drive that are about to be renamed into place or removed."""

    def __init__(self, root: str, fds: FdCache) -> None:
        self._root = root
        self._fds = fds
        self.removals: Removals = {}
        self.claims: dict[str, bytes] = {}
        """The keys of shards whose rename is not durable yet, by final path."""

    def claim(self, shard: ShardId, key: bytes) -> None:
        """Protect a shard's path from removal while a new file is being renamed to it."""
        path = shard_file_path(self._root, shard)
        self.removals.pop(path, None)
        self.claims[path] = key

    def is_awaiting_rename(self, shard: ShardId) -> bool:
        """Return whether a shard is indexed but its file may not be in place yet."""
        return shard_file_path(self._root, shard) in self.claims

    def release(self, path: str) -> None:
        """Allow removals of `path` again, once its rename is durable or has failed."""
        self.claims.pop(path, None)

    def remove(self, shard: ShardId, *, quarantine: bool) -> None:
        """Queue a shard's file to be deleted or quarantined when the index is next saved."""
        path = shard_file_path(self._root, shard)
        self._fds.drop(path)
        self.removals[path] = quarantine_path(self._root, shard) if quarantine else None

    def remove_quarantined(self, shard: ShardId) -> None:
        """Queue the deletion of a shard's quarantined file, after the shard was rebuilt or
        deleted.
        """
        self.removals[quarantine_path(self._root, shard)] = None

    def take_removals(self) -> Removals:
        """Return and clear the queued file removals, except for paths that await a rename."""
        removals, self.removals = self.removals, {}
        for path in self.claims.keys() & removals.keys():
            self.removals[path] = removals.pop(path)
        return removals


def remove_files(files: FileLayer, removals: Removals) -> None:
    """Delete or quarantine files durably, so that a power cut cannot bring back unindexed files."""
    for path, destination in removals.items():
        with contextlib.suppress(FileNotFoundError):  # already removed, or never a file
            if destination is None:
                files.unlink(path)
            else:
                files.rename(path, destination)
    for directory in sorted({os.path.dirname(path) for path in removals}):
        flush_shard_directory(files, directory)
