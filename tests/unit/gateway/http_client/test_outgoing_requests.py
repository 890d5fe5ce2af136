"""Requests to other servers carry a User-Agent and survive the closing of idle TLS connections."""

import asyncio
import contextlib
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
from typer.testing import CliRunner

from gateway.domain.identity.web_tokens import parse_unverified_token
from gateway.http_client.webhook import Webhook, WebhookClient
from gateway.iam.provider_keys import ProviderKeys
from gateway.kms.settings import VaultSettings
from gateway.kms.vault import VaultTransit
from ops.cli.admin.main import admin
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.tls import server_context
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.doubles.vault_double import FallbackKeyService
from tests.support.doubles.web_token_maker import TokenMaker


class Server(ThreadingHTTPServer):
    """Gives every request one response that suits all clients, then closes without announcing it."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.user_agents = []
        self.closed = threading.Semaphore(0)

    def shutdown_request(self, request: Any) -> None:
        if self.url.startswith("https"):  # like Go's servers: send close_notify, then close
            request.setblocking(False)
            with contextlib.suppress(OSError):
                request.unwrap()
        request.close()
        self.closed.release()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Server

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        self.server.user_agents.append(self.headers["User-Agent"])
        document = {"data": {"ciphertext": "vault:v1:x"}, "jwks_uri": self.server.url, "keys": []}
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
        self.close_connection = True

    def do_GET(self):
        self.do_POST()

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serving(tls=None):
    with Server() as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
            server.url = server.url.replace("http", "https")
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


async def call_vault(server, directory, times=1):
    (directory / "token").write_text("t")
    settings = VaultSettings(server.url, str(directory / "token"))
    vault = VaultTransit(
        settings, FallbackKeyService(), clock=SystemClock(), randomness=SystemRandomness()
    )
    try:
        for _ in range(times):
            await vault.new_data_key("key", b"")
            assert server.closed.acquire(timeout=30)
    finally:
        await vault.close()


async def call_webhook(server, directory, times=1):
    webhooks = WebhookClient()
    try:
        for _ in range(times):
            await webhooks.post(Webhook(server.url), b"{}")
            # Blocks the event loop, so that the client has not seen the close at its next request.
            assert server.closed.acquire(timeout=30)
    finally:
        webhooks.close()


async def call_identity_provider(server, directory):
    await ProviderKeys(SystemClock()).get(
        server.url, parse_unverified_token(TokenMaker().token({}))
    )


async def call_admin_port(server, directory):
    keys = {"OSTRAKA_ROOT_ACCESS_KEY": "a" * 20, "OSTRAKA_ROOT_SECRET_KEY": "s" * 40}
    CliRunner().invoke(admin, ["destination", "list", "--url", server.url, "--json"], env=keys)


@pytest.mark.parametrize(
    "call", [call_vault, call_webhook, call_identity_provider, call_admin_port]
)
def test_requests_carry_a_user_agent(call, tmp_path):
    with serving() as server:
        asyncio.run(call(server, tmp_path))
    assert set(server.user_agents) == {"Ostraka"}


@pytest.mark.parametrize("call", [call_vault, call_webhook])
def test_a_request_is_repeated_if_the_server_closed_the_idle_tls_connection(
    call, tmp_path, monkeypatch
):
    certificate, key = certificate_for_loopback(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    with serving(server_context(str(certificate), str(key))) as server:
        asyncio.run(call(server, tmp_path, times=3))
    assert len(server.user_agents) == 3
