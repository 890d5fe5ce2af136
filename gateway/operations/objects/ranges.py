"""Reads ranges of stored objects as plaintext, for responses and copies."""

from gateway.context import Context
from gateway.domain.storage.ranges import overlapping_parts
from gateway.metadata.records import BlobRef, ObjectRecord
from gateway.objects.manifest import parts_of
from gateway.objects.reader import BlobStream
from gateway.operations.objects.encryption import read_decrypted
from gateway.s3.message import ResponseStream


async def read_range(
    context: Context, record: ObjectRecord, data_key: bytes | None, offset: int, length: int
) -> bytes | ResponseStream:
    """Read a range of an object, which stays readable even if the object is then deleted.

    `data_key` is required if the object is encrypted.
    """
    if not length:
        return b""
    data = record.data
    if data_key is None and data is not None:
        stripe = data.stripe_size_bytes
        if offset // stripe == (offset + length - 1) // stripe:
            # A single stripe is read in full before the stream starts.
            return await context.objects.read([(data, offset, length)])

    async def start_read() -> bytes | ResponseStream:
        if data_key is not None:
            return await read_decrypted(context, record, data_key, offset, length)
        return await context.objects.read(
            await _map_range_to_blobs(context, record, offset, length)
        )

    return await context.metadata.long_reads.protect(record, start_read)


async def _map_range_to_blobs(
    context: Context, record: ObjectRecord, offset: int, length: int
) -> list[tuple[BlobRef, int, int]]:
    """Map a range of an unencrypted object to (blob, offset, length) pieces."""
    assert not record.encryption
    if record.data is not None:
        return [(record.data, offset, length)]
    parts = await parts_of(record, context.objects)
    sizes = [part.data.size_bytes for part in parts]
    return [
        (parts[number].data, start, count)
        for number, start, count in overlapping_parts(sizes, offset, length)
    ]


async def stream_range(
    context: Context, record: ObjectRecord, offset: int, length: int, data_key: bytes | None
) -> ResponseStream:
    """Read a range of an object like `read_range`, but always return a stream."""
    body = await read_range(context, record, data_key, offset, length)
    return BlobStream.of(body) if isinstance(body, bytes) else body
