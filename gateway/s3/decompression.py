"""Reads a body that may be compressed with gzip or S2, in bounded memory and short steps.

These are the formats that MinIO's clients use for archives. S2 extends Snappy's framing format.
Source: the documentation of the Go package github.com/klauspost/compress/s2.
"""

import asyncio
import zlib
from collections.abc import AsyncIterator
from typing import Final

from awscrt.checksums import crc32c

from gateway.s3.errors import ErrorCode, S3Error, invalid_request
from gateway.s3.message import DecodedBody

STEP_BYTES: Final = 256 << 10
_GZIP_MAGIC: Final = b"\x1f\x8b\x08"
_S2_MAGICS: Final = (b"\xff\x06\x00\x00S2sTwO", b"\xff\x06\x00\x00sNaPpY")
_UNSUPPORTED_FORMAT_MAGICS: Final = {
    "bzip2": tuple(b"BZh%d1AY&SY" % level for level in range(1, 10)),
    "LZ4": (b"\x04\x22\x4d\x18",),
    "xz": (b"\xfd7zXZ\x00",),
    "ZIP": (b"PK\x03\x04",),
    "Zstandard": (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18"),
}
_S2_BLOCK_BYTES_MAX: Final = 4 << 20
_S2_COMPRESSED_FRAME: Final = 0
_S2_DATA_FRAMES: Final = (_S2_COMPRESSED_FRAME, 1)
_S2_FRAMES: Final = (*_S2_DATA_FRAMES, 0x99, 0xFE, 0xFF)
"""The frame types. Those without data are the index, padding and the stream's signature."""
_S2_REPEAT_BASES: Final = (4, 1 << 8, 1 << 16)
"""The base lengths of S2's repeat instruction, for a length field of one, two or three bytes."""
_S2_BYTES_PER_TURN: Final = 8192


class ChunkReader:
    """Reads exact amounts from a stream of chunks, and lets other requests run between chunks."""

    def __init__(self, chunks: AsyncIterator[bytes]) -> None:
        self._chunks = chunks
        self._held = memoryview(b"")

    async def peek(self) -> memoryview:
        """Return the next bytes without consuming them. They are empty only at the end."""
        while not self._held and (chunk := await anext(self._chunks, None)) is not None:
            self._held = memoryview(chunk)
            await asyncio.sleep(0)
        return self._held

    async def read_some(self, size_bytes_max: int) -> memoryview:
        """Return the next bytes, which are empty only at the end."""
        piece = (await self.peek())[:size_bytes_max]
        self._held = self._held[len(piece) :]
        return piece

    async def read(self, size_bytes: int) -> bytes:
        """Return this many bytes, or fewer at the end."""
        pieces = []
        while size_bytes and (piece := await self.read_some(size_bytes)):
            pieces.append(piece)
            size_bytes -= len(piece)
        return b"".join(pieces)


async def open_decompressed(body: DecodedBody, size_bytes_max: int) -> ChunkReader:
    """Return a reader of the body's decompressed bytes. Raises NotImplemented for other formats.

    Reading raises EntityTooLarge beyond `size_bytes_max`, and InvalidRequest for damaged data. Only
    reading to the end verifies all checksums.
    """
    source = ChunkReader(_read_chunks(body))
    start = bytes((await source.peek())[:16])
    for name, signatures in _UNSUPPORTED_FORMAT_MAGICS.items():
        if start.startswith(signatures):
            raise S3Error(
                ErrorCode.NOT_IMPLEMENTED,
                f"{name} archives are not supported. Send a tar archive, either uncompressed or"
                " compressed with gzip or S2.",
            )
    if start.startswith((_GZIP_MAGIC, *_S2_MAGICS)):
        chunks = (
            _decompress_gzip(source) if start.startswith(_GZIP_MAGIC) else _decompress_s2(source)
        )
        return ChunkReader(_limit_size(chunks, size_bytes_max))
    return source


async def _read_chunks(body: DecodedBody) -> AsyncIterator[bytes]:
    buffer = memoryview(bytearray(min(STEP_BYTES, body.size_bytes)))
    while count := await body.read_into(buffer):
        yield bytes(buffer[:count])


async def _limit_size(chunks: AsyncIterator[bytes], size_bytes_max: int) -> AsyncIterator[bytes]:
    size_bytes = 0
    async for chunk in chunks:
        size_bytes += len(chunk)
        if size_bytes > size_bytes_max:
            raise S3Error(
                ErrorCode.ENTITY_TOO_LARGE,
                f"The archive expands to more than {size_bytes_max} bytes. Split it, or send it"
                " uncompressed.",
            )
        yield chunk


def _corrupt_data_error(name: str) -> S3Error:
    return invalid_request(f"The archive's {name} data is damaged or incomplete.")


async def _decompress_gzip(source: ChunkReader) -> AsyncIterator[bytes]:
    """Yield the contents of all members of a gzip file."""
    while await source.peek():
        member = zlib.decompressobj(zlib.MAX_WBITS | 16)
        while not member.eof:
            data = (await source.peek())[: STEP_BYTES // 4]
            try:
                chunk = member.decompress(data, STEP_BYTES)
            except zlib.error:
                raise _corrupt_data_error("gzip") from None
            if not data and not chunk:
                raise _corrupt_data_error("gzip")
            unread = member.unused_data if member.eof else member.unconsumed_tail
            await source.read_some(len(data) - len(unread))
            yield chunk


async def _decompress_s2(source: ChunkReader) -> AsyncIterator[bytes]:
    """Yield the verified blocks of an S2 or Snappy stream."""
    while head := await source.read(4):
        kind, size_bytes = head[0], int.from_bytes(head[1:], "little")
        frame = await source.read(min(size_bytes, _S2_BLOCK_BYTES_MAX + 64))
        if len(head) < 4 or len(frame) < size_bytes or kind not in _S2_FRAMES:
            raise _corrupt_data_error("S2")
        block = b""
        if kind in _S2_DATA_FRAMES:
            try:
                block = (
                    await _decode_s2_block(frame[4:]) if kind == _S2_COMPRESSED_FRAME else frame[4:]
                )
            except IndexError:
                raise _corrupt_data_error("S2") from None
            crc = crc32c(block)
            masked = ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF
            if frame[:4] != masked.to_bytes(4, "little"):
                raise _corrupt_data_error("S2")
        yield block


async def _decode_s2_block(data: bytes) -> bytes:
    """Decode a block of literals and copies. Raises IndexError if it refers beyond its data."""
    size_bytes = at = 0
    while at == 0 or (data[at - 1] & 0x80 and at < 5):
        size_bytes |= (data[at] & 0x7F) << 7 * at
        at += 1
    if size_bytes > _S2_BLOCK_BYTES_MAX:
        raise _corrupt_data_error("S2")
    block, offset, turn_end = bytearray(), 0, _S2_BYTES_PER_TURN
    while at < len(data):
        if at > turn_end:
            turn_end = at + _S2_BYTES_PER_TURN
            await asyncio.sleep(0)
        kind, length = data[at] & 3, data[at] >> 2
        at += 1
        if kind == 0:  # a literal
            if length >= 60:
                at, length = at + length - 59, int.from_bytes(data[at : at + length - 59], "little")
            block += data[at : at + length + 1]
            at += length + 1
            continue
        if kind == 1:  # a short copy, or a repeat of the last offset
            new_offset, length = length >> 3 << 8 | data[at], length & 7
            at += 1
            if not new_offset and (width := length - 4) > 0:
                length = int.from_bytes(data[at : at + width], "little")
                length += _S2_REPEAT_BASES[width - 1]
                at += width
            offset, length = new_offset or offset, length + 4
        else:
            width = 2 * (kind - 1)
            offset, length = int.from_bytes(data[at : at + width], "little"), length + 1
            at += width
        start = len(block) - offset
        if not offset or start < 0 or len(block) + length > size_bytes:
            raise _corrupt_data_error("S2")
        if length <= offset:
            block += block[start : start + length]
        else:
            block += (block[start:] * (length // offset + 1))[:length]
    if at != len(data) or len(block) != size_bytes:
        raise _corrupt_data_error("S2")
    return bytes(block)
