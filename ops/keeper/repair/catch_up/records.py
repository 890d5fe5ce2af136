"""The stored checkpoint and backlog. If the checkpoint is lost or damaged, a full scan follows."""

from typing import NamedTuple

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, Record
from placement.ids import DriveId

PREFIX = keys.REPAIR + b"since/"
CHECKPOINT_KEY = PREFIX + b"checkpoint"
MARKS_TAKEN_KEY = PREFIX + b"marks"
"""Exists from before damage marks are deleted until their blobs are checked. Health reads it."""
BACKLOG_PREFIX = PREFIX + b"backlog/"
FINISHED_COUNT_KEY = PREFIX + b"count"
RUNNING_COUNT_KEY = PREFIX + b"counting"


class DrivePosition(NamedTuple):
    """The end of a drive's durable records, in one opening of the drive."""

    opening: bytes
    position: int


class ScanSummary(Record, frozen=True, kw_only=True):
    """The result of a shard scan that found every blob complete and in place, in map `epoch`."""

    epoch: int
    blobs: int
    tolerance: int | None


class Checkpoint(Record, frozen=True, kw_only=True):
    """A revision, and the positions that the drives had afterwards.

    `since` is the revision at which the last shard scan began to read the records, and identifies
    that scan. `summary` is None until the scan has ended, and if it left work undone.
    """

    since: int
    incarnation: int
    revision: int
    drives: dict[DriveId, DrivePosition]
    summary: ScanSummary | None = None


class ChangedBlob(Record, frozen=True, kw_only=True):
    """A blob, and the record that used it at `revision`. The key is empty if that is unknown."""

    ref: BlobRef
    key: bytes = b""
    revision: int = 0


class BacklogPage(Record, frozen=True, kw_only=True):
    """Some blobs of the backlog."""

    blobs: tuple[ChangedBlob, ...]


def backlog_key(revision: int, number: int = 0) -> bytes:
    """Return the key of a page that was written for the checkpoint at `revision`."""
    return BACKLOG_PREFIX + revision.to_bytes(8, "big") + number.to_bytes(4, "big")
