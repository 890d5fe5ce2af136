"""The steps of opening a drive that need the metadata, and so run in the node's main process."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from ops.config.serve import DRIVES_MAX
from ops.processes.drives.channels import RemoteObject
from placement.ids import DriveId, Slot
from storage_node.drive.supervisor import DriveAdmission, OnAdopted
from storage_node.io.offload import ThreadBlockingExecutor


class DriveCallbacks:
    """Runs in the main process, and is called by its drive processes."""

    def __init__(self, admission: DriveAdmission | None, on_adopted: OnAdopted) -> None:
        self._admission = admission
        self._on_adopted = on_adopted
        self._threads = ThreadBlockingExecutor(DRIVES_MAX, waits=False)

    async def check_drive(self, root: str, slot: Slot) -> None:
        if self._admission is not None:
            await self._threads(partial(self._admission.check, root, slot))

    async def record_drive(self, root: str) -> None:
        if self._admission is not None:
            await self._threads(partial(self._admission.record, root))

    async def record_adoption(self, slot: Slot, old: DriveId, new: DriveId) -> None:
        await self._on_adopted(slot, old, new)


class RemoteAdmission:
    """Implements `DriveAdmission` for the threads of a drive process."""

    def __init__(self, callbacks: RemoteObject[DriveCallbacks]) -> None:
        self._callbacks = callbacks
        self._loop = asyncio.get_running_loop()

    def check(self, root: str, slot: Slot) -> None:
        self._wait_for(lambda: self._callbacks.call(DriveCallbacks.check_drive, root, slot))

    def record(self, root: str) -> None:
        self._wait_for(lambda: self._callbacks.call(DriveCallbacks.record_drive, root))

    def _wait_for(self, call: Callable[[], Awaitable[None]]) -> None:
        async def run() -> None:
            await call()

        asyncio.run_coroutine_threadsafe(run(), self._loop).result()
