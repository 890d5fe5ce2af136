"""A machine whose wall clock and uptime a test sets, with a store's clock on it."""

import uuid
from typing import Any

from ops.store.time.clock import MachineClocks, StoreClock
from ops.store.time.rules import SECOND_NS
from placement.errors import PeerUnavailable
from placement.metastore.interface import Metastore
from tests.support.doubles.metadata_doubles import TestClock

MINUTE, HOUR, DAY, YEAR = 60, 3600, 86400, 365 * 86400


class Machine(MachineClocks):
    """A machine that has just booted. Its wall clock is `error_seconds` ahead of `truth`."""

    def __init__(self, truth: TestClock, error_seconds: int = 0) -> None:
        self.error_seconds, self.is_online = error_seconds, True
        self.boot_id, booted_ms = uuid.uuid4().hex, truth.wall_ms
        self.wall_ns = lambda: truth.wall_ms * 10**6 + self.error_seconds * SECOND_NS
        self.uptime_ns = lambda: (truth.wall_ms - booted_ms) * 10**6

    async def stats(self) -> dict[str, int]:
        if not self.is_online:
            raise PeerUnavailable("offline")
        return {"now_ms": self.wall_ns() // 10**6}

    async def start_process(self, metastore: Metastore, cluster: Any = None) -> StoreClock:
        clock = StoreClock(metastore, self, None if cluster is None else lambda: cluster)
        await clock.refresh()
        return clock
