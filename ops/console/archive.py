"""Streams objects as one ZIP file, using a few MiB of memory regardless of their size."""

import io
import zipfile
from collections.abc import AsyncIterator
from typing import Final

from ops.console import responses
from ops.console.bulk import BulkJob
from ops.console.store import ConsoleError, StoreClient, nonempty_query

CHUNK_SIZE_BYTES: Final = 1 << 20
"""The number of bytes of an object that one range request fetches."""
MISSING_LIST_NAME: Final = "MISSING FILES.txt"
_FILE_ATTRIBUTES: Final = 0o100644 << 16
_FOLDER_ATTRIBUTES: Final = 0o040755 << 16 | 0x10
"""The file mode of extracted folders. 0x10 is the Windows directory attribute."""


class _OutputBuffer(io.RawIOBase):
    """A write-only stream that buffers ZIP output until the caller takes it."""

    def __init__(self) -> None:
        self._bytes = bytearray()

    def writable(self) -> bool:
        return True

    def write(self, data: bytes | bytearray | memoryview) -> int:  # type: ignore[override]
        self._bytes += data
        return len(data)

    def take(self) -> bytes:
        taken, self._bytes = bytes(self._bytes), bytearray()
        return taken


async def stream_zip(store: StoreClient, job: BulkJob) -> AsyncIterator[bytes]:
    """Yield a ZIP file of the job's objects in chunks.

    Objects that cannot be read are listed in a text file inside the archive.
    """
    output = _OutputBuffer()
    missing: list[str] = []
    names: set[str] = set()
    with zipfile.ZipFile(output, "w", allowZip64=True) as file:
        async for entry in _selected_objects(store, job, missing):
            name = _reserve_name(safe_zip_entry_name(entry.key.removeprefix(job.base)), names)
            info = zipfile.ZipInfo(name, _zip_date(entry.modified))
            info.file_size = entry.size_bytes
            info.external_attr = _FILE_ATTRIBUTES
            if name.endswith("/"):
                info.external_attr = _FOLDER_ATTRIBUTES
                file.writestr(info, b"")
                continue
            try:
                first = await _read_chunk(store, job.bucket, entry, 0)
            except ConsoleError as error:
                missing.append(f"{entry.key}: {error}")
                continue
            with file.open(info, "w", force_zip64=entry.size_bytes >= 1 << 31) as member:
                member.write(first)
                yield output.take()
                for begin in range(len(first), entry.size_bytes, CHUNK_SIZE_BYTES):
                    # An error here aborts the download, so a truncated file is never taken as
                    # complete.
                    member.write(await _read_chunk(store, job.bucket, entry, begin))
                    yield output.take()
        if missing:
            file.writestr(_reserve_name(MISSING_LIST_NAME, names), "\n".join(missing) + "\n")
    yield output.take()


def safe_zip_entry_name(key: str) -> str:
    """Convert an object key to a ZIP entry name that cannot escape the extraction directory."""
    parts = key.replace("\\", "_").replace("\0", "_").split("/")
    safe_parts = [part + "_" if part in (".", "..") else part.replace(":", "_") for part in parts]
    name = "/".join(part for part in safe_parts if part)
    return (name or "_") + ("/" if key.endswith("/") and name else "")


def _reserve_name(name: str, names: set[str]) -> str:
    """Add `name` to `names` and return it, with a number inserted if it is already in use."""
    unique, number = name, 1
    while unique in names:
        number += 1
        unique = f"{number} {name}" if "/" not in name else name.replace("/", f" {number}/", 1)
    names.add(unique)
    return unique


def _zip_date(modified: str) -> tuple[int, int, int, int, int, int]:
    """Convert an ISO 8601 timestamp to a ZIP date tuple. ZIP cannot represent years before 1980."""
    year, month, day = (int(part) for part in modified[:10].split("-"))
    hour, minute, second = (int(part) for part in modified[11:19].split(":"))
    return max(year, 1980), month, day, hour, minute, second


async def _selected_objects(
    store: StoreClient, job: BulkJob, missing: list[str]
) -> AsyncIterator[responses.ListedObject]:
    for key in job.keys:
        try:
            headers = await store.head_object(job.bucket, key, "")
        except ConsoleError as error:
            missing.append(f"{key}: {error}")
            continue
        yield responses.object_from_headers(key, headers)
    for folder in job.folders:
        async for each in _folder_objects(store, job.bucket, folder):
            yield each


async def _folder_objects(
    store: StoreClient, bucket: str, folder: str
) -> AsyncIterator[responses.ListedObject]:
    token = ""
    while True:
        query = (("list-type", "2"), ("encoding-type", "url"), ("prefix", folder))
        position = nonempty_query({"continuation-token": token})
        page = await store.get(responses.parse_folder, query + position, bucket)
        for each in page.objects:
            yield each
        token = page.next_token
        if not token:
            return


async def _read_chunk(
    store: StoreClient, bucket: str, entry: responses.ListedObject, begin: int
) -> bytes:
    if not entry.size_bytes:
        return b""
    end = min(begin + CHUNK_SIZE_BYTES, entry.size_bytes) - 1
    headers = {"range": f"bytes={begin}-{end}"}
    if entry.etag:
        headers["if-match"] = entry.etag
    return (await store.request("GET", bucket, entry.key, headers=headers)).body
