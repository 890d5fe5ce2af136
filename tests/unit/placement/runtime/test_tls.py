"""Renewed certificate files take effect without a restart."""

import asyncio
import logging
import shutil
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from gateway.http.server import serve_http
from gateway.http.settings import HttpSettings
from gateway.http_client.client import Origin, connect
from ops.admin.api.app import build_health_app
from ops.admin.api.server import AdminPortServer
from ops.processes.node.process import build_server_tls_context
from placement.rpc.handshake import ClusterKey
from placement.rpc.server import RpcServer
from placement.runtime import tls
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.tls import TlsFiles, client_context, server_context
from tests.support.doubles.certificates import documented_certificates
from tests.support.etcd_operator import write_certificates

Serving = Callable[[socket.socket, str, str], Any]


def fetch_certificate(port: int) -> bytes:
    """Return the certificate that the server presents to a new connection."""
    return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(("127.0.0.1", port), timeout=5))


def der(file: Path) -> bytes:
    return ssl.PEM_cert_to_DER_cert(file.read_text())


@asynccontextmanager
async def s3_port(listener: socket.socket, certificate: str, key: str) -> AsyncIterator[None]:
    shutdown, started = asyncio.Event(), asyncio.Event()
    serving = asyncio.create_task(
        serve_http(
            listener,
            None,  # type: ignore[arg-type]  # nothing is asked
            tls_cert=certificate,
            tls_key=key,
            shutdown=shutdown,
            drain_seconds=0.1,
            settings=HttpSettings(),
            clock=SystemClock(),
            randomness=SystemRandomness(),
            started=started,
        )
    )
    await started.wait()
    yield
    shutdown.set()
    await serving


@asynccontextmanager
async def admin_port(listener: socket.socket, certificate: str, key: str) -> AsyncIterator[None]:
    port = AdminPortServer(listener, build_health_app(lambda: None, lambda: b""), certificate, key)  # type: ignore[arg-type,return-value]
    await port.start()
    yield
    await port.stop()


@asynccontextmanager
async def node_port(listener: socket.socket, certificate: str, key: str) -> AsyncIterator[None]:
    port = listener.getsockname()[1]
    listener.close()
    server = RpcServer({}, name="node")
    files = build_server_tls_context(Path(certificate), Path(key))
    await server.listen_tcp("127.0.0.1", port, ClusterKey(bytes(32)), files)
    yield
    await server.close()


@pytest.mark.parametrize("serving", [s3_port, admin_port, node_port])
async def test_every_port_serves_a_renewed_certificate(tmp_path: Path, serving: Serving) -> None:
    """While only one of the two files has been replaced, the old certificate stays in use."""
    write_certificates(tmp_path)
    (tmp_path / "new").mkdir()
    write_certificates(tmp_path / "new")
    certificate, key = tmp_path / "server.pem", tmp_path / "server.key"
    old, new = der(certificate), der(tmp_path / "new" / "server.pem")
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    async with serving(listener, str(certificate), str(key)):
        assert await asyncio.to_thread(fetch_certificate, port) == old
        (tmp_path / "new" / "server.pem").rename(certificate)
        assert await asyncio.to_thread(fetch_certificate, port) == old
        (tmp_path / "new" / "server.key").rename(key)
        assert await asyncio.to_thread(fetch_certificate, port) == new


def test_unusable_certificate_files_are_logged_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    write_certificates(tmp_path)
    context = server_context(str(tmp_path / "server.pem"), str(tmp_path / "server.key"))
    (tmp_path / "server.key").write_text("half a key")
    with caplog.at_level(logging.WARNING):
        for _ in range(3):
            context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)
    assert len(caplog.records) == 1
    assert "keeping the previous contents" in caplog.text
    with pytest.raises(OSError, match=r"server\.key cannot be read: it is not in PEM format"):
        server_context(str(tmp_path / "server.pem"), str(tmp_path / "server.key"))


def handshake(client: ssl.SSLContext, server: ssl.SSLContext, name: str = "localhost") -> None:
    """Perform a TLS handshake in memory. Raise ssl.SSLError if it fails."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [
        client.wrap_bio(down, up, server_hostname=name),
        server.wrap_bio(up, down, server_side=True),
    ]
    for _ in range(4):
        for side in sides:
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue


def test_client_trusts_a_renewed_ca(tmp_path: Path) -> None:
    write_certificates(tmp_path)
    client = client_context(TlsFiles(str(tmp_path / "ca.pem")))
    files = str(tmp_path / "server.pem"), str(tmp_path / "server.key")
    handshake(client, server_context(*files))
    shutil.copytree(tmp_path, tmp_path / "former")
    write_certificates(tmp_path)
    handshake(client, server_context(*files))
    former = tmp_path / "former"
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(client, server_context(str(former / "server.pem"), str(former / "server.key")))


@pytest.fixture
def strict(monkeypatch: pytest.MonkeyPatch) -> None:
    """Create SSL contexts with the strict defaults of Python 3.13."""
    made = ssl.create_default_context

    def create(*arguments: Any, **options: Any) -> ssl.SSLContext:
        context = made(*arguments, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", create)


@pytest.mark.usefixtures("strict")
def test_private_ca_without_newer_extensions_is_trusted(tmp_path: Path) -> None:
    """Host names are still verified, and certificates from other CAs are rejected."""
    write_certificates(tmp_path)
    server = server_context(str(tmp_path / "server.pem"), str(tmp_path / "server.key"))
    authorities = str(tmp_path / "ca.pem")
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(ssl.create_default_context(cafile=authorities), server)
    client = client_context(TlsFiles(authorities))
    handshake(client, server)
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        handshake(client, server, "elsewhere")
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(client_context(), server)


def test_intermediate_ca_can_be_the_trust_anchor(tmp_path: Path) -> None:
    """CA files often contain the issuing CA without its root."""
    write_certificates(tmp_path)
    server = server_context(str(tmp_path / "server.pem"), str(tmp_path / "server.key"))
    client = client_context(TlsFiles(str(tmp_path / "server.pem")))
    handshake(client, server)
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        handshake(client, server, "elsewhere")


@pytest.mark.usefixtures("strict")
def test_documented_ca_passes_strict_verification(tmp_path: Path) -> None:
    documented_certificates(tmp_path)
    server = server_context(str(tmp_path / "localhost.crt"), str(tmp_path / "localhost.key"))
    handshake(ssl.create_default_context(cafile=str(tmp_path / "ca.crt")), server)


@pytest.mark.usefixtures("strict")
async def test_server_certificate_can_be_its_own_trust_anchor(tmp_path: Path) -> None:
    """The console trusts the store's own certificate under any host name."""
    write_certificates(tmp_path)
    certificate, key = str(tmp_path / "server.pem"), str(tmp_path / "server.key")
    listener = socket.create_server(("127.0.0.2", 0))
    port = listener.getsockname()[1]
    async with s3_port(listener, certificate, key):
        connection = await connect(Origin("https", "127.0.0.2", port), certificate)
        connection.close()
        with pytest.raises(ssl.SSLCertVerificationError):
            await connect(Origin("https", "127.0.0.2", port), str(tmp_path / "client.pem"))


def test_system_ca_file_is_watched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_certificates(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    assert tls.watched_paths(TlsFiles())[0] == str(tmp_path / "ca.pem")


def test_the_systems_cas_are_trusted_instead_of_pythons_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_certificates(tmp_path)
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.setattr(tls, "SYSTEM_CA_FILES", (str(tmp_path / "none"), str(tmp_path / "ca.pem")))
    context: Any = client_context()
    trusted = context.reloader.get().get_ca_certs(binary_form=True)
    assert trusted == [ssl.PEM_cert_to_DER_cert((tmp_path / "ca.pem").read_text())]
    assert tls.watched_paths(TlsFiles())[0] == str(tmp_path / "ca.pem")
