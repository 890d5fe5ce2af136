"""Lists the followed keys that have changed after a position.

Recent changes come from a watch. For a standby that is further behind, the keeper saves the keys in
the journal. Each keeper run leaves a key, so that a position from before a restore is recognized.
"""

import zlib
from contextlib import aclosing
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from gateway.metadata import keys
from gateway.metadata.errors import SiteError
from gateway.metadata.records import Record, decode, encode
from gateway.metadata.sites.followed import is_followed
from gateway.metadata.sites.records import JournalHead, Position
from placement.errors import RevisionCompacted
from placement.membership import records as membership
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    key_absent_condition,
    prefix_end,
)
from placement.metastore.transactions import EVERYTHING_AFTER

HEAD: Final = keys.SITE_JOURNAL + b"head"
RUNS: Final = keys.SITE_JOURNAL + b"run/"
ENTRIES: Final = keys.SITE_JOURNAL + b"entry/"
KEYS_PER_PAGE: Final = 2000
KEYS_PER_ENTRY: Final = 500
_ENTRIES_PER_READ: Final = 32
DELETE_JOURNAL: Final = DeleteRange(keys.SITE_JOURNAL, prefix_end(keys.SITE_JOURNAL))


def release_journal_txn(other_reader: bytes) -> Txn:
    """Return the write that deletes the journal, unless the record of its other reader exists."""
    return Txn((key_absent_condition(other_reader),), (DELETE_JOURNAL,))


class Gap(StrEnum):
    """The reasons why the changes after a position cannot be listed."""

    OVERFLOWED = "overflowed"
    DIVERGED = "diverged"
    """The position is not in this metadata's past, for example because of a restore."""


class Changes(Record, frozen=True, kw_only=True):
    """The keys that changed up to `end`. After a `gap`, there are none, and `end` is the present."""

    end: Position
    present: int
    changed: tuple[bytes, ...] = ()
    gap: Gap | None = None


class Journal(NamedTuple):
    """The state of the journal at revision `present`. `runs` are sorted by age."""

    stored: KeyValue | None
    runs: list[KeyValue]
    incarnation: int
    present: int
    is_unconfirmed: bool
    cluster_id: bytes

    @property
    def head(self) -> JournalHead | None:
        """The journal's head, or None unless it was written for this metadata."""
        if self.stored is None or not self.runs:
            return None
        head = decode(JournalHead, self.stored.value)
        return head if head.incarnation == self.incarnation and head.end <= self.present else None

    def position_at(self, revision: int) -> Position:
        return Position(run=self.runs[-1].key[len(RUNS) :] if self.runs else b"", revision=revision)

    def has_passed(self, position: Position) -> bool:
        """Return whether a position is in this metadata's past."""
        ends = [*(run.create_revision for run in self.runs[1:]), self.present]
        return self.head is not None and any(
            run.key == RUNS + position.run and position.revision <= end
            for run, end in zip(self.runs, ends, strict=True)
        )

    def require_trusted(self) -> None:
        """Raise SiteError unless a standby may take a missing record for a deleted one."""
        if self.is_unconfirmed:
            raise SiteError("its metadata was restored or rebuilt, and is not confirmed yet")
        if self.head is None:
            raise SiteError("its keeper has not started the journal of changes yet")


async def read_journal(metastore: Metastore) -> Journal:
    head, runs, cluster, rebuilt = await metastore.read(
        [
            Range(HEAD),
            Range(RUNS, prefix_end(RUNS)),
            Range(membership.CLUSTER),
            Range(keys.METADATA_REBUILT),
        ]
    )
    records = [membership.decode(membership.ClusterRecord, kv.value) for kv in cluster.kvs]
    return Journal(
        next(iter(head.kvs), None),
        sorted(runs.kvs, key=lambda run: run.create_revision),
        records[0].incarnation if records else 0,
        head.revision,
        is_unconfirmed=bool(rebuilt.kvs),
        cluster_id=records[0].cluster_id if records else b"",
    )


def new_journal_writes(old: Journal, run: bytes) -> tuple[Operation, ...]:
    """Return the writes that replace a journal with one that starts at `old.present`."""
    head = JournalHead(incarnation=old.incarnation, start=old.present, end=old.present)
    return (
        DeleteRange(ENTRIES, prefix_end(ENTRIES)),
        *(DeleteRange(each.key) for each in old.runs),
        Put(RUNS + run, b""),
        Put(HEAD, encode(head)),
    )


def entry_key(revision: int, part: int = 0) -> bytes:
    """Return the key of one part of the changes up to `revision`. Part 0 is the last one."""
    return ENTRIES + revision.to_bytes(8, "big") + (0xFFFF - part).to_bytes(2, "big")


def revision_of_entry(key: bytes) -> int:
    return int.from_bytes(key[len(ENTRIES) : -2], "big")


def encode_entry(changed: tuple[bytes, ...]) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(changed), 1)


async def watch_changes(metastore: Metastore, journal: Journal, after: int) -> Changes:
    """Return a page of the changes after a revision. Raises RevisionCompacted.

    The keys depend only on `after` and the page's end. Overlapping keepers rely on that when they
    overwrite each other's parts of an entry.
    """
    changed: set[bytes] = set()
    end = after
    if after < journal.present:
        # Only a watch of all keys is sure to report every revision.
        batches = metastore.watch(b"\0", EVERYTHING_AFTER, start_revision=after + 1)
        async with aclosing(batches):  # type: ignore[type-var]
            async for batch in batches:
                end = max(end, min(batch.revision, journal.present))
                listed = (each.kv.key for each in batch.events if each.kv.mod_revision <= end)
                changed.update(filter(is_followed, listed))
                if end == journal.present or len(changed) >= KEYS_PER_PAGE:
                    break
    return Changes(
        end=journal.position_at(end), present=journal.present, changed=tuple(sorted(changed))
    )


async def read_changes(metastore: Metastore, journal: Journal, after: Position) -> Changes:
    """Return a page of the changes after a position. It may also name earlier and later ones."""
    gap = Gap.DIVERGED
    if journal.has_passed(after):
        assert journal.head is not None
        saved = await _read_entries(metastore, journal, after.revision)
        # For each new watch, etcd blocks writes while it loads all changes up to the present. Only
        # a short last page of a backlog is therefore read with a watch.
        if saved is not None and (
            saved.end.revision < journal.head.end
            or saved.end.revision - after.revision > KEYS_PER_PAGE
        ):
            return saved
        try:
            return await watch_changes(metastore, journal, after.revision)
        except RevisionCompacted:
            gap = Gap.OVERFLOWED
        if saved is not None:
            return saved
    return Changes(end=journal.position_at(journal.present), present=journal.present, gap=gap)


async def _read_entries(metastore: Metastore, journal: Journal, after: int) -> Changes | None:
    """Return a page of the saved changes, or None if the next ones are missing or damaged."""
    assert journal.head is not None
    end, changed = journal.head.end, set[bytes]()
    start: bytes | None = entry_key(after) + b"\0"
    if after >= end:
        return None
    while start is not None:
        entries = Range(start, entry_key(end) + b"\0", _ENTRIES_PER_READ)
        head, page = await metastore.read([Range(HEAD), entries])
        if not head.kvs or decode(JournalHead, head.kvs[0].value).start > after:
            return None
        start = page.next_key
        for kv in page.kvs:
            try:
                changed.update(msgspec.msgpack.decode(zlib.decompress(kv.value), type=list[bytes]))
            except zlib.error, msgspec.DecodeError:
                return None
            if len(changed) >= KEYS_PER_PAGE and kv.key == entry_key(revision_of_entry(kv.key)):
                end, start = revision_of_entry(kv.key), None
                break
    return Changes(
        end=journal.position_at(end), present=journal.present, changed=tuple(sorted(changed))
    )
