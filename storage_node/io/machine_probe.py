"""Shows with test writes whether a stalled flush is the fault of its drive or of the machine."""

import asyncio
import itertools
import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from storage_node.io.offload import BlockingExecutor

_RUNNING_MAX: Final = 4
"""A test write to a stalled drive holds a thread."""


class MachineProbe:
    """Tests the machine's drives in turn, including those of other processes."""

    def __init__(
        self, roots: Sequence[str], write: Callable[[str], None], offload: BlockingExecutor
    ) -> None:
        self._roots = itertools.cycle(roots if len(roots) > 1 else ())
        self._write = write
        self._offload = offload
        self._running: set[str] = set()
        self.worked_at = -math.inf
        """The event loop's time at the start of the latest test write that has succeeded."""

    def test_next_drive(self, now: float) -> None:
        root = next(self._roots, None)
        if root is not None and root not in self._running and len(self._running) < _RUNNING_MAX:
            self._running.add(root)
            call = self._offload(partial(self._write, root))
            call.add_done_callback(partial(self._finish, root, now))

    def _finish(self, root: str, began: float, call: "asyncio.Future[None]") -> None:
        self._running.remove(root)
        # An error says nothing about the machine. The drive's own checks report it.
        if not call.cancelled() and call.exception() is None:
            self.worked_at = max(self.worked_at, began)
