"""Opens files for reading only if the path lookup needs no disk I/O.

This uses openat2(2) with RESOLVE_CACHED, available since Linux 5.12. On other systems files are
opened normally.
"""

import ctypes
import errno
import os

_OPENAT2 = 437
_AT_FDCWD = -100
_RESOLVE_CACHED = 0x20


class _OpenHow(ctypes.Structure):
    """The `struct open_how` argument of openat2(2)."""

    _fields_ = (("flags", ctypes.c_uint64), ("mode", ctypes.c_uint64), ("resolve", ctypes.c_uint64))


_OPEN_HOW = _OpenHow(os.O_RDONLY | os.O_CLOEXEC, 0, _RESOLVE_CACHED)
_system_call = ctypes.CDLL(None, use_errno=True).syscall
_system_call.restype = ctypes.c_long
_system_call.argtypes = (
    ctypes.c_long,
    ctypes.c_int,
    ctypes.c_char_p,
    ctypes.POINTER(_OpenHow),
    ctypes.c_size_t,
)


def open_if_cached(path: str) -> int:
    """Open `path` for reading, or return -1 if the lookup would need disk I/O. Raises OSError."""
    fd: int = _system_call(
        _OPENAT2, _AT_FDCWD, os.fsencode(path), _OPEN_HOW, ctypes.sizeof(_OPEN_HOW)
    )
    if fd >= 0:
        return fd
    if ctypes.get_errno() == errno.EAGAIN:
        return -1
    return os.open(path, os.O_RDONLY | os.O_CLOEXEC)
