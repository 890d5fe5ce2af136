"""Computes the ETag and checksum of a copy that shares its source's blobs."""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from gateway.blobs.write.hashing import INLINE_SIZE_BYTES_MAX
from gateway.context import Context
from gateway.metadata.records import Checksum, ObjectRecord
from gateway.operations.objects.encryption import has_md5_etag
from gateway.operations.objects.object_writes import OBJECT_SIZE_BYTES_MAX, build_checksum_record
from gateway.operations.objects.ranges import PaceStream, stream_range
from gateway.s3.checksums import ChecksumAlgorithm, ChecksumType, Digests
from gateway.s3.message import ResponseStream
from placement.buffer import Buffer


class CopyDigests(NamedTuple):
    """The fields of a copy's record that are computed from its bytes."""

    etag: bytes
    etag_parts: int
    checksum: Checksum | None


async def compute_copy_digests(
    context: Context,
    algorithm: ChecksumAlgorithm | None,
    source: ObjectRecord,
    source_key: bytes | None,
    pace: PaceStream,
) -> CopyDigests:
    """Return a copy's ETag and checksum, reading the source only if they cannot be reused.

    S3 writes a copy as a single part: its ETag is the MD5 of the bytes, and its checksum covers all
    of them (API Reference, "Object"; User Guide, "Checking object integrity"). A multipart object
    over 5 GiB, which S3 cannot copy, keeps its ETag.
    """
    checksum, etag_fields = source.checksum, (source.etag, source.etag_parts)
    merges_parts = source.etag_parts > 0 and source.size_bytes <= OBJECT_SIZE_BYTES_MAX
    needs_md5 = merges_parts and has_md5_etag(source.encryption)
    if merges_parts and not needs_md5:
        etag_fields = (context.randomness.token(16), 0)
    if algorithm is None:
        algorithm = (
            ChecksumAlgorithm.CRC64NVME
            if checksum is None
            else ChecksumAlgorithm(checksum.algorithm)
        )
        can_reuse_checksum = (
            checksum is None or not merges_parts or checksum.type == ChecksumType.FULL_OBJECT
        )
    else:
        can_reuse_checksum = (
            checksum is not None
            and checksum.algorithm == algorithm.text
            and (not merges_parts or checksum.type == ChecksumType.FULL_OBJECT)
        )
    if can_reuse_checksum and not needs_md5:
        return CopyDigests(*etag_fields, checksum)
    digests = Digests(algorithm, md5=needs_md5)
    stream = await stream_range(context, source, 0, source.size_bytes, source_key)
    await hash_stream(pace(stream), digests)
    if needs_md5:
        etag_fields = (digests.md5, 0)
    return CopyDigests(*etag_fields, build_checksum_record(digests))


async def hash_stream(stream: ResponseStream, digests: Digests) -> None:
    """Read a stream into `digests`. Raises BlobDamaged."""
    loop = asyncio.get_running_loop()
    async for group in stream.chunks():
        if sum(map(len, group)) <= INLINE_SIZE_BYTES_MAX:
            _update_md5(digests, group)
            _update_non_md5_digests(digests, group)
        else:  # wait for both threads, since requesting the next group may reuse the buffers
            halves = (
                loop.run_in_executor(None, _update_md5, digests, group),
                loop.run_in_executor(None, _update_non_md5_digests, digests, group),
            )
            for half in halves:
                await half


def _update_md5(digests: Digests, group: Sequence[Buffer]) -> None:
    for buffer in group:
        digests.update_md5(memoryview(buffer))


def _update_non_md5_digests(digests: Digests, group: Sequence[Buffer]) -> None:
    for buffer in group:
        digests.update_other_digests(memoryview(buffer))
