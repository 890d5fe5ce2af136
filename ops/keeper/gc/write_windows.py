"""Opens and closes write windows, the periods in which a new blob may be committed."""

from gateway.metadata import keys
from gateway.metadata.transactions.write_windows import open_window_writes
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    KeyValue,
    Metastore,
    Range,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    prefix_end,
)
from placement.runtime.clock import Clock

WINDOW_SECONDS = 60.0
"""The minimum time between new write windows. Each window stays open for at least twice this long.

A commit whose window has closed is rejected, and its blob is stored again.
"""


class WriteWindowTracker:
    """Tracks the write windows, which are the periods in which a new blob may be committed.

    Windows are opened and closed only while garbage is waiting for one to close.
    """

    def __init__(self, metastore: Metastore, clock: Clock) -> None:
        self._metastore = metastore
        self._clock = clock
        self._open: tuple[KeyValue, ...] = ()
        self._seen_at = clock.monotonic()

    async def read(self) -> None:
        found = await self._metastore.range(
            Range(keys.WRITE_WINDOWS, prefix_end(keys.WRITE_WINDOWS))
        )
        if found.kvs[-1:] != self._open[-1:]:
            self._seen_at = self._clock.monotonic()
        self._open = found.kvs

    def are_windows_closed_since(self, revision: int) -> bool:
        """Return whether all writes that were in progress at `revision` are too late to commit."""
        return bool(self._open) and self._open[0].create_revision > revision

    async def advance(self) -> None:
        """Open a new period for blob commits if one is due, and close all but the two newest."""
        if self._clock.monotonic() - self._seen_at < WINDOW_SECONDS:
            return
        number = 1
        preconditions: tuple[Compare, ...] = (key_absent_condition(keys.WRITE_WINDOWS_STARTED),)
        if self._open:
            newest = self._open[-1]
            number = keys.write_window_number(newest.key) + 1
            preconditions = (key_unchanged_condition(newest.key, newest.mod_revision),)
        closing = tuple(DeleteRange(kv.key) for kv in self._open[:-1])
        await self._metastore.txn(
            Txn(
                (*preconditions, key_absent_condition(keys.write_window_key(number))),
                (*open_window_writes(number), *closing),
            )
        )
