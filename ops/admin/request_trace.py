"""What operators see of a store's requests: asked of all its gateway processes."""

from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Any

import msgspec

from gateway.http.request_watch import (
    WATCH_VERB,
    OperationStats,
    TraceFilter,
    TracePoll,
    TraceSample,
)
from ops.monitoring.metrics import DriveCounts


class RequestSights:
    """`ask` puts a question to every worker and gives the answers of those that answered; `drives` tells
    what was done on each drive since the store began."""

    def __init__(
        self,
        ask: Callable[[int, bytes], Awaitable[list[memoryview]]],
        drives: Callable[[], Awaitable[tuple[DriveCounts, ...]]],
    ) -> None:
        self._ask = ask
        self._drives = drives

    async def requests(self, watcher: str, wanted: TraceFilter) -> dict[str, Any]:
        """Those that finished since this watcher's last question, in their order."""
        sights = await self._sights(TracePoll(watcher, filter=wanted))
        seen = sorted(
            (one for sight in sights for one in sight.requests), key=lambda one: one.at_ms
        )
        return {
            "requests": [msgspec.to_builtins(one) for one in seen],
            "lost": sum(sight.lost for sight in sights),
        }

    async def counts(self, watcher: str) -> dict[str, Any]:
        """How many, how much and how long since the last question, by operation and bucket."""
        total: dict[tuple[str, str], OperationStats] = {}
        for sight in await self._sights(TracePoll(watcher, counts=True)):
            for operation, bucket, place in sight.stats:
                known = total.setdefault((operation, bucket), OperationStats())
                known.requests += place.requests
                known.errors += place.errors
                known.bytes_in += place.bytes_in
                known.bytes_out += place.bytes_out
                known.seconds += place.seconds
                known.slowest_seconds = max(known.slowest_seconds, place.slowest_seconds)
        places = [
            {"operation": operation, "bucket": bucket}
            | {field: getattr(place, field) for field in OperationStats.__struct_fields__}
            for (operation, bucket), place in total.items()
        ]
        return {"places": places, "drives": [asdict(drive) for drive in await self._drives()]}

    async def _sights(self, question: TracePoll) -> list[TraceSample]:
        answers = await self._ask(WATCH_VERB, msgspec.msgpack.encode(question))
        return [msgspec.msgpack.decode(answer, type=TraceSample) for answer in answers]
