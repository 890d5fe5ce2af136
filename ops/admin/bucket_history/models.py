"""The requests and responses of the admin API for bucket history. Times are in Unix microseconds."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from gateway.domain import requesters

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def datetime_from_us(time_us: int) -> datetime:
    return _EPOCH + timedelta(microseconds=time_us)


@dataclass(frozen=True, slots=True)
class BucketHistoryView:
    """A bucket's history. `keep_seconds` is 0 if it is off.

    The bucket can be rewound to any time from `earliest_us` on. `records` and `size_bytes` count
    what the history retains, and lag by a few seconds. `is_being_deleted` is true from when history
    is turned off until the keeper has deleted it. `now_us` is the store's time.
    """

    bucket: str
    keep_seconds: int
    earliest_us: int | None
    now_us: int
    records: int
    size_bytes: int
    snapshots: int
    is_being_deleted: bool


@dataclass(frozen=True, slots=True)
class BucketSnapshotView:
    """A bucket snapshot. S3 clients read it as the bucket `s3_bucket`."""

    bucket: str
    name: str
    created_us: int
    s3_bucket: str


@dataclass(frozen=True, slots=True)
class PurgedKey:
    """The result of a purge, which erased retained `records` of `size_bytes`, and the key's name in `changes`.

    `is_current` and `has_versions` say that the bucket still has an object, or versions or delete
    markers, under the key. A purge does not delete those.
    """

    bucket: str
    key: str
    records: int
    size_bytes: int
    changes: int
    is_current: bool
    has_versions: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class RewindRequest:
    """A request to rewind. It has either `time_us` or `snapshot`, and at most one of `prefix` and `key`.

    `into` names another bucket that receives the objects. `by` limits the rewind to the changes of
    these requesters, separated by spaces. `with_settings` restores the bucket's settings too.
    """

    time_us: int | None = None
    snapshot: str = ""
    prefix: str = ""
    key: str = ""
    into: str = ""
    by: str = ""
    with_settings: bool = False


@dataclass(frozen=True, slots=True)
class RewindTotals:
    """How many objects a rewind restores and deletes, and how many deleted versions it puts back.

    `kept`, `over_quota`, `damaged` and `conflicts` count what it does not restore because of another
    write, a quota, a damaged record or other versions.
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

    @property
    def failed(self) -> int:
        return self.over_quota + self.damaged + self.conflicts + self.unattributed + self.appended


@dataclass(frozen=True, slots=True)
class RewindSettings:
    """The names of the bucket's settings that have changed since the time of a rewind.

    Those in `different` are not restored. Those in `uncertain` need to be checked: others changed
    them after the rewind's requesters did, or their history is damaged.
    """

    restored: tuple[str, ...] = ()
    different: tuple[str, ...] = ()
    uncertain: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class SkippedKey:
    """A key that a rewind skipped.

    `action` is keep, over_quota, damaged, conflict, unattributed or appended.
    """

    key: str
    action: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RewindView:
    """A rewind, whose `state` is running, done, cancelled or failed.

    `time_us` is the time that it restores, also for a snapshot. `progress` is the fraction of the
    changes that it has read, if that is known. Rewinding the written bucket to `undo_snapshot`
    undoes it. That name is empty if the bucket keeps no history. `error` says why the rewind failed
    or, while it runs, why it is waiting. `skipped` names the first 20 keys for each reason.
    """

    id: int
    bucket: str
    time_us: int
    snapshot: str
    prefix: str
    key: str
    into: str
    state: str
    progress: float | None
    totals: RewindTotals
    undo_snapshot: str
    started_us: int
    ended_us: int | None
    error: str
    by: str = ""
    with_settings: bool = False
    settings: RewindSettings = RewindSettings()
    skipped: tuple[SkippedKey, ...] = ()
    has_future_dates: bool = False
    """Whether a wrong clock has dated changes, so that `time_us` may select the wrong state."""
    unmatched_requesters: tuple[str, ...] = ()
    """The requesters in `by` that matched no change. It is empty until the rewind is done."""

    @property
    def undo_requester(self) -> str:
        """The `by` filter to undo this rewind: only writes by rewinds, or "" if it had no `by`."""
        return requesters.REWIND if self.by else ""

    @property
    def is_complete(self) -> bool:
        """Whether the rewind restored everything except what it skips by design."""
        totals = self.totals
        return self.state == "done" and not (
            totals.failed
            or self.has_future_dates
            or (self.by and totals.kept)
            or (self.with_settings and self.settings.different)
        )

    @property
    def outcome(self) -> str:
        """The `state` to show to people: "incomplete" for a finished rewind that is not complete."""
        return "incomplete" if self.state == "done" and not self.is_complete else self.state


@dataclass(frozen=True, slots=True)
class PlannedChange:
    """A change that a rewind would make, with the size and time of the object concerned.

    `action` is restore (the key has no object now), replace, update (only tags or the ACL), delete,
    version (a permanently deleted version is put back), or one of those of `SkippedKey`. `key` is
    empty if the record that named it is damaged.
    """

    key: str
    action: str
    size_bytes: int
    modified_ms: int
    version_id: str


@dataclass(frozen=True, slots=True)
class RewindPreview:
    """A page of the changes that a rewind would make, in no particular order, and their totals.

    If `next` is set, pass it as `after` to continue. A page may be empty even then.
    The last page has the `unmatched_requesters`: those in `by` that matched no change.
    """

    time_us: int
    changes: tuple[PlannedChange, ...]
    totals: RewindTotals
    next: str | None
    has_future_dates: bool = False
    by: str = ""
    settings: RewindSettings = RewindSettings()
    unmatched_requesters: tuple[str, ...] = ()
