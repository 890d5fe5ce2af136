"""Pools of fixed-size, prefaulted buffers for large request bodies.

The pools bound the memory that large writes use in a process. A request waits if no buffer is free.
"""

import asyncio
import copy
import mmap
from collections import deque

import msgspec

from gateway.domain.storage.ranges import CHECKSUM_SIZE_BYTES, StripeGeometry
from placement.schemes import Scheme
from storage_node.io.shard_file import BLOCK_SIZE_BYTES

SLOW_CLIENT_BUFFER_RATIO = 3
"""Extra buffers that slow clients may hold, per regular buffer (up to 48 MiB per process)."""
BUFFER_IDLE_TIMEOUT_SECONDS = 1.0
"""Buffers that are unused for this long are freed, so an idle process holds none."""
BATCH_STRIPES = 2
"""Stripes that are received, encoded and written together (2 MiB). Fewer need more thread handoffs;
more use more memory and overlap less with receiving.
"""
RECEIVE_OFFSET_BYTES = 2048
"""The offset of a receive buffer in its first page.

Some AMD processors copy ten times slower if the target is 1 to 31 bytes further into its page than
the source. Without this offset, the checksums would put the first three stripes of every body there.
"""


class BufferPool:
    """A pool of up to `count` buffers of `size_bytes`, allocated on demand and freed when idle.

    Up to `late_max` buffers held by slow clients do not count toward the limit. Use the pool from
    one event loop only.
    """

    def __init__(self, size_bytes: int, count: int, late_max: int = 0, offset: int = 0) -> None:
        """Create the pool. Each buffer begins `offset` bytes after a page boundary."""
        assert count >= 1
        self._offset = offset
        self.size_bytes = size_bytes
        self._count = count
        self._late_max = late_max
        self._late = 0
        self._allocated = 0
        self._free: list[memoryview] = []
        """A stack: the most recently used buffer is reused first."""
        self._unused = 0
        """The number of free buffers that have stayed unused since the idle timer started."""
        self._timer: asyncio.TimerHandle | None = None
        self._waiting: deque[asyncio.Future[memoryview]] = deque()

    @property
    def has_waiters(self) -> bool:
        return any(not waiter.done() for waiter in self._waiting)

    async def acquire(self) -> memoryview:
        """Return a buffer, waiting in FIFO order while all are in use."""
        buffer = None if self._waiting else self.try_acquire()
        if buffer is not None:
            return buffer
        waiter: asyncio.Future[memoryview] = asyncio.get_running_loop().create_future()
        self._waiting.append(waiter)
        try:
            return await waiter
        except asyncio.CancelledError:
            if waiter.done() and not waiter.cancelled():
                self.release(waiter.result())
            elif waiter in self._waiting:  # otherwise later callers would queue behind it
                self._waiting.remove(waiter)
            raise

    def try_acquire(self) -> memoryview | None:
        """Return a buffer without waiting, or None if none is available."""
        if self._free:
            return self._take_free_buffer()
        if self._allocated < self._count + self._late:
            self._allocated += 1
            return _allocate_prefaulted(self._offset + self.size_bytes)[self._offset :]
        return None

    def abandon(self) -> None:
        """Stop counting a buffer that will never be released, so that it can be replaced."""
        self._allocated -= 1
        self._allocate_for_waiters()

    def exempt_slow_buffer_from_limit(self) -> bool:
        """Exempt a buffer held by a slow client from the pool's limit until `end_slow_buffer_exemption`.

        Return False if too many buffers are exempt already.
        """
        if self._late == self._late_max:
            return False
        self._late += 1
        self._allocate_for_waiters()
        return True

    def end_slow_buffer_exemption(self) -> None:
        """Count a slow client's buffer toward the limit again, and free any surplus buffer."""
        self._late -= 1
        if self._free and self._allocated > self._count + self._late:
            self._take_free_buffer()
            self._allocated -= 1

    def release(self, buffer: memoryview) -> None:
        """Return a buffer to the pool. Its contents may be overwritten immediately."""
        assert len(buffer) == self.size_bytes
        if self._allocated > self._count + self._late:
            self._allocated -= 1
            return
        while self._waiting:
            waiter = self._waiting.popleft()
            if not waiter.done():
                waiter.set_result(buffer)
                return
        self._free.append(buffer)
        if self._timer is None:
            self._start_idle_timer()

    def _take_free_buffer(self) -> memoryview:
        buffer = self._free.pop()
        self._unused = min(self._unused, len(self._free))
        return buffer

    def _start_idle_timer(self) -> None:
        self._unused = len(self._free)
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(BUFFER_IDLE_TIMEOUT_SECONDS, self._free_idle_buffers)

    def _free_idle_buffers(self) -> None:
        self._timer = None
        del self._free[: self._unused]
        self._allocated -= self._unused
        if self._free:
            self._start_idle_timer()

    def _allocate_for_waiters(self) -> None:
        while self.has_waiters and (buffer := self.try_acquire()) is not None:
            self.release(buffer)


class BatchLayout(msgspec.Struct, frozen=True):
    """The positions of a batch's stripes in the receive buffer and of its encoded shards.

    The encoded shards lie side by side in a second buffer, called a region.
    """

    stripes: int
    """Number of stripes per batch."""
    slot_size_bytes: int
    """Space for one padded stripe."""
    regions: int
    """Number of distinct shards in an encoded batch: k + m, or 1 if all shards are copies."""
    part_size_bytes: int
    """Buffer space for one shard's share of a batch of stripes, a multiple of the block size."""

    @classmethod
    def for_geometry(
        cls, geometry: StripeGeometry, m: int, buffer_size_bytes: int, region_size_bytes: int
    ) -> BatchLayout:
        """Return the layout with as many stripes per batch as fit, and at least one."""
        slot = geometry.k * geometry.fragment_size_bytes
        regions = 1 if geometry.k == 1 else geometry.k + m
        part = region_size_bytes // regions // BLOCK_SIZE_BYTES * BLOCK_SIZE_BYTES
        stripes = min(
            buffer_size_bytes // slot,
            (part - BLOCK_SIZE_BYTES) // geometry.shard_stride_bytes,
            max(geometry.stripes, 1),
        )
        assert stripes >= 1, "the buffers are too small for this scheme"
        return cls(stripes, slot, regions, part)

    def shard_start(self, index: int) -> int:
        """Return the offset of shard `index` in the buffer that holds an encoded batch."""
        return 0 if self.regions == 1 else index * self.part_size_bytes


class WriteBuffers:
    """The pools for large writes: `buffers` receive bodies, and `regions` hold encoded shards.

    There are `count` buffers of two stripes each, and three quarters as many regions, each for the
    shards of two stripes. With a count of 8 and 4+2 that is 16 + 18 MiB. Use it from one event loop
    only.
    """

    def __init__(self, scheme: Scheme, count: int, before: WriteBuffers | None = None) -> None:
        """Size the buffers for `scheme` and its narrower forms, and no smaller than in `before`."""
        buffer, region = _buffer_sizes(scheme)
        if before is not None:
            buffer = max(buffer, before.buffers.size_bytes)
            region = max(region, before.regions.size_bytes)
        late_max = SLOW_CLIENT_BUFFER_RATIO * count
        self.buffers: BufferPool = BufferPool(buffer, count, late_max, RECEIVE_OFFSET_BYTES)
        self.regions: BufferPool = BufferPool(region, max(1, count * 3 // 4))

    def with_own_receive_buffers(self) -> WriteBuffers:
        """Return pools for one body that waits for a rate limit, and must not keep others waiting.

        Admission control bounds the number of such bodies. A body that waits holds no region.
        """
        pools = copy.copy(self)
        pools.buffers = BufferPool(self.buffers.size_bytes, 2, offset=RECEIVE_OFFSET_BYTES)
        return pools

    def is_large_enough_for(self, scheme: Scheme) -> bool:
        """Return whether the pools' buffers are large enough for this scheme."""
        buffer, region = _buffer_sizes(scheme)
        return buffer <= self.buffers.size_bytes and region <= self.regions.size_bytes

    def layout(self, geometry: StripeGeometry, m: int) -> BatchLayout:
        """Return the layout of a blob with this geometry in the pools' buffers."""
        return BatchLayout.for_geometry(
            geometry, m, self.buffers.size_bytes, self.regions.size_bytes
        )


def _buffer_sizes(scheme: Scheme) -> tuple[int, int]:
    """Return the sizes of the receive buffer and the encoding buffer that `scheme` needs.

    They fit a full batch of stripes, or one stripe if too few drives force a narrower scheme.
    """
    full = _region_size_bytes(scheme.k, scheme.m, scheme.stripe_size_bytes, BATCH_STRIPES)
    narrow = _region_size_bytes(min(2, scheme.k), scheme.m, scheme.stripe_size_bytes, 1)
    return BATCH_STRIPES * (scheme.stripe_size_bytes + scheme.k), max(full, narrow)


def _region_size_bytes(k: int, m: int, stripe_size_bytes: int, stripes: int) -> int:
    regions = 1 if k == 1 else k + m
    part = BLOCK_SIZE_BYTES + stripes * (-(-stripe_size_bytes // k) + CHECKSUM_SIZE_BYTES)
    return regions * -(-part // BLOCK_SIZE_BYTES) * BLOCK_SIZE_BYTES


def _allocate_prefaulted(size_bytes: int) -> memoryview:
    """Allocate anonymous memory with its pages populated, to avoid later page faults."""
    flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | getattr(mmap, "MAP_POPULATE", 0)
    return memoryview(mmap.mmap(-1, size_bytes, flags=flags))
