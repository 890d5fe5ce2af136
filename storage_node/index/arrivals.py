"""Remembers a drive's newest shards in memory, so that the orphan scan can check only those."""

from storage_node.index.index import KEY_SIZE_BYTES

ARRIVALS_MAX = 1 << 18
"""The most new shards that are remembered per drive, which take 4.25 MiB."""
ARRIVALS_PER_READ_MAX = 4096
_POSITION_SIZE_BYTES = 8


class ArrivalJournal:
    """The keys of the shards that were stored since a drive was opened, oldest first.

    A reader tracks its position with an opaque cursor, called a mark, that is valid only for this
    journal.
    """

    def __init__(self, journal_id: bytes) -> None:
        """Create an empty journal. `journal_id` must differ each time that a drive is opened."""
        self._id = journal_id
        self._keys = bytearray()
        self._dropped_bytes = 0
        self.add = self._keys.extend
        """Append a shard's key. Call `trim` after each group of keys."""

    def trim(self) -> None:
        """Forget the oldest eighth of the keys if the journal is full."""
        if len(self._keys) > ARRIVALS_MAX * KEY_SIZE_BYTES:
            excess = len(self._keys) - ARRIVALS_MAX * 7 // 8 * KEY_SIZE_BYTES
            del self._keys[:excess]
            self._dropped_bytes += excess

    def read(self, mark: bytes, limit: int) -> tuple[bytes | None, bytes]:
        """Return up to `limit` concatenated shard keys after the cursor `mark`, and a new cursor.

        If the journal does not reach back to `mark`, return None and a cursor at its end.
        """
        start = int.from_bytes(mark[-_POSITION_SIZE_BYTES:], "big") - self._dropped_bytes
        if (
            not 0 <= start <= len(self._keys)
            or start % KEY_SIZE_BYTES
            or mark != self._encode_cursor(start)
        ):
            return None, self._encode_cursor(len(self._keys))
        size_bytes = min(max(limit, 0), ARRIVALS_PER_READ_MAX) * KEY_SIZE_BYTES
        keys = bytes(self._keys[start : start + size_bytes])
        return keys, self._encode_cursor(start + len(keys))

    def _encode_cursor(self, offset: int) -> bytes:
        return self._id + (self._dropped_bytes + offset).to_bytes(_POSITION_SIZE_BYTES, "big")
