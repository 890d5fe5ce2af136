"""Keeps the requests of a store over time in its metadata.

Every gateway adds what it counted to the same slots, so that their number does not grow with that of
the gateways. At most 648 slots of some 100 bytes are kept.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from gateway.metadata import keys
from gateway.metadata.records import RecordError, decode, encode
from gateway.metrics import RequestCounts
from ops.history.traffic import FINEST, SPANS, Span, Traffic, since, together, traffic_of
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    prefix_end,
    unchanged,
)
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait, start_supervised

LOOK_SECONDS: Final = 5.0
"""How often the workers are asked: they end before us, and what they counted since is lost."""
ATTEMPTS: Final = 8
RETRY_SECONDS: Final = 0.2
FINISH_SECONDS: Final = 2.0

log = logging.getLogger("ostraka.history")


class TrafficLog:
    """One a gateway; `counts` tells what all its workers counted since they began."""

    def __init__(
        self,
        metastore: Metastore,
        clock: Clock,
        randomness: Randomness,
        counts: Callable[[], Awaitable[RequestCounts]],
    ) -> None:
        self._metastore = metastore
        self._clock = clock
        self._randomness = randomness
        self._counts = counts
        self._before: Traffic | None = None
        self._unwritten: dict[int, Traffic] = {}
        """By the number of the slot."""
        self._running: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin to count."""
        self._running = start_supervised(self._run, self._clock, "request history")

    async def close(self) -> None:
        """Keep what came since the last slot, if that is quickly done."""
        if self._running is None:
            return
        await cancel_and_wait(self._running)
        with contextlib.suppress(MetastoreUnavailable, TimeoutError):
            async with asyncio.timeout(FINISH_SECONDS):
                await self.take()
                await self.write()

    async def _run(self) -> None:
        while True:
            await self.take()
            slot_seconds = FINEST.slot_seconds
            left = slot_seconds - self._clock.now_ns() / 1e9 % slot_seconds
            await self._clock.sleep(min(left, LOOK_SECONDS))
            if left <= LOOK_SECONDS:
                await self.take()
                await self._try_to_write()

    async def _try_to_write(self) -> None:
        try:
            await self.write()
        except MetastoreUnavailable as error:
            log.debug("the history of requests waits: %s", error)

    async def take(self) -> None:
        """Count what came since the last time. It belongs to the slot that was under way a moment ago."""
        now = traffic_of(await self._counts())
        before, self._before = self._before, now
        if before is None or now.requests == before.requests:
            return
        number = int(self._clock.now_ns() / 1e9 - LOOK_SECONDS / 2) // FINEST.slot_seconds
        known = self._unwritten.get(number, Traffic())
        self._unwritten[number] = together(known, since(before, now))
        while len(self._unwritten) > FINEST.slots:
            del self._unwritten[min(self._unwritten)]

    async def write(self) -> None:
        """Add what was counted to the slots. Raises MetastoreUnavailable: the rest waits."""
        for number in sorted(self._unwritten):
            await self._add(number * FINEST.slot_seconds, self._unwritten[number])
            del self._unwritten[number]

    async def _add(self, at_seconds: int, counted: Traffic) -> None:
        slots = [(span, at_seconds // span.slot_seconds) for span in SPANS.values()]
        names = [keys.traffic(span.letter, number) for span, number in slots]
        for attempt in range(ATTEMPTS):
            found = await self._metastore.get_many(names)
            changes: list[Operation] = []
            for (span, number), name, kv in zip(slots, names, found, strict=True):
                changes.append(Put(name, encode(together(_traffic_in(kv), counted))))
                if kv is None:
                    changes += _outdated(span, number)
            compares = [
                unchanged(name, 0 if kv is None else kv.mod_revision)
                for name, kv in zip(names, found, strict=True)
            ]
            if (await self._metastore.txn(Txn(tuple(compares), tuple(changes)))).succeeded:
                return
            await self._clock.sleep(self._randomness.uniform() * RETRY_SECONDS * (attempt + 1))
        log.info("the requests of a slot are not in the history: others wrote all the time")


async def read_traffic(metastore: Metastore, span: Span) -> dict[int, Traffic]:
    """What is kept, by the number of the slot. Raises MetastoreUnavailable."""
    prefix = keys.traffic_of(span.letter)
    found = await metastore.range(Range(prefix, prefix_end(prefix)))
    return {int.from_bytes(kv.key[len(prefix) :], "big"): _traffic_in(kv) for kv in found.kvs}


def _traffic_in(kv: KeyValue | None) -> Traffic:
    try:
        return Traffic() if kv is None else decode(Traffic, kv.value)
    except RecordError:  # of a later version
        return Traffic()


def _outdated(span: Span, number: int) -> tuple[DeleteRange, DeleteRange]:
    """Slots too old to be looked at, and those that a clock that was wrong put into the future."""
    prefix = keys.traffic_of(span.letter)
    oldest, newest = max(number - span.slots, 0), number + span.slots
    return (
        DeleteRange(prefix, keys.traffic(span.letter, oldest)),
        DeleteRange(keys.traffic(span.letter, newest), prefix_end(prefix)),
    )
