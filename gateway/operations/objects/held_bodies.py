"""Holds a request body on the store's drives, so that it can be verified before it is used."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final

from gateway.blobs.content.body_staging import stage_body
from gateway.blobs.content.encrypted import BlobCipher
from gateway.blobs.read.range_reads import BlobRange
from gateway.blobs.read.reader import BlobStream
from gateway.blobs.store import ObjectStore
from gateway.blobs.write.bodies import StreamBody
from gateway.blobs.write.hashing import hash_in_memory_body
from gateway.blobs.write.staging import MEMORY_SIZE_BYTES_MAX
from gateway.metadata import keys
from gateway.s3.checksums import Digests
from gateway.s3.payload import Payload

_OWNER_KEY: Final = keys.CANARY + b"scratch"
"""The unused metadata key that owns temporary bodies. Repair and recovery ignore blobs under this
key's prefix, and orphan cleanup deletes those that a crash leaves.
"""


@asynccontextmanager
async def spool_verified_body(
    objects: ObjectStore, payload: Payload, digests: Digests, data_key: bytes
) -> AsyncIterator[Callable[[], Awaitable[StreamBody]]]:
    """Receive and verify a body, and provide a function that opens it, any number of times.

    A large body is encrypted with `data_key`, which the caller never stores.
    """
    size_bytes = payload.size_bytes
    if size_bytes <= MEMORY_SIZE_BYTES_MAX:
        data = await payload.read_all(size_bytes)
        await hash_in_memory_body(digests, data)
        payload.verify(digests)

        async def open_bytes() -> StreamBody:
            return StreamBody(BlobStream.of(data))

        yield open_bytes
        return
    cipher = BlobCipher(data_key, b"")
    staged = (await stage_body(objects, payload, size_bytes, digests, cipher)).blob

    async def list_ranges() -> AsyncIterator[BlobRange]:
        yield BlobRange(staged.ref, 0, size_bytes, cipher)

    async def open_blob() -> StreamBody:
        return StreamBody(await objects.read_lazily(list_ranges, size_bytes))

    try:
        payload.verify(digests)
        await objects.commit(staged, _OWNER_KEY, b"")
        yield open_blob
    finally:
        await asyncio.shield(objects.discard(staged))
