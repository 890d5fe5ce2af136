"""Computes the ETag and checksum of a copy that shares its source's blobs."""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from gateway.context import Context
from gateway.metadata.records import Checksum, ObjectRecord
from gateway.objects.hashing import INLINE_SIZE_BYTES_MAX
from gateway.operations.objects.encryption import keeps_md5
from gateway.operations.objects.put_object import OBJECT_SIZE_BYTES_MAX, full_object
from gateway.operations.objects.ranges import stream_range
from gateway.s3.checksums import ChecksumAlgorithm, ChecksumType, Digests
from gateway.s3.message import Buffer


class CopyDigests(NamedTuple):
    """The fields of a copy's record that are computed from its bytes."""

    etag: bytes
    etag_parts: int
    checksum: Checksum | None


async def copy_digests(
    context: Context,
    algorithm: ChecksumAlgorithm | None,
    source: ObjectRecord,
    source_key: bytes | None,
) -> CopyDigests:
    """Return a copy's ETag and checksum, reading the source only if its own do not apply.

    S3 writes a copy as a single part: its ETag is the MD5 of the bytes, and its checksum covers all
    of them (API Reference, "Object"; User Guide, "Checking object integrity"). A multipart object
    over 5 GiB, which S3 cannot copy, keeps its ETag.
    """
    found, known = source.checksum, (source.etag, source.etag_parts)
    joins = source.etag_parts > 0 and source.size_bytes <= OBJECT_SIZE_BYTES_MAX
    wants_md5 = joins and keeps_md5(source.encryption)
    if joins and not wants_md5:
        known = (context.randomness.token(16), 0)
    if algorithm is None:
        algorithm = (
            ChecksumAlgorithm.CRC64NVME if found is None else ChecksumAlgorithm(found.algorithm)
        )
        is_told = found is None or not joins or found.type == ChecksumType.FULL_OBJECT
    else:
        is_told = (
            found is not None
            and found.algorithm == algorithm.text
            and (not joins or found.type == ChecksumType.FULL_OBJECT)
        )
    if is_told and not wants_md5:
        return CopyDigests(*known, found)
    digests = Digests(algorithm, md5=wants_md5)
    await _read(context, source, source_key, digests)
    if wants_md5:
        known = (digests.md5, 0)
    return CopyDigests(*known, full_object(digests))


async def _read(
    context: Context, source: ObjectRecord, source_key: bytes | None, digests: Digests
) -> None:
    stream = await stream_range(context, source, 0, source.size_bytes, source_key)
    loop = asyncio.get_running_loop()
    async for group in stream.chunks():
        if sum(map(len, group)) <= INLINE_SIZE_BYTES_MAX:
            _feed_md5(digests, group)
            _feed_rest(digests, group)
        else:  # wait for both threads, since requesting the next group may reuse the buffers
            halves = (
                loop.run_in_executor(None, _feed_md5, digests, group),
                loop.run_in_executor(None, _feed_rest, digests, group),
            )
            for half in halves:
                await half


def _feed_md5(digests: Digests, group: Sequence[Buffer]) -> None:
    for buffer in group:
        digests.update_md5(memoryview(buffer))


def _feed_rest(digests: Digests, group: Sequence[Buffer]) -> None:
    for buffer in group:
        digests.update_rest(memoryview(buffer))
