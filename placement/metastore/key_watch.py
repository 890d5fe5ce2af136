"""Tells periodic work that the keys it reads have not changed."""

import asyncio
import contextlib
from collections.abc import Sequence

from placement.metastore.interface import Metastore, Range, prefix_end
from placement.runtime.clock import Clock
from placement.runtime.quiet_watch import ChangeWatch
from placement.runtime.supervised_tasks import cancel_all


class KeyWatch(ChangeWatch):
    """Watches the keys under `prefixes` and under `queues`.

    Every key in a queue is pending work, so polls can be skipped only while all queues are empty.
    """

    def __init__(
        self,
        metastore: Metastore,
        clock: Clock,
        *,
        prefixes: Sequence[bytes] = (),
        queues: Sequence[bytes] = (),
    ) -> None:
        super().__init__(clock)
        self._metastore = metastore
        self._queue_count = len(queues)
        self._prefixes = (*queues, *prefixes)

    async def _wait_for_change(self) -> None:
        found = await self._metastore.read(
            [Range(key, prefix_end(key), limit=1, keys_only=True) for key in self._prefixes]
        )
        if any(queue.kvs for queue in found[: self._queue_count]):
            return
        self._mark_watching()
        start = found[0].revision + 1
        watches = [asyncio.create_task(self._watch(key, start)) for key in self._prefixes]
        try:
            ended, _ = await asyncio.wait(watches, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_all(watches)
        for watch in ended:
            watch.result()

    async def _watch(self, prefix: bytes, start_revision: int) -> None:
        batches = self._metastore.watch(prefix, prefix_end(prefix), start_revision=start_revision)
        async with contextlib.aclosing(batches):  # type: ignore[type-var]
            async for batch in batches:
                if batch.events:
                    return
