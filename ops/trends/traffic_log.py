"""Records a store's traffic trend in its metadata.

All gateways add their counts to the same slots, so the number of slots does not grow with the
number of gateways. At most 648 slots of about 100 bytes are kept.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from gateway.metadata import keys
from gateway.metadata.records import RecordError, decode, encode
from gateway.metrics import RequestCounts
from ops.trends.traffic import (
    FINEST_SPAN,
    SPANS,
    Traffic,
    TrafficSpan,
    add_traffic,
    sum_request_counts,
    traffic_between,
)
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    key_unchanged_since_read_condition,
    prefix_end,
)
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task

POLL_SECONDS: Final = 5.0
"""How often the workers' counts are polled. Counts since the last poll are lost at shutdown."""
WRITE_ATTEMPTS_MAX: Final = 8
RETRY_SECONDS: Final = 0.2
FINAL_WRITE_TIMEOUT_SECONDS: Final = 2.0

log = logging.getLogger("ostraka.history")


class TrafficLog:
    """Records a gateway's traffic in the metadata. `counts` returns its workers' totals."""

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
        """The counts that are not yet written, by slot number."""
        self._running: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._running = start_restarting_task(self._run, self._clock, "traffic trend")

    async def close(self) -> None:
        """Stop recording, and write the remaining counts within `FINAL_WRITE_TIMEOUT_SECONDS`."""
        if self._running is None:
            return
        await cancel_and_wait(self._running)
        with contextlib.suppress(MetastoreUnavailable, TimeoutError):
            async with asyncio.timeout(FINAL_WRITE_TIMEOUT_SECONDS):
                await self.poll_counts()
                await self.write()

    async def _run(self) -> None:
        while True:
            await self.poll_counts()
            slot_seconds = FINEST_SPAN.slot_seconds
            left = slot_seconds - self._clock.now_ns() / 1e9 % slot_seconds
            await self._clock.sleep(min(left, POLL_SECONDS))
            if left <= POLL_SECONDS:
                await self.poll_counts()
                await self._try_to_write()

    async def _try_to_write(self) -> None:
        try:
            await self.write()
        except MetastoreUnavailable as error:
            log.debug("writing the traffic trend is postponed: %s", error)

    async def poll_counts(self) -> None:
        """Poll the request counts, and buffer the increase under the time slot it happened in."""
        now = sum_request_counts(await self._counts())
        before, self._before = self._before, now
        if before is None or now.requests == before.requests:
            return
        number = int(self._clock.now_ns() / 1e9 - POLL_SECONDS / 2) // FINEST_SPAN.slot_seconds
        known = self._unwritten.get(number, Traffic())
        self._unwritten[number] = add_traffic(known, traffic_between(before, now))
        while len(self._unwritten) > FINEST_SPAN.slots:
            del self._unwritten[min(self._unwritten)]

    async def write(self) -> None:
        """Add the buffered request counts to the stored ones. Raises MetastoreUnavailable."""
        for number in sorted(self._unwritten):
            await self._add_to_stored_traffic(
                number * FINEST_SPAN.slot_seconds, self._unwritten[number]
            )
            del self._unwritten[number]

    async def _add_to_stored_traffic(self, at_seconds: int, counted: Traffic) -> None:
        slots = [(span, at_seconds // span.slot_seconds) for span in SPANS.values()]
        names = [keys.traffic_slot_key(span.letter, number) for span, number in slots]
        for attempt in range(WRITE_ATTEMPTS_MAX):
            found = await self._metastore.get_many(names)
            changes: list[Operation] = []
            for (span, number), name, kv in zip(slots, names, found, strict=True):
                changes.append(Put(name, encode(add_traffic(_decode_traffic(kv), counted))))
                if kv is None:
                    changes += _expired_slot_deletions(span, number)
            compares = [
                key_unchanged_since_read_condition(name, kv)
                for name, kv in zip(names, found, strict=True)
            ]
            if (await self._metastore.txn(Txn(tuple(compares), tuple(changes)))).succeeded:
                return
            await self._clock.sleep(self._randomness.uniform() * RETRY_SECONDS * (attempt + 1))
        log.info(
            "the counts of one time interval were dropped from the traffic trend: too many "
            "concurrent writes"
        )


async def read_traffic(metastore: Metastore, span: TrafficSpan) -> dict[int, Traffic]:
    """Read a time range's request counts, by time slot number. Raises MetastoreUnavailable."""
    prefix = keys.traffic_trend_prefix(span.letter)
    found = await metastore.range(Range(prefix, prefix_end(prefix)))
    return {int.from_bytes(kv.key[len(prefix) :], "big"): _decode_traffic(kv) for kv in found.kvs}


def _decode_traffic(kv: KeyValue | None) -> Traffic:
    try:
        return Traffic() if kv is None else decode(Traffic, kv.value)
    except RecordError:  # written by a later release
        return Traffic()


def _expired_slot_deletions(span: TrafficSpan, number: int) -> tuple[DeleteRange, DeleteRange]:
    """Return deletes for expired traffic counts, and for future ones that a wrong clock wrote."""
    prefix = keys.traffic_trend_prefix(span.letter)
    oldest, newest = max(number - span.slots, 0), number + span.slots
    return (
        DeleteRange(prefix, keys.traffic_slot_key(span.letter, oldest)),
        DeleteRange(keys.traffic_slot_key(span.letter, newest), prefix_end(prefix)),
    )
