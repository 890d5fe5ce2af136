"""Stores the sweep's state, possible orphans and quarantined orphans (the ledger) in the metadata.

Ages are measured on the sweep's own clock, which adds up the monotonic time during which a keeper
ran the sweep. A jump of the wall clock or a store that was switched off therefore expires nothing.
The ledger is not copied to the drives: if it is lost, every retention time starts again.
"""

import logging
from collections.abc import Iterable, Mapping
from functools import partial

import msgspec

from gateway.metadata import keys
from gateway.metadata.limit_records import StoreSettings
from gateway.metadata.records import Record, decode, encode
from ops.errors import OperationFailed
from ops.keeper.gc import orphan_rules
from ops.keeper.gc.sweep_plan import SweepPosition
from ops.keeper.tolerant_reads import try_decode
from placement.ids import BlobId
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Operation,
    Put,
    Txn,
    key_unchanged_condition,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.metastore.writes import write_all
from placement.runtime.clock import Clock

PAGE_ENTRIES = 1000

log = logging.getLogger("ostraka.keeper.sweep")


class QuarantineRecord(Record, frozen=True, kw_only=True):
    """When an orphan was quarantined, in seconds of the sweep's total running time."""

    at_seconds: float


class SuspectRecord(Record, frozen=True, kw_only=True):
    """A blob that may be an orphan and is not quarantined yet. Every pass examines it again."""

    checked_until_ms: int
    """When the sweep found this blob, it had checked all blobs written before this time."""
    has_arrived: bool = False
    """True if the blob was in a drive's list of new shards, False if only a full scan found it."""


class SweepState(Record, frozen=True, kw_only=True):
    """The state that the sweep keeps between passes and across restarts."""

    clock_seconds: float = 0.0
    checked_until_ms: int = 0
    """The sweep has checked all blobs that were written before this time."""
    halted_orphans: int = 0
    """How many unexplained orphans made the last pass stop, or 0 if it did not stop."""
    resumed: bool = False
    """True if an operator has let a halted sweep quarantine all orphans, however many there are."""
    reclaimed_early_blobs: int = 0
    """The number of blobs recently deleted before their retention time ended, to free space."""
    reclaimed_early_at_seconds: float = 0.0
    position: SweepPosition | None = None
    """Where the sweep continues. If None, as from an earlier release, a full scan begins."""


class SweepStateChanged(Exception):
    """Another process has changed the sweep's state, so the current pass must be abandoned."""


class SweepStateStore:
    """Reads and writes the sweep's state, and counts the running time by which orphans age."""

    def __init__(self, metastore: Metastore, clock: Clock) -> None:
        self._metastore = metastore
        self._clock = clock
        self._revision: int | None = None
        self.saved = SweepState()
        self._counted_until: float | None = None
        """The monotonic time up to which orphans' aging is saved, or None if aging is paused."""

    async def refresh(self) -> bool:
        """Read the sweep's state and resume aging orphans. Return whether another process wrote."""
        self.saved, revision = await read_sweep_state(self._metastore)
        has_changed, self._revision = revision != self._revision, revision
        if has_changed or self._counted_until is None:
            self._counted_until = self._clock.monotonic()
        return has_changed

    def pause_clock(self) -> None:
        """Stop counting quarantine time until the next `refresh`, and discard the unsaved part."""
        self._counted_until = None

    async def save(self, state: SweepState, *, advances_clock: bool = False) -> SweepState:
        """Save the state and return it as it was saved. Raises SweepStateChanged."""
        assert self._revision is not None
        counted_until = self._counted_until
        if advances_clock and counted_until is not None:
            now = self._clock.monotonic()
            clock_seconds, counted_until = state.clock_seconds + now - counted_until, now
            state = msgspec.structs.replace(state, clock_seconds=clock_seconds)
        if state != self.saved:
            revision = await write_sweep_state(self._metastore, state, self._revision)
            if revision is None:
                raise SweepStateChanged
            self.saved, self._revision, self._counted_until = state, revision, counted_until
        return state


class OrphanLedger(msgspec.Struct):
    """The quarantined blobs with their quarantine times, and the possible orphans, as last read."""

    retention_seconds: float
    quarantined: dict[BlobId, float]
    suspects: dict[BlobId, SuspectRecord]


def retention_hours(settings: StoreSettings) -> float:
    hours = settings.orphan_retention_hours
    return orphan_rules.RETENTION_HOURS if hours is None else hours


async def read_sweep_state(metastore: Metastore) -> tuple[SweepState, int]:
    """Return the sweep's state and its revision. A damaged state is replaced by the initial one."""
    (found,) = await metastore.get_many([keys.SWEEP])
    warn = partial(log.warning, "the sweep's state is damaged, so retention times start again: %s")
    return try_decode(SweepState, found, warn) or SweepState(), found.mod_revision if found else 0


async def write_sweep_state(metastore: Metastore, state: SweepState, revision: int) -> int | None:
    """Replace the state read at `revision`. Return the new revision, or None if it has changed."""
    result = await metastore.txn(
        Txn((key_unchanged_condition(keys.SWEEP, revision),), (Put(keys.SWEEP, encode(state)),))
    )
    return result.revision if result.succeeded else None


async def read_ledger(metastore: Metastore, state: SweepState) -> OrphanLedger:
    """Read the retention time and the possible and quarantined orphans. Delete invalid entries."""
    (found,) = await metastore.get_many([keys.STORE_SETTINGS])
    settings = StoreSettings() if found is None else decode(StoreSettings, found.value)
    quarantined: dict[BlobId, float] = {}
    invalid: list[BlobId] = []
    async for kv in iter_keys_with_prefix(metastore, keys.QUARANTINE, page_keys=PAGE_ENTRIES):
        blob, entry = BlobId(kv.key.removeprefix(keys.QUARANTINE)), try_decode(QuarantineRecord, kv)
        if entry is None or entry.at_seconds > state.clock_seconds:
            invalid.append(blob)
        else:
            quarantined[blob] = entry.at_seconds
    await unquarantine(metastore, invalid)
    # A damaged record counts as just found by the full scan.
    just_found = SuspectRecord(checked_until_ms=state.checked_until_ms)
    suspects = {
        BlobId(kv.key.removeprefix(keys.SUSPECTED_ORPHANS)): try_decode(SuspectRecord, kv)
        or just_found
        async for kv in iter_keys_with_prefix(
            metastore, keys.SUSPECTED_ORPHANS, page_keys=PAGE_ENTRIES
        )
    }
    return OrphanLedger(retention_hours(settings) * 3600, quarantined, suspects)


async def write_suspects(
    metastore: Metastore, old: Mapping[BlobId, SuspectRecord], new: Mapping[BlobId, SuspectRecord]
) -> None:
    """Update the stored list of possible orphans from `old` to `new`."""
    operations: list[Operation] = [
        DeleteRange(keys.SUSPECTED_ORPHANS + b) for b in old if b not in new
    ]
    operations += [
        Put(keys.SUSPECTED_ORPHANS + b, encode(new[b])) for b in new if new[b] != old.get(b)
    ]
    await write_all(metastore, operations)


async def add_to_quarantine(
    metastore: Metastore, blobs: Iterable[BlobId], at_seconds: float
) -> None:
    value = encode(QuarantineRecord(at_seconds=at_seconds))
    await write_all(metastore, [Put(keys.QUARANTINE + blob, value) for blob in blobs])


async def unquarantine(metastore: Metastore, blobs: Iterable[BlobId]) -> None:
    """Remove blobs from the quarantine list, because they were deleted or are in use again."""
    await write_all(metastore, [DeleteRange(keys.QUARANTINE + blob) for blob in blobs])


async def resume_sweep(metastore: Metastore) -> None:
    """Let a halted sweep quarantine its orphans. Raises OperationFailed if it is not halted."""
    while True:
        state, revision = await read_sweep_state(metastore)
        if not state.halted_orphans:
            raise OperationFailed("the sweep is not halted, so there is nothing to resume")
        if await write_sweep_state(
            metastore, msgspec.structs.replace(state, resumed=True), revision
        ):
            return


def accept_orphans_put() -> Put:
    """Return a write that lets the sweep quarantine all orphans, and restarts their retention."""
    return Put(keys.SWEEP, encode(SweepState(resumed=True)))
