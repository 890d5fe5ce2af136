"""Reads the entries of a tar archive as a stream, in the ustar, PAX and GNU formats."""

import tarfile
from collections.abc import AsyncIterator, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from gateway.s3.decompression import STEP_BYTES, ChunkReader
from gateway.s3.errors import ErrorCode, S3Error, invalid_request
from gateway.s3.headers import parse_digits

ENTRIES_MAX: Final = 100_000
_EXTENSION_BYTES_MAX: Final = 256 << 10
"""Maximum total size of the PAX records and long names of one entry."""
_EXTENSION_TYPES: Final = (
    *(tarfile.XHDTYPE, tarfile.XGLTYPE, tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK),
)
_FILE_TYPES: Final = (tarfile.REGTYPE, tarfile.AREGTYPE, tarfile.CONTTYPE)
_TYPES_WITHOUT_DATA: Final = (
    *(tarfile.LNKTYPE, tarfile.SYMTYPE, tarfile.CHRTYPE),
    *(tarfile.BLKTYPE, tarfile.DIRTYPE, tarfile.FIFOTYPE),
)
_TYPE_FIELD: Final = slice(156, 157)


class EntryKind(Enum):
    """The type of an archive entry. OTHER covers links, devices and sparse files."""

    FILE = auto()
    DIRECTORY = auto()
    OTHER = auto()


class EntryBody:
    """The data of one entry, as an `UndecodedBody`. It is readable until the next entry is read."""

    is_paced = False

    def __init__(self, reader: ChunkReader, size_bytes: int) -> None:
        self.size_bytes: int | None = size_bytes
        self._reader = reader
        self._left_bytes = size_bytes

    async def read_into(self, buffer: memoryview) -> int:
        filled = 0
        while filled < len(buffer) and self._left_bytes:
            piece = await self._read_some(len(buffer) - filled)
            buffer[filled : filled + len(piece)] = piece
            filled += len(piece)
        return filled

    def take_if_received(self) -> bytes | None:
        return None

    async def read_all(self) -> bytes:
        data = bytearray(self._left_bytes)
        await self.read_into(memoryview(data))
        return bytes(data)

    async def skip(self) -> None:
        while self._left_bytes:
            await self._read_some(STEP_BYTES)

    async def _read_some(self, size_bytes_max: int) -> memoryview:
        piece = await self._reader.read_some(min(size_bytes_max, self._left_bytes))
        if not piece:
            raise _malformed_error("it ends in the middle of an entry")
        self._left_bytes -= len(piece)
        return piece


class ArchiveEntry(NamedTuple):
    """An entry with its PAX records. Bytes that are not UTF-8 appear as lone surrogates."""

    path: str
    kind: EntryKind
    size_bytes: int
    records: Mapping[str, str]
    body: EntryBody


async def read_entries(reader: ChunkReader) -> AsyncIterator[ArchiveEntry]:
    """Yield all entries, and read the stream to its end. Raises InvalidRequest or EntityTooLarge.

    The two empty blocks that end an archive are optional, because minio-go omits them.
    """
    records: dict[str, str] = {}
    count = extension_bytes = 0
    while (block := await reader.read(tarfile.BLOCKSIZE)).strip(b"\0"):
        path, kind, size_bytes = _parse_header(block, records)
        body = EntryBody(reader, size_bytes)
        if (code := block[_TYPE_FIELD]) in _EXTENSION_TYPES:
            extension_bytes += tarfile.BLOCKSIZE + size_bytes
            if extension_bytes > _EXTENSION_BYTES_MAX:
                raise _malformed_error("the extended headers of an entry exceed 256 KiB")
            records |= _parse_extension(code, await body.read_all())
        else:
            count += 1
            if count > ENTRIES_MAX:
                raise S3Error(
                    ErrorCode.ENTITY_TOO_LARGE,
                    f"The archive has more than {ENTRIES_MAX:,} entries. Split it.",
                )
            yield ArchiveEntry(path, kind, size_bytes, records, body)
            records, extension_bytes = {}, 0
            await body.skip()
        await EntryBody(reader, -size_bytes % tarfile.BLOCKSIZE).skip()
    if records:
        raise _malformed_error("it ends in the middle of an entry")
    while rest := await reader.read(STEP_BYTES):
        if rest.count(0) != len(rest):
            raise _malformed_error("more data follows its end")


def _malformed_error(reason: str) -> S3Error:
    return invalid_request(f"The body is not a valid tar archive: {reason}.")


def _parse_header(block: bytes, records: Mapping[str, str]) -> tuple[str, EntryKind, int]:
    """Return an entry's path, kind and data size, which preceding PAX records can override."""
    try:
        header = tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
    except tarfile.HeaderError as error:
        raise _malformed_error(str(error)) from None
    code, path = block[_TYPE_FIELD], records.get("path") or header.name
    size_bytes: int | None = header.size
    if "size" in records and code not in _EXTENSION_TYPES:
        size_bytes = parse_digits(records["size"], 20)
    if size_bytes is None or size_bytes < 0:
        raise _malformed_error("the size of an entry is invalid")
    kind = EntryKind.OTHER
    if code == tarfile.DIRTYPE or (header.isdir() and "path" not in records and not size_bytes):
        kind = EntryKind.DIRECTORY
    elif code in _FILE_TYPES and not any(name.startswith("GNU.sparse.") for name in records):
        kind = EntryKind.FILE
    return path, kind, 0 if code in _TYPES_WITHOUT_DATA else size_bytes


def _parse_extension(code: bytes, data: bytes) -> dict[str, str]:
    """Return the records that an extended header sets for the next entry."""
    if code == tarfile.GNUTYPE_LONGNAME:
        return {"path": data.rstrip(b"\0").decode(errors="surrogateescape")}
    records: dict[str, str] = {}
    at = 0
    while code == tarfile.XHDTYPE and at < len(data):  # each record is "LENGTH NAME=VALUE\n"
        digits = data[at : at + 8].partition(b" ")[0]
        length = int(digits) if digits.isdigit() else 0
        record = data[at + len(digits) + 1 : at + length]
        name, equals, value = record.decode(errors="surrogateescape").partition("=")
        if not equals or not value.endswith("\n") or at + length > len(data):
            raise _malformed_error("a PAX record is invalid")
        records[name] = value[:-1]
        at += length
    return records
