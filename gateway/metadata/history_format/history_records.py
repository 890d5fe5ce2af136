"""The stored records of bucket history. The settings are part of the bucket's record.

The value of a past object (`H/`) is an `ObjectRecord`, `NO_OBJECT` or `PURGED`. That of a deleted
version (`V/`) is an `ObjectRecord`. Either record may be a delete marker. Its `changed_by` is the
requester of the change that ended the state.
"""

from collections.abc import Iterable
from enum import IntEnum
from functools import lru_cache
from typing import Final

from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.records import BucketRecord, ObjectRecord, Record, decode, encode
from gateway.metadata.unreadable import record_or_placeholder
from placement.metastore.interface import KeyValue

NO_OBJECT: Final = b""
"""The history value for a key that had no object or delete marker. See `encode_no_object`."""
_NO_OBJECT_ORDER: Final = -1
PURGED: Final = b"purged"
"""A past state that an administrator has erased. Reads find no object, and rewinds skip the key.

Deleting the entry instead would make a later state appear in its place.
"""


class ChangeKind(IntEnum):
    """The kinds of object changes. PUT, UPDATE and DELETE save the previous state in history."""

    PUT = 0
    """An object was written, or an older version became current."""
    UPDATE = 1
    """The current object's tags, ACL, retention or legal hold changed."""
    DELETE = 2
    """The key is left without an object: it has no version, or a delete marker became current."""
    PUT_VERSION = 3
    """A noncurrent version was added or updated."""
    DELETE_VERSION = 4
    """A version or delete marker was deleted permanently. It is retained as a deleted version."""


CURRENT_VERSION_CHANGE_KINDS: Final = frozenset(
    (ChangeKind.PUT, ChangeKind.UPDATE, ChangeKind.DELETE)
)


class Change(Record, frozen=True, kw_only=True):
    """One change to one key.

    The fields from `size_bytes` to `is_delete_marker` describe the object or marker that was
    written, or for DELETE_VERSION the one that was deleted. A DELETE without a marker has none.
    `version_id` is the id that clients see. `retained_bytes` is None unless the change left an object
    in the history. It is an estimate until the keeper replaces it with the charge (decision 0103).
    A purge empties `key`.

    `requester` is empty if an earlier release recorded the change. A change to the bucket's
    `settings` has no key, and neither has one that `is_lost` because its record was damaged.
    """

    kind: ChangeKind
    key: bytes
    generation: int
    time_us: int
    retained_bytes: int | None = None
    size_bytes: int = 0
    etag: str = ""
    modified_ms: int = 0
    version_id: bytes = b""
    order: int = 0
    is_delete_marker: bool = False
    requester: str = ""
    settings: tuple[str, ...] = ()
    is_lost: bool = False
    is_append: bool = False
    """Set for the PUT of an append, and for the DELETE_VERSION of a null version that it extends."""

    @property
    def instant(self) -> Instant:
        return Instant(self.generation, self.time_us)

    @property
    def changes_current_object(self) -> bool:
        return self.kind in CURRENT_VERSION_CHANGE_KINDS

    def retained_key(self, bucket_id: bytes) -> bytes | None:
        """Return the history key that holds what this change replaced or deleted, if any."""
        if self.settings:
            return history_keys.past_settings_key(bucket_id, self.instant)
        if not self.key:
            return None
        object_key = keys.OBJECTS + bucket_id + keys.escape(self.key) + keys.KEY_TERMINATOR
        if self.changes_current_object:
            return history_keys.past_object_key(object_key, self.instant)
        if self.kind is ChangeKind.DELETE_VERSION:
            return history_keys.deleted_version_key(object_key, self.instant, self.order)
        return None


class PastSettings(Record, frozen=True, kw_only=True):
    """A bucket's record as it was until the requester `changed_by` changed its settings."""

    bucket: BucketRecord
    changed_by: str


class PendingChanges(Record, frozen=True, kw_only=True):
    """One transaction's changes, queued until the keeper appends them to the change log."""

    changes: tuple[Change, ...]


class ChangePage(Record, frozen=True, kw_only=True):
    """A page of a bucket's change log. Its key holds the sequence number after its last change.

    `latest` is the highest instant in this page and all earlier ones, so pages can be searched by
    instant. `sequenced_us` is when the keeper wrote the page. A page before
    `HistoryHead.first_number` has only the changes that snapshots still need, and `kept_for` has
    the generations of those snapshots.
    """

    latest: tuple[int, int]
    sequenced_us: int
    changes: tuple[Change, ...]
    kept_for: tuple[int, ...] = ()


class HistoryHead(Record, frozen=True, kw_only=True):
    """The counters of a bucket's change log: its range of sequence numbers, expiry and size.

    The transaction that first turns history on creates the head, and the keeper deletes it last.
    `records` and `size_bytes` count what the numbered changes retain. `deleted_snapshots` rises with
    each deleted snapshot, which tells the keeper to look for entries that nothing needs any more.
    `released_snapshots` is the value that it had when the keeper's last complete search began.

    The changes from `first_number` up to `next_number` are in pages, and `latest` is that of the
    last page. Times before `expired_us` cannot be read. The keeper raises `first_number` and
    `expired_us` before it deletes what they cover, or in the same transaction.
    """

    bucket: str = ""
    next_number: int = 0
    first_number: int = 0
    expired_us: int = 0
    latest: tuple[int, int] = (0, 0)
    records: int = 0
    size_bytes: int = 0
    deleted_snapshots: int = 0
    released_snapshots: int = 0
    latest_date: tuple[int, int] = (0, 0)
    """The highest timestamp in the change log, and the sequence number that ends its page."""

    @property
    def latest_date_us(self) -> int:
        """The highest timestamp in the change log, or 0 once the page with it has expired."""
        time_us, end_number = self.latest_date
        return time_us if end_number > self.first_number else 0


class BucketSnapshotRecord(Record, frozen=True, kw_only=True):
    """A named bucket snapshot. Changes made after it have a generation of at least `generation`."""

    name: str
    generation: int
    created_us: int

    @property
    def instant(self) -> Instant:
        return Instant(self.generation, 0)


class GenerationEnd(Record, frozen=True, kw_only=True):
    """Records which generation (period between snapshots) ended at the time in its key."""

    generation: int


def decode_head(found: KeyValue | None) -> HistoryHead:
    return HistoryHead() if found is None else decode(HistoryHead, found.value)


def decode_past_object(found: KeyValue) -> ObjectEntry | None:
    """Decode a past object or deleted version, or return None if the entry holds no record.

    A damaged record yields an `UnreadableRecord` placeholder.
    """
    return decode_past_object_and_requester(found)[0]


def decode_past_object_and_requester(found: KeyValue) -> tuple[ObjectEntry | None, str]:
    """Decode a past object or version, and who replaced or deleted it ("" if unknown)."""
    if found.value in (NO_OBJECT, PURGED):
        return None, ""
    record = record_or_placeholder(found.key, found.value)
    if record.order == _NO_OBJECT_ORDER:
        return None, record.changed_by
    return ObjectEntry(found.key, record, found.mod_revision), record.changed_by


@lru_cache(maxsize=1024)
def encode_no_object(changed_by: str) -> bytes:
    """Encode a history entry saying that a key did not exist until `changed_by` created it.

    It is a delete marker below every version, which earlier releases neither show nor restore.
    """
    marker = ObjectRecord(
        owner="",
        group=b"",
        size_bytes=0,
        etag=b"",
        modified_ms=0,
        commit_id=b"",
        order=_NO_OBJECT_ORDER,
        delete_marker=True,
        changed_by=changed_by,
    )
    return encode(marker) if changed_by else NO_OBJECT


def in_commit_order(pending: Iterable[KeyValue]) -> list[KeyValue]:
    """Sort queued changes by commit order, which determines their sequence numbers.

    The numbers are right only if `pending` has all of a bucket's pending changes at one revision.
    """
    return sorted(pending, key=lambda kv: (kv.create_revision, kv.key))
