"""Tells waiting clients when a node needs attention, so that they need not poll a healthy one."""

import asyncio
from collections.abc import Callable

from storage_node.drive.slot import DriveSlot
from storage_node.interface import DriveCondition


class DriveProblemSignal:
    """An event that is set while one of a node's drives is not up or has a shard to repair."""

    def __init__(self, is_healthy: Callable[[], bool]) -> None:
        self.is_healthy = is_healthy
        self._raised = asyncio.Event()
        self._is_closed = False

    async def wait(self) -> None:
        self.update()
        await self._raised.wait()

    def update(self) -> None:
        """Set or clear the signal. Call this when a drive's state or damaged shards may change."""
        if self._is_closed or not self.is_healthy():
            self._raised.set()
        else:
            self._raised.clear()

    def close(self) -> None:
        """End all waits, so that they do not delay the shutdown of the node's server."""
        self._is_closed = True
        self.update()


def is_drive_healthy(slot: DriveSlot) -> bool:
    drive = slot.drive
    return (
        drive is not None
        and drive.health.condition is DriveCondition.UP
        and not drive.index.damaged
    )
