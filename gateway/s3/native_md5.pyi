"""The interface of the optional extension module that is built from native_md5.c."""

from typing import final

HAS_SHA256: bool
"""Whether this CPU lets a `Hasher` compute SHA-256."""

@final
class Hasher:
    """A running MD5, and optionally the SHA-256 of the same bytes. One thread at a time may use it."""

    def __new__(cls, sha256: bool) -> Hasher: ...
    def update(self, data: memoryview | bytes, chunk_ends: tuple[int, ...] = (), /) -> bytes:
        """Add bytes to the hashes. The GIL is released unless `data` is small.

        At each of the ascending offsets in `chunk_ends`, the SHA-256 ends and a new one begins.
        Return the concatenated digests of the chunks that ended.
        """

    def digest(self) -> bytes:
        """Return the MD5 of all bytes so far."""

    def sha256_digest(self) -> bytes:
        """Return the SHA-256 of the bytes since the last chunk ended."""
