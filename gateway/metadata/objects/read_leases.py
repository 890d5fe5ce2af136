"""Protects objects from garbage collection during long reads.

The keeper deletes the shards of a replaced or deleted object after half a minute. A read that lasts
longer writes a key naming its blob group (`keys.long_read_key`), and the keeper skips such groups. The
keys are under a lease, so they vanish if the process dies. Short reads, which are nearly all, cause
no metadata writes.

A read ends when its stream ends or is no longer referenced.
"""

import asyncio
import logging
import weakref
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager

from gateway.metadata import keys
from gateway.metadata.records import ObjectRecord
from gateway.s3.message import ResponseStream
from placement.buffer import Buffer
from placement.errors import LeaseNotFound, MetastoreUnavailable
from placement.metastore.interface import DeleteRange, Metastore, Operation, Put, Txn
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait

REGISTER_AFTER_SECONDS = 6.0
"""How long a read runs before it blocks garbage collection. This is far below the grace period
(`ops.keeper.gc.garbage.GRACE_SECONDS`), because the metadata store may be unavailable for a while.
"""
UPDATE_INTERVAL_SECONDS = 2.0
READ_SECONDS_MAX = 86_400.0
"""Longest time for which a read can keep a deleted object from being collected."""
LEASE_SECONDS = 120
KEYS_PER_TXN = 60

log = logging.getLogger("ostraka.reads")


class ActiveRead:
    """A read in progress. It is over when `ended` is set or this object is freed."""

    __slots__ = ("__weakref__", "began", "ended", "group", "size_bytes")

    def __init__(self, group: bytes, size_bytes: int, began: float) -> None:
        self.group = group
        self.size_bytes = size_bytes
        self.began = began
        self.ended = False


class GcProtectedStream:
    """A stream whose object is protected from garbage collection until the stream ends."""

    is_paced = False

    def __init__(self, stream: ResponseStream, reading: ActiveRead) -> None:
        self.size_bytes = stream.size_bytes
        self._stream = stream
        self._reading = reading

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        try:
            async for group in self._stream.chunks():
                yield group
        finally:
            self.end()

    def end(self) -> None:
        self._reading.ended = True


@contextmanager
def ending_read(stream: ResponseStream) -> Iterator[None]:
    """End a stream's protection after the block, even if the block fails before it has read it all.

    Otherwise the error's traceback would keep the stream, and so the object's shards, alive.
    """
    try:
        yield
    finally:
        if isinstance(stream, GcProtectedStream):
            stream.end()


class LongReadTracker:
    """Tracks a process's reads, and protects the data of long ones from garbage collection."""

    def __init__(self, metastore: Metastore, clock: Clock) -> None:
        self._metastore = metastore
        self._clock = clock
        self._reads: deque[weakref.ref[ActiveRead]] = deque()
        """The reads that are too recent to need protection from garbage collection, oldest
        first.
        """
        self._long: list[weakref.ref[ActiveRead]] = []
        self._registered: set[bytes] = set()
        self._lease = 0
        self._renewed_at = 0.0
        self._task: asyncio.Task[None] | None = None

    async def protect(
        self, record: ObjectRecord, opening: Callable[[], Awaitable[bytes | ResponseStream]]
    ) -> bytes | ResponseStream:
        """Call `opening` to read a record's data, and protect the data until its stream ends.

        The record must have been read just before.
        """
        reading = ActiveRead(record.group, record.size_bytes, self._clock.monotonic())
        self._reads.append(weakref.ref(reading))
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._update_periodically())
        found: bytes | ResponseStream = b""
        try:
            found = await opening()
        finally:
            # End the read on failure too: a traceback may keep this frame alive for a long time.
            reading.ended = isinstance(found, bytes)
        return found if isinstance(found, bytes) else GcProtectedStream(found, reading)

    async def close(self) -> None:
        """Stop tracking reads and revoke the lease, which ends their protection."""
        if self._task is not None:
            await cancel_and_wait(self._task)
            self._task = None
        try:
            await self._revoke_lease()
        except MetastoreUnavailable as error:
            log.info("cannot revoke the lease for long reads, so it is left to expire: %s", error)

    def forget_lease(self) -> None:
        """Forget an expired lease, so that the next update registers the long reads again."""
        self._lease, self._registered = 0, set()

    async def _update_periodically(self) -> None:
        """Update the registered reads periodically until no read is left."""
        while self._reads or self._long or self._lease:
            await self._clock.sleep(UPDATE_INTERVAL_SECONDS)
            try:
                await self._sync_long_read_keys()
            except LeaseNotFound:
                self.forget_lease()
            except MetastoreUnavailable as error:
                log.warning("cannot register long reads in the metadata store; retrying: %s", error)
        self._task = None

    async def _sync_long_read_keys(self) -> None:
        """Update the metadata keys to match the long reads in progress."""
        now = self._clock.monotonic()
        while self._reads:
            reading = self._reads[0]()
            if reading is not None and not reading.ended:
                if now - reading.began < REGISTER_AFTER_SECONDS:
                    break
                self._long.append(self._reads[0])
            self._reads.popleft()
        sizes: dict[bytes, int] = {}
        active = []
        for one in self._long:
            reading = one()
            if reading is not None and not reading.ended and now - reading.began < READ_SECONDS_MAX:
                active.append(one)
                sizes[reading.group] = reading.size_bytes
        self._long = active
        if not sizes:
            await self._revoke_lease()
            return
        if not self._lease:
            self._lease = await self._metastore.lease_grant(LEASE_SECONDS)
            self._renewed_at = now
        elif now - self._renewed_at >= LEASE_SECONDS / 4:
            await self._metastore.lease_keep_alive(self._lease)
            self._renewed_at = now
        await self._write_long_read_keys(sizes)

    async def _write_long_read_keys(self, sizes: dict[bytes, int]) -> None:
        over = self._registered - sizes.keys()
        begun = sizes.keys() - self._registered
        lease = self._lease
        operations: list[Operation] = [
            DeleteRange(keys.long_read_key(g, lease)) for g in sorted(over)
        ]
        operations += [
            Put(keys.long_read_key(group, lease), sizes[group].to_bytes(8, "big"), lease)
            for group in sorted(begun)
        ]
        for start in range(0, len(operations), KEYS_PER_TXN):
            some = operations[start : start + KEYS_PER_TXN]
            # A full metadata store accepts only transactions that include a delete, so add one that
            # matches nothing.
            some.append(DeleteRange(keys.long_read_key(b"", lease)))
            await self._metastore.txn(Txn((), tuple(some)))
        self._registered = set(sizes)

    async def _revoke_lease(self) -> None:
        lease = self._lease
        self.forget_lease()
        if lease:
            try:
                await self._metastore.lease_revoke(lease)
            except LeaseNotFound:
                return
