"""Limits the background writes that a client has sent to a node and that are still unanswered.

A node stops reading from a connection whose pending requests are too large. Without this limit,
the writes that wait for one slow drive would block the requests for all other drives.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from placement.ids import DriveId
from placement.rpc.server import REQUESTS_SIZE_BYTES_MAX
from storage_node.rpc.wire import READ_SIZE_BYTES_MAX

DRIVE_BYTES_MAX = 4 << 20
"""The most unacknowledged bytes of background writes per drive. More wait in the client."""
CONNECTION_BYTES_MAX = REQUESTS_SIZE_BYTES_MAX - 2 * READ_SIZE_BYTES_MAX


class SendWindow:
    """Admits the background writes of one connection, in order of arrival for each drive."""

    def __init__(self) -> None:
        self._sent_bytes: Counter[DriveId] = Counter()
        self._waiting: dict[asyncio.Future[None], tuple[DriveId, int]] = {}

    @asynccontextmanager
    async def reserve(self, drive: DriveId, size_bytes: int) -> AsyncIterator[None]:
        admitted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[admitted] = drive, size_bytes
        self._admit()
        try:
            await admitted
            yield
        finally:
            if self._waiting.pop(admitted, None) is None:
                self._sent_bytes[drive] -= size_bytes
                self._admit()

    def _admit(self) -> None:
        total = self._sent_bytes.total()
        for admitted, (drive, size_bytes) in list(self._waiting.items()):
            if total >= CONNECTION_BYTES_MAX:
                return
            if self._sent_bytes[drive] < DRIVE_BYTES_MAX and not admitted.cancelled():
                del self._waiting[admitted]
                self._sent_bytes[drive] += size_bytes
                total += size_bytes
                admitted.set_result(None)
