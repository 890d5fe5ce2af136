"""The stored requests and progress of rewinds, which restore a bucket to an earlier state.

A bucket has at most one running rewind. Its record moves to another key when the rewind ends, and
stays there for as long as the rewind can be undone.
"""

from enum import IntEnum
from typing import Final

from gateway.domain.quotas import UsageAmount
from gateway.metadata import keys
from gateway.metadata.history_format.instants import Instant, PointInTime
from gateway.metadata.records import Record, decode, encode
from gateway.metadata.transactions.space_reserve import USE_RESERVE
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Put,
)
from placement.metastore.writes import write_if_unchanged

RUNNING: Final = "running"
DONE: Final = "done"
CANCELLED: Final = "cancelled"
FAILED: Final = "failed"


class RewindScope(Record, frozen=True, kw_only=True):
    """Which objects a rewind restores, from when, and into which bucket.

    `instant`, `started_us` and `snapshot` are the fields of a `PointInTime`, and `time_us` is its
    time. With `is_single_key`, `prefix` is a whole key. `destination` is the bucket itself, unless
    the objects are copied into another bucket. If `by` is not empty, only the changes of those
    requesters are undone.
    """

    bucket: str
    bucket_id: bytes
    instant: tuple[int, int]
    started_us: int
    snapshot: str
    time_us: int
    prefix: bytes
    is_single_key: bool
    destination: str
    destination_id: bytes
    by: tuple[str, ...] = ()
    with_settings: bool = False

    @property
    def point(self) -> PointInTime:
        return PointInTime(Instant(*self.instant), self.started_us, self.snapshot)

    @property
    def record_prefix(self) -> bytes:
        """The metadata key prefix of the source bucket's objects that the rewind covers."""
        prefix = keys.OBJECTS + self.bucket_id + keys.escape(self.prefix)
        return prefix + keys.KEY_TERMINATOR if self.is_single_key else prefix

    @property
    def is_in_place(self) -> bool:
        return self.destination_id == self.bucket_id


class RewindStage(IntEnum):
    """The scans of a rewind. It runs one of the first four, then `DELETED_VERSIONS`."""

    CHANGES = 0
    PAST_OBJECTS = 1
    SINGLE_KEY = 2
    LISTING = 3
    DELETED_VERSIONS = 4


class RewindPass(IntEnum):
    """The subset of a rewind's work done in one pass. Under a quota, a rewind frees space first."""

    ALL = 0
    FREEING = 1
    REMAINING = 2

    def includes(self, growth: UsageAmount) -> bool:
        return self is RewindPass.ALL or (min(growth) < 0) == (self is RewindPass.FREEING)


class RewindPosition(Record, frozen=True, kw_only=True):
    """How far a rewind has got.

    Of the changes from `first_number` up to `end_number`, those before `number` have been read. In
    the other stages, `after` is the last S3 key of a listing or the last metadata key of a scan.
    In a preview, `planned` is the `UsageAmount` that the changes so far would add, and
    `unmatched_requesters` is as in `RewindRecord`.
    """

    stage: RewindStage
    first_number: int = 0
    number: int = 0
    end_number: int = 0
    after: bytes = b""
    rewind_pass: RewindPass = RewindPass.ALL
    planned: tuple[int, int] = (0, 0)
    unmatched_requesters: tuple[str, ...] = ()


class RewindCounts(Record, frozen=True, kw_only=True):
    """The numbers of objects that a rewind has restored, deleted and skipped so far.

    `versions` counts permanently deleted versions and markers that were put back. `kept`,
    `over_quota`, `damaged` and `conflicts` count what was not restored because of another write, a
    quota, a damaged record or other versions.
    """

    restored: int = 0
    restored_bytes: int = 0
    deleted: int = 0
    versions: int = 0
    kept: int = 0
    over_quota: int = 0
    damaged: int = 0
    conflicts: int = 0
    unattributed: int = 0
    """The number of items that were skipped because it is unknown who changed them."""
    appended: int = 0
    """The number of keys that keep a change to undo, because others have appended to them since."""


class RewindSettingsResult(Record, frozen=True, kw_only=True):
    """The bucket settings that a rewind restored, left different, or may have left different."""

    restored: tuple[str, ...] = ()
    different: tuple[str, ...] = ()
    uncertain: tuple[str, ...] = ()


class RewindRecord(Record, frozen=True, kw_only=True):
    """A job that restores objects to an earlier state. `created_us` also serves as its id.

    `undo_snapshot` is the destination's snapshot that was created together with this record, and
    `generation` is that snapshot's. Both are empty if the destination keeps no history.
    `error` says why the rewind failed or, while it runs, why it is waiting. `skipped` has the
    action and the key of the first items that were not restored.
    """

    VERSIONS = (1, 2)

    scope: RewindScope
    created_us: int
    undo_snapshot: str = ""
    generation: int = 0
    position: RewindPosition | None = None  # None until the keeper has begun
    counts: RewindCounts = RewindCounts()
    state: str = RUNNING
    ended_us: int = 0
    error: str = ""
    settings: RewindSettingsResult = RewindSettingsResult()
    skipped: tuple[tuple[str, bytes], ...] = ()
    has_future_dates: bool = False
    unmatched_requesters: tuple[str, ...] = ()
    """The requesters to undo of whom no change has been found so far."""

    def format_version(self) -> int:
        """Keepers that read only version 1 would undo everybody's changes, or leave out a pass."""
        is_freeing = self.position and self.position.rewind_pass is RewindPass.FREEING
        return 2 if self.state == RUNNING and (self.scope.by or is_freeing) else 1


def running_rewind_writes(rewind: RewindRecord) -> tuple[Put, DeleteRange]:
    return Put(running_rewind_key(rewind.scope.bucket_id), encode(rewind)), USE_RESERVE


def running_rewind_key(bucket_id: bytes) -> bytes:
    return keys.RUNNING_REWINDS + bucket_id


def ended_rewinds_prefix(bucket_id: bytes) -> bytes:
    return keys.ENDED_REWINDS + bucket_id


def ended_rewind_key(bucket_id: bytes, created_us: int) -> bytes:
    return ended_rewinds_prefix(bucket_id) + created_us.to_bytes(8, "big")


def rewind_target_instant(running: KeyValue) -> Instant:
    """Return the time that a running rewind restores to. History after it must not expire."""
    return decode(RewindRecord, running.value).scope.point.instant


async def save_rewind(metastore: Metastore, running: KeyValue, record: RewindRecord) -> bool:
    """Replace a running rewind's record, or return False if it has changed since it was read."""
    if record.state == RUNNING:
        return await write_if_unchanged(metastore, running, *running_rewind_writes(record))
    ended = Put(ended_rewind_key(record.scope.bucket_id, record.created_us), encode(record))
    return await write_if_unchanged(metastore, running, DeleteRange(running.key), ended)
