"""The part table of a long multipart object, stored as a blob."""

from collections.abc import Sequence

import msgspec

from gateway.blobs.store import ObjectStore
from gateway.domain.storage_classes import BlobLayout
from gateway.metadata.records import BlobRef, ObjectRecord, PartRef, RecordError
from placement.drive_classes import drive_class_of
from placement.schemes import Scheme

_VERSION = b"\x01"
_decoder = msgspec.msgpack.Decoder(tuple[PartRef, ...])


def encode_parts(parts: Sequence[PartRef]) -> bytes:
    return _VERSION + msgspec.msgpack.encode(list(parts))


def decode_parts(data: bytes) -> tuple[PartRef, ...]:
    """Decode the part table in a manifest blob. Raises RecordError if it is invalid."""
    if data[:1] != _VERSION:
        raise RecordError("a manifest has an unknown format version")
    try:
        return _decoder.decode(memoryview(data)[1:])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise RecordError(f"damaged manifest: {error}") from error


async def parts_of(record: ObjectRecord, objects: ObjectStore) -> tuple[PartRef, ...]:
    """Return an object's parts in order, reading its manifest if needed. A single blob has none."""
    if record.manifest is not None:
        return decode_parts(await objects.read_bytes(record.manifest)) + record.parts
    return record.parts


async def body_blobs(record: ObjectRecord, objects: ObjectStore) -> list[BlobRef]:
    """Return the blobs that hold the object's data, in order."""
    if record.data is not None:
        return [record.data]
    return [part.data for part in await parts_of(record, objects)]


async def blob_layouts(record: ObjectRecord, objects: ObjectStore) -> list[BlobLayout]:
    """Return the scheme and size of each blob that holds the object's data."""
    return [layout_of(ref) for ref in await body_blobs(record, objects)]


def layout_of(ref: BlobRef) -> BlobLayout:
    scheme = Scheme(ref.k, ref.m, ref.stripe_size_bytes, drive_class_of(ref.blob))
    return BlobLayout(scheme, ref.size_bytes)


async def client_visible_parts(record: ObjectRecord, objects: ObjectStore) -> tuple[PartRef, ...]:
    """Return the parts of an object that clients can see.

    A copy of a multipart object has none: it shares its source's blobs, but to S3 it is a single
    part. So is an appended object, whose parts are merged.
    """
    return await parts_of(record, objects) if record.etag_parts and not record.is_appended else ()
