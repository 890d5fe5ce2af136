"""Long reads: who still reads an object after some seconds says so, and its bytes are kept meanwhile.

The garbage duty deletes the shards of what was replaced or deleted half a minute later. A read that
lasts longer puts a key that names the group it reads (`keys.reading`), under a lease of its process:
when that dies, so do its keys. The duty passes over groups that are named. Short reads, nearly all,
cost the metadata nothing.

A read is over when its stream has ended, or when nobody holds the stream any more.
"""

import asyncio
import logging
import weakref
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from gateway.metadata import keys
from gateway.metadata.records import ObjectRecord
from gateway.s3.message import Buffer, ResponseStream
from placement.errors import LeaseNotFound, MetastoreUnavailable
from placement.metastore.interface import DeleteRange, Metastore, Operation, Put, Txn
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait

ANNOUNCED_AFTER_SECONDS = 6.0
"""Far below the time that garbage waits (`ops.keeper.gc.garbage.GRACE_SECONDS`): the metadata may be away
for a while."""
ROUND_SECONDS = 2.0
READ_SECONDS_MAX = 86_400.0
"""Nobody keeps what was deleted for longer than a day."""
LEASE_SECONDS = 120
KEYS_PER_TXN = 60

log = logging.getLogger("ostraka.reads")


class Reading:
    """One read; over when `ended`, or gone."""

    __slots__ = ("__weakref__", "began", "ended", "group", "size_bytes")

    def __init__(self, group: bytes, size_bytes: int, began: float) -> None:
        self.group = group
        self.size_bytes = size_bytes
        self.began = began
        self.ended = False


class HeldStream:
    """A stream of an object that is kept until it has ended."""

    def __init__(self, stream: ResponseStream, reading: Reading) -> None:
        self.size_bytes = stream.size_bytes
        self._stream = stream
        self._reading = reading

    async def chunks(self) -> AsyncIterator[Sequence[Buffer]]:
        """Those of the stream."""
        try:
            async for group in self._stream.chunks():
                yield group
        finally:
            self._reading.ended = True


class LongReads:
    """The reads of one process."""

    def __init__(self, metastore: Metastore, clock: Clock) -> None:
        self._metastore = metastore
        self._clock = clock
        self._reads: deque[weakref.ref[Reading]] = deque()
        """The oldest first."""
        self._long: list[weakref.ref[Reading]] = []
        self._announced: set[bytes] = set()
        self._lease = 0
        self._renewed_at = 0.0
        self._task: asyncio.Task[None] | None = None

    async def held(
        self, record: ObjectRecord, opening: Callable[[], Awaitable[bytes | ResponseStream]]
    ) -> bytes | ResponseStream:
        """What `opening` answers with the bytes of a record that was just read; a stream is kept readable
        until its end."""
        reading = Reading(record.group, record.size_bytes, self._clock.monotonic())
        self._reads.append(weakref.ref(reading))
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._watch())
        found: bytes | ResponseStream = b""
        try:
            found = await opening()
        finally:
            # Also where it failed: the traceback may hold this frame, and the reading, for long.
            reading.ended = isinstance(found, bytes)
        return found if isinstance(found, bytes) else HeldStream(found, reading)

    async def close(self) -> None:
        """End the lease, and with it what was announced."""
        if self._task is not None:
            await cancel_and_wait(self._task)
            self._task = None
        try:
            await self._release()
        except MetastoreUnavailable as error:
            log.info("the lease of long reads ends by itself: %s", error)

    def forget_lease(self) -> None:
        """It has expired, and what was announced is gone: the next round announces it again."""
        self._lease, self._announced = 0, set()

    async def _watch(self) -> None:
        """As long as anybody reads."""
        while self._reads or self._long or self._lease:
            await self._clock.sleep(ROUND_SECONDS)
            try:
                await self._round()
            except LeaseNotFound:
                self.forget_lease()
            except MetastoreUnavailable as error:
                log.warning("long reads are not announced yet: %s", error)
        self._task = None

    async def _round(self) -> None:
        """Make what is announced what is being read."""
        now = self._clock.monotonic()
        while self._reads:
            reading = self._reads[0]()
            if reading is not None and not reading.ended:
                if now - reading.began < ANNOUNCED_AFTER_SECONDS:
                    break
                self._long.append(self._reads[0])
            self._reads.popleft()
        sizes: dict[bytes, int] = {}
        going_on = []
        for one in self._long:
            reading = one()
            if reading is not None and not reading.ended and now - reading.began < READ_SECONDS_MAX:
                going_on.append(one)
                sizes[reading.group] = reading.size_bytes
        self._long = going_on
        if not sizes:
            await self._release()
            return
        if not self._lease:
            self._lease = await self._metastore.lease_grant(LEASE_SECONDS)
            self._renewed_at = now
        elif now - self._renewed_at >= LEASE_SECONDS / 4:
            await self._metastore.lease_keep_alive(self._lease)
            self._renewed_at = now
        await self._announce(sizes)

    async def _announce(self, sizes: dict[bytes, int]) -> None:
        over = self._announced - sizes.keys()
        begun = sizes.keys() - self._announced
        lease = self._lease
        operations: list[Operation] = [DeleteRange(keys.reading(g, lease)) for g in sorted(over)]
        operations += [
            Put(keys.reading(group, lease), sizes[group].to_bytes(8, "big"), lease)
            for group in sorted(begun)
        ]
        for start in range(0, len(operations), KEYS_PER_TXN):
            some = operations[start : start + KEYS_PER_TXN]
            # Metadata without space takes only what also deletes, and then deletes go on: this one
            # finds nothing.
            some.append(DeleteRange(keys.reading(b"", lease)))
            await self._metastore.txn(Txn((), tuple(some)))
        self._announced = set(sizes)

    async def _release(self) -> None:
        lease = self._lease
        self.forget_lease()
        if lease:
            try:
                await self._metastore.lease_revoke(lease)
            except LeaseNotFound:
                return
