"""Write windows are deadlines for committing a newly stored blob to the metadata.

Before the sweep deletes a blob that no record refers to, it writes a garbage entry that makes a
late commit of that blob fail. Such entries cannot be kept forever, so late commits need a second
limit.

Time is divided into numbered periods, called write windows, which the garbage job opens in sequence
and later closes. A blob's first commit requires that the window in which its write began is still
open. The job removes a garbage entry only after closing every window that was open when the entry
was written. This needs no clocks or leases.

The newest window and the one before it are open, and each has a key `m/window/<number>`. Until the
first is opened, commits require the key `m/windowed` to be absent instead. That period ends
without an overlap, so a new store opens its first window together with its first cluster map.
"""

from collections.abc import Collection, Iterable

from gateway.metadata import keys
from placement.metastore.interface import (
    Compare,
    Put,
    Txn,
    key_absent_condition,
    key_exists_condition,
)


def open_window_writes(number: int) -> tuple[Put, ...]:
    opening = Put(keys.write_window_key(number), b"\x01")
    return (opening, Put(keys.WRITE_WINDOWS_STARTED, b"\x01")) if number == 1 else (opening,)


def open_first_window() -> Txn:
    """Return a transaction that opens window 1, unless a window has ever been open."""
    return Txn((_INITIAL_WINDOW,), open_window_writes(1))


def window_compare(open_windows: Collection[int]) -> Compare:
    """Return a transaction condition that acts as the deadline for committing a new blob.

    Call this before storing shards. It holds until the current period (write window) is closed.
    """
    if not open_windows:
        return _INITIAL_WINDOW
    return key_exists_condition(keys.write_window_key(max(open_windows)))


def is_open(window: Compare, open_windows: Collection[int]) -> bool:
    """Return whether the commit deadline that the condition `window` enforces has not passed."""
    if not open_windows:
        return window == _INITIAL_WINDOW
    return window in {
        key_exists_condition(keys.write_window_key(number)) for number in open_windows
    }


def find_window_compare(compares: Iterable[Compare]) -> Compare | None:
    """Return the transaction condition that enforces a new blob's commit deadline, or None."""
    return next(filter(is_window_compare, compares), None)


def is_window_compare(compare: Compare) -> bool:
    return compare.key == keys.WRITE_WINDOWS_STARTED or compare.key.startswith(keys.WRITE_WINDOWS)


_INITIAL_WINDOW = key_absent_condition(keys.WRITE_WINDOWS_STARTED)
