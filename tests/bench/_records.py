"""Fills a cluster's bucket with records that all refer to the shards of one real object.

The keys are spread evenly over the key space, and any of them can be computed from its number.
"""

import asyncio
import os
import struct
from collections.abc import AsyncIterator, Sequence
from contextlib import closing
from pathlib import Path

from gateway.metadata import keys
from placement.metastore.etcd import EtcdOptions, open_etcd
from placement.metastore.interface import OPERATIONS_MAX, Put, Range, Txn, prefix_end
from placement.metastore.postgres.address import parse_database_url
from placement.metastore.postgres.server import PostgresDatabase

TEMPLATE = "template"
"""The S3 key of the real object."""
_LOAD_SECONDS = 86_400.0
_ROWS_PER_CHUNK = 4096
_RANDOM_FILL_PERCENT = 69
"""How full the pages of a B-tree are after insertions in random order (ln 2)."""


def s3_key(place: int) -> bytes:
    """Return the 25-byte key at a 64-bit place in the key space."""
    return b"%016x/data.bin" % place


def loaded_key(number: int, count: int) -> bytes:
    """Return one of `count` keys. They ascend with their numbers."""
    step = (1 << 64) // count
    return s3_key(number * step + number * 0x9E3779B97F4A7C15 % step)


def _bucket_prefix(record_key: bytes) -> bytes | None:
    suffix = TEMPLATE.encode() + keys.KEY_TERMINATOR
    is_template = record_key.startswith(keys.OBJECTS) and record_key.endswith(suffix)
    return record_key.removesuffix(suffix) if is_template else None


async def load_into_etcd(endpoints: Sequence[str], count: int) -> None:
    store = await open_etcd(EtcdOptions(tuple(endpoints)))
    (template,) = (await store.range(Range(keys.OBJECTS, prefix_end(keys.OBJECTS)))).kvs
    prefix = _bucket_prefix(template.key)
    assert prefix is not None
    for first in range(0, count, OPERATIONS_MAX):
        numbers = range(first, min(first + OPERATIONS_MAX, count))
        puts = (
            Put(prefix + loaded_key(n, count) + keys.KEY_TERMINATOR, template.value)
            for n in numbers
        )
        await store.txn(Txn(success=tuple(puts)))
    await store.close()


async def _copy_data(
    prefix: bytes, value: bytes, revision: int, count: int
) -> AsyncIterator[bytes]:
    """Yield the rows in the binary format of COPY, in the order of the table's columns."""
    key_size = len(prefix + s3_key(0) + keys.KEY_TERMINATOR)
    head = struct.pack("!hiqiqiqiqi", 7, 8, revision, 8, revision, 8, 1, 8, 0, key_size) + prefix
    tail = keys.KEY_TERMINATOR + struct.pack("!i", len(value)) + value + struct.pack("!i", -1)
    yield b"PGCOPY\n\xff\r\n\x00" + bytes(8)
    for first in range(0, count, _ROWS_PER_CHUNK):
        numbers = range(first, min(first + _ROWS_PER_CHUNK, count))
        yield head + (tail + head).join([loaded_key(n, count) for n in numbers]) + tail
        await asyncio.sleep(0)
    yield struct.pack("!h", -1)


async def load_into_postgres(url: str, count: int) -> None:
    """Load records while the cluster is stopped. With `wal_level = minimal`, this writes no WAL.

    The keys arrive in order, which is fast, and fill the index as far as random ones would. The
    table is left as it would be after a vacuum.
    """
    with closing(PostgresDatabase(parse_database_url(url))) as database:
        async with database.connection() as connection:
            raw = connection.raw
            rows = await connection.fetch("SELECT * FROM ostraka.kv")
            ((prefix, template),) = ((p, row) for row in rows if (p := _bucket_prefix(row["key"])))
            await connection.execute(
                f"BEGIN; ALTER INDEX ostraka.kv_pkey SET (fillfactor = {_RANDOM_FILL_PERCENT});"
                " TRUNCATE ostraka.kv"
            )
            data = _copy_data(prefix, template["value"], template["mod_revision"], count)
            copy = raw.copy_to_table(
                "kv", schema_name="ostraka", source=data, format="binary", freeze=True
            )
            await connection.run(copy, _LOAD_SECONDS)
            await connection.run(
                raw.copy_records_to_table("kv", schema_name="ostraka", records=rows)
            )
            await connection.execute(
                "ALTER INDEX ostraka.kv_pkey RESET (fillfactor); COMMIT; ANALYZE ostraka.kv",
                _LOAD_SECONDS,
            )


def evict_from_page_cache(folder: Path) -> None:
    for path in folder.rglob("*"):
        if path.is_file():
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
