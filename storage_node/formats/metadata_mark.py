"""The metadata mark: a file on each drive that records the id and revision of the metadata that the
drive was last used with.

Metadata that is older than some drive's mark was restored from a backup, was truncated, or belongs
to another store, so it must not be used to decide on deletes. A mark is written one second after
the metadata changes and flushed every few seconds. It may lag, but it never names a revision that
was not durable, so it causes no false alarms.

The file holds two marks in separate blocks. They are written alternately, so that one survives a
torn write. In a cluster, each mark is followed by the drive's lineage, which has its own checksum.
"""

import contextlib
import logging
import os
import struct
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

import xxhash

from placement.ids import DriveId
from placement.metastore.ancestry import DriveLineage, RollbackStamp
from storage_node.formats.identity import DriveRejected, read_identity
from storage_node.interface import LOST, DriveReport
from storage_node.io.files import FileLayer, fsync_directory, read_small_file

MARK_FILE_NAME = "ostraka.metadata"
FLUSH_INTERVAL_SECONDS = 5.0
STOP_TIMEOUT_SECONDS = 2.0
"""How long shutdown waits for the last `ostraka.metadata` writes, in case a drive hangs."""
_BLOCK_SIZE_BYTES = 4096
_MARK_STRUCT = struct.Struct("<4sH2x16sQQQI4x")
_MARK_SIZE_BYTES = _MARK_STRUCT.size + 8
_STAMP_STRUCT = struct.Struct("<Q8sQq")
_MAGIC, _VERSION = b"OmdM", 1

log = logging.getLogger("ostraka.metadata")


class MetadataMark(NamedTuple):
    """Identifies the metadata, and its revision, that a drive was last used with.

    `incarnation` increases when the metadata is rebuilt, restored or moved. `snapshot` and `part`
    give the progress of the metadata snapshots on the drives. Within an incarnation they only
    increase, even if etcd was restored with raised revisions.
    """

    cluster_id: bytes
    incarnation: int
    revision: int
    snapshot: int = 0
    part: int = 0

    def is_newer_than(self, present: MetadataMark) -> bool:
        """Return whether the drive has seen newer metadata than the cluster's `present` one."""
        if self.incarnation != present.incarnation:
            return self.incarnation > present.incarnation
        progress = (present.snapshot, present.part)
        return self.revision > present.revision or (self.snapshot, self.part) > progress


def encode_mark(mark: MetadataMark) -> bytes:
    fields = _MARK_STRUCT.pack(_MAGIC, _VERSION, *mark)
    return fields + xxhash.xxh3_64_digest(fields)


def decode_marks(data: bytes) -> list[MetadataMark]:
    """Return the intact entries of an `ostraka.metadata` file, skipping those of a newer format."""
    marks = []
    for start in (0, _BLOCK_SIZE_BYTES):
        fields = data[start : start + _MARK_STRUCT.size]
        digest = data[start + _MARK_STRUCT.size : start + _MARK_STRUCT.size + 8]
        if len(fields) == _MARK_STRUCT.size and xxhash.xxh3_64_digest(fields) == digest:
            magic, version, *rest = _MARK_STRUCT.unpack(fields)
            if (magic, version) == (_MAGIC, _VERSION):
                marks.append(MetadataMark(*rest))
    return marks


def encode_drive_lineage(lineage: DriveLineage, cluster_id: bytes) -> bytes:
    data = bytes([len(lineage)]) + b"".join(_STAMP_STRUCT.pack(*stamp) for stamp in lineage)
    return data + xxhash.xxh3_64_digest(cluster_id + data) if lineage else b""


def decode_drive_lineage(data: bytes, cluster_id: bytes) -> DriveLineage:
    """Return the newest intact list of node starts in an `ostraka.metadata` file, or ()."""
    lineages = []
    for start in range(_MARK_SIZE_BYTES, len(data), _BLOCK_SIZE_BYTES):
        end = start + 1 + data[start] * _STAMP_STRUCT.size
        if xxhash.xxh3_64_digest(cluster_id + data[start:end]) == data[end : end + 8]:
            lineages.append(
                tuple(map(RollbackStamp._make, _STAMP_STRUCT.iter_unpack(data[start + 1 : end])))
            )
    return max(lineages, key=lambda lineage: lineage[-1:], default=())


def read_mark_and_lineage(
    files: FileLayer, root: str, cluster_id: bytes
) -> tuple[MetadataMark | None, DriveLineage]:
    """Read the newest metadata revision and the node starts recorded on a drive. Raises OSError."""
    try:
        data = read_small_file(files, f"{root}/{MARK_FILE_NAME}", 2 * _BLOCK_SIZE_BYTES)
    except FileNotFoundError:
        return None, ()
    marks = [mark for mark in decode_marks(data) if mark.cluster_id == cluster_id]
    return max(marks, default=None), decode_drive_lineage(data, cluster_id)


def read_newest_mark(
    files: FileLayer, roots: Iterable[str], cluster_id: bytes
) -> MetadataMark | None:
    """Return the newest metadata revision recorded on these drives, skipping unreadable ones."""
    marks = []
    for root in roots:
        with contextlib.suppress(OSError):
            marks.append(read_mark_and_lineage(files, root, cluster_id)[0])
    return max(filter(None, marks), default=None)


def usable_drives_by_path(reports: Iterable[DriveReport]) -> dict[str, DriveId]:
    """Return the ids of the drives that are neither failed nor missing."""
    return {report.path: report.drive for report in reports if report.condition not in LOST}


class MetadataMarkWriter:
    """Records the current metadata revision in the `ostraka.metadata` file of a node's drives.

    Each drive has at most one writer thread, so a hung drive blocks neither the others nor the
    event loop.
    """

    def __init__(
        self, files: FileLayer, is_in_place: Callable[[DriveId], bool] = lambda _: True
    ) -> None:
        """Create a writer. `is_in_place` returns whether a drive is still the one at its path."""
        self._is_in_place = is_in_place
        self._files = files
        self._writing: dict[str, threading.Thread] = {}
        self._written: dict[str, bytes] = {}
        self._last_block: dict[str, int] = {}
        self._flushed_at: dict[str, float] = {}
        self.flushed: dict[DriveId, MetadataMark] = {}
        """The newest metadata revision flushed to each drive. The writer threads update it."""

    def write(
        self,
        mark: MetadataMark,
        drives: Mapping[str, DriveId],
        lineages: Mapping[DriveId, DriveLineage] | None = None,
        *,
        last: bool = False,
    ) -> None:
        """Start recording the metadata revision on the `drives` (keyed by path) that lack it."""
        for root, drive in drives.items():
            writing = self._writing.get(root)
            if writing is not None and writing.is_alive():
                continue
            lineage = lineages[drive] if lineages else ()
            data = encode_mark(mark) + encode_drive_lineage(lineage, mark.cluster_id)
            if self._written.get(root) == data and not last:
                continue
            thread = threading.Thread(
                target=self._write,
                args=(root, drive, mark, data, last),
                name="metadata-mark",
                daemon=True,
            )
            self._writing[root] = thread
            thread.start()

    def finish(
        self,
        mark: MetadataMark,
        drives: Mapping[str, DriveId],
        lineages: Mapping[DriveId, DriveLineage] | None = None,
    ) -> None:
        end = time.monotonic() + STOP_TIMEOUT_SECONDS
        self._join_writer_threads(end)
        self.write(mark, drives, lineages, last=True)
        self._join_writer_threads(end)

    def _join_writer_threads(self, end: float) -> None:
        for thread in self._writing.values():
            thread.join(max(0.0, end - time.monotonic()))

    def _write(
        self, root: str, drive: DriveId, mark: MetadataMark, data: bytes, last: bool
    ) -> None:
        try:
            fd = self._open(root, drive)
            if fd is None:
                return
            try:
                if not self._is_in_place(drive):
                    return
                block = self._last_block[root] = 1 - self._last_block.get(root, 1)
                self._files.pwritev(fd, [data], block * _BLOCK_SIZE_BYTES)
                now = time.monotonic()
                if last or now - self._flushed_at.get(root, 0.0) >= FLUSH_INTERVAL_SECONDS:
                    self._files.fdatasync(fd)
                    self._flushed_at[root] = now
                    self.flushed[drive] = mark
            finally:
                self._files.close(fd)
            self._written[root] = data
        except (OSError, DriveRejected) as error:
            # If the drive is failing, its regular writes will detect that.
            log.info(
                "drive %s: cannot write the file that records the latest metadata revision: %s",
                root,
                error,
            )

    def _open(self, root: str, drive: DriveId) -> int | None:
        """Open the drive's `ostraka.metadata` file, creating it if necessary.

        Returns None if the directory is not that drive, because an unmounted mount point must stay
        empty.
        """
        path = f"{root}/{MARK_FILE_NAME}"
        try:
            return self._files.open(path, os.O_WRONLY)
        except FileNotFoundError:
            identity = read_identity(self._files, root)
            if identity is None or identity.drive != drive or not self._is_in_place(drive):
                return None
            fd = self._files.open(path, os.O_WRONLY | os.O_CREAT)
            fsync_directory(self._files, root)
            return fd
