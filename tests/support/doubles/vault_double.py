"""A fake of Vault's transit engine, based on recorded responses."""

import base64
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from gateway.kms.interface import DataKey

TOKEN = "s.token-of-the-store"


class FakeVault(ThreadingHTTPServer):
    """Serves `encrypt` and `decrypt` as Vault 1.15 does. `failing` replaces the response."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.requests: list[tuple[str, dict[str, str]]] = []
        self.failing: tuple[int, bytes] | None = None
        self.drop = False
        self.keys = {"team-a", "aws-s3"}
        self.denied: set[tuple[str, str]] = set()
        """The (operation, key name) pairs that the token's policy denies."""
        self.active = ""
        """The URL to which this server redirects, if it acts as a standby."""

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_address[1]}"


def _response_body(data: dict[str, Any]) -> bytes:
    """Wrap data in the envelope of a successful response."""
    frame = {
        "request_id": "2b52a1c6-6a2b-0c9c-bd6b-0e1e3b1c4f1d", "lease_id": "", "renewable": False,
        "lease_duration": 0, "data": data, "wrap_info": None, "warnings": None, "auth": None,
        "mount_type": "transit",
    }  # fmt: skip
    return json.dumps(frame).encode() + b"\n"


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: FakeVault

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.requests.append((self.path, body))
        status, content = self._respond(body)
        if self.server.failing is not None:
            status, content = self.server.failing
        if self.server.active:
            status, content = 307, b""
        self.send_response(status)
        if self.server.active:
            self.send_header("Location", self.server.active + self.path)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)
        if self.server.drop:
            self.close_connection = True

    def _respond(self, body: dict[str, str]) -> tuple[int, bytes]:
        if self.headers["X-Vault-Token"] != TOKEN:
            return 403, b'{"errors":["permission denied"]}\n'
        _, _, mount, verb, name = self.path.split("/")
        assert (mount, self.headers["X-Vault-Request"]) == ("transit", "true")
        if (verb, name) in self.server.denied:
            return 403, b'{"errors":["1 error occurred:\\n\\t* permission denied\\n\\n"]}\n'
        if name not in self.server.keys:
            return 400, b'{"errors":["encryption key not found"]}\n'
        if verb == "encrypt":
            sealed = json.dumps([body["plaintext"], body["associated_data"]]).encode()
            text = "vault:v1:" + base64.b64encode(sealed).decode()
            return 200, _response_body({"ciphertext": text, "key_version": 1})
        sealed = base64.b64decode(body["ciphertext"].removeprefix("vault:v1:"))
        plain, bound = json.loads(sealed) if sealed[:1] == b"[" else ("", None)
        if bound != body.get("associated_data", ""):
            return 400, b'{"errors":["cipher: message authentication failed"]}\n'
        return 200, _response_body({"plaintext": plain})


class FallbackKeyService:
    """A fallback key service that unwraps the keys that Vault did not wrap."""

    async def new_data_key(self, key_id: str, context: bytes) -> DataKey:
        raise AssertionError("new keys must come from Vault")

    async def wrap_data_key(self, key_id: str, key: bytes, context: bytes) -> bytes:
        raise AssertionError("new keys must come from Vault")

    async def unwrap_data_key(self, key_id: str, wrapped: bytes, context: bytes) -> bytes:
        return b"elsewhere"
