"""Bounds the memory of a process's blob reads, however many there are and however slow.

The budget has two parts. A read waits for its share of the first part, and holds it only while the
drives deliver one step. The second part is for data that waits for a client. Nobody waits for that
part: when it is full, the oldest data is discarded, and read again when its client is ready.
"""

from collections import OrderedDict
from typing import Protocol

from placement.runtime.priority_limiter import PriorityLimiter

FETCHING_BYTES_MAX = 32 << 20
RETAINED_BYTES_MAX = 48 << 20
READS_WITH_READ_AHEAD_MAX = 12
"""The most concurrent reads that can each buffer a full batch of stripes and prefetch the next."""


class EvictableRead(Protocol):
    """A blob read whose buffered data can be evicted to free memory, and fetched again later."""

    def discard(self) -> None:
        """Free the data that the read holds."""
        ...


class ReadBudget:
    """The memory that all blob reads of a process share. Use it from one event loop only."""

    def __init__(self) -> None:
        self.fetching = PriorityLimiter(FETCHING_BYTES_MAX)
        self.open_reads = 0
        """The number of reads in progress, apart from those of small blobs."""
        self.retained_bytes = 0
        self._retained: OrderedDict[EvictableRead, int] = OrderedDict()

    @property
    def is_under_high_load(self) -> bool:
        """Whether open reads would exceed the memory budget at full read size with read-ahead."""
        return self.open_reads > READS_WITH_READ_AHEAD_MAX

    @property
    def can_double_read_size(self) -> bool:
        return 2 * self.open_reads < READS_WITH_READ_AHEAD_MAX

    @property
    def fair_share_bytes(self) -> int:
        """How many bytes each open read can buffer without causing any data to be evicted."""
        return RETAINED_BYTES_MAX // (self.open_reads + 1)

    def retain(self, read: EvictableRead, size_bytes: int) -> None:
        """Count a read's buffers against the budget until `release`, evicting older data."""
        assert read not in self._retained
        self.retained_bytes += size_bytes
        while self._retained and self.retained_bytes > RETAINED_BYTES_MAX:
            oldest = next(iter(self._retained))
            self.release(oldest)
            oldest.discard()
        self._retained[read] = size_bytes

    def release(self, read: EvictableRead) -> None:
        """Stop counting a read's buffered data, if any, against the memory budget."""
        self.retained_bytes -= self._retained.pop(read, 0)
