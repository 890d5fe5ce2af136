"""A client for MinIO's admin API, which both MinIO and Ostraka serve on their S3 port."""

import hashlib
import html
import http.client
import json
import re
import ssl
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import quote, urlencode, urlsplit

from gateway.minio_admin.encryption import NONCE_SIZE_BYTES, SALT_SIZE_BYTES, encrypt_message
from gateway.s3.signing import authorization_header
from gateway.s3.sigv4 import format_sigv4_timestamp
from ops.importing.endpoints import Endpoint
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.tls import TlsFiles, client_context

RESPONSE_SIZE_BYTES_MAX: Final = 64 << 20
_TIMEOUT_SECONDS: Final = 120.0
_XML_MESSAGE: Final = re.compile("<Message>([^<]{1,300})")
_USER_AGENT: Final = "MinIO (ostraka) madmin-compatible"
"""Ostraka recognizes admin requests by a user agent of this form."""


class AdminUnreachable(Exception):
    """A request got no complete response."""


class AdminResponse(NamedTuple):
    """A response of the admin API. `server` is its Server header."""

    status: int
    server: str
    body: bytes

    @property
    def error(self) -> tuple[str, str]:
        """The code and message of an error. The code is "" if the body is not an admin error."""
        try:
            document = json.loads(self.body)
            return str(document["Code"]), str(document["Message"])
        except (ValueError, KeyError, TypeError):
            found = _XML_MESSAGE.search(self.body.decode(errors="replace"))
            detail = f": {html.unescape(found[1])}" if found else "."
            return "", f"The server responded with status {self.status}{detail}"


class MinioAdminClient:
    """Sends signed admin requests to one store."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._url = urlsplit(endpoint.url)
        self._tls: ssl.SSLContext | None = None

    def request(
        self, method: str, path: str, query: Mapping[str, str] | None = None, body: bytes = b""
    ) -> AdminResponse:
        """Send a request and return any response. Raises AdminUnreachable."""
        target = f"/minio/admin/v3/{path}"
        if query:
            target += f"?{urlencode(query, quote_via=quote)}"
        credentials = self._endpoint.credentials
        headers = {
            "host": self._url.netloc,
            "x-amz-date": format_sigv4_timestamp(SystemClock().now_ms() // 1000),
            "x-amz-content-sha256": hashlib.sha256(body).hexdigest(),
        }
        if credentials.session_token:
            headers["x-amz-security-token"] = credentials.session_token
        headers["authorization"] = authorization_header(credentials, method, target, headers)
        try:
            return self._send(method, target, body, headers | {"user-agent": _USER_AGENT})
        except (OSError, http.client.HTTPException) as error:
            raise AdminUnreachable(f"{self._endpoint.url} cannot be reached: {error}.") from error

    def encrypt(self, body: bytes) -> bytes:
        """Encrypt a request body that contains secrets."""
        token, secret = SystemRandomness().token, self._endpoint.credentials.secret_key
        salt, nonce = token(SALT_SIZE_BYTES), token(NONCE_SIZE_BYTES)
        return encrypt_message(secret, body, salt=salt, nonce=nonce, use_pbkdf2=True)

    def _send(
        self, method: str, target: str, body: bytes, headers: dict[str, str]
    ) -> AdminResponse:
        connection = self._connect()
        try:
            connection.request(method, target, body, headers)
            response = connection.getresponse()
            content = response.read(RESPONSE_SIZE_BYTES_MAX + 1)
        finally:
            connection.close()
        if len(content) > RESPONSE_SIZE_BYTES_MAX:
            raise AdminUnreachable(f"The response of {self._endpoint.url} is too large.")
        return AdminResponse(response.status, response.getheader("server", ""), content)

    def _connect(self) -> http.client.HTTPConnection:
        if self._url.scheme != "https":
            return http.client.HTTPConnection(self._url.netloc, timeout=_TIMEOUT_SECONDS)
        if self._tls is None:
            self._tls = client_context(
                TlsFiles(self._endpoint.ca_file), pinned=self._endpoint.is_pinned
            )
        return http.client.HTTPSConnection(
            self._url.netloc, timeout=_TIMEOUT_SECONDS, context=self._tls
        )
