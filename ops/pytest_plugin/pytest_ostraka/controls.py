"""Sends signed requests to a sandbox with the standard library, so that boto3 stays optional."""

import contextlib
import email.utils
import hashlib
import hmac
import html
import http.client
import json
import re
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

_TIMEOUT_SECONDS = 120.0
_SIGNED_HEADERS = "host;x-amz-content-sha256;x-amz-date"


class SandboxError(Exception):
    """The sandbox did not start, cannot be reached, or rejected a request."""


@contextlib.contextmanager
def connect(host: str) -> Iterator[http.client.HTTPConnection]:
    """Yield a connection, and convert the block's network errors to SandboxError."""
    try:
        connection = http.client.HTTPConnection(host, timeout=_TIMEOUT_SECONDS)
        with contextlib.closing(connection):
            yield connection
    except (OSError, http.client.HTTPException) as error:
        raise SandboxError(f"the sandbox at {host} does not respond: {error}") from error


class ControlClient:
    """A client that signs with the key of root or of an attached run. Any thread may use it."""

    def __init__(self, endpoint: str, access_key: str, secret_key: str, region: str) -> None:
        self._host = urlsplit(endpoint).netloc
        self._access_key = access_key
        self._secret_key = secret_key
        self._region = region

    def call(self, control: str, **arguments: object) -> Any:
        """Return the result of a sandbox command such as "list-faults". Raises SandboxError."""
        return json.loads(self.put("/", f"sandbox={control}", json.dumps(arguments).encode()))

    def put(self, path: str, query: str = "", body: bytes = b"") -> bytes:
        """Send a PUT, whose path and query are already encoded. Raises SandboxError."""
        response, content = self._send(path, query, body, time.gmtime()[:6])
        if b"<Code>RequestTimeTooSkewed<" in content:  # the test has frozen or moved its clock
            store_time = email.utils.parsedate(response.headers["date"])
            assert store_time is not None
            response, content = self._send(path, query, body, store_time[:6])
        if response.status != 200:
            details = re.findall(r"<(?:Code|Message)>([^<]*)", content.decode(errors="replace"))
            raise SandboxError(html.unescape(": ".join(details)) or f"status {response.status}")
        return content

    def _send(
        self, path: str, query: str, body: bytes, utc: tuple[int, ...]
    ) -> tuple[http.client.HTTPResponse, bytes]:
        headers = self._sign(path, query, body, "{:04}{:02}{:02}T{:02}{:02}{:02}Z".format(*utc))
        with connect(self._host) as connection:
            connection.request("PUT", f"{path}?{query}" if query else path, body, headers)
            response = connection.getresponse()
            return response, response.read()

    def _sign(self, path: str, query: str, body: bytes, timestamp: str) -> dict[str, str]:
        """Return the headers of AWS Signature Version 4."""
        scope = f"{timestamp[:8]}/{self._region}/s3/aws4_request"
        digest = hashlib.sha256(body).hexdigest()
        headers = {"host": self._host, "x-amz-content-sha256": digest, "x-amz-date": timestamp}
        lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
        request = "\n".join(("PUT", path, query, lines, _SIGNED_HEADERS, digest))
        text = ("AWS4-HMAC-SHA256", timestamp, scope, hashlib.sha256(request.encode()).hexdigest())
        key = f"AWS4{self._secret_key}".encode()
        for part in (*scope.split("/"), "\n".join(text)):
            key = hmac.digest(key, part.encode(), "sha256")
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={self._access_key}/{scope},"
            f"SignedHeaders={_SIGNED_HEADERS},Signature={key.hex()}"
        )
        return headers
