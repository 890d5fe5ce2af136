"""A client for MinIO's admin API, which both MinIO and Ostraka serve on their S3 port."""

import asyncio
import html
import json
import re
from collections.abc import Mapping
from contextlib import closing
from typing import Final, NamedTuple

from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse
from gateway.minio.admin.encryption import NONCE_SIZE_BYTES, SALT_SIZE_BYTES, encrypt_message
from ops.importing.endpoints import Endpoint
from ops.importing.stores import ADMIN_HEADERS, s3_client_for
from placement.runtime.clock import SystemRandomness

_XML_MESSAGE: Final = re.compile("<Message>([^<]{1,300})")


class AdminUnreachable(Exception):
    """A request got no complete response."""


class AdminResponse(NamedTuple):
    """A response of the admin API."""

    status: int
    body: bytes

    @property
    def error(self) -> tuple[str, str]:
        """The code and message of an error. The code is "" if the body is not an admin error."""
        try:
            document = json.loads(self.body)
            return str(document["Code"]), str(document["Message"])
        except ValueError, KeyError, TypeError:
            found = _XML_MESSAGE.search(self.body.decode(errors="replace"))
            detail = f": {html.unescape(found[1])}" if found else "."
            return "", f"The server responded with status {self.status}{detail}"


class MinioAdminClient:
    """Sends signed admin requests to one store. All methods block."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint

    def request(
        self, method: str, path: str, query: Mapping[str, str] | None = None, body: bytes = b""
    ) -> AdminResponse:
        """Send a request and return any response. Raises AdminUnreachable."""

        async def send() -> RemoteResponse:
            with closing(s3_client_for(self._endpoint)) as client:
                key, pairs = f"admin/v3/{path}", list((query or {}).items())
                return await client.request(method, "minio", key, pairs, ADMIN_HEADERS, body)

        try:
            response = asyncio.run(send())
        except RemoteRequestError as error:
            raise AdminUnreachable(f"{self._endpoint.url} cannot be reached: {error}.") from error
        return AdminResponse(response.status, response.body)

    def encrypt(self, body: bytes) -> bytes:
        """Encrypt a request body that contains secrets."""
        token, secret = SystemRandomness().token, self._endpoint.credentials.secret_key
        salt, nonce = token(SALT_SIZE_BYTES), token(NONCE_SIZE_BYTES)
        return encrypt_message(secret, body, salt=salt, nonce=nonce, use_pbkdf2=True)
