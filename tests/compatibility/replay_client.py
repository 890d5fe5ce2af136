"""Sends raw S3 requests, including those that an SDK would refuse to build."""

import base64
import hashlib
import http.client
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import quote, urlsplit

from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

Keys = Mapping[str, tuple[str, str]]
"""The access key and secret key of each caller except `anonymous`."""


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    query: str = ""
    body: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    caller: str = "root"


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: str

    def find(self, element: str) -> str:
        """Return the text of the first XML element with this name, or ""."""
        found = re.search(f"<{element}>([^<]*)", self.body)
        return found[1] if found else ""

    @property
    def result(self) -> str:
        """The status and the error code, which DeleteObjects can also report with 200."""
        return f"{self.status} {self.find('Code')}".strip()


def encode_md5(text: str) -> str:
    return base64.b64encode(hashlib.md5(text.encode(), usedforsecurity=False).digest()).decode()


class ReplayClient:
    def __init__(self, url: str, keys: Keys) -> None:
        self._url, self._keys = url, keys
        self._connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=60)

    def close(self) -> None:
        self._connection.close()

    def send(self, request: Request) -> Response:
        url = f"{self._url}/{quote(request.path)}?{request.query}".rstrip("?")
        digest = {"content-md5": encode_md5(request.body)} if request.body else {}
        body = request.body.encode()
        signed = AWSRequest(request.method, url, {**digest, **request.headers})
        if request.caller != "anonymous":
            is_presigned = request.caller == "presigned"
            signed.data = b"" if is_presigned else body
            signer = S3SigV4QueryAuth if is_presigned else S3SigV4Auth
            signer(Credentials(*self._keys[request.caller]), "s3", "us-east-1").add_auth(signed)
        target = signed.url.removeprefix(self._url)
        self._connection.request(request.method, target, body, dict(signed.headers.items()))
        response = self._connection.getresponse()
        return Response(response.status, response.headers, response.read().decode(errors="replace"))

    def require(self, request: Request) -> Response:
        """Send a request that must succeed."""
        response = self.send(request)
        assert response.status < 300, f"{request}: {response.status} {response.body}"
        return response
