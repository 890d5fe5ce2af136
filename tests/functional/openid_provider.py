"""A minimal OpenID Connect provider on loopback, with a page to grant or deny the sign-in."""

import contextlib
import html
import json
import threading
import time
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Iterator
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, cast
from urllib.parse import parse_qsl, urlencode, urlsplit

from tests.support.doubles.web_token_maker import TokenMaker

SECRET = "the+client's secret"


class OpenIdProvider:
    """The provider's state. `claims` describe the user who signs in, and `expected_redirect` is the
    registered redirect URI.
    """

    def __init__(self, url: str) -> None:
        self.url = url
        self.maker = TokenMaker()
        self.claims: dict[str, Any] = {"sub": "4711", "preferred_username": "ann"}
        self.expected_redirect = ""
        self.codes: dict[str, dict[str, str]] = {}
        self.authentication = "client_secret_basic"

    def discovery(self) -> dict[str, Any]:
        root = self.url.removesuffix("/idp")
        return {
            "issuer": self.url,
            "jwks_uri": f"{root}/keys",
            "authorization_endpoint": f"{root}/authorize",
            "token_endpoint": f"{root}/token",
            "token_endpoint_auth_methods_supported": [self.authentication],
        }

    def page(self, request: dict[str, str]) -> str:
        """Return the consent page for an authorization request."""
        assert request["redirect_uri"] == self.expected_redirect
        assert (request["response_type"], request["code_challenge_method"]) == ("code", "S256")
        code = f"code-{len(self.codes)}"
        self.codes[code] = request
        choices = {"Let me in": {"code": code}, "No": {"error": "access_denied"}}
        return "".join(
            f'<a href="{html.escape(request["redirect_uri"])}?'
            f'{urlencode({**parameters, "state": request["state"]})}">{label}</a> '
            for label, parameters in choices.items()
        )

    def token(self, form: dict[str, str], authorization: str) -> dict[str, str]:
        """Exchange a single-use code for a token, given the client secret and the PKCE verifier."""
        request = self.codes.pop(form["code"], None)
        header = b64decode(authorization.removeprefix("Basic ")).decode()
        expected = {  # like Okta, accept the client's credentials in one place only
            "client_secret_basic": (
                urlencode({"console": SECRET}).replace("=", ":", 1),
                None,
                None,
            ),
            "client_secret_post": ("", "console", SECRET),
        }
        if (header, form.get("client_id"), form.get("client_secret")) != expected[
            self.authentication
        ]:
            return {"error": "invalid_client"}
        digest = urlsafe_b64encode(sha256(form["code_verifier"].encode()).digest())
        if request is None or digest.rstrip(b"=").decode() != request["code_challenge"]:
            return {"error": "invalid_grant"}
        standard_claims = {
            "iss": self.url,
            "aud": "console",
            "nonce": request["nonce"],
            "exp": time.time() + 60,
        }
        claims = {**standard_claims, **self.claims}
        if "groups" not in request["scope"].split():  # like Dex
            claims.pop("groups", None)
        return {"id_token": self.maker.token(claims)}


class _Handler(BaseHTTPRequestHandler):
    provider: OpenIdProvider

    def parse_request(self) -> bool:
        """Block requests without a User-Agent, as web application firewalls do."""
        if not super().parse_request():
            return False
        if not self.headers["User-Agent"]:
            self.send_error(403)
            return False
        return True

    def do_GET(self) -> None:
        parts = urlsplit(self.path)
        if parts.path.endswith("/.well-known/openid-configuration"):
            self._respond(json.dumps(self.provider.discovery()).encode())
        elif parts.path == "/keys":
            self._respond(self.provider.maker.jwks())
        elif parts.path == "/authorize":
            page = self.provider.page(dict(parse_qsl(parts.query)))
            self._respond(f"<!doctype html>{page}".encode(), "text/html")
        else:
            self.send_error(404)

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        response = self.provider.token(dict(parse_qsl(body)), self.headers["Authorization"] or "")
        self._respond(json.dumps(response).encode(), status=400 if "error" in response else 200)

    def _respond(self, body: bytes, kind: str = "application/json", status: int = 200) -> None:
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        """Suppress the request log."""


@contextlib.contextmanager
def openid_provider(host: str = "127.0.0.1") -> Iterator[OpenIdProvider]:
    """Run a provider for the duration of the context."""

    class Handler(_Handler):
        """Keeps the state of this provider apart from that of others."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    _, port = cast("tuple[str, int]", server.server_address)
    Handler.provider = provider = OpenIdProvider(f"http://{host}:{port}/idp")
    thread = threading.Thread(target=server.serve_forever, daemon=True)
    thread.start()
    try:
        yield provider
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
