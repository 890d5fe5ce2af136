"""A second connection to a node, so that small requests do not queue behind shard data."""

import asyncio
import contextlib
from collections.abc import Callable

from placement.rpc.client import RpcClient

BULK_SIZE_BYTES_MIN = 128 << 10
"""A client's request uses the bulk connection if it transfers at least this much shard data."""
FIRST_DIAL_SECONDS = 1.0
"""How long the first transfers wait for the bulk connection before they use the main one."""


class BulkConnection:
    """Opens a node's bulk connection on first use, because even an idle one costs pings."""

    def __init__(self, dial: Callable[[], RpcClient]) -> None:
        self._dial = dial
        self._rpc: RpcClient | None = None
        self._first_dial_ended = asyncio.Event()

    async def choose(self, main: RpcClient) -> RpcClient:
        """Return the bulk connection, or `main` while either connection is down.

        The main connection alone thus decides whether a node is reachable.
        """
        if not main.connected:
            return main
        if self._rpc is None:
            self._rpc = self._dial()
            self._rpc.on_connect.append(self._first_dial_ended.set)
        if not self._first_dial_ended.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(FIRST_DIAL_SECONDS):
                    await self._first_dial_ended.wait()
            self._first_dial_ended.set()
        return self._rpc if self._rpc.connected else main

    async def close(self) -> None:
        if self._rpc is not None:
            await self._rpc.close()
