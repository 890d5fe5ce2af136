"""Connections to a real PostgreSQL: TLS, the forms of the URL, and the search for the primary."""

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing
from pathlib import Path
from urllib.parse import quote

import pytest

from ops.config.database import DatabaseOptions
from placement.errors import MetastoreUnavailable
from placement.metastore.postgres import connections
from placement.metastore.postgres.server import PostgresDatabase
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.postgres_process import USER, PostgresCluster, require_postgres

UNUSABLE_HOME = "/" + "x" * 300
"""Unlike a directory without permissions, this fails for root too."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PostgresCluster]:
    """A server that requires TLS, with a certificate for 127.0.0.1 that is its own CA."""
    require_postgres()
    folder = tmp_path_factory.mktemp("tls")
    certificate, key = certificate_for_loopback(folder)
    for source, name in ((certificate, "ca.pem"), (certificate, "server.pem"), (key, "server.key")):
        shutil.copy(source, folder / name)
    with PostgresCluster(tls=folder) as running:
        yield running


def connect(
    cluster: PostgresCluster, query: str = "", host: str = "127.0.0.1", ca: Path | None = None
) -> str:
    """Connect as a process with these options does. Return "TLS", "plain" or the error."""
    password_file = cluster.folder / "password"
    password_file.write_text(cluster.password)
    url = f"postgresql://{USER}@{host}:{cluster.primary.port}/postgres?{query}".rstrip("?")
    options = DatabaseOptions(metadata=url, metadata_password_file=password_file, metadata_ca=ca)
    address = options.address()
    assert address is not None

    async def describe() -> str:
        with closing(PostgresDatabase(address)) as database:
            async with database.connection() as connection:
                own = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
                return "TLS" if (await connection.fetch(own))[0][0] else "plain"

    try:
        return asyncio.run(describe())
    except MetastoreUnavailable as error:
        return str(error)


@pytest.mark.parametrize("is_home_usable", [True, False])
def test_each_mode_checks_what_it_promises_whatever_the_home_directory(
    cluster: PostgresCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_home_usable: bool
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path) if is_home_usable else UNUSABLE_HOME)
    ca, other_ca = cluster.folder / "ca.pem", certificate_for_loopback(tmp_path)[0]
    assert connect(cluster) == connect(cluster, "sslmode=require", "localhost") == "TLS"
    assert "no encryption" in connect(cluster, "sslmode=disable")
    for mode in ("require", "verify-ca", "verify-full"):
        assert connect(cluster, f"sslmode={mode}", ca=ca) == "TLS"
        assert "mismatch" in connect(cluster, f"sslmode={mode}", "localhost", ca)
        assert "verify failed" in connect(cluster, f"sslmode={mode}&sslrootcert={other_ca}")
    assert connect(cluster, f"sslmode=verify-ca&sslrootcert={ca}", "localhost") == "TLS"


def test_only_the_default_mode_accepts_a_server_without_tls(
    shared_database: tuple[PostgresCluster, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", UNUSABLE_HOME)
    assert connect(shared_database[0]) == "plain"
    assert "rejected SSL upgrade" in connect(shared_database[0], "sslmode=require")


def test_the_systems_cas_can_verify_the_server(
    cluster: PostgresCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "verify failed" in connect(cluster, "sslrootcert=system")
    monkeypatch.setenv("SSL_CERT_FILE", str(cluster.folder / "ca.pem"))
    assert connect(cluster, "sslrootcert=system") == "TLS"
    assert "mismatch" in connect(cluster, "sslrootcert=system", "localhost")


def test_the_host_can_be_the_directory_of_a_socket(cluster: PostgresCluster) -> None:
    assert connect(cluster, host=quote(str(cluster.folder), safe="")) == "plain"


async def test_readers_keep_their_connections_until_another_primary_appears(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    require_postgres()
    monkeypatch.setattr(connections, "_RECONNECT_SECONDS_MIN", 0)
    monkeypatch.setattr(connections, "_NEWER_PRIMARY_WAIT_SECONDS", 30)

    async def list_sessions(database: PostgresDatabase) -> set[tuple[int, int]]:
        async with AsyncExitStack() as stack:
            held = [await stack.enter_async_context(database.connection()) for _ in range(4)]
            return {(one.server[1], one.raw.get_server_pid()) for one in held}

    with PostgresCluster(standby=True) as pair:
        (password_file := pair.folder / "password").write_text(pair.password)
        url = pair.url("postgres", with_password=False)
        address = DatabaseOptions(metadata=url, metadata_password_file=password_file).address()
        assert address is not None
        assert pair.standby is not None
        with closing(PostgresDatabase(address)) as database:
            before = await list_sessions(database)
            database.reconnect()
            assert len(await list_sessions(database) - before) == 1

            pair.standby.promote()
            database.reconnect()
            assert {port for port, _ in await list_sessions(database)} == {pair.standby.port}
