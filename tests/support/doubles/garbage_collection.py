"""A garbage collector over an in-memory metadata store, with a manual clock."""

import time
from typing import Any

from gateway.metadata import keys
from gateway.metadata.records import GarbageRecord, ObjectRecord, decode
from ops.keeper.gc.garbage import GarbageCollector
from placement.metastore.interface import (
    Put,
    Range,
    Txn,
    prefix_end,
)
from placement.runtime.clock import SystemClock
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore

RECORD_KEY = keys.current_object_key(b"b" * 8, b"k")  # type: ignore[arg-type]
GROUP = b"g" * 16


class CollectorHarness:
    """The garbage collection job over an in-memory metadata store."""

    def __init__(self) -> None:
        self.clock = FakeClock(100.0, on_sleep="wait", wall_ns=time.time_ns)
        self.metastore = MemoryMetastore(SystemClock())
        nodes: Any = {}
        objects: Any = None
        self.garbage = GarbageCollector(self.metastore, objects, nodes, self.clock)

    async def numbers(self) -> list[int]:
        """Return the numbers of the open write windows."""
        result = await self.metastore.range(
            Range(keys.WRITE_WINDOWS, prefix_end(keys.WRITE_WINDOWS))
        )
        return [keys.write_window_number(kv.key) for kv in result.kvs]

    async def entry(self) -> GarbageRecord | None:
        """Return the garbage entry for `GROUP`, if there is one."""
        (result,) = await self.metastore.get_many([keys.garbage(GROUP)])
        return None if result is None else decode(GarbageRecord, result.value)

    async def work(self, seconds: float) -> None:
        """Advance the clock and run the job once."""
        self.clock.seconds += seconds
        await self.garbage.work()

    async def admits(self, *compares: Any) -> bool:
        """Return whether a transaction with these comparisons succeeds."""
        return (await self.metastore.txn(Txn(compares, (Put(b"t", b""),)))).succeeded


def make_record() -> ObjectRecord:
    return ObjectRecord(
        owner="o", group=GROUP, size_bytes=0, etag=b"e", modified_ms=1, commit_id=b"commit01"
    )
