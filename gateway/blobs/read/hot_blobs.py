"""A cache of the small blobs that a process keeps fetching from other machines.

Blobs are immutable, and every request still reads its object's record, so an entry is never stale.
Blobs that the kernel's page cache returns without waiting never get here.
"""

from collections import OrderedDict

from placement.runtime.clock import Clock

SIZE_BYTES_MAX = 16 << 20
ENTRY_OVERHEAD_BYTES = 300
"""The approximate memory that an entry needs besides the blob's bytes."""
LIFETIME_SECONDS = 10.0
"""After this time a blob is read from its shards again, which reports any damage to them."""
ADMISSION_CANDIDATES_MAX = 8192


class HotBlobCache:
    """Caches small verified blobs once they are read twice, so that a scan does not fill it."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._entries: OrderedDict[bytes, tuple[float, bytes]] = OrderedDict()
        """The expiry time and the content by blob id, oldest first."""
        self._size_bytes = 0
        self._candidates: OrderedDict[bytes, None] = OrderedDict()
        """The ids of recently read blobs."""

    def get(self, blob: bytes) -> bytes | None:
        entry = self._entries.get(blob)
        return entry[1] if entry is not None and entry[0] > self._clock.monotonic() else None

    def record_read(self, blob: bytes, content: bytes) -> None:
        """Record that a blob was read from its shards, and cache it if this is a repeated read."""
        now = self._clock.monotonic()
        if blob in self._entries:
            self._remove(blob)
        elif blob not in self._candidates:
            self._candidates[blob] = None
            if len(self._candidates) > ADMISSION_CANDIDATES_MAX:
                self._candidates.popitem(last=False)
            self._evict(now)
            return
        self._entries[blob] = (now + LIFETIME_SECONDS, content)
        self._size_bytes += len(content) + ENTRY_OVERHEAD_BYTES
        self._evict(now)

    def _evict(self, now: float) -> None:
        while self._entries:
            oldest, (expiry, _) = next(iter(self._entries.items()))
            if expiry > now and self._size_bytes <= SIZE_BYTES_MAX:
                return
            self._remove(oldest)

    def _remove(self, blob: bytes) -> None:
        self._size_bytes -= len(self._entries.pop(blob)[1]) + ENTRY_OVERHEAD_BYTES
