"""Write windows limit how late the first commit of a blob group may arrive.

The sweep's claim on a group makes a late commit fail, but claims cannot be kept forever. Every
first commit therefore requires that the window in which it began to store shards is still open. The
garbage job opens windows in sequence and closes old ones. It removes a claim only after closing
every window that was open when the claim was made. This needs no clocks or leases.

The open windows, the newest and the one before, are the keys `m/window/<number>`. The absence of
`m/windowed` serves as the initial window.
"""

from collections.abc import Collection, Iterable

from gateway.metadata import keys
from placement.metastore.interface import Compare, absent, exists


def window_compare(open_windows: Collection[int]) -> Compare:
    """Return the transaction condition that the newest write window is still open.

    A write takes this condition when it starts storing shards, which limits how late it can commit.
    """
    if not open_windows:
        return _INITIAL_WINDOW
    return exists(keys.window(max(open_windows)))


def is_open(window: Compare, open_windows: Collection[int]) -> bool:
    """Return whether the write window that a transaction condition requires is still open."""
    if not open_windows:
        return window == _INITIAL_WINDOW
    return window in {exists(keys.window(number)) for number in open_windows}


def find_window_compare(compares: Iterable[Compare]) -> Compare | None:
    """Return the condition on a write window among a transaction's conditions, or None."""
    return next(filter(is_window_compare, compares), None)


def is_window_compare(compare: Compare) -> bool:
    return compare.key == keys.WINDOWED or compare.key.startswith(keys.WINDOWS)


_INITIAL_WINDOW = absent(keys.WINDOWED)
