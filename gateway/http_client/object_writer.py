"""Writes versions of an object to a remote S3 store, for replication and for imports.

The caller supplies the data and headers, and decides which responses are failures.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from operator import call
from typing import Final, NamedTuple

from gateway.domain.multipart import etag_of_parts
from gateway.http_client.documents import SentPart, completion_body, content_md5_header
from gateway.http_client.s3_client import RemoteResponse
from placement.buffer import Buffer

BUFFERED_SIZE_BYTES_MAX: Final = 256 << 10
"""Bodies up to this size are sent with the request headers. Larger ones wait for 100 Continue."""

Query = tuple[tuple[str, str], ...]
Headers = Mapping[str, str]
Body = AsyncIterator[Buffer] | bytes
_Attempt = Callable[[], Awaitable[RemoteResponse]]


class ObjectWriter(NamedTuple):
    """Writes one remote object. `send` is like `S3Client.request`, but raises on failure.

    `retry` runs every request except those with object data, which the caller must read again.
    """

    send: Callable[[str, str, str, Query, Headers, Body, int], Awaitable[RemoteResponse]]
    bucket: str
    key: str
    retry: Callable[[_Attempt], Awaitable[RemoteResponse]] = call

    async def put(
        self, headers: Headers, body: Body, size_bytes: int, part: Query = ()
    ) -> RemoteResponse:
        """Upload a whole object, or one part if `part` has an UploadPart request's query."""
        if not isinstance(body, bytes) and size_bytes <= BUFFERED_SIZE_BYTES_MAX:
            body = b"".join([bytes(piece) async for piece in body])
        return await self.send("PUT", self.bucket, self.key, part, headers, body, size_bytes)

    async def put_attribute(self, name: str, version: Query, body: bytes, headers: Headers) -> None:
        """Replace a version's "tagging", "retention" or "legal-hold"."""
        await self._request("PUT", ((name, ""), *version), headers, body)

    async def delete(self, query: Query, headers: Headers) -> RemoteResponse:
        """Delete the version or attribute that `query` names, or else add a delete marker."""
        return await self._request("DELETE", query, headers)

    async def create_upload(self, headers: Headers) -> RemoteResponse:
        return await self._request("POST", (("uploads", ""),), headers)

    async def complete_upload(
        self, upload_id: str, parts: Iterable[SentPart], headers: Headers
    ) -> RemoteResponse:
        query = (("uploadId", upload_id),)
        return await self._request("POST", query, headers, completion_body(parts))

    async def abort_upload(self, upload_id: str) -> RemoteResponse:
        return await self.delete((("uploadId", upload_id),), {})

    async def _request(
        self, method: str, query: Query, headers: Headers, body: bytes = b""
    ) -> RemoteResponse:
        headers = {**headers, **content_md5_header(body)}
        return await self.retry(
            lambda: self.send(method, self.bucket, self.key, query, headers, body, len(body))
        )


def part_query(upload_id: str, number: int) -> Query:
    return ("partNumber", str(number)), ("uploadId", upload_id)


def combine_etags(parts: Iterable[SentPart]) -> bytes:
    """Return the multipart ETag digest of these parts. Raises ValueError for a non-hex ETag."""
    return etag_of_parts([bytes.fromhex(part.etag.strip('"')) for part in sorted(parts)])
