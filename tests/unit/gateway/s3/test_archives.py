"""Tar archives, their compression, and the keys and headers of their entries."""

import asyncio
import bz2
import contextlib
import gzip
import random
import tarfile
from base64 import b64decode

import pytest

from gateway.blobs.read.reader import BlobStream
from gateway.blobs.write.bodies import StreamBody
from gateway.s3 import archives
from gateway.s3.decompression import open_decompressed
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.snowball import build_entry_headers, build_entry_key, parse_snowball_options
from tests.support.archives import tar_of

S2_ARCHIVE = b64decode(
    "/wYAAFMyc1R3TwB9AACp7RUJgLgHGHMyLnR4dAARARUATQAwCQBWCAAUMzU0NzQ3ERQBASQAMDEwMzAwACAwwmoAygUA"
    "GHVzdGFyADARbBUAMQ2+EcmKMgARBBUAdQBhEQEVAFMMcG90IBEEGQCgAxBzaGFyZBEGHQCv1AA/GNcBAAhlbmRjLNoBAA=="
)
"""An archive that Go's tar and S2 writers made of `S2_TEXT`, without the closing blocks."""
S2_TEXT = b"a" * 100 + b"pot " * 300 + b"shard " * 20_000 + b"pot pot pot pot end"


async def unpack(archive: bytes, size_bytes_max: int = 1 << 24) -> dict[str | None, bytes]:
    reader = await open_decompressed(StreamBody(BlobStream.of(archive)), size_bytes_max)
    options, files = parse_snowball_options({}), {}
    async for entry in archives.read_entries(reader):
        build_entry_headers(entry, options)
        files[build_entry_key(entry, options)] = await entry.body.read_all()
    return files


def code_of(archive: bytes) -> ErrorCode:
    with pytest.raises(S3Error) as caught:
        asyncio.run(unpack(archive))
    return caught.value.code


def test_every_format_is_read() -> None:
    files = {"ü" * 40 + "/" + "n" * 99: bytes(700_000), "b": random.Random(1).randbytes(300_000)}
    for form in (tarfile.USTAR_FORMAT, tarfile.GNU_FORMAT, tarfile.PAX_FORMAT):
        plain = tar_of(*files.items(), form=form)
        two_members = gzip.compress(plain[:1000]) + gzip.compress(plain[1000:])
        for archive in (plain, gzip.compress(plain), two_members):
            assert asyncio.run(unpack(archive)) == files
    assert asyncio.run(unpack(S2_ARCHIVE)) == {"s2.txt": S2_TEXT}
    assert asyncio.run(unpack(b"")) == {}


def test_unsafe_and_unsupported_archives_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archives, "ENTRIES_MAX", 3)
    good = tar_of(("a", b"1"))
    cases = {
        ErrorCode.ENTITY_TOO_LARGE: [
            gzip.compress(good + bytes(1 << 24), 1),
            tar_of(*[("a", b"")] * 4),
        ],
        ErrorCode.INVALID_REQUEST: [
            *(b"some text", good + good, gzip.compress(good)[:-1], S2_ARCHIVE[:-1]),
            *(tar_of((path, b"")) for path in ("a/../b", "\udcff", ".")),
            *(tar_of(("a", b"", {"Expires": "x" * size})) for size in (20_000, 300_000)),
        ],
        ErrorCode.INVALID_ARGUMENT: [tar_of(("a", b"", {"X-Amz-Meta-A": "1\r\nb: 2"}))],
        ErrorCode.NOT_IMPLEMENTED: [
            *(bz2.compress(good), tar_of(("link", "target"))),
            *(tar_of(("a", b"", {name: "1"})) for name in ("X-Ostraka-Replica", "X-Amz-Date")),
        ],
    }
    for code, rejected in cases.items():
        assert [code_of(archive) for archive in rejected] == [code] * len(rejected)


def test_a_damaged_compressed_archive_never_yields_other_data() -> None:
    async def check(archive: bytes) -> None:
        for at in range(len(archive)):
            for flip in (1, 0x80):
                damaged = archive[:at] + bytes([archive[at] ^ flip]) + archive[at + 1 :]
                with contextlib.suppress(S3Error):
                    assert await unpack(damaged) == {"s2.txt": S2_TEXT}, (at, flip)

    asyncio.run(check(S2_ARCHIVE))
    asyncio.run(check(gzip.compress(tar_of(("s2.txt", S2_TEXT)))))
