"""The system calls that Ostraka can do without, each with its fallback.

A call can be missing in two ways. Python omits what the headers of its build machine lacked, and
conda-forge builds against old headers. An old kernel or a sandbox rejects the call when it is made.

No fallback affects durability: flushes and locks are not optional, so they are not here. Linux AIO
only replaces the threads that flush (`storage_node.io.flush`).
"""

import ctypes
import errno
import fcntl
import mmap
import os
import signal
import socket
import struct
import sys
import tempfile
import termios
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from placement.buffer import Buffer, FileRange

O_DIRECT: Final[int] = getattr(os, "O_DIRECT", 0)
"""The open flag for direct I/O, or 0 without it. A file system may reject it with EINVAL."""

_UNSUPPORTED_ERRNOS: Final = frozenset(
    {errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM, errno.EINVAL, errno.ENOPROTOOPT, errno.ENOTTY}
)
"""The errors with which kernels, file systems and seccomp filters reject a call or a flag."""

# Linux's constants, which are the same on x86-64 and ARM64.
_AT_FDCWD: Final = -100
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NAME: Final = 15
_RESOLVE_CACHED: Final = 0x20
_RWF_NOWAIT: Final = 8
_SYNC_FILE_RANGE_WRITE: Final = 2
_SYS_OPENAT2: Final = 437
_TCP_CORK: Final = 3
_TCP_USER_TIMEOUT: Final = 18
_TCP_NOTSENT_LOWAT: Final = 25
_TIME_ERROR: Final = 5

_IOVEC: Final = struct.Struct("PN")
_OPEN_HOW: Final = struct.pack("3Q", os.O_RDONLY | os.O_CLOEXEC, 0, _RESOLVE_CACHED)
_UCRED: Final = struct.Struct("iII")
_TIMEX_SIZE_BYTES_MAX: Final = 512
_MEMORY_DIRECTORY: Final = "/dev/shm"  # noqa: S108 - only for files without a name
_PARENT_POLL_SECONDS: Final = 0.1
_ZEROS_SIZE_BYTES: Final = 1 << 20

_libc: Final = ctypes.CDLL(None, use_errno=True)


def _load_function(name: str, result: Any, *arguments: Any) -> Callable[..., int]:
    """Return a function of the C library, or one that fails with ENOSYS if the library lacks it."""

    def fail(*_: object) -> int:
        ctypes.set_errno(errno.ENOSYS)
        return -1

    function = getattr(_libc, name, None)
    if function is None:
        return fail
    function.restype, function.argtypes = result, arguments
    return function  # type: ignore[no-any-return]


_int, _long, _text = ctypes.c_int, ctypes.c_long, ctypes.c_char_p
_adjtimex = _load_function("adjtimex", _int, _text)
_memfd_create = _load_function("memfd_create", _int, _text, _int)
_mincore = _load_function("mincore", _int, _long, _long, _text)
_mmap = _load_function("mmap", _long, _long, _long, _int, _int, _int, _long)
_munmap = _load_function("munmap", _int, _long, _long)
_openat2 = _load_function("syscall", _long, _long, _int, _text, _text, _long)
_prctl = _load_function("prctl", _int, _int, ctypes.c_void_p)
_preadv2 = _load_function("preadv2", _long, _int, _text, _int, _long, _int)
_sync_file_range = _load_function("sync_file_range", _int, _int, _long, _long, _int)


def _raise_unless_call_is_missing(error: OSError | AttributeError) -> None:
    """Raise `error` unless it only means that Python or the kernel lacks the call."""
    if isinstance(error, OSError) and error.errno not in _UNSUPPORTED_ERRNOS:
        raise error


# Files


def create_memory_file(name: str, *, is_secret: bool) -> int:
    """Return the descriptor of an empty file without a path. Raises OSError.

    If the system has no memory files, a temporary file is used, unless the content is secret.
    """
    if (descriptor := _memfd_create(name.encode(), 0)) >= 0:
        return descriptor
    in_memory = is_secret or os.access(_MEMORY_DIRECTORY, os.W_OK)
    with tempfile.TemporaryFile(dir=_MEMORY_DIRECTORY if in_memory else None) as file:
        return os.dup(file.fileno())


def open_if_cached(path: str) -> int:
    """Open `path` for reading, or return -1 if the lookup would need disk I/O. Raises OSError.

    Before Linux 5.12, the file is always opened.
    """
    descriptor = _openat2(_SYS_OPENAT2, _AT_FDCWD, os.fsencode(path), _OPEN_HOW, len(_OPEN_HOW))
    if descriptor >= 0:
        return descriptor
    if ctypes.get_errno() == errno.EAGAIN:
        return -1
    return os.open(path, os.O_RDONLY | os.O_CLOEXEC)


def is_cached(descriptor: int, offset: int, length: int) -> bool:
    """Return whether a range of a file is in the page cache, or False if that is unknown.

    The file is mapped only to ask the kernel. None of its pages is touched.
    """
    start = offset - offset % mmap.PAGESIZE
    size = offset + length - start
    address = _mmap(0, size, mmap.PROT_READ, mmap.MAP_SHARED, descriptor, start)
    if address == -1:
        return False
    pages = ctypes.create_string_buffer(-(-size // mmap.PAGESIZE))
    is_known = _mincore(address, size, pages) == 0
    _munmap(address, size)
    return is_known and b"\0" not in pages.raw


def read_if_cached(descriptor: int, buffer: bytearray | memoryview, offset: int) -> int | None:
    """Read from the page cache only. Return the byte count, or None if the disk is needed.

    If the file system cannot tell (tmpfs, overlay), this is an ordinary read. Raises OSError.
    """
    try:
        if hasattr(os, "RWF_NOWAIT"):
            return os.preadv(descriptor, (buffer,), offset, os.RWF_NOWAIT)
        return _read_nowait_with_libc(descriptor, buffer, offset)
    except BlockingIOError:
        return None
    except (OSError, AttributeError) as error:
        _raise_unless_call_is_missing(error)
    return read_into(descriptor, buffer, offset)


def _read_nowait_with_libc(descriptor: int, buffer: bytearray | memoryview, offset: int) -> int:
    if not buffer:
        return 0
    vector = _IOVEC.pack(ctypes.addressof(ctypes.c_char.from_buffer(buffer)), len(buffer))
    if (count := _preadv2(descriptor, vector, 1, offset, _RWF_NOWAIT)) < 0:
        raise OSError(code := ctypes.get_errno(), os.strerror(code))
    return count


def read_into(descriptor: int, buffer: bytearray | memoryview, offset: int) -> int:
    """Read into `buffer` and return the byte count, which may be short. Raises OSError."""
    try:
        return os.preadv(descriptor, (buffer,), offset)
    except (OSError, AttributeError) as error:
        _raise_unless_call_is_missing(error)
    data = os.pread(descriptor, len(buffer), offset)
    buffer[: len(data)] = data
    return len(data)


def write_buffers(descriptor: int, buffers: Sequence[Buffer], offset: int) -> int:
    """Write buffers contiguously and return the byte count, which may be short. Raises OSError."""
    try:
        return os.pwritev(descriptor, buffers, offset)
    except (OSError, AttributeError) as error:
        _raise_unless_call_is_missing(error)
    return os.pwrite(descriptor, b"".join(buffers), offset)


def begin_writeback(descriptor: int, offset: int, length: int) -> None:
    """Start writing a byte range to disk. This blocks while the disk's queue is full.

    The flush that follows then has little left to do. This is only a hint: it makes nothing
    durable, and a disk error is reported by that flush, as for any other writeback.
    """
    _sync_file_range(descriptor, offset, length, _SYNC_FILE_RANGE_WRITE)


def allocate_space(descriptor: int, size_bytes: int) -> None:
    """Give a file of zeros `size_bytes` of disk space. Raises OSError."""
    try:
        os.posix_fallocate(descriptor, 0, size_bytes)
    except (OSError, AttributeError) as error:
        _raise_unless_call_is_missing(error)
        offset = 0
        while offset < size_bytes:
            zeros = bytes(min(_ZEROS_SIZE_BYTES, size_bytes - offset))
            offset += os.pwrite(descriptor, zeros, offset)
        os.fsync(descriptor)  # some file systems report a lack of space only now


# Sockets


def _try_set_option(connection: socket.socket, level: int, option: int, value: int) -> bool:
    try:
        connection.setsockopt(level, option, value)
    except OSError as error:
        _raise_unless_call_is_missing(error)
        return False
    return True


def try_share_port(listener: socket.socket) -> bool:
    """Let other sockets bind the same port. Return False if the system cannot do that."""
    return hasattr(socket, "SO_REUSEPORT") and _try_set_option(
        listener, socket.SOL_SOCKET, socket.SO_REUSEPORT, 1
    )


def send_file_range(connection: socket.socket, prefix: bytes, part: FileRange) -> int:
    """Send `prefix` and then a range of a file, without copying the range. Raises OSError.

    Return how many bytes the non-blocking TCP socket accepted. The caller must send the rest, which
    is all of the range on a system without `sendfile`.
    """
    sent = 0
    _try_set_option(connection, socket.IPPROTO_TCP, _TCP_CORK, 1)  # no packet for the prefix alone
    try:
        sent = os.write(connection.fileno(), prefix)
        if sent == len(prefix):
            sent += os.sendfile(connection.fileno(), *part)
    except BlockingIOError:
        pass
    except (OSError, AttributeError) as error:
        _raise_unless_call_is_missing(error)
    finally:
        _try_set_option(connection, socket.IPPROTO_TCP, _TCP_CORK, 0)
    return sent


def limit_unsent_bytes(connection: socket.socket, size_bytes: int) -> None:
    """Limit the unsent data in a TCP socket, if possible. 0 restores the system's default."""
    _try_set_option(connection, socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, size_bytes)


def limit_unacknowledged_time(connection: socket.socket, milliseconds: int) -> None:
    """Make a TCP connection fail if sent data stays unacknowledged for this long, if possible."""
    _try_set_option(connection, socket.IPPROTO_TCP, _TCP_USER_TIMEOUT, milliseconds)


def unacknowledged_bytes(descriptor: int) -> int:
    """Return the size of a socket's send queue in the kernel, or 0 if that is unknown."""
    try:
        return int.from_bytes(fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    except (OSError, AttributeError) as error:
        _raise_unless_call_is_missing(error)
        return 0


def peer_user_id(connection: socket.socket) -> int | None:
    """Return the user at the other end of a Unix socket, or None if that is unknown."""
    try:
        peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    except (OSError, AttributeError) as error:
        _raise_unless_call_is_missing(error)
        return None
    return int(_UCRED.unpack(peer)[1])


# Processes and clocks


def die_with_parent(parent: int) -> None:
    """Kill this process when its parent dies. Exit if the parent is already dead."""

    def watch_parent() -> None:
        while os.getppid() == parent:
            time.sleep(_PARENT_POLL_SECONDS)
        os.kill(os.getpid(), signal.SIGKILL)

    if _prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL)) != 0:
        threading.Thread(target=watch_parent, name="parent", daemon=True).start()
    if os.getppid() != parent:  # the parent died before prctl took effect
        os._exit(1)


def set_process_name(name: str) -> None:
    """Set the name that `top` shows for this process, if possible."""
    _prctl(_PR_SET_NAME, name.encode()[:15])


def open_uptime_clock() -> Callable[[], int]:
    """Return a function that reads the nanoseconds since boot.

    The fallback stops while the machine is suspended, which then looks like a jump of the wall
    clock.
    """
    try:
        time.clock_gettime_ns(time.CLOCK_BOOTTIME)
    except (OSError, AttributeError) as error:
        _raise_unless_call_is_missing(error)
        return time.monotonic_ns
    return partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)


def is_clock_synchronized() -> bool:
    """Return whether the kernel considers its clock synchronized, or True if that is unknown."""
    timex = ctypes.create_string_buffer(_TIMEX_SIZE_BYTES_MAX)  # all zero, so it changes nothing
    return _adjtimex(timex) != _TIME_ERROR
