"""Allocates buffers without clearing them, for callers that overwrite every byte."""

from typing import Any

import _cffi_backend

CLEARED_SIZE_BYTES_MAX = 16 << 10
"""Buffers up to this size are ordinary bytearrays, because clearing them costs almost nothing."""

_ffi = _cffi_backend.FFI()  # unlike `cffi.FFI`, it parses types without the slow pycparser
_BYTE_ARRAY_TYPE = _ffi.typeof("unsigned char[]")
_allocate_uncleared: Any = _ffi.new_allocator(should_clear_after_alloc=False)


def allocate_buffer(size_bytes: int) -> bytearray | memoryview:
    """Return a writable buffer whose initial contents are undefined."""
    if size_bytes <= CLEARED_SIZE_BYTES_MAX:
        return bytearray(size_bytes)
    return memoryview(_ffi.buffer(_allocate_uncleared(_BYTE_ARRAY_TYPE, size_bytes)))
