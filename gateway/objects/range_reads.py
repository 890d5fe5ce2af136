"""Streams ranges of blobs as plaintext, a few stripes at a time, within a shared memory limit."""

from collections.abc import AsyncIterator, Iterable, Sequence
from typing import NamedTuple, Protocol

from gateway.domain.storage.ciphertext import (
    BLOCK_STORED_SIZE_BYTES,
    ciphertext_range,
    plain_size,
)
from gateway.domain.storage.ranges import ReadStep, next_read_step
from gateway.metadata.records import BlobRef
from gateway.objects.read_budget import ReadBudget
from gateway.objects.reader import STEP_SIZE_BYTES, BlobReader, ReadContext
from gateway.s3.message import DeclinableBuffers
from placement.buffer import Buffer, split_buffers

SMALL_BLOB_SIZE_BYTES_MAX = 64 << 10
"""Reads of blobs up to this size never wait for memory. The limit on requests bounds them."""
SHARD_STEP_SIZE_BYTES = 1 << 20
"""Bytes to fetch per shard at once under low load, capped at twice the usual read size."""


class RangeDecryptor(Protocol):
    """Decrypts ranges of one blob."""

    def decrypt_range(self, stored: Sequence[Buffer], offset: int, length: int) -> Buffer:
        """Return a plaintext range, given the blocks that cover it. Raises `BlobDamaged`."""
        ...


class BlobRange(NamedTuple):
    """A range of a blob. With a `cipher`, the offset and length refer to the plaintext."""

    ref: BlobRef
    offset: int
    length: int
    cipher: RangeDecryptor | None = None


async def raw_blob_ranges(pieces: Iterable[tuple[BlobRef, int, int]]) -> AsyncIterator[BlobRange]:
    """Yield (blob, offset, length) pieces as ranges that are read without decryption."""
    for piece in pieces:
        yield BlobRange(*piece)


async def read_ranges(
    ranges: AsyncIterator[BlobRange], context: ReadContext, budget: ReadBudget
) -> AsyncIterator[Sequence[Buffer]]:
    """Yield the ranges' data in order, as buffer lists. The consumer may take part of a list."""
    async for wanted in ranges:
        if not wanted.length:
            continue
        read = _RangeRead(wanted, context, budget)
        try:
            while read.offset < read.end:
                if not read.buffers:
                    await read.fetch_step()
                group = DeclinableBuffers(read.buffers)
                yield group
                read.advance(group.declined_bytes)
        finally:
            read.close()


class _RangeRead:
    """The state of reading one blob range: the current offset and the data fetched beyond it."""

    def __init__(self, wanted: BlobRange, context: ReadContext, budget: ReadBudget) -> None:
        self.offset = wanted.offset
        self.end = wanted.offset + wanted.length
        self.buffers: Sequence[Buffer] = ()
        self._cipher = wanted.cipher
        self._reader = BlobReader(wanted.ref, context)
        self._budget = budget
        self._step_start = self._step_end = self.offset
        self._step_size_bytes = STEP_SIZE_BYTES
        self._is_large = wanted.ref.size_bytes > SMALL_BLOB_SIZE_BYTES_MAX
        budget.open_reads += self._is_large
        self._uncrowded_step_bytes = self._choose_low_load_step_bytes()
        """This changes only before reading ahead, so that the next step matches what was read."""

    async def fetch_step(self) -> None:
        """Fetch, verify and decrypt the next chunk of the range. Raises `BlobDamaged`."""
        budget, reader = self._budget, self._reader
        if not budget.is_under_high_load:
            self._step_size_bytes = self._uncrowded_step_bytes
        else:  # smaller steps cost less than reading data twice
            limit_bytes = max(budget.fair_share_bytes, STEP_SIZE_BYTES // 2)
            self._step_size_bytes = min(self._step_size_bytes, limit_bytes)
        step, end = self._plan_step(self.offset, self._step_size_bytes)
        shard_bytes = reader.shard_bytes(step)
        # Any step may turn out to need k shards.
        cost_bytes = reader.geometry.k * shard_bytes if self._is_large else 0
        await budget.fetching.acquire(cost_bytes, priority=self._is_large)
        try:
            budget.release(self)  # the fetch's share now covers what was read ahead
            ahead = None
            if end < self.end and not budget.is_under_high_load:
                self._uncrowded_step_bytes = self._choose_low_load_step_bytes()
                ahead = self._plan_step(end, self._uncrowded_step_bytes)[0]
            buffers = await reader.read(step, ahead)
        finally:
            budget.fetching.release(cost_bytes)
        if self._cipher is not None:
            buffers = [self._cipher.decrypt_range(buffers, self.offset, end - self.offset)]
        self.buffers, self._step_start, self._step_end = buffers, self.offset, end
        budget.retain(self, len(step.indices) * shard_bytes + reader.read_ahead_bytes)

    def advance(self, declined_bytes: int) -> None:
        """Advance past the last chunk, except for the `declined_bytes` that were not consumed.

        The chunk size adapts to what the consumer takes, so that little data is read in vain.
        """
        before, self.offset = self.offset, self._step_end - declined_bytes
        if not declined_bytes:
            self.buffers = ()
            if before == self._step_start:
                doubled = 2 * max(self._step_size_bytes, self.offset - before)
                self._step_size_bytes = min(doubled, STEP_SIZE_BYTES)
        elif self.buffers:
            self.buffers = split_buffers(self.buffers, self.offset - before)[1]
        else:
            self._step_size_bytes = (self.offset - self._step_start) // 2

    def discard(self) -> None:
        self.buffers = ()
        self._reader.close()

    def close(self) -> None:
        self.discard()
        self._budget.release(self)
        self._budget.open_reads -= self._is_large

    def _choose_low_load_step_bytes(self) -> int:
        """Return the largest read size within the memory budget, to save CPU time and seeks."""
        if not self._budget.can_double_read_size:
            return STEP_SIZE_BYTES
        wanted_bytes = self._reader.geometry.k * SHARD_STEP_SIZE_BYTES
        return min(max(wanted_bytes, STEP_SIZE_BYTES), 2 * STEP_SIZE_BYTES)

    def _plan_step(self, offset: int, size_bytes: int) -> tuple[ReadStep, int]:
        """Plan the shard reads for a chunk at a plaintext offset. Also return the chunk's end."""
        geometry = self._reader.geometry
        if self._cipher is None:
            step = next_read_step(geometry, offset, self.end - offset, size_bytes)
            return step, offset + step.take
        start, length = ciphertext_range(offset, self.end - offset, geometry.size_bytes)
        step = next_read_step(geometry, start, length, size_bytes, BLOCK_STORED_SIZE_BYTES)
        return step, min(plain_size(start + step.take), self.end)
