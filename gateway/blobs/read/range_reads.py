"""Streams ranges of blobs as plaintext, a few stripes at a time, within a shared memory limit."""

from array import array
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import NamedTuple, Protocol

from gateway.blobs.content.compressed import decompress_frame_without_blocking
from gateway.blobs.errors import BlobDamaged
from gateway.blobs.read.read_budget import ReadBudget
from gateway.blobs.read.reader import STEP_SIZE_BYTES, BlobReader, ReadContext
from gateway.domain.storage.ciphertext import BLOCK_STORED_SIZE_BYTES, ciphertext_range, plain_size
from gateway.domain.storage.frames import FrameLayout, decode_frame_offsets
from gateway.domain.storage.ranges import ReadStep, next_read_step
from gateway.metadata.records import BlobRef
from gateway.s3.message import DeclinableBuffers
from placement.buffer import Buffer, split_buffers

SMALL_BLOB_SIZE_BYTES_MAX = 64 << 10
"""Reads of blobs up to this size never wait for memory. The limit on requests bounds them."""
SHARD_STEP_SIZE_BYTES = 1 << 20
"""Bytes to fetch per shard at once under low load, capped at twice the usual read size."""
FETCHED_WITH_INDEX_BYTES_MAX = 256 << 10
"""A compressed blob up to this size is fetched whole, which saves a round trip for its index."""


class RangeDecryptor(Protocol):
    """Decrypts ranges of one blob."""

    def decrypt_range(self, stored: Sequence[Buffer], offset: int, length: int) -> Buffer:
        """Return a plaintext range, given the blocks that cover it. Raises `BlobDamaged`."""
        ...


class BlobRange(NamedTuple):
    """A range of a blob. With a `cipher` or `frames`, the offset and length refer to the plaintext."""

    ref: BlobRef
    offset: int
    length: int
    cipher: RangeDecryptor | None = None
    frames: FrameLayout | None = None
    """The layout of the blob's content, if it is compressed."""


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
        read = (
            _RangeRead(wanted, context, budget)
            if wanted.frames is None
            else _CompressedRangeRead(wanted, wanted.frames, context, budget)
        )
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
        self.held_bytes = 0
        """The memory that the last chunk and the read-ahead take."""
        self._cipher = wanted.cipher
        self._reader = BlobReader(wanted.ref, context)
        self._budget = budget
        self._step_start = self._step_end = self.offset
        self._step_size_bytes = STEP_SIZE_BYTES
        self.is_large = (wanted.frames or wanted.ref).size_bytes > SMALL_BLOB_SIZE_BYTES_MAX
        budget.open_reads += self.is_large
        self._uncrowded_step_bytes = self._choose_low_load_step_bytes()
        """This changes only before reading ahead, so that the next step matches what was read."""

    async def fetch_step(self) -> None:
        """Fetch, verify and decrypt the next chunk of the range. Raises `BlobDamaged`."""
        budget = self._budget
        step, end = self._plan_step(self.offset, self.choose_step_bytes())
        # Any step may turn out to need k shards.
        cost_bytes = (
            self._reader.geometry.k * self._reader.shard_bytes(step) if self.is_large else 0
        )
        await budget.fetching.acquire(cost_bytes, priority=self.is_large)
        try:
            budget.release(self)  # the fetch's share now covers what was read ahead
            await self._read_step(step, end)
        finally:
            budget.fetching.release(cost_bytes)
        budget.retain(self, self.held_bytes)

    async def take_step(self) -> Sequence[Buffer]:
        """Fetch and consume the next chunk, for a caller that counts it in the budget itself."""
        await self._read_step(*self._plan_step(self.offset, self.choose_step_bytes()))
        buffers = self.buffers
        self.advance(0)
        return buffers

    def choose_step_bytes(self) -> int:
        """Return the size of the next chunk, which depends on the number of other reads."""
        if not self._budget.is_under_high_load:
            self._step_size_bytes = self._uncrowded_step_bytes
        else:  # smaller steps cost less than reading data twice
            limit_bytes = max(self._budget.fair_share_bytes, STEP_SIZE_BYTES // 2)
            self._step_size_bytes = min(self._step_size_bytes, limit_bytes)
        return self._step_size_bytes

    def seek(self, offset: int, expected_bytes: int) -> None:
        """Continue at another offset. Under high load, the next chunk has about `expected_bytes`."""
        self.discard()
        self.offset, self._step_size_bytes = offset, expected_bytes

    async def _read_step(self, step: ReadStep, end: int) -> None:
        reader, ahead = self._reader, None
        if end < self.end and not self._budget.is_under_high_load:
            self._uncrowded_step_bytes = self._choose_low_load_step_bytes()
            ahead = self._plan_step(end, self._uncrowded_step_bytes)[0]
        buffers = await reader.read(step, ahead)
        if self._cipher is not None:
            buffers = [self._cipher.decrypt_range(buffers, self.offset, end - self.offset)]
        self.buffers, self._step_start, self._step_end = buffers, self.offset, end
        self.held_bytes = len(step.indices) * reader.shard_bytes(step) + reader.read_ahead_bytes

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
        self._budget.open_reads -= self.is_large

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


class _CompressedRangeRead:
    """The state of reading one range of a compressed blob, one frame at a time.

    Besides the current frame, it holds the compressed bytes of the last step. The budget counts both,
    and may discard both.
    """

    def __init__(
        self, wanted: BlobRange, layout: FrameLayout, context: ReadContext, budget: ReadBudget
    ) -> None:
        self.offset = wanted.offset
        self.end = wanted.offset + wanted.length
        self.buffers: Sequence[Buffer] = ()
        self._layout = layout
        self._budget = budget
        size_bytes = wanted.ref.size_bytes
        self._compressed_bytes = size_bytes if wanted.cipher is None else plain_size(size_bytes)
        self._stripe_size_bytes = wanted.ref.stripe_size_bytes
        self._source = _RangeRead(wanted._replace(offset=0, length=0), context, budget)
        self._fetched: list[Buffer] = []
        """The compressed bytes that end at the source's offset."""
        self._first_frame = self.offset // layout.frame_size_bytes
        self._frame_offsets: Sequence[int] = ()
        """The offsets of the frames that the range overlaps, and the end of the last one."""
        self._chunk_end = self.offset

    async def fetch_step(self) -> None:
        """Decompress the frame at the current offset, fetching it if needed. Raises `BlobDamaged`."""
        budget, source, layout = self._budget, self._source, self._layout
        frame, skip = divmod(self.offset, layout.frame_size_bytes)
        frame_bytes = layout.frame_bytes(frame)
        step_bytes = max(source.choose_step_bytes(), self._stripe_size_bytes)
        cost_bytes = min(step_bytes, self._compressed_bytes) + frame_bytes if source.is_large else 0
        # One share covers all fetches of a frame, so no part of it is discarded before it is whole.
        await budget.fetching.acquire(cost_bytes, priority=source.is_large)
        try:
            budget.release(self)
            if not self._frame_offsets:
                self._frame_offsets = await self._read_frame_offsets()
            position = frame - self._first_frame
            start, stop = self._frame_offsets[position : position + 2]
            await self._fetch(start, stop, self._frame_offsets[-1])
            pieces, self._fetched = split_buffers(self._fetched, stop - start)
            compressed = pieces[0] if len(pieces) == 1 else b"".join(pieces)
            plain = await decompress_frame_without_blocking(compressed, frame_bytes)
        finally:
            budget.fetching.release(cost_bytes)
        chunk = memoryview(plain)[skip : skip + self.end - self.offset]
        self.buffers, self._chunk_end = [chunk], self.offset + len(chunk)
        budget.retain(self, frame_bytes + source.held_bytes)

    def advance(self, declined_bytes: int) -> None:
        """Advance past the last chunk, except for the `declined_bytes` that were not consumed."""
        before, self.offset = self.offset, self._chunk_end - declined_bytes
        self.buffers = split_buffers(self.buffers, self.offset - before)[1]

    def discard(self) -> None:
        self.buffers, self._fetched = (), []
        self._source.discard()

    def close(self) -> None:
        self.discard()
        self._budget.release(self)
        self._source.close()

    async def _read_frame_offsets(self) -> Sequence[int]:
        layout, size_bytes = self._layout, self._compressed_bytes
        index_offset, index = size_bytes - layout.index_size_bytes, b""
        if layout.index_size_bytes and index_offset > 0:
            is_whole = self.end - self.offset == layout.size_bytes
            limit_bytes = STEP_SIZE_BYTES if is_whole else FETCHED_WITH_INDEX_BYTES_MAX
            start = 0 if size_bytes <= limit_bytes else index_offset
            await self._fetch(start, size_bytes, size_bytes)
            index = b"".join(split_buffers(self._fetched, index_offset - start)[1])
        try:
            offsets = decode_frame_offsets(layout, index, index_offset)
        except ValueError as error:
            raise BlobDamaged(f"a compressed blob is damaged: {error}") from error
        last_frame = (self.end - 1) // layout.frame_size_bytes
        return array("Q", offsets[self._first_frame : last_frame + 2])

    async def _fetch(self, start: int, stop: int, limit: int) -> None:
        """Make the fetched bytes begin at `start` and reach `stop`. Fetch nothing beyond `limit`."""
        source = self._source
        fetched_start = source.offset - sum(map(len, self._fetched))
        if fetched_start <= start <= source.offset:
            self._fetched = split_buffers(self._fetched, start - fetched_start)[1]
        else:
            self._fetched = []
            source.seek(start, stop - start)
        source.end = limit
        while source.offset < stop:
            # The copy frees the buffers of the previous step.
            self._fetched = [b"".join(self._fetched)] if self._fetched else []
            self._fetched += await source.take_step()
