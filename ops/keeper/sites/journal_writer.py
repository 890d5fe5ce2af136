"""Saves the keys that have changed, until the standby and the offsite copy have them."""

import logging
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from gateway.metadata.records import RecordError, encode
from gateway.metadata.sites.journal import (
    ENTRIES,
    HEAD,
    KEYS_PER_ENTRY,
    RUNS,
    Journal,
    encode_entry,
    entry_key,
    new_journal_writes,
    read_journal,
    revision_of_entry,
    watch_changes,
)
from gateway.metadata.sites.records import JournalHead, Position
from ops.keeper.batches import chunks
from placement.errors import RevisionCompacted
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    key_exists_condition,
    key_unchanged_since_read_condition,
    prefix_end,
)
from placement.metastore.writes import split_by_weight
from placement.runtime.clock import Randomness

SIZE_BYTES_MAX = 64 << 20
"""Beyond this size the oldest entries are dropped, and a standby that needs them resyncs."""
_ENTRY_OVERHEAD_BYTES: Final = 1024
_RUNS_MAX: Final = 64
_ENTRIES_PER_TRIM: Final = 64
_TXN_SIZE_BYTES_MAX: Final = 100 * _ENTRY_OVERHEAD_BYTES

log = logging.getLogger("ostraka.site")


def _size_of(value: bytes) -> int:
    return len(value) + _ENTRY_OVERHEAD_BYTES


class JournalWriter:
    """Extends and trims the journal. Each transaction compares the head, so keepers may overlap."""

    def __init__(self, metastore: Metastore, randomness: Randomness) -> None:
        self._metastore = metastore
        self._randomness = randomness
        self._has_run = False
        self._readers: Sequence[bytes] = ()

    async def step(self, confirmed: Mapping[bytes, Position]) -> bool:
        """Save a page of changes, and drop the confirmed ones. Return whether more is due.

        `confirmed` has each reader's position, by the key of the reader's record.
        """
        self._readers = tuple(confirmed)
        journal, run = await read_journal(self._metastore), self._randomness.token(8)
        try:
            head = journal.head
        except RecordError as error:
            log.warning("the journal of changes starts over: %s", error)
            head = None
        if head is None:
            self._has_run = await self._commit(journal, new_journal_writes(journal, run))
            return True
        if not self._has_run:
            oldest = (DeleteRange(each.key) for each in journal.runs[:-_RUNS_MAX])
            self._has_run = await self._commit(journal, (Put(RUNS + run, b""), *oldest))
            return True
        needed_after = min(
            each.revision if journal.has_passed(each) else 0 for each in confirmed.values()
        )
        return await self._trim(journal, head, needed_after) or await self._extend(journal, head)

    async def _trim(self, journal: Journal, head: JournalHead, needed_after: int) -> bool:
        entries = Range(ENTRIES, prefix_end(ENTRIES), _ENTRIES_PER_TRIM)
        if head.size_bytes <= SIZE_BYTES_MAX:
            entries = replace(entries, range_end=entry_key(max(needed_after, head.start)) + b"\0")
        if not (dropped := (await self._metastore.range(entries)).kvs):
            return False
        head = replace(
            head,
            start=max(head.start, revision_of_entry(dropped[-1].key)),
            size_bytes=max(head.size_bytes - sum(_size_of(kv.value) for kv in dropped), 0),
        )
        delete = DeleteRange(ENTRIES, dropped[-1].key + b"\0")
        await self._commit(journal, (delete, Put(HEAD, encode(head))))
        return True

    async def _extend(self, journal: Journal, head: JournalHead) -> bool:
        try:
            changes = await watch_changes(self._metastore, journal, head.end)
        except RevisionCompacted:
            log.warning("changes were compacted before they were saved in the journal")
            head = replace(head, start=journal.present, end=journal.present)
            return await self._commit(journal, (Put(HEAD, encode(head)),))
        if journal.stored and journal.stored.mod_revision == journal.present == head.end + 1:
            return False  # the only change is that of the head
        end, parts = changes.end.revision, chunks(changes.changed, KEYS_PER_ENTRY)
        puts = [Put(entry_key(end, n), encode_entry(tuple(p))) for n, p in enumerate(parts)]
        size_bytes = head.size_bytes + sum(_size_of(put.value) for put in puts)
        # Part 0 says that the others exist, so it is written with the head.
        for some in split_by_weight(puts[1:], lambda put: _size_of(put.value), _TXN_SIZE_BYTES_MAX):
            if not await self._commit(journal, some):
                return True
        head = replace(head, end=end, size_bytes=size_bytes)
        await self._commit(journal, (*puts[:1], Put(HEAD, encode(head))))
        return end < journal.present

    async def _commit(self, journal: Journal, writes: Sequence[Operation]) -> bool:
        unchanged = key_unchanged_since_read_condition(HEAD, journal.stored)
        txn = Txn((unchanged, *map(key_exists_condition, self._readers)), tuple(writes))
        return (await self._metastore.txn(txn)).succeeded
