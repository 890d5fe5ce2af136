"""Metadata snapshots on the drives: their parts, the keys they hold, and how many are kept.

A snapshot is a sequence of parts. Each part is stored as a blob, and is described in the envelopes
of its shards. Applying the parts in order gives all keys as of one revision. There are two kinds:

- A page part holds a range of keys, as they were when that range was read.
- A change part holds writes in the order of their revisions. Change parts come between and after
  the page parts, and together hold every write since the first page was read.

The snapshot is complete once its change parts reach the revision of its last page. Each further
change part brings it to a later revision. The next snapshot continues the changes where the
previous one stopped, so its change parts can also update the earlier snapshot.
"""

import zlib
from collections.abc import Iterable, Sequence

import msgspec
import xxhash

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, Record, RecordError
from placement.membership.records import MEMBERSHIP_PREFIXES

PART_KIND_PAGES = "pages"
PART_KIND_CHANGES = "changes"
PART_SIZE_BYTES = 1 << 20
"""Size at which a snapshot part is closed. A page of keys is never split between parts."""
COMPLETE_SNAPSHOTS_KEPT = 2
"""Number of complete snapshots to keep. Older ones are deleted."""
LOG_SIZE_BYTES_MIN = 64 << 20
"""Minimum size of the change log before its length can trigger an early snapshot."""
_PAYLOAD_VERSION = b"\x01"
_INFLATED_SIZE_BYTES_MAX = 256 << 20
_EXCLUDED_PREFIXES = (
    *MEMBERSHIP_PREFIXES,
    keys.DRIVE_MARKS,
    keys.RESTORED_DRIVES,
    keys.REPAIR,
    keys.SCRUB,
    keys.SWEEP,
    keys.QUARANTINE,
    keys.LIFECYCLE,
    keys.INVENTORY_REPORTS,
    keys.SNAPSHOT,
    keys.SNAPSHOT_PARTS,
    keys.TRAFFIC,
    keys.SPACE_TREND,
    keys.BUCKET_SIZE_TRENDS,
    keys.HISTORY_TRENDS,
    keys.USAGE,
    keys.USAGE_CHECKPOINT,
    keys.USAGE_WATCH_MARK,
    keys.GARBAGE_COUNT,
    keys.WORKER_DEMANDS,
    keys.WRITE_WINDOWS,
    keys.WRITE_WINDOWS_STARTED,
    keys.LONG_READS,
    keys.SLOW_HARDWARE,
    keys.STORE_TIME,
    keys.CANARY,
    keys.SITE_JOURNAL,
)

KeyChange = tuple[bytes, bytes | None]
"""A key and its new value, or None if the key was deleted."""

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(list[KeyChange])


class SnapshotPart(Record, frozen=True, kw_only=True):
    """Describes one part of a snapshot, both in the metadata and in its shards' envelopes.

    `chain` is the snapshot's unique id, and `number` orders snapshots. `kind` is pages or changes.
    Changes cover the revisions after `first_revision` up to `last_revision`; pages were read
    between the two. `whole` means that the snapshot is complete with this part, at `last_revision`,
    which was current at `as_of_ms`. `digest` is the blob's xxh3-128.

    `before` is the previous part's blob. `changes_before` is the blob of the previous change part,
    in this snapshot or the one that it continues, or b"" if there is none.
    """

    cluster_id: bytes
    incarnation: int
    chain: bytes
    number: int
    part: int
    kind: str
    first_revision: int
    last_revision: int
    whole: bool
    as_of_ms: int
    keys: int
    digest: bytes
    before: bytes
    changes_before: bytes
    data: BlobRef


class SnapshotState(Record, frozen=True, kw_only=True):
    """The progress of the newest snapshot.

    The keys have been copied, page by page, up to `cursor`. `paged` means that all keys are copied,
    and that the last page was read at `paged_revision`. Changes are written up to revision
    `logged`, as of `logged_ms`, and change parts reach revision `told`. `before` and
    `changes_before` are the values for the next part. `alone` means that changes before this
    snapshot's start were lost. `complete_ms` is when the drives last held a full copy before this
    snapshot began. `kept` lists the numbers of the newest complete snapshots, including this one,
    oldest first.
    """

    chain: bytes
    number: int
    started_ms: int
    logged: int
    logged_ms: int
    parts: int = 0
    cursor: bytes = b""
    paged: bool = False
    paged_revision: int = 0
    whole: bool = False
    before: bytes = b""
    changes_before: bytes = b""
    alone: bool = True
    complete_ms: int = 0
    kept: tuple[int, ...] = ()
    keys: int = 0
    size_bytes: int = 0
    log_size_bytes: int = 0
    told: int = 0
    width: int = 0  # the most shards that one of its parts has
    previous_width: int = 0

    @property
    def is_restorable(self) -> bool:
        """Whether the metadata up to revision `logged` can be restored from the drives."""
        return self.whole or (bool(self.kept) and not self.alone)


class MetadataRebuiltRecord(Record, frozen=True, kw_only=True):
    """Records that the metadata was rebuilt from the drives, or is older than the drives expect.

    Garbage collection and orphan cleanup pause until an operator confirms. `running` means that the
    rebuild is not finished. `as_of_ms` and `revision` give the state that was rebuilt or found.
    `behind` means that later changes are not being restored.
    """

    running: bool
    incarnation: int
    number: int = 0
    revision: int = 0
    as_of_ms: int = 0
    behind: bool = False
    diverged_ms: int | None = None
    """The time after which the commits recorded on some drive diverge from this metadata."""

    @property
    def complete_until_ms(self) -> int:
        """The time after which the drives may hold objects that the metadata lacks."""
        return self.as_of_ms if self.diverged_ms is None else min(self.as_of_ms, self.diverged_ms)


def is_included_in_snapshot(key: bytes) -> bool:
    """Return whether snapshots include a key. Process status and recomputable data are excluded."""
    return not key.startswith(_EXCLUDED_PREFIXES)


def drop_excluded_keys(changes: Iterable[KeyChange]) -> list[KeyChange]:
    return [change for change in changes if not change[0].startswith(_EXCLUDED_PREFIXES)]


def encode_changes(changes: Sequence[KeyChange]) -> bytes:
    """Serialize and compress the contents of a snapshot part."""
    return _PAYLOAD_VERSION + zlib.compress(_encoder.encode(changes), 1)


def decode_changes(data: bytes) -> list[KeyChange]:
    """Decode the contents of a snapshot part. Raises RecordError if they are invalid."""
    if data[:1] != _PAYLOAD_VERSION:
        raise RecordError("a metadata snapshot was written by another version of Ostraka")
    inflater = zlib.decompressobj()
    try:
        plain = inflater.decompress(memoryview(data)[1:], _INFLATED_SIZE_BYTES_MAX)
        if not inflater.eof:
            raise RecordError("a snapshot part is truncated or too long")
        return _decoder.decode(plain)
    except (zlib.error, msgspec.DecodeError, UnicodeDecodeError) as error:
        raise RecordError(f"a snapshot part is damaged: {error}") from error


def digest_of(data: bytes) -> bytes:
    return xxhash.xxh3_128_digest(data)


def estimate_changes_size_bytes(changes: Iterable[KeyChange]) -> int:
    """Estimate the size of the changes in bytes before compression."""
    return sum(len(key) + len(value or b"") + 8 for key, value in changes)


def has_reached_part(state: SnapshotState, number: int, part: int) -> bool:
    """Return whether the snapshot writer has reached or passed part `part` of snapshot `number`.

    If so, a blob of this part that the metadata does not refer to is an orphan: updating `state`
    stops the writer from still committing it. A higher snapshot number comes from another copy of
    the metadata and never counts as passed.
    """
    return (number, part) <= (state.number, state.parts)


def parse_part_key(owner_key: bytes) -> tuple[int, int]:
    """Return the snapshot number and part number in a part's key. Raises ValueError."""
    rest = owner_key[len(keys.SNAPSHOT_PARTS) :]
    if not owner_key.startswith(keys.SNAPSHOT_PARTS) or len(rest) != 12:
        raise ValueError("not the key of a snapshot's part")
    return int.from_bytes(rest[:8], "big"), int.from_bytes(rest[8:], "big")


def oldest_number_to_keep(state: SnapshotState) -> int:
    """Return the number of the oldest snapshot to keep, or 0 if none may be deleted yet."""
    return state.kept[-COMPLETE_SNAPSHOTS_KEPT] if len(state.kept) >= COMPLETE_SNAPSHOTS_KEPT else 0


def snapshot_age_seconds(state: SnapshotState, now_ms: int) -> float:
    """Return a snapshot's age in seconds.

    The absolute value is used, so that a clock that ran ahead does not delay the next snapshot.
    """
    return abs(now_ms - state.started_ms) / 1000


def are_snapshots_too_wide(state: SnapshotState, width: int) -> bool:
    """Return whether the kept snapshots would keep a store from shrinking to its scheme's width."""
    return state.whole and max(state.width, state.previous_width) > width


def is_snapshot_due(state: SnapshotState, now_ms: int, every_seconds: float) -> bool:
    """Return whether to start a new snapshot, because the last is old or its change log is long."""
    if not state.whole or not state.log_size_bytes:
        return False
    age_seconds = snapshot_age_seconds(state, now_ms)
    pages_size_bytes = state.size_bytes - state.log_size_bytes
    too_long = state.log_size_bytes > max(pages_size_bytes, LOG_SIZE_BYTES_MIN)
    return age_seconds >= every_seconds or (too_long and age_seconds >= every_seconds / 100)
