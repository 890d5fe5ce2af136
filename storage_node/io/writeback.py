"""Starts the writeback of dirty pages early, without waiting for it.

The flush that follows then has little left to do. This is only a hint: it makes nothing durable,
and a disk error is reported by that flush, as for any other writeback.
"""

import ctypes
from collections.abc import Callable

_SYNC_FILE_RANGE_WRITE = 2


def _load_sync_file_range() -> Callable[[int, int, int, int], int] | None:
    """Return sync_file_range(2) from the C library, or None if this is not Linux."""
    function = getattr(ctypes.CDLL(None, use_errno=True), "sync_file_range", None)
    if function is None:
        return None
    function.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)
    function.restype = ctypes.c_int
    return function  # type: ignore[no-any-return]


_sync_file_range = _load_sync_file_range()


def begin_writeback(descriptor: int, offset: int, length: int) -> None:
    """Start writing a byte range to disk. This blocks while the disk's queue is full."""
    if _sync_file_range is not None:
        _sync_file_range(descriptor, offset, length, _SYNC_FILE_RANGE_WRITE)
