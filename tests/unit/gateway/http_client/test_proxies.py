"""Outgoing requests use a proxy only if that is enabled."""

import asyncio
import contextlib
import ssl

import pytest

from gateway.http_client import proxies
from gateway.http_client.client import HttpClient
from gateway.http_client.proxies import USE_PROXY, parse_proxy_settings
from ops.cli.main import run
from placement.runtime.tls import server_context
from tests.support.doubles.certificates import certificate_for_loopback

ENABLED = {USE_PROXY: "true", "HTTPS_PROXY": "proxy.test:3128"}


def test_conventional_variables_alone_change_nothing():
    assert not parse_proxy_settings({"HTTPS_PROXY": "proxy.test", "http_proxy": "x://"}).proxies


@pytest.mark.parametrize(
    ("listed", "direct", "proxied"),
    [
        ("", "localhost 127.0.0.2 ::1", "a.test"),
        ("*", "a.test 192.0.2.1", ""),
        ("A.test, .b.test,*.c.test", "a.test x.a.test. b.test x.c.test", "xa.test"),
        ("192.0.2.0/25,2001:db8::/64", "192.0.2.1 2001:db8::1", "192.0.2.200 a.test"),
        ("a.test:443,b.test:80,[2001:db8::1]:443", "a.test 2001:db8::1", "b.test"),
    ],
)
def test_no_proxy(listed, direct, proxied):
    settings = parse_proxy_settings(ENABLED | {"NO_PROXY": listed})
    hosts = f"{direct} {proxied}".split()
    assert [each for each in hosts if settings.proxy_for("https", each, 443)] == proxied.split()
    assert settings.proxy_for("http", "z.test", 80) is None


@pytest.mark.parametrize("url", ["", "socks5://u:hidden@p.test", "http://u:hidden/@p.test"])
def test_invalid_proxy_stops_a_command_without_showing_the_password(url, monkeypatch, capsys):
    for name in ("http_proxy", "HTTP_PROXY", "https_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv(USE_PROXY, "true")
    monkeypatch.setenv("HTTPS_PROXY", url)
    assert run(["completion", "bash"]) != 0
    message = capsys.readouterr().err
    assert "HTTPS_PROXY" in message
    assert "hidden" not in message


@pytest.fixture
def fetch(tmp_path, monkeypatch):
    """Sends two requests to a server that is also the proxy, and returns what it received."""
    certificate, key = certificate_for_loopback(tmp_path)
    monkeypatch.setattr(proxies, "_ALWAYS_DIRECT", ())
    heads = []

    async def serve(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            while head := (await reader.readuntil(b"\r\n\r\n")).decode():
                is_signed_in = "Proxy-Authorization: Basic dTpwQA==" in head
                heads.append((head.partition(" HTTP/")[0], is_signed_in))
                if not head.startswith("CONNECT"):
                    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
                elif is_signed_in:
                    writer.write(b"HTTP/1.0 200 Connection established\r\n\r\n")
                    await writer.start_tls(server_context(str(certificate), str(key)))
                else:
                    writer.write(b"HTTP/1.1 407 No\r\nContent-Length: 2\r\n\r\nno")

    async def fetch(scheme, user="u:p%40@", trusted=certificate, **options):
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            monkeypatch.setenv(USE_PROXY, "1")
            monkeypatch.setenv("no_proxy", "other.test")
            monkeypatch.setenv(f"{scheme}_proxy", f"http://{user}{address}")
            tls = ssl.create_default_context(cafile=trusted)
            client = HttpClient(timeout_seconds=10, body_size_bytes_max=9, tls=tls, **options)
            with contextlib.closing(client):
                for _ in range(2):
                    assert (
                        await client.request("GET", f"{scheme}://{address}/a", {})
                    ).body == b"ok"
        return [(line.replace(address, "HOST"), is_signed_in) for line, is_signed_in in heads]

    return fetch


async def test_https_reuses_a_tunnel_and_keeps_the_password_out_of_it(fetch):
    assert await fetch("https") == [("CONNECT HOST", True), ("GET /a", False), ("GET /a", False)]


async def test_http_is_forwarded(fetch):
    assert await fetch("http") == [("GET http://HOST/a", True)] * 2


async def test_direct_client_ignores_the_proxy(fetch):
    assert await fetch("http", is_direct=True) == [("GET /a", False)] * 2


async def test_rejected_tunnel_names_the_proxy(fetch):
    with pytest.raises(ConnectionError, match=r"the proxy .* 407"):
        await fetch("https", user="")


async def test_certificate_is_verified_through_the_tunnel(fetch):
    with pytest.raises(ssl.SSLCertVerificationError):
        await fetch("https", trusted=None)
