"""What a drive remembers of the metadata it served: whose it was, and how new at least.

Metadata that is older than any drive remembers was restored from a backup, cut, or is another store's:
nothing may be deleted by it. A mark is written a second after the metadata has changed, without a flush
of its own, and flushed every few seconds. So it may lag behind, and never names a revision that was not
durable: it raises no false alarm.

The file holds two marks, a block apart, that are written in turn: so one whole mark outlives a torn write.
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
from storage_node.formats.identity import DriveRejected, read_identity
from storage_node.interface import LOST, DriveReport
from storage_node.io.files import FileLayer, fsync_directory, read_small_file

MARK_NAME = "ostraka.metadata"
FLUSH_SECONDS = 5.0
STOP_TIMEOUT_SECONDS = 2.0
"""How long a stop waits for the last marks: a stuck drive must not hold it up."""
_BLOCK_SIZE_BYTES = 4096
_FIELDS = struct.Struct("<4sH2x16sQQQI4x")
"""Magic, version, cluster, incarnation, revision, snapshot, part; an xxh3-64 of it follows."""
_MAGIC, _VERSION = b"OmdM", 1

log = logging.getLogger("ostraka.metadata")


class MetadataMark(NamedTuple):
    """`snapshot` and `part` tell how far the copy of the metadata on the drives was: they only grow within
    an incarnation, also where an etcd was restored with its revisions raised."""

    cluster_id: bytes
    incarnation: int
    revision: int
    snapshot: int = 0
    part: int = 0

    def is_newer_than(self, present: "MetadataMark") -> bool:
        """Whether metadata of the same cluster that is at `present` is older than this mark."""
        if self.incarnation != present.incarnation:
            return self.incarnation > present.incarnation
        place = (present.snapshot, present.part)
        return self.revision > present.revision or (self.snapshot, self.part) > place


def encode_mark(mark: MetadataMark) -> bytes:
    """The bytes of one place."""
    fields = _FIELDS.pack(_MAGIC, _VERSION, *mark)
    return fields + xxhash.xxh3_64_digest(fields)


def decode_marks(data: bytes) -> list[MetadataMark]:
    """The marks in a file; damaged ones, and those of a later version, are left out."""
    marks = []
    for start in (0, _BLOCK_SIZE_BYTES):
        fields = data[start : start + _FIELDS.size]
        digest = data[start + _FIELDS.size : start + _FIELDS.size + 8]
        if len(fields) == _FIELDS.size and xxhash.xxh3_64_digest(fields) == digest:
            magic, version, *rest = _FIELDS.unpack(fields)
            if (magic, version) == (_MAGIC, _VERSION):
                marks.append(MetadataMark(*rest))
    return marks


def read_newest_mark(
    files: FileLayer, roots: Iterable[str], cluster_id: bytes
) -> MetadataMark | None:
    """The newest that these drives remember of a cluster; None where none does. Drives that cannot be
    read remember nothing."""
    found: list[MetadataMark] = []
    for root in roots:
        with contextlib.suppress(OSError):
            data = read_small_file(files, f"{root}/{MARK_NAME}", 2 * _BLOCK_SIZE_BYTES)
            found += [mark for mark in decode_marks(data) if mark.cluster_id == cluster_id]
    return max(found, default=None)


def usable_drives_by_path(reports: Iterable[DriveReport]) -> dict[str, DriveId]:
    """The drives that can remember anything, by path."""
    return {report.path: report.drive for report in reports if report.condition not in LOST}


class MetadataMarkWriter:
    """Writes the marks of a node's drives. Each drive has a thread of its own, and one at a time: a
    stuck one holds up neither the others nor the loop."""

    def __init__(
        self, files: FileLayer, is_in_place: Callable[[DriveId], bool] = lambda _: True
    ) -> None:
        """`is_in_place` keeps marks off a snapshot or clone that has just taken a drive's path, and its id."""
        self._is_in_place = is_in_place
        self._files = files
        self._writing: dict[str, threading.Thread] = {}
        self._written: dict[str, MetadataMark] = {}
        self._last_block: dict[str, int] = {}
        self._flushed_at: dict[str, float] = {}
        self.flushed: dict[DriveId, MetadataMark] = {}
        """The newest mark on stable storage, by drive. The writing threads update it."""

    def write(
        self, mark: MetadataMark, drives: Mapping[str, DriveId], *, last: bool = False
    ) -> None:
        """Have it written to these drives, by path, where it is news."""
        for root, drive in drives.items():
            writing = self._writing.get(root)
            if writing is not None and writing.is_alive():
                continue
            if self._written.get(root) == mark and not last:
                continue
            thread = threading.Thread(
                target=self._write,
                args=(root, drive, mark, last),
                name="metadata-mark",
                daemon=True,
            )
            self._writing[root] = thread
            thread.start()

    def finish(self, mark: MetadataMark, drives: Mapping[str, DriveId]) -> None:
        """At an orderly stop: the marks are exact, and flushed."""
        end = time.monotonic() + STOP_TIMEOUT_SECONDS
        self._join(end)
        self.write(mark, drives, last=True)
        self._join(end)

    def _join(self, end: float) -> None:
        for thread in self._writing.values():
            thread.join(max(0.0, end - time.monotonic()))

    def _write(self, root: str, drive: DriveId, mark: MetadataMark, last: bool) -> None:
        try:
            fd = self._open(root, drive)
            if fd is None:
                return
            try:
                if not self._is_in_place(drive):
                    return
                turn = self._last_block[root] = 1 - self._last_block.get(root, 1)
                self._files.pwritev(fd, [encode_mark(mark)], turn * _BLOCK_SIZE_BYTES)
                now = time.monotonic()
                if last or now - self._flushed_at.get(root, 0.0) >= FLUSH_SECONDS:
                    self._files.fdatasync(fd)
                    self._flushed_at[root] = now
                    self.flushed[drive] = mark
            finally:
                self._files.close(fd)
            self._written[root] = mark
        except (OSError, DriveRejected) as error:
            # Whatever ails the drive, its own writes will meet it.
            log.info("drive %s: the metadata's age is not written: %s", root, error)

    def _open(self, root: str, drive: DriveId) -> int | None:
        """The drive's file, made where it is this drive: a folder whose mount has gone must stay empty."""
        path = f"{root}/{MARK_NAME}"
        try:
            return self._files.open(path, os.O_WRONLY)
        except FileNotFoundError:
            identity = read_identity(self._files, root)
            if identity is None or identity.drive != drive or not self._is_in_place(drive):
                return None
            fd = self._files.open(path, os.O_WRONLY | os.O_CREAT)
            fsync_directory(self._files, root)
            return fd
