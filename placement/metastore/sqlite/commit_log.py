"""The record format and crash recovery rules of the embedded metastore's commit log. No I/O.

Each batch of transactions is one record, which holds the changes between two revisions. Every start
of the process begins a new **term**, whose first record states the revision at which the log
continues. Anything that an earlier term wrote beyond that revision is void (never applied),
whichever drives return later. The end of the log after a crash is therefore decided only once.

The first record also names the term that it continues from. Any term in between is void, too: a
process began that term and died, and the drives that hold it were offline at the next start.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple, Protocol

import msgspec

from placement.errors import PlacementError
from placement.metastore.interface import KeyValue

_VERSION = b"\x01"
RECORDS_PER_FLUSH = 256
"""The number of log records that `append_all` writes to the drives with one flush."""


class LogDamaged(ValueError):
    """A log record is corrupt or has an unsupported format version."""


class TermId(NamedTuple):
    """Identifies a term: one numbered section of the metadata log. Later terms compare greater.

    `incarnation` increases when the metadata is rebuilt or restored, and the term at every start.
    """

    incarnation: int
    term: int


class LogRecord(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The metadata changes from revision `before` (exclusive) to `after` (inclusive).

    A term's first record has no changes. New fields must be appended and have defaults.

    Once committed, the record is on at least `copies` of the store's `drives`. `leases` holds (id,
    TTL in seconds) for new leases and (id, 0) for ended ones. `needs` lists the blobs that the
    record makes visible and whose shards were written with it. `is_short` means that drives were
    offline: the metadata directory was flushed too, and those drives get the record later.
    `follows` is the term that this term continues from, or 0 if unknown. It is set in a term's
    first record and in records created before the drives were open.
    """

    incarnation: int
    term: int
    before: int
    after: int
    copies: int
    puts: Sequence[KeyValue] = ()
    deletes: Sequence[bytes] = ()
    leases: Sequence[tuple[int, int]] = ()
    needs: Sequence[bytes] = ()
    drives: int = 0
    follows: int = 0
    is_short: bool = False
    members: Sequence[int] = ()
    """Slots of the drives that take part in the log: all but those that are out or draining. Empty
    in records of earlier versions."""
    flushed: dict[int, int] = {}
    """For each slot, the revision of the last record that its drive had flushed before this record
    was written. A drive that holds less was restored from a snapshot."""
    run: bytes = b""
    """The id of the process start that wrote this record. See `placement.metastore.sqlite.lineage`."""

    @property
    def place(self) -> TermId:
        """The term (numbered section) of the metadata log that this record belongs to."""
        return TermId(self.incarnation, self.term)


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(LogRecord)


def encode_record(record: LogRecord) -> bytes:
    """Serialize a log record as a version byte followed by MessagePack."""
    return _VERSION + _encoder.encode(record)


def decode_record(data: bytes) -> LogRecord:
    """Parse a log record. Raise LogDamaged if it is corrupt or has another format version."""
    if data[:1] != _VERSION:
        raise LogDamaged("a metadata log record was written by a different version of Ostraka")
    try:
        return _decoder.decode(memoryview(data)[1:])
    except msgspec.MsgspecError as error:
        raise LogDamaged(f"a metadata log record is damaged: {error}") from error


class AttachedShardsLost(PlacementError):
    """A transaction was not applied, because some of its attached shards could not be stored."""


class AttachedShards(Protocol):
    """Shards that are written with the log record of the transaction that makes them visible."""

    @property
    def blob(self) -> bytes: ...

    @property
    def size_bytes(self) -> int:
        """The memory that the shards occupy until they are written."""
        ...

    @property
    def is_stored(self) -> bool:
        """Whether all the shards are durable. Valid once the record has been written."""
        ...


class CommitLog(Protocol):
    """The durable destination of the metastore's log records."""

    @property
    def copies(self) -> int:
        """The number of drives that must store a record before it is committed."""
        ...

    @property
    def drives(self) -> int:
        """The number of drives that can currently accept a record."""
        ...

    def append(
        self,
        record: LogRecord | None,
        attached_shards: Sequence[AttachedShards],
        done: Callable[[bool], None],
        *,
        everywhere: bool = False,
        is_late: bool = False,
    ) -> None:
        """Write a record and its attached shards to stable storage in one group.

        `done` is called with whether enough drives stored the record. If `record` is None, only the
        shards are written. `everywhere` writes to all available drives. `is_late` means that the
        drives may already hold later records.
        """
        ...


def append_all(log: CommitLog, records: Iterator[LogRecord], done: Callable[[bool], None]) -> None:
    """Write records to all available drives, many per flush, and call `done` with whether enough
    drives stored all of them.

    The first record is written alone. If too few drives accept it, the rest is skipped, because
    every retry would fill the other drives further.
    """
    left, size, is_whole = 0, 1, True

    def next_group() -> None:
        nonlocal left, size
        group = list(islice(records, size)) if is_whole else []
        if not group:
            done(is_whole)
            return
        left, size = len(group), RECORDS_PER_FLUSH
        for record in group:
            # Only the record that starts a term is new, and it comes last.
            is_late = record.before < record.after
            log.append(record, (), on_appended, everywhere=True, is_late=is_late)

    def on_appended(is_logged: bool) -> None:
        nonlocal left, is_whole
        left -= 1
        is_whole &= is_logged
        if not left:
            next_group()

    next_group()


class LogRecordsSinceRevision(NamedTuple):
    """The log records that follow a given revision, and whether the log is complete.

    `records` must be applied in order. `covers_start` says whether the log reaches back to that
    revision. `has_gap` means that there are later records after a gap of lost ones. `newest` is the
    latest term found.
    """

    records: Sequence[LogRecord]
    covers_start: bool
    has_gap: bool
    newest: TermId


def select_log_records(
    log_records: Iterable[LogRecord],
    revision: int,
    place: TermId,
    is_whole: Callable[[LogRecord], bool] = lambda record: True,
) -> LogRecordsSinceRevision:
    """Select the committed log records after `revision`, from the log section `place` onward.

    `is_whole` checks that the shards of the last record exist. If they do not, that record was
    never acknowledged and is dropped.
    """
    # Prefer the original: a resent record claims more copies, which may not have been written.
    records = {
        (r.place, r.before, r.after): r
        for r in sorted(log_records, key=lambda r: (r.copies, not r.is_short), reverse=True)
        if r.incarnation == place.incarnation and (r.place >= place or r.after <= revision)
    }
    void_terms = _find_abandoned_terms(records.values())
    left = sorted(
        (r for r in records.values() if r.term not in void_terms),
        key=lambda r: (r.before, r.after),
    )
    newest = max([place, *(term_id for term_id, _, _ in records)])
    covers_start = bool(left) and left[0].before <= revision
    chain: list[LogRecord] = []
    begun: defaultdict[TermId, deque[LogRecord]] = defaultdict(deque)
    count = 0
    while covers_start:
        while count < len(left) and left[count].before <= revision:
            begun[left[count].place].append(left[count])
            count += 1
        # The latest term at this revision overrides whatever earlier terms wrote after it.
        place = max(begun)
        following = begun[place]
        while following and following[0].after <= revision:
            following.popleft()
        if not following:
            left = [r for r in left if r.place >= place]
            break
        chain.append(following[0])
        revision = following[0].after
    has_gap = any(r.before > revision for r in left)
    # A record that has a successor, even just the start of the next term, is already committed.
    is_open = bool(chain) and not any(r.before >= chain[-1].after for r in left)
    if is_open and not is_whole(chain[-1]):
        chain.pop()
    return LogRecordsSinceRevision(chain, covers_start, has_gap, newest)


def _find_abandoned_terms(records: Collection[LogRecord]) -> set[int]:
    """Return the log sections (terms) that are void because a later one starts before them."""
    follows = {r.term: r.follows for r in records if 0 < r.follows < r.term}
    terms = {r.term for r in records}
    void: set[int] = set()
    for term in sorted(follows, reverse=True):
        if term not in void:
            void |= {other for other in terms if follows[term] < other < term}
    return void


def records_to_resend(records: Sequence[LogRecord]) -> list[LogRecord]:
    """Return the log records that may be on too few drives.

    These are the last record of each log section, whose write a crash may have interrupted, and the
    records written while drives were offline.
    """
    last = {record.term: record for record in records}
    return [r for r in records if r.is_short or r is last[r.term]]


def has_changes_discarded_by_log(
    log_records: Iterable[LogRecord], revision: int, place: TermId
) -> bool:
    """Return whether a log section after `place` discarded changes that `revision` includes."""
    return any(r.place > place and r.before < revision for r in log_records)
