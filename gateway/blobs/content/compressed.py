"""Compresses bodies into zstd frames as they are written, and decompresses frames.

The blob store sees only the compressed bytes, so repair, re-encoding and copies move them
unchanged. `gateway.domain.storage.frames` describes the layout. The library releases the GIL, and
is imported on first use.
"""

import asyncio
import threading
from functools import cached_property
from typing import TYPE_CHECKING

from gateway.blobs.errors import BlobDamaged
from gateway.blobs.write.hashing import INLINE_SIZE_BYTES_MAX, Hashing
from gateway.domain.storage.frames import FrameLayout, encode_index
from gateway.s3.message import DecodedBody
from placement.buffer import Buffer
from placement.runtime.uninitialized_memory import allocate_buffer

if TYPE_CHECKING:
    from zstandard import ZstdCompressor, ZstdDecompressor

FRAME_SIZE_BYTES = 1 << 20
"""Plain bytes per frame of a new blob. Larger frames compress better, but slow down range reads."""
LEVEL = 3
SAMPLE_SIZE_BYTES_MIN = 1 << 10
SAMPLE_SIZE_BYTES_MAX = 16 << 10
_SAMPLE_SLICE_BYTES = 1 << 10
_BYTES_PER_SAMPLED_BYTE = 16


class _ThreadContexts(threading.local):
    """The zstd contexts of one thread. They are costly to create, and cannot be shared."""

    @cached_property
    def compressor(self) -> ZstdCompressor:
        import zstandard

        return zstandard.ZstdCompressor(level=LEVEL, write_checksum=True)

    @cached_property
    def decompressor(self) -> ZstdDecompressor:
        import zstandard

        return zstandard.ZstdDecompressor()


_contexts = _ThreadContexts()


def compress_frame(plain: Buffer) -> bytes:
    """Return one zstd frame, which records the size and a checksum of its content."""
    return _contexts.compressor.compress(plain)


def decompress_frame(frame: Buffer, size_bytes: int) -> bytes:
    """Return the content of a frame, which must have `size_bytes`. Raises BlobDamaged."""
    import zstandard

    try:
        # The library allocates the size in the frame's header, and rejects any other content.
        if zstandard.frame_content_size(frame) != size_bytes:
            raise BlobDamaged("a frame of a compressed blob does not have the recorded size")
        return _contexts.decompressor.decompress(frame, allow_extra_data=False)
    except zstandard.ZstdError as error:
        raise BlobDamaged(f"a frame of a compressed blob is damaged: {error}") from error


async def decompress_frame_without_blocking(frame: Buffer, size_bytes: int) -> bytes:
    """Decompress a frame like `decompress_frame`, in a thread if it is large."""
    if size_bytes <= INLINE_SIZE_BYTES_MAX:
        return decompress_frame(frame, size_bytes)
    loop = asyncio.get_running_loop()
    return await loop.run_in_executor(None, decompress_frame, frame, size_bytes)


def looks_compressible(data: Buffer) -> bool:
    """Return whether evenly spread slices of the data shrink by at least an eighth."""
    wanted_bytes = max(len(data) // _BYTES_PER_SAMPLED_BYTE, SAMPLE_SIZE_BYTES_MIN)
    slices = min(wanted_bytes, SAMPLE_SIZE_BYTES_MAX) // _SAMPLE_SLICE_BYTES
    stride = len(data) // slices
    # Each slice is in the middle of its section, because a file's header is not typical of it.
    first = max(stride - _SAMPLE_SLICE_BYTES, 0) // 2
    starts = range(first, slices * stride, stride)
    sample = b"".join([data[start : start + _SAMPLE_SLICE_BYTES] for start in starts])
    return 8 * len(compress_frame(sample)) <= 7 * len(sample)


def _compress_blob(data: bytes, frame_size_bytes: int) -> bytes:
    view, starts = memoryview(data), range(0, len(data), frame_size_bytes)
    frames = [compress_frame(view[start : start + frame_size_bytes]) for start in starts]
    index = encode_index(FrameLayout(len(data), frame_size_bytes), list(map(len, frames)))
    return b"".join((*frames, index))


async def compress_blob(data: bytes, frame_size_bytes: int) -> bytes:
    """Compress a body that is in memory, in a thread unless it is small."""
    if len(data) <= INLINE_SIZE_BYTES_MAX // 4:  # zstd is slower than the digests
        return _compress_blob(data, frame_size_bytes)
    loop = asyncio.get_running_loop()
    return await loop.run_in_executor(None, _compress_blob, data, frame_size_bytes)


class CompressingBody:
    """A `DecodedBody` that hashes and compresses another body, one frame at a time.

    `size_bytes` is an upper bound, and so is that of `layout`. `digests` are complete once the end
    has been read.
    """

    def __init__(self, body: DecodedBody, layout: FrameLayout, digests: Hashing) -> None:
        self.size_bytes = layout.compressed_size_bytes_max
        self.is_paced = body.is_paced
        self.plain_bytes = 0
        """The number of bytes that have been read from the other body."""
        self.compressed_bytes = 0
        self._body = body
        self._frame_size_bytes = layout.frame_size_bytes
        self._digests = digests
        self._compressed_sizes: list[int] = []
        self._pending = memoryview(b"")
        self._has_ended = False

    @property
    def trailers(self) -> dict[str, str]:
        return self._body.trailers

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer with compressed bytes. Return the byte count, short only at the end."""
        filled = 0
        while filled < len(buffer) and (self._pending or not self._has_ended):
            if not self._pending:
                self._pending = memoryview(await self._compress_next_frame())
                self.compressed_bytes += len(self._pending)
            count = min(len(self._pending), len(buffer) - filled)
            buffer[filled : filled + count] = self._pending[:count]
            self._pending = self._pending[count:] or memoryview(b"")  # frees a finished frame
            filled += count
        return filled

    async def read_all(self, limit_bytes: int) -> bytes:
        """Return all compressed bytes, which the caller must know to be within the limit."""
        data = bytearray(min(self.size_bytes, limit_bytes) + 1)
        filled = await self.read_into(memoryview(data))
        return bytes(memoryview(data)[:filled])

    async def _compress_next_frame(self) -> bytes:
        """Return the next frame. At the end of the body, the index follows it."""
        plain = memoryview(allocate_buffer(self._frame_size_bytes))
        plain = plain[: await self._body.read_into(plain)]
        self.plain_bytes += len(plain)
        frame = b""
        if plain:
            loop = asyncio.get_running_loop()
            _, frame = await asyncio.gather(
                loop.run_in_executor(None, self._update_digests, plain),
                loop.run_in_executor(None, compress_frame, plain),
            )
            self._compressed_sizes.append(len(frame))
        if len(plain) == self._frame_size_bytes:
            return frame
        self._has_ended = True
        layout = FrameLayout(self.plain_bytes, self._frame_size_bytes)
        return frame + encode_index(layout, self._compressed_sizes)

    def _update_digests(self, plain: memoryview) -> None:
        self._digests.update_md5(plain)
        self._digests.update_other_digests(plain)
