"""Uploads data to the provider, and downloads and verifies it, in pieces that can be retried."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Final

import msgspec

from gateway.blobs.write.bodies import StreamBody
from gateway.http_client.documents import SentPart, completion_body
from gateway.http_client.object_writer import Headers, part_query
from gateway.metadata.errors import SiteError
from ops.keeper.offsite.layout import CopyDamaged, StoredData
from ops.keeper.offsite.provider import Provider, fields_of, require_version
from placement.buffer import Buffer
from placement.runtime.supervised_tasks import cancel_all

PART_SIZE_BYTES: Final = 8 << 20
_PARTS_MAX: Final = 10_000
_PIECE_SIZE_BYTES: Final = 4 << 20
_IN_FLIGHT_BYTES: Final = 16 << 20


async def upload(provider: Provider, name: str, headers: Headers, body: StreamBody) -> StoredData:
    size_bytes = body.size_bytes
    if size_bytes <= PART_SIZE_BYTES:
        return await provider.put(name, await body.read_all(size_bytes), headers)
    begun = await provider.send("POST", name, (("uploads", ""),), headers)
    upload_id = fields_of(begun, "InitiateMultipartUploadResult").get("UploadId", "")
    query = (("uploadId", upload_id),)
    try:
        parts, digest = await _upload_parts(provider, name, upload_id, body)
        done = await provider.send("POST", name, query, body=completion_body(parts))
        fields_of(done, "CompleteMultipartUploadResult")
    except Exception:
        with suppress(SiteError):  # then the bucket's lifecycle rule aborts it
            await provider.send("DELETE", name, query)
        raise
    if "x-amz-version-id" not in done.headers:  # a slow completion sends its headers too early
        done = await provider.send("HEAD", name)
    return StoredData(
        name=name, version=require_version(done), size_bytes=size_bytes, sha256=digest
    )


async def _upload_parts(
    provider: Provider, name: str, upload_id: str, body: StreamBody
) -> tuple[list[SentPart], bytes]:
    async def send(number: int, data: bytes) -> SentPart:
        response = await provider.send("PUT", name, part_query(upload_id, number), body=data)
        return SentPart(number, response.headers.get("etag", ""))

    part_size = max(PART_SIZE_BYTES, -(-body.size_bytes // _PARTS_MAX))
    buffer, digest = memoryview(bytearray(part_size)), sha256()
    sent, sending = list[SentPart](), deque[asyncio.Task[SentPart]]()
    try:
        while count := await body.read_into(buffer):
            await asyncio.to_thread(digest.update, buffer[:count])
            if len(sending) * part_size >= _IN_FLIGHT_BYTES:
                sent.append(await sending.popleft())
            number = len(sent) + len(sending) + 1
            sending.append(asyncio.create_task(send(number, bytes(buffer[:count]))))
        return sent + [await each for each in sending], digest.digest()
    finally:
        await cancel_all(sending)


class Download:
    """Reads an object in order. Its last piece is released only if the whole matches the digest."""

    def __init__(self, provider: Provider, data: StoredData) -> None:
        self._provider = provider
        self._data = data
        self._offsets = iter(range(0, data.size_bytes, _PIECE_SIZE_BYTES))
        self._pieces: deque[asyncio.Task[bytes]] = deque()
        self._unread = memoryview(b"")
        self._digest = sha256()

    async def aclose(self) -> None:
        await cancel_all(self._pieces)

    async def read(self, size_bytes: int) -> AsyncGenerator[Sequence[Buffer]]:
        """Yield the next bytes. Raises CopyDamaged and SiteError."""
        while size_bytes:
            unread = self._unread or memoryview(await self._next_piece())
            piece, self._unread = unread[:size_bytes], unread[size_bytes:]
            size_bytes -= len(piece)
            yield [piece]

    async def _next_piece(self) -> bytes:
        for offset in self._offsets:
            self._pieces.append(asyncio.create_task(self._fetch(offset)))
            if len(self._pieces) * _PIECE_SIZE_BYTES >= _IN_FLIGHT_BYTES:
                break
        self._digest.update(piece := await self._pieces.popleft())
        if not self._pieces and self._digest.digest() != self._data.sha256:
            raise CopyDamaged(f"{self._data.name} does not match its checksum")
        return piece

    async def _fetch(self, offset: int) -> bytes:
        data = self._data
        end = min(offset + _PIECE_SIZE_BYTES, data.size_bytes)
        headers = {"range": f"bytes={offset}-{end - 1}"}
        found = await self._provider.find("GET", data.name, data.version, headers)
        if found is None or len(found.body) != end - offset:
            raise CopyDamaged(f"{data.name} is missing or truncated at the provider")
        return found.body


class DownloadedPart(msgspec.Struct):
    """A `ResponseStream` of the next bytes of a download."""

    download: Download
    size_bytes: int
    is_paced: bool = True

    def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        return self.download.read(self.size_bytes)
