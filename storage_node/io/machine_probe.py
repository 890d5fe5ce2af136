"""Shows with test writes whether a stalled flush is the fault of its drive or of the machine."""

import asyncio
import math
from collections.abc import Callable, Mapping
from functools import partial

from placement.ids import Slot
from storage_node.io.offload import BlockingExecutor


class MachineProbe:
    """Tests the machine's drives in turn, including those of other processes.

    It holds one thread of `offload` for each stalled drive.
    """

    def __init__(
        self, roots: Mapping[Slot, str], write: Callable[[str], None], offload: BlockingExecutor
    ) -> None:
        self.roots = dict(roots)
        """The paths of the drives. The node updates them when a drive is added or removed."""
        self._turn = 0
        self._write = write
        self._offload = offload
        self._running: set[str] = set()
        self.worked_at = -math.inf
        """The event loop's time at the start of the latest test write that has succeeded."""

    def test_next_drive(self, now: float) -> None:
        if len(self.roots) < 2:
            return
        root = list(self.roots.values())[self._turn % len(self.roots)]
        self._turn += 1
        if root not in self._running:
            self._running.add(root)
            call = self._offload(partial(self._write, root))
            call.add_done_callback(partial(self._finish, root, now))

    def _finish(self, root: str, began: float, call: asyncio.Future[None]) -> None:
        self._running.remove(root)
        # An error says nothing about the machine. The drive's own checks report it.
        if not call.cancelled() and call.exception() is None:
            self.worked_at = max(self.worked_at, began)
