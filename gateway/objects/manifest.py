"""The part table of a long multipart object, stored as a blob."""

from collections.abc import Sequence

import msgspec

from gateway.domain.storage_classes import StoredAs
from gateway.metadata.records import BlobRef, ObjectRecord, PartRef, RecordError
from gateway.objects.interface import Objects
from placement.schemes import Scheme

_VERSION = b"\x01"
_decoder = msgspec.msgpack.Decoder(tuple[PartRef, ...])


def encode_parts(parts: Sequence[PartRef]) -> bytes:
    """The manifest blob's bytes."""
    return _VERSION + msgspec.msgpack.encode(list(parts))


def decode_parts(data: bytes) -> tuple[PartRef, ...]:
    """Read a manifest. Raises RecordError for foreign bytes."""
    if data[:1] != _VERSION:
        raise RecordError("unknown version of a manifest")
    try:
        return _decoder.decode(memoryview(data)[1:])
    except msgspec.DecodeError as error:
        raise RecordError(f"damaged manifest: {error}") from error


async def parts_of(record: ObjectRecord, objects: Objects) -> tuple[PartRef, ...]:
    """The parts whose blobs hold the object's bytes, in order; none for one that is a single blob."""
    if record.manifest is not None:
        return decode_parts(await objects.read_bytes(record.manifest))
    return record.parts


async def body_blobs(record: ObjectRecord, objects: Objects) -> list[BlobRef]:
    """The blobs that hold the object's bytes, in order."""
    if record.data is not None:
        return [record.data]
    return [part.data for part in await parts_of(record, objects)]


async def ways_stored(record: ObjectRecord, objects: Objects) -> list[StoredAs]:
    """How each of these lies on the drives."""
    return [
        StoredAs(Scheme(ref.k, ref.m, ref.stripe_size_bytes), ref.size_bytes)
        for ref in await body_blobs(record, objects)
    ]


async def shown_parts(record: ObjectRecord, objects: Objects) -> tuple[PartRef, ...]:
    """The parts that clients are told of. The copy of a multipart object has none: it shares its
    source's blobs, but S3 knows it as one object."""
    return await parts_of(record, objects) if record.etag_parts else ()
