"""Reads ranges of stored objects as plaintext, for responses and copies."""

from collections.abc import AsyncIterator, Callable
from functools import partial
from itertools import islice

from gateway.blobs.content.compressed import decompress_frame
from gateway.blobs.content.encrypted import BlobCipher
from gateway.blobs.content.manifest import parts_of
from gateway.blobs.read.range_reads import BlobRange
from gateway.blobs.read.reader import BlobStream
from gateway.blobs.write.hashing import INLINE_SIZE_BYTES_MAX
from gateway.context import Context
from gateway.domain.storage.frames import FrameLayout
from gateway.domain.storage.ranges import overlapping_parts
from gateway.metadata.content import SingleBlob, content_of
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BlobCompression, ObjectRecord, PartRef
from gateway.s3.message import ResponseStream, Throttle

PARTS_IN_MEMORY_MAX = 128
"""Maximum number of part entries that a read keeps in memory. A full list can take megabytes."""

PaceStream = Callable[[ResponseStream], ResponseStream]
"""A function that applies a request's rate limits to the data that it copies."""


def build_copy_pacer(throttle: Throttle | None, source: BucketEntry) -> PaceStream:
    """Return the function that paces a copy from the bucket `source`."""
    return (lambda stream: stream) if throttle is None else partial(throttle.pace_copy, source)


def is_decoded_at_once(size_bytes: int, compression: BlobCompression | None) -> bool:
    """Return whether an object's small blob may be decoded as a whole, outside the read budget.

    A small blob can hold a large object if it is compressed.
    """
    return compression is None or size_bytes <= min(
        compression.frame_size_bytes, INLINE_SIZE_BYTES_MAX
    )


async def read_range(
    context: Context, record: ObjectRecord, data_key: bytes | None, offset: int, length: int
) -> bytes | ResponseStream:
    """Read a range of an object, which stays readable even if the object is then deleted.

    `data_key` is required if the object is encrypted.
    """
    if not length:
        return b""
    objects, content = context.objects, content_of(record)
    if (
        data_key is not None
        and isinstance(content, SingleBlob)
        and is_decoded_at_once(content.size_bytes, content.compression)
    ):
        stored = objects.try_read_sync(content.data)
        if stored is not None:
            whole = BlobCipher(data_key, b"").decrypt_blob(stored)
            if content.compression is not None:
                whole = decompress_frame(whole, record.size_bytes)
            return whole[offset : offset + length]
    list_ranges = partial(_map_range_to_blobs, context, record, data_key, offset, length)
    # Even a single step needs protection, because it may be discarded and read again.
    return await context.metadata.long_reads.protect(
        record, partial(objects.read_lazily, list_ranges, length)
    )


async def _map_range_to_blobs(
    context: Context, record: ObjectRecord, data_key: bytes | None, offset: int, length: int
) -> AsyncIterator[BlobRange]:
    """Yield the ranges of blobs that hold a range of an object."""
    assert data_key is not None or not record.encryption
    while length:
        for part, start, count in await _find_next_parts(context, record, offset, length):
            cipher = None if data_key is None else BlobCipher(data_key, part.salt)
            packing = part.compression
            frames = FrameLayout(part.size_bytes, packing.frame_size_bytes) if packing else None
            yield BlobRange(part.data, start, count, cipher, frames)
            offset, length = offset + count, length - count


async def _find_next_parts(
    context: Context, record: ObjectRecord, offset: int, length: int
) -> list[tuple[PartRef, int, int]]:
    """Return (part, offset, length) for the first parts that a non-empty range overlaps."""
    parts = await parts_of(record, context.objects)
    overlaps = overlapping_parts([part.size_bytes for part in parts], offset, length)
    found = [(parts[n], start, count) for n, start, count in islice(overlaps, PARTS_IN_MEMORY_MAX)]
    assert found, "the range goes beyond the object's parts"
    return found


async def stream_range(
    context: Context, record: ObjectRecord, offset: int, length: int, data_key: bytes | None
) -> ResponseStream:
    """Read a range of an object like `read_range`, but always return a stream."""
    body = await read_range(context, record, data_key, offset, length)
    return BlobStream.of(body) if isinstance(body, bytes) else body
