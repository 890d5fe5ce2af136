"""The error for a pooler that accepts a login but has no server connection left for it."""

import asyncio
from contextlib import closing

import pytest

from placement.errors import MetastoreUnavailable
from placement.metastore.postgres import connections
from placement.metastore.postgres.address import parse_database_url
from placement.metastore.postgres.server import PostgresDatabase


def message(kind: bytes, body: bytes) -> bytes:
    return kind + (4 + len(body)).to_bytes(4) + body


async def accept_login_and_stall(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    with closing(writer):
        await reader.readexactly(int.from_bytes(await reader.readexactly(4)) - 4)
        version = message(b"S", b"server_version\x0015.13\x00")
        writer.write(message(b"R", bytes(4)) + version + message(b"Z", b"I"))
        await reader.read()


async def test_a_full_pool_is_named_as_a_likely_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "STATEMENT_TIMEOUT_SECONDS", 0.05)
    async with await asyncio.start_server(accept_login_and_stall, "127.0.0.1", 0) as server:
        url = f"postgresql://app@127.0.0.1:{server.sockets[0].getsockname()[1]}/records"
        with (
            closing(PostgresDatabase(parse_database_url(f"{url}?sslmode=disable"))) as database,
            pytest.raises(MetastoreUnavailable, match=r"did not respond.*pool_size"),
        ):
            await database.read_settings()
