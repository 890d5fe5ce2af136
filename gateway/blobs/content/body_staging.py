"""Stages the body of an object or part: hashes it, and compresses and encrypts it if requested."""

import msgspec

from gateway.blobs.content import compressed
from gateway.blobs.content.encrypted import BlobCipher, EncryptingBody
from gateway.blobs.store import ObjectStore
from gateway.blobs.write.bodies import ReplayingBody
from gateway.blobs.write.hashing import Hashing, NoHashing, hash_in_memory_body
from gateway.blobs.write.staging import MEMORY_SIZE_BYTES_MAX, StagedBlob
from gateway.domain.storage.ciphertext import plain_size, stored_size
from gateway.domain.storage.frames import FrameLayout
from gateway.metadata.records import BlobCompression
from gateway.s3.message import DecodedBody
from placement.ids import GroupId
from placement.schemes import Scheme

COMPRESSED_SIZE_BYTES_MIN = 1 << 10
"""Smaller bodies are never compressed, because their records take about as much space as they do."""
SAMPLED_START_BYTES = 128 << 10
"""How much of a body that does not fit into memory is received before it is sampled."""


class StagedBody(msgspec.Struct, frozen=True, gc=False):
    """A staged blob, and the fields that a record needs to describe its content."""

    blob: StagedBlob
    size_bytes: int
    """The size that clients see."""
    compression: BlobCompression | None = None
    saved_bytes: int = 0


async def stage_body(
    objects: ObjectStore,
    body: DecodedBody,
    size_bytes: int,
    digests: Hashing,
    cipher: BlobCipher | None,
    *,
    group: GroupId | None = None,
    scheme: Scheme | None = None,
    may_compress: bool = False,
    may_end_early: bool = False,
) -> StagedBody:
    """Stage a body like `ObjectStore.stage`, encrypting it if `cipher` is given.

    With `may_compress`, the body is compressed first unless it is tiny or a sample of it does not
    shrink. With `may_end_early`, `size_bytes` is an upper bound. The digests are computed over the
    bytes that the client sent.
    """
    may_compress = may_compress and size_bytes >= COMPRESSED_SIZE_BYTES_MIN
    data = None
    if may_compress and size_bytes > MEMORY_SIZE_BYTES_MAX:
        start = bytearray(SAMPLED_START_BYTES)
        count = await body.read_into(memoryview(start))
        if count < len(start):
            data = bytes(start[:count])
        else:
            body = ReplayingBody(start, body)
            if compressed.looks_compressible(start):
                return await _stage_frames(
                    objects, body, size_bytes, digests, cipher, group, scheme
                )
    elif may_compress or (cipher is not None and stored_size(size_bytes) <= MEMORY_SIZE_BYTES_MAX):
        data = await body.read_all(size_bytes)
    if data is not None:
        await hash_in_memory_body(digests, data)
        content, compression = data, None
        if may_compress:
            content, compression = await _compress_if_smaller(objects, data, scheme)
        stored = content if cipher is None else cipher.encrypt_blob(content)
        blob = await objects.stage_bytes(stored, group=group, scheme=scheme)
        return StagedBody(blob, len(data), compression, len(data) - len(content))
    if cipher is not None:
        body, digests = EncryptingBody(body, cipher, digests), NoHashing()
        size_bytes = stored_size(size_bytes)
    stage = objects.stage_unsized_body if may_end_early else objects.stage
    blob = await stage(body, size_bytes, digests, group=group, scheme=scheme)
    size_bytes = blob.ref.size_bytes
    return StagedBody(blob, size_bytes if cipher is None else plain_size(size_bytes))


def count_sampled_bytes(size_bytes: int) -> int:
    """Return how much of a body's start decides whether it is compressed."""
    if size_bytes < COMPRESSED_SIZE_BYTES_MIN:
        return 0
    return SAMPLED_START_BYTES if size_bytes > MEMORY_SIZE_BYTES_MAX else size_bytes


async def would_compress(
    objects: ObjectStore, start: bytes, size_bytes: int, scheme: Scheme
) -> bool:
    """Return whether `stage_body` compresses a body, given its first `count_sampled_bytes`."""
    if size_bytes > MEMORY_SIZE_BYTES_MAX:
        return compressed.looks_compressible(start)
    return (await _compress_if_smaller(objects, start, scheme))[1] is not None


async def _compress_if_smaller(
    objects: ObjectStore, data: bytes, scheme: Scheme | None
) -> tuple[bytes, BlobCompression | None]:
    """Return the compressed data if it needs less space on the drives, and otherwise the data.

    Data that shrinks only a little can need more, if it is then stored as full copies.
    """
    if len(data) < COMPRESSED_SIZE_BYTES_MIN or not compressed.looks_compressible(data):
        return data, None
    compression = BlobCompression(frame_size_bytes=compressed.FRAME_SIZE_BYTES)
    frames = await compressed.compress_blob(data, compression.frame_size_bytes)
    if _bytes_on_drives(objects, len(frames), scheme) >= _bytes_on_drives(
        objects, len(data), scheme
    ):
        return data, None
    return frames, compression


def _bytes_on_drives(objects: ObjectStore, size_bytes: int, wanted: Scheme | None) -> int:
    scheme = objects.topology.plans.intended_scheme(size_bytes, wanted)
    return size_bytes * scheme.width // scheme.k


async def _stage_frames(
    objects: ObjectStore,
    body: DecodedBody,
    size_bytes_max: int,
    digests: Hashing,
    cipher: BlobCipher | None,
    group: GroupId | None,
    scheme: Scheme | None,
) -> StagedBody:
    """Compress and stage a body as it arrives. Its stored size is known only at its end."""
    layout = FrameLayout(size_bytes_max, compressed.FRAME_SIZE_BYTES)
    frames = compressed.CompressingBody(body, layout, digests)
    stored: DecodedBody = frames if cipher is None else EncryptingBody(frames, cipher, NoHashing())
    blob = await objects.stage_unsized_body(
        stored,
        stored.size_bytes,
        NoHashing(),
        group=group,
        scheme=scheme,
        count_received=lambda: frames.plain_bytes,
    )
    compression = BlobCompression(frame_size_bytes=layout.frame_size_bytes)
    saved_bytes = frames.plain_bytes - frames.compressed_bytes
    return StagedBody(blob, frames.plain_bytes, compression, saved_bytes)
