"""The log of the embedded metastore: its records, and what they say after a crash. Pure.

Each batch of transactions is one record: what it changed between two revisions. Every start begins a new
**term** with a record, which says at which revision the log goes on. So the end that was found after a crash
is decided once: what an earlier term says from there on never happened, whichever drives come back later.

That record also names the term whose last batch the log goes on from. A term in between was begun by a process
that died, on drives that were away at the next start: what it says never counted.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple, Protocol

import msgspec

from placement.errors import PlacementError
from placement.metastore.interface import KeyValue

_VERSION = b"\x01"
AT_ONCE = 256
"""Records of some transactions each that go to the drives together."""


class LogDamaged(ValueError):
    """The bytes are no record that this version reads."""


class Place(NamedTuple):
    """Which life of the metadata, and which term of it; later ones are greater."""

    incarnation: int
    term: int


class LogRecord(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What changed after revision `before` up to `after`; nothing, in a term's first record. New fields are
    added at the end, with a default.

    `copies`: on so many of the store's `drives` it is at least, once it counts. `leases`: (id, seconds) of new ones, with 0
    seconds of those that ended. `needs`: the blobs that it makes visible, whose shards were written with it.
    `is_short`: drives were away, and some are to get it later; DIR was flushed with it. `follows`: in a term's
    first record, and in those made before the drives were open, the term that leads there; 0 where that is not
    known.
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
    """Slots of the drives that take part in the log: all but those that are out or draining. Empty in records of
    earlier versions."""
    flushed: dict[int, int] = {}
    """For each slot, the revision of the last record that its drive had flushed before this record was written. A
    drive that holds less was restored from a snapshot."""
    run: bytes = b""
    """The id of the run that sent this record to the drives. See `placement.metastore.lineage`."""

    @property
    def place(self) -> Place:
        """Where in the course of terms it stands."""
        return Place(self.incarnation, self.term)


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(LogRecord)


def encode_record(record: LogRecord) -> bytes:
    """Its bytes."""
    return _VERSION + _encoder.encode(record)


def decode_record(data: bytes) -> LogRecord:
    """Raises LogDamaged."""
    if data[:1] != _VERSION:
        raise LogDamaged("a record of the metadata's log was written by another version")
    try:
        return _decoder.decode(memoryview(data)[1:])
    except msgspec.MsgspecError as error:
        raise LogDamaged(f"a record of the metadata's log is damaged: {error}") from error


class CargoLost(PlacementError):
    """Not all that was to be stored with a transaction is: it was not applied."""


class Cargo(Protocol):
    """Shards that are written together with the record of the transaction that makes them visible."""

    @property
    def blob(self) -> bytes:
        """Whose they are."""
        ...

    @property
    def size_bytes(self) -> int:
        """What waits in memory."""
        ...

    @property
    def is_stored(self) -> bool:
        """Whether all of them are on stable storage. Known once the record is."""
        ...


class CommitLog(Protocol):
    """Where records go."""

    @property
    def copies(self) -> int:
        """On how many drives a record must be."""
        ...

    @property
    def drives(self) -> int:
        """How many there are to take a record now."""
        ...

    def append(
        self,
        record: LogRecord | None,
        cargo: Sequence[Cargo],
        done: Callable[[bool], None],
        *,
        everywhere: bool = False,
        is_late: bool = False,
    ) -> None:
        """Put cargo and record on stable storage, in one group; `done` is told whether enough drives have
        the record. Without a record only the cargo is stored. `everywhere`: on all drives that there are.
        `is_late`: later records may be there already."""
        ...


def append_all(log: CommitLog, records: Iterator[LogRecord], done: Callable[[bool], None]) -> None:
    """Have all drives that there are told of these, many under each flush; `done` is told whether enough drives
    have all of them. The first goes alone: where too few take it the rest would fill the others, at each try."""
    left, size, is_whole = 0, 1, True

    def next_group() -> None:
        nonlocal left, size
        group = list(islice(records, size)) if is_whole else []
        if not group:
            done(is_whole)
            return
        left, size = len(group), AT_ONCE
        for record in group:
            # Only what begins a term is new, and comes last.
            is_late = record.before < record.after
            log.append(record, (), one_ended, everywhere=True, is_late=is_late)

    def one_ended(is_logged: bool) -> None:
        nonlocal left, is_whole
        left -= 1
        is_whole &= is_logged
        if not left:
            next_group()

    next_group()


class LogEnd(NamedTuple):
    """Where the log leads from a revision: `records` are to be applied in order. `is_begun`: it covers that
    revision. `is_broken`: it goes on somewhere behind them, and what lies between is lost. `newest`: the
    latest term seen."""

    records: Sequence[LogRecord]
    is_begun: bool
    is_broken: bool
    newest: Place


def follow(
    found: Iterable[LogRecord],
    revision: int,
    place: Place,
    is_whole: Callable[[LogRecord], bool] = lambda record: True,
) -> LogEnd:
    """What counts of the records found on the drives, beginning with metadata that is at a revision, in a term
    at least. `is_whole` tells of the last one whether what it needs is there: else it was never acknowledged,
    and is left out."""
    # One that was sent again tells of more copies, which it may not have got.
    records = {
        (r.place, r.before, r.after): r
        for r in sorted(found, key=lambda r: (r.copies, not r.is_short), reverse=True)
        if r.incarnation == place.incarnation and (r.place >= place or r.after <= revision)
    }
    passed_over = _passed_over(records.values())
    left = sorted(
        (r for r in records.values() if r.term not in passed_over),
        key=lambda r: (r.before, r.after),
    )
    newest = max([place, *(found_place for found_place, _, _ in records)])
    is_begun = bool(left) and left[0].before <= revision
    chain: list[LogRecord] = []
    begun: defaultdict[Place, deque[LogRecord]] = defaultdict(deque)
    count = 0
    while is_begun:
        while count < len(left) and left[count].before <= revision:
            begun[left[count].place].append(left[count])
            count += 1
        # The term in force here: what earlier ones say of what follows never happened.
        place = max(begun)
        following = begun[place]
        while following and following[0].after <= revision:
            following.popleft()
        if not following:
            left = [r for r in left if r.place >= place]
            break
        chain.append(following[0])
        revision = following[0].after
    is_broken = any(r.before > revision for r in left)
    # What something follows, be it the next term, was decided before.
    is_open = bool(chain) and not any(r.before >= chain[-1].after for r in left)
    if is_open and not is_whole(chain[-1]):
        chain.pop()
    return LogEnd(chain, is_begun, is_broken, newest)


def _passed_over(records: Collection[LogRecord]) -> set[int]:
    """Terms that no later one goes on from."""
    follows = {r.term: r.follows for r in records if 0 < r.follows < r.term}
    terms = {r.term for r in records}
    passed_over: set[int] = set()
    for term in sorted(follows, reverse=True):
        if term not in passed_over:
            passed_over |= {other for other in terms if follows[term] < other < term}
    return passed_over


def to_send_again(records: Sequence[LogRecord]) -> list[LogRecord]:
    """Those that too few drives may have: the last one of each term, whose process may have died while it was
    written, and what was written while drives were away."""
    last = {record.term: record for record in records}
    return [r for r in records if r.is_short or r is last[r.term]]


def is_overtaken(found: Iterable[LogRecord], revision: int, place: Place) -> bool:
    """Whether metadata that is at `revision`, in the term `place`, holds what a later term says never
    happened."""
    return any(r.place > place and r.before < revision for r in found)
