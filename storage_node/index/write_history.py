"""Lets a drive prove that it still holds what it had stored at an earlier moment.

A position in the segments is not enough, because a drive that was restored from a snapshot reaches
the same position again with other records. So each opening of a drive has a random id, and the index
lists the position up to which the records of each recent opening are intact. A rebuilt index starts
a new list, and proves nothing about the time before. See decision 0102.
"""

import struct
from collections.abc import Mapping

from storage_node.index.index import IndexFull, ShardIndex
from storage_node.index.trust import IndexFlusher

OPENING_ID_SIZE_BYTES = 8
REMEMBERED_OPENINGS_MAX = 8
_OPENING = struct.Struct(">8sQ")
_ROW_NAME = "openings"


def log_position(segment: int, offset: int) -> int:
    """Return a number that grows with each record that a drive appends."""
    return segment << 32 | offset


def decode_write_history(encoded: bytes) -> dict[bytes, int]:
    """Return the last position of each opening by its id, oldest first. Malformed input has none."""
    return {} if len(encoded) % _OPENING.size else dict(_OPENING.iter_unpack(encoded))


def _encode(ends: Mapping[bytes, int]) -> bytes:
    return b"".join(_OPENING.pack(*opening) for opening in ends.items())


class WriteHistory:
    """The openings of one drive. `flushed_position` is the end of its last durable record."""

    def __init__(self) -> None:
        self.flushed_position = 0
        self._earlier = b""
        self._opening = b""

    def begin_opening(
        self, index: ShardIndex, flusher: IndexFlusher, opening: bytes, intact_position: int
    ) -> None:
        """Record a new opening durably, before it stores anything. Blocks. Raises IndexDamaged.

        The drive's records are known to be complete up to `intact_position`.
        """
        stored = list(decode_write_history(index.meta(_ROW_NAME) or b"").items())
        earlier = {name: min(end, intact_position) for name, end in stored}
        earlier = dict(list(earlier.items())[1 - REMEMBERED_OPENINGS_MAX :])
        try:
            # The end of the running opening is unknown until the next one finds it.
            index.set_meta(_ROW_NAME, _encode({**earlier, opening: (1 << 64) - 1}))
        except IndexFull:
            return  # A full drive must still serve reads. It proves nothing, so it is scanned.
        if index.has_ordered_writes:  # otherwise a power cut discards the whole index
            flusher.flush()
        self._earlier, self._opening = _encode(earlier), opening

    def encode(self) -> bytes:
        """Return the history for `decode_write_history`, or b"" if the drive has none."""
        if not self._opening:
            return b""
        return self._earlier + _OPENING.pack(self._opening, self.flushed_position)
