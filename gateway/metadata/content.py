"""Where an object's data is: one type, derived from the layout fields of its record.

Only this module and the small GET touch those fields, which `make lint` enforces. The cases share no
base class on purpose: if a new one lacks `parts` or `manifest`, the type checker names every use.
"""

from typing import ClassVar, Final

import msgspec
from msgspec.structs import replace

from gateway.domain.storage.ciphertext import plain_size
from gateway.metadata.records import (
    BlobCompression,
    BlobRef,
    ObjectRecord,
    ObjectRecordDamaged,
    PartRef,
)
from placement.cluster_map import EXTENDED_OBJECTS_FORMAT
from placement.drive_classes import drive_class_of

LAYOUT_FIELDS: Final = frozenset(
    {"data", "parts", "manifest", "compression", "saved_bytes", "is_appended", "linked_parts"}
)


class NoData(msgspec.Struct, frozen=True, gc=False):
    """The content of a delete marker, a damaged record's placeholder or an upload's result."""

    parts: ClassVar[tuple[PartRef, ...]] = ()
    manifest: ClassVar[None] = None
    size_bytes: int = 0
    saved_bytes: int = 0


class SingleBlob(msgspec.Struct, frozen=True, gc=False):
    """Data in one blob."""

    manifest: ClassVar[None] = None
    data: BlobRef
    size_bytes: int = 0
    saved_bytes: int = 0
    compression: BlobCompression | None = None

    @property
    def parts(self) -> tuple[PartRef, ...]:
        size, compression = self.size_bytes, self.compression
        return (PartRef(number=1, data=self.data, plain_size_bytes=size, compression=compression),)


class Multipart(msgspec.Struct, frozen=True, gc=False):
    """Data in the parts of one blob group. A long list of parts is in the blob `manifest`."""

    parts: tuple[PartRef, ...]
    manifest: BlobRef | None = None
    size_bytes: int = 0
    saved_bytes: int = 0


class Appended(msgspec.Struct, frozen=True, gc=False):
    """Data in the parts of `manifest`, followed by `parts`, of which the last `linked_parts` each
    have a blob group of their own (`gateway.metadata.objects.appends`).
    """

    parts: tuple[PartRef, ...]
    manifest: BlobRef | None = None
    size_bytes: int = 0
    saved_bytes: int = 0
    linked_parts: int = 0


Content = NoData | SingleBlob | Multipart | Appended


def content_of(record: ObjectRecord) -> Content:
    size, saved = record.size_bytes, record.saved_bytes
    if record.data is not None:
        return SingleBlob(record.data, size, saved, record.compression)
    if record.is_appended:
        return Appended(record.parts, record.manifest, size, saved, record.linked_parts)
    if record.parts or record.manifest is not None:
        return Multipart(record.parts, record.manifest, size, saved)
    return NoData(size, saved)


def with_content(record: ObjectRecord, content: Content) -> ObjectRecord:
    """Return the record with other data. The caller sets the blob group."""
    single = content if isinstance(content, SingleBlob) else None
    return replace(
        record,
        size_bytes=content.size_bytes,
        saved_bytes=content.saved_bytes,
        data=single and single.data,
        compression=single and single.compression,
        parts=() if single else content.parts,
        manifest=content.manifest,
        is_appended=isinstance(content, Appended),
        linked_parts=count_linked_parts(content),
    )


def with_first_blob(
    record: ObjectRecord, data: BlobRef, saved_bytes: int, compression: BlobCompression | None
) -> ObjectRecord:
    """Give a new record its single blob. This is the cheaper form of `with_content` for a PUT."""
    return replace(record, data=data, saved_bytes=saved_bytes, compression=compression)


def with_moved_content(
    record: ObjectRecord, copy: Content, all_parts: tuple[PartRef, ...]
) -> ObjectRecord:
    """Return the record with a copy of its data, which has `all_parts`. It keeps its kind if it can."""
    size, old, first = record.size_bytes, content_of(record), all_parts[0]
    require_complete(old, all_parts)
    stored = [(part.size_bytes, part.data.size_bytes) for part in all_parts if part.compression]
    saved = sum(plain - (plain_size(blob) if record.encryption else blob) for plain, blob in stored)
    match old:
        case SingleBlob() if not first.salt:
            return with_content(record, SingleBlob(first.data, size, saved, first.compression))
        case Appended():
            linked = count_linked_parts(copy)
            return with_content(record, Appended(copy.parts, copy.manifest, size, saved, linked))
        case SingleBlob() | Multipart() | NoData():
            return with_content(record, Multipart(copy.parts, copy.manifest, size, saved))


def count_linked_parts(content: Content) -> int:
    return content.linked_parts if isinstance(content, Appended) else 0


def inline_blobs(content: Content) -> tuple[BlobRef, ...]:
    """Return the blobs that hold data, except those that the manifest lists."""
    match content:
        case SingleBlob():
            return (content.data,)
        case NoData() | Multipart() | Appended():
            return tuple(part.data for part in content.parts)


def direct_blobs(content: Content) -> tuple[BlobRef, ...]:
    """Return the blobs that the record itself names, including the manifest."""
    blobs = inline_blobs(content)
    return blobs if content.manifest is None else (*blobs, content.manifest)


def owned_content(content: Content) -> Content:
    """Return the blobs of the record's own group, which are deleted with it. The size is 0."""
    match content:
        case NoData():
            return NoData()
        case SingleBlob():
            return SingleBlob(content.data)
        case Appended() if content.linked_parts:
            return SingleBlob(content.parts[-1].data)
        case Multipart() | Appended():
            return Multipart(content.parts, content.manifest)


def require_complete(content: Content, all_parts: tuple[PartRef, ...]) -> None:
    """Raise ObjectRecordDamaged unless the parts, with the manifest's, add up to the size."""
    if content.size_bytes and sum(part.size_bytes for part in all_parts) != content.size_bytes:
        raise ObjectRecordDamaged("the parts of an object do not add up to its size")


def has_uploaded_parts(record: ObjectRecord) -> bool:
    """Return whether clients can see parts. To S3, a copy or an appended object is a single part."""
    return record.etag_parts > 0 and not record.is_appended


def required_format(record: ObjectRecord) -> int:
    """Return the lowest stored format that may hold the record."""
    has_class = any(drive_class_of(ref.blob) for ref in direct_blobs(content_of(record)))
    return EXTENDED_OBJECTS_FORMAT if has_class or record.format_version() > 1 else 1
