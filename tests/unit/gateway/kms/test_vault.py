"""The Vault key service, tested against a fake server with recorded responses."""

import asyncio
import base64
import socket
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest

from gateway.http_client import client
from gateway.kms import vault
from gateway.kms.interface import (
    KeyNotFound,
    KeyServiceDenied,
    KeyServiceUnavailable,
    KeyUnusable,
)
from gateway.kms.settings import VaultSettings
from gateway.kms.vault import VaultTransit
from placement.runtime.clock import SystemRandomness
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.vault_double import TOKEN, FakeVault, FallbackKeyService


@pytest.fixture
def double() -> Iterator[FakeVault]:
    with serving() as server:
        yield server


@contextmanager
def serving() -> Iterator[FakeVault]:
    server = FakeVault()
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    yield server
    server.shutdown()
    thread.join()
    server.server_close()


class VaultHarness:
    """A Vault client that is connected to the fake server."""

    def __init__(self, double: FakeVault, directory: Path) -> None:
        self.token = directory / "token"
        self.token.write_text(TOKEN + "\n")
        self.clock = FakeClock()
        settings = VaultSettings(double.url, str(self.token))
        self.vault = VaultTransit(
            settings, FallbackKeyService(), clock=self.clock, randomness=SystemRandomness()
        )


@asynccontextmanager
async def connected_vault(double: FakeVault, directory: Path) -> AsyncIterator[VaultHarness]:
    harness = VaultHarness(double, directory)
    try:
        yield harness
    finally:
        await harness.vault.close()


async def test_concurrent_requests_each_get_their_own_response(
    double: FakeVault, tmp_path: Path
) -> None:
    async with connected_vault(double, tmp_path) as harness:
        keys = await asyncio.gather(*(harness.vault.new_data_key("team-a", b"") for _ in range(12)))
        harness.clock.seconds += 61
        for key in keys:
            assert key.wrapped.startswith(b"vault:v1:")
            assert await harness.vault.unwrap_data_key("team-a", key.wrapped, b"") == key.key


def test_a_token_cannot_inject_headers_and_is_not_logged(double, tmp_path, caplog):
    async def scenario() -> None:
        async with connected_vault(double, tmp_path) as harness:
            harness.token.write_text(f"{TOKEN}\nX-Vault-Namespace: hidden")
            with pytest.raises(KeyServiceUnavailable):
                await harness.vault.new_data_key("team-a", b"")

    asyncio.run(scenario())
    assert double.requests == []
    assert "hidden" not in caplog.text


async def test_vault_wraps_and_unwraps_a_data_key(double: FakeVault, tmp_path: Path) -> None:
    async with connected_vault(double, tmp_path) as harness:
        data_key = await harness.vault.new_data_key("team-a", b'{"a":"b"}')
        assert data_key.wrapped.startswith(b"vault:v1:")
        fresh = VaultHarness(double, tmp_path)
        opened = await fresh.vault.unwrap_data_key("team-a", data_key.wrapped, b'{"a":"b"}')
        assert opened == data_key.key
        with pytest.raises(KeyUnusable):
            await fresh.vault.unwrap_data_key("team-a", data_key.wrapped, b"")
        await fresh.vault.close()
        path, body = double.requests[0]
        assert path == "/v1/transit/encrypt/team-a"
        assert base64.b64decode(body["plaintext"]) == data_key.key
        assert base64.b64decode(body["associated_data"]) == b'{"a":"b"}'


async def test_default_key_gets_a_valid_vault_name(double: FakeVault, tmp_path: Path) -> None:
    """AWS calls the default key aws/s3, but Vault key names cannot contain a slash."""
    async with connected_vault(double, tmp_path) as harness:
        data_key = await harness.vault.new_data_key("aws/s3", b"")
        harness.clock.seconds += 61
        assert await harness.vault.unwrap_data_key("aws/s3", data_key.wrapped, b"") == data_key.key
        assert {path.rpartition("/")[2] for path, _ in double.requests} == {"aws-s3"}


def test_standby_redirect_to_the_active_server_is_followed(double, tmp_path, monkeypatch):
    with serving() as standby:
        standby.active = double.url
        connect = client.connect

        async def connect_to_doubles_only(origin, *arguments, **options):
            assert origin in map(client.Origin.from_url, (double.url, standby.url))
            return await connect(origin, *arguments, **options)

        monkeypatch.setattr(client, "connect", connect_to_doubles_only)

        async def scenario() -> None:
            async with connected_vault(standby, tmp_path) as harness:
                data_key = await harness.vault.new_data_key("team-a", b"")
                harness.clock.seconds += 61
                assert (
                    await harness.vault.unwrap_data_key("team-a", data_key.wrapped, b"")
                    == data_key.key
                )
                assert len(double.requests) == len(standby.requests) == 2
                # Redirect loops and plaintext redirects to another host are not followed.
                for elsewhere in (
                    standby.url,
                    "http://vault.example.com",
                    "https://127.0.0.1:9",
                    "",
                ):
                    standby.active = elsewhere or "/v1"
                    with pytest.raises(KeyServiceUnavailable):
                        await harness.vault.new_data_key("team-a", b"")

        asyncio.run(scenario())


async def test_unwrapped_key_is_cached_for_a_minute(double: FakeVault, tmp_path: Path) -> None:
    async with connected_vault(double, tmp_path) as harness:
        data_key = await harness.vault.new_data_key("team-a", b"")
        for _ in range(3):
            assert (
                await harness.vault.unwrap_data_key("team-a", data_key.wrapped, b"") == data_key.key
            )
        assert len(double.requests) == 1
        harness.clock.seconds += 61
        await harness.vault.unwrap_data_key("team-a", data_key.wrapped, b"")
        assert [path for path, _ in double.requests][1:] == ["/v1/transit/decrypt/team-a"]


async def test_closed_connection_is_reopened(double: FakeVault, tmp_path: Path) -> None:
    async with connected_vault(double, tmp_path) as harness:
        double.drop = True
        for _ in range(12):
            await harness.vault.new_data_key("team-a", b"")


async def test_keys_wrapped_by_the_ring_are_unwrapped_by_the_ring(
    double: FakeVault, tmp_path: Path
) -> None:
    async with connected_vault(double, tmp_path) as harness:
        assert await harness.vault.unwrap_data_key("a", b"\0\0\0\x01rest", b"") == b"elsewhere"
        assert double.requests == []


async def test_a_renewed_token_is_used_at_once(double: FakeVault, tmp_path: Path) -> None:
    async with connected_vault(double, tmp_path) as harness:
        harness.token.write_text("expired")
        with pytest.raises(KeyServiceDenied):
            await harness.vault.new_data_key("team-a", b"")
        harness.token.write_text(TOKEN)
        await harness.vault.new_data_key("team-a", b"")
        harness.token.unlink()
        with pytest.raises(KeyServiceUnavailable):
            await harness.vault.new_data_key("team-a", b"")


async def test_token_file_may_come_from_powershell(double: FakeVault, tmp_path: Path) -> None:
    async with connected_vault(double, tmp_path) as harness:
        harness.token.write_bytes(f"{TOKEN}\r\n".encode("utf-16"))
        assert await harness.vault.new_data_key("team-a", b"")


async def test_key_that_cannot_be_created_is_unknown(double: FakeVault, tmp_path: Path) -> None:
    async with connected_vault(double, tmp_path) as harness:
        double.denied = {("encrypt", "invented"), ("encrypt", "team-a")}
        with pytest.raises(KeyNotFound):
            await harness.vault.new_data_key("invented", b"")
        with pytest.raises(KeyServiceDenied):
            await harness.vault.new_data_key("team-a", b"")
        double.denied.add(("decrypt", "invented"))
        with pytest.raises(KeyServiceDenied):
            await harness.vault.new_data_key("invented", b"")


@pytest.mark.parametrize(
    ("status", "content", "error"),
    [
        (400, b'{"errors":["encryption key not found"]}', KeyNotFound),
        (404, b'{"errors":[]}', KeyNotFound),
        (403, b'{"errors":["permission denied"]}', KeyServiceDenied),
        (400, b'{"errors":["invalid ciphertext"]}', KeyUnusable),
        (503, b'{"errors":["Vault is sealed"]}', KeyServiceUnavailable),
        (500, b"<html>", KeyServiceUnavailable),
        (200, b"[]", KeyServiceUnavailable),
        (200, b'{"data":{}}', KeyServiceUnavailable),
    ],
)
async def test_vault_errors_are_translated(
    double: FakeVault, tmp_path: Path, status: int, content: bytes, error: type[Exception]
) -> None:
    async with connected_vault(double, tmp_path) as harness:
        double.failing = (status, content)
        with pytest.raises(error):
            await harness.vault.new_data_key("team-a", b"")


async def test_queued_requests_time_out_while_vault_hangs(
    double: FakeVault, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(vault, "OPERATION_TIMEOUT_SECONDS", 0.1)
    async with connected_vault(double, tmp_path) as harness:
        monkeypatch.setattr(harness.vault._client, "request", lambda *_: asyncio.sleep(10))
        count = 3 * vault.CONCURRENT_REQUESTS_MAX
        requests = [harness.vault.new_data_key("team-a", b"") for _ in range(count)]
        async with asyncio.timeout(5):
            results = await asyncio.gather(*requests, return_exceptions=True)
        assert {type(one) for one in results} == {KeyServiceUnavailable}


def test_offline_vault_is_unavailable(tmp_path: Path) -> None:
    async def main() -> None:
        token = tmp_path / "token"
        token.write_text(TOKEN)
        settings = VaultSettings(f"http://127.0.0.1:{closed.getsockname()[1]}", str(token))
        vault = VaultTransit(
            settings, FallbackKeyService(), clock=FakeClock(), randomness=SystemRandomness()
        )
        with pytest.raises(KeyServiceUnavailable):
            await vault.new_data_key("team-a", b"")
        await vault.close()

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        asyncio.run(main())
    with pytest.raises(ValueError, match="not an http"):
        VaultTransit(
            VaultSettings("ftp://x", ""),
            FallbackKeyService(),
            clock=FakeClock(),
            randomness=SystemRandomness(),
        )
