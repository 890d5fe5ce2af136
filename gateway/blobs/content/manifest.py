"""Lists an object's parts and blobs, including those in its manifest: a part table in a blob."""

from collections.abc import Sequence

import msgspec

from gateway.blobs.store import ObjectStore
from gateway.domain.storage_classes import BlobLayout
from gateway.metadata.content import content_of, has_uploaded_parts, require_complete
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


async def read_manifest(manifest: BlobRef | None, objects: ObjectStore) -> tuple[PartRef, ...]:
    return () if manifest is None else decode_parts(await objects.read_bytes(manifest))


async def parts_of(record: ObjectRecord, objects: ObjectStore) -> tuple[PartRef, ...]:
    """Return an object's parts in order. A single blob is one part. Raises ObjectRecordDamaged."""
    content = content_of(record)
    parts = await read_manifest(content.manifest, objects) + content.parts
    require_complete(content, parts)
    return parts


async def body_blobs(record: ObjectRecord, objects: ObjectStore) -> list[BlobRef]:
    """Return the blobs that hold the object's data, in order."""
    return [part.data for part in await parts_of(record, objects)]


async def blob_layouts(record: ObjectRecord, objects: ObjectStore) -> list[BlobLayout]:
    """Return the scheme and size of each blob that holds the object's data."""
    return [layout_of(ref) for ref in await body_blobs(record, objects)]


def layout_of(ref: BlobRef) -> BlobLayout:
    scheme = Scheme(ref.k, ref.m, ref.stripe_size_bytes, drive_class_of(ref.blob))
    return BlobLayout(scheme, ref.size_bytes)


async def client_visible_parts(record: ObjectRecord, objects: ObjectStore) -> tuple[PartRef, ...]:
    return await parts_of(record, objects) if has_uploaded_parts(record) else ()
