"""Determines the parts and digests with which a version is uploaded to a remote store."""

import hashlib
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from gateway.blobs.content.manifest import parts_of
from gateway.context import Context
from gateway.metadata.content import has_uploaded_parts
from gateway.metadata.records import Checksum, ObjectRecord
from gateway.operations.objects.copy_digests import hash_stream
from gateway.operations.objects.encryption import data_key_for_copy_source
from gateway.operations.objects.ranges import stream_range
from gateway.s3.checksums import ChecksumAlgorithm, ChecksumType, Digests, full_object_checksum
from ops.keeper.replication.requests import replica_version_id

APPENDED_PART_SIZE_BYTES: Final = 5 << 30
"""The size of the parts in which an appended object is sent: the most that S3 accepts."""


class UploadPart(NamedTuple):
    """One part of a multipart upload to a remote store."""

    number: int
    size_bytes: int
    checksum: bytes


async def describe_upload(
    context: Context, record: ObjectRecord
) -> tuple[ObjectRecord, Sequence[UploadPart]]:
    """Return the record as the remote store will have it, and its parts. A single PUT has none.

    A multipart object keeps its parts, and so its ETag. An appended object's parts are too small
    for that, and its ETag is not a digest. It is read once more, so that the upload can be verified.
    """
    if not record.etag_parts:
        return record, ()
    if has_uploaded_parts(record):
        parts = await parts_of(record, context.objects)
        return record, [UploadPart(each.number, each.size_bytes, each.checksum) for each in parts]
    algorithm = ChecksumAlgorithm(record.checksum.algorithm if record.checksum else "CRC64NVME")
    data_key = await data_key_for_copy_source(context, record.encryption, None)
    ranges: list[UploadPart] = []
    md5s = []
    for number, offset in enumerate(range(0, record.size_bytes, APPENDED_PART_SIZE_BYTES), 1):
        size_bytes = min(APPENDED_PART_SIZE_BYTES, record.size_bytes - offset)
        digests = Digests(algorithm)
        await hash_stream(
            await stream_range(context, record, offset, size_bytes, data_key), digests
        )
        ranges.append(UploadPart(number, size_bytes, digests.checksum or b""))
        md5s.append(digests.md5)
    crc = full_object_checksum(algorithm, [(each.checksum, each.size_bytes) for each in ranges])
    is_single = len(ranges) == 1
    uploaded = msgspec.structs.replace(
        record,
        version_id=replica_version_id(record),
        etag=md5s[0] if is_single else hashlib.md5(b"".join(md5s), usedforsecurity=False).digest(),
        checksum=record.checksum
        or Checksum(algorithm=algorithm.text, type=ChecksumType.FULL_OBJECT, value=crc),
    )
    return uploaded, () if is_single else ranges
