"""The simulated HTTP connection between a client and the gateways."""

import asyncio
import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from gateway.blobs.errors import BlobDamaged, BlobUnavailable
from gateway.http.message import HttpRequest
from gateway.operations.error_map import to_s3_error
from gateway.operations.keepalive_responses import KeepaliveStream
from gateway.s3.errors import ClientDisconnected, ErrorCode
from gateway.s3.message import UNSIZED, S3Response
from tests.sim.loop import Process
from tests.sim.members import SimGateway

REQUEST_TIMEOUT_SECONDS = 60.0
BODY_SECONDS = 25.0
"""How long a replaced object must stay readable. A body that fails sooner is a violation."""


_LOST = str(to_s3_error(BlobDamaged())).encode()


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response. Status 0 means that the connection broke or the request timed out."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def etag(self) -> str:
        return self.headers.get("etag", "").strip('"')

    @property
    def code(self) -> str:
        found = re.search(rb"<Code>(\w+)</Code>", self.body)
        return found[1].decode() if found else ""

    @property
    def is_lost(self) -> bool:
        """Whether the response reports that too few shards remain although no drive is offline."""
        return _LOST in self.body


NO_RESPONSE = Response(0, {}, b"")
_STATUSES = {error.code: error.status for error in ErrorCode}
"""HTTP status by S3 error code, for errors that arrive in the body after the headers were sent."""


class SentBody:
    """A request body with the interface that the HTTP server gives to the gateway."""

    is_paced = False

    def __init__(self, data: bytes, gate: asyncio.Event | None = None) -> None:
        self._gate = gate
        self.size_bytes: int | None = len(data)
        self._data = data
        self._position = 0

    async def read_into(self, buffer: memoryview) -> int:
        await self._wait_for_network()
        piece = self._data[self._position : self._position + len(buffer)]
        buffer[: len(piece)] = piece
        self._position += len(piece)
        return len(piece)

    async def _wait_for_network(self) -> None:
        await asyncio.sleep(0.001)
        if self._gate is not None:
            await self._gate.wait()

    async def read_all(self, limit_bytes: int) -> bytes:
        if self._gate is not None:
            await self._wait_for_network()
        rest, self._position = self._data[self._position :], len(self._data)
        assert len(rest) <= limit_bytes
        return rest

    def take_if_received(self) -> bytes | None:
        if self._gate is not None:
            return None
        rest, self._position = self._data[self._position :], len(self._data)
        return rest


class Connection:
    """Sends one client's requests, each to the gateway that the caller chooses."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._requests = 0
        self.gate: asyncio.Event | None = None
        """If set, request bodies are held back until this event fires."""

    async def send(
        self,
        gateway: SimGateway,
        method: str,
        path: str,
        body: bytes = b"",
        headers: dict[str, str] | None = None,
        *,
        pace: float = 0.0,
    ) -> Response:
        """Send a request and read the whole response, pausing `pace` seconds after each chunk."""
        if gateway.app is None or not gateway.process.alive:
            await asyncio.sleep(0.01)
            return NO_RESPONSE
        self._requests += 1
        http = HttpRequest(
            method=method,
            target=path.encode(),
            headers={"host": "s3", "content-length": str(len(body)), **(headers or {})},
            body=SentBody(body, self.gate),
            secure=True,
            remote="10.0.0.1",
            received_monotonic=gateway.process.monotonic(),
            request_id=f"{self._process.name}-{self._requests}",
        )
        loop = self._process.loop
        done: asyncio.Future[Response] = loop.create_future()

        def on_death() -> None:
            if not done.done():
                done.set_result(NO_RESPONSE)

        gateway.process.on_death.append(on_death)
        await asyncio.sleep(self._process.random.uniform(0.0001, 0.002))
        gateway.process.start(_serve(gateway, http, done, pace))
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_SECONDS):
                response = await done
            await asyncio.sleep(self._process.random.uniform(0.0001, 0.002))
        except TimeoutError:
            return NO_RESPONSE
        finally:
            gateway.process.on_death.remove(on_death)
        return response


async def _serve(
    gateway: SimGateway, http: HttpRequest, done: asyncio.Future[Response], pace: float
) -> None:
    assert gateway.app is not None
    response, began = NO_RESPONSE, gateway.process.loop.time()
    try:
        s3_response = await gateway.app(http)
        response = Response(
            s3_response.status, _headers(s3_response), await _read_body(s3_response, pace)
        )
        if isinstance(s3_response.body, KeepaliveStream) and b"<Error><Code>" in response.body:
            response = replace(response, status=_STATUSES[response.code])
    except ClientDisconnected:
        pass
    except BlobUnavailable:
        pass  # too many drives are offline
    except Exception as error:  # an error in the body closes the connection
        if gateway.process.loop.time() - began < BODY_SECONDS:
            gateway.cut_bodies.append(f"{http.method} {http.target!r}: {error!r}")
    finally:
        if not done.done():
            done.set_result(response)


def _headers(response: S3Response) -> dict[str, str]:
    return {name.lower(): value for name, value in response.headers}


async def _read_body(response: S3Response, pace: float) -> bytes:
    if isinstance(response.body, bytes | bytearray | memoryview):
        return bytes(response.body)
    parts: list[bytes] = []
    async for group in response.body.chunks():
        parts += [bytes(piece) for piece in group]
        if pace:
            await asyncio.sleep(pace)
    data = b"".join(parts)
    if response.body.size_bytes not in (len(data), UNSIZED):
        raise RuntimeError("the body's length differs from its declared length")
    return data


def etag_of(data: bytes) -> str:
    """Return the ETag of an object that was written with a single PUT."""
    return hashlib.md5(data, usedforsecurity=False).hexdigest()


def etag_of_parts(parts: Sequence[bytes]) -> str:
    """Return the ETag of a multipart object with these parts."""
    digests = b"".join(hashlib.md5(part, usedforsecurity=False).digest() for part in parts)
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(parts)}"
