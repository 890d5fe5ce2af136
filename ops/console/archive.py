"""Streams objects as one ZIP file, using a few MiB of memory regardless of their size."""

import io
import zipfile
from collections.abc import AsyncIterator
from typing import Final

from ops.console import responses as answers
from ops.console.bulk import Job
from ops.console.store import Refused, Store, read

PIECE_SIZE_BYTES: Final = 1 << 20
"""The number of bytes of an object that one range request fetches."""
MISSING: Final = "MISSING FILES.txt"
_FILE: Final = 0o100644 << 16
_FOLDER: Final = 0o040755 << 16 | 0x10
"""The file mode of extracted folders. 0x10 is the Windows directory attribute."""


class _Written(io.RawIOBase):
    """A write-only stream that buffers ZIP output until the caller takes it."""

    def __init__(self) -> None:
        self._bytes = bytearray()

    def writable(self) -> bool:
        return True

    def write(self, data: "bytes | bytearray | memoryview") -> int:  # type: ignore[override]
        self._bytes += data
        return len(data)

    def take(self) -> bytes:
        taken, self._bytes = bytes(self._bytes), bytearray()
        return taken


async def archive(store: Store, job: Job) -> AsyncIterator[bytes]:
    """Yield a ZIP file of the job's objects in chunks.

    Objects that cannot be read are listed in a text file inside the archive.
    """
    written = _Written()
    missing: list[str] = []
    names: set[str] = set()
    with zipfile.ZipFile(written, "w", allowZip64=True) as file:
        async for found in _objects(store, job, missing):
            name = _free(name_inside(found.key.removeprefix(job.base)), names)
            info = zipfile.ZipInfo(name, _date(found.modified))
            info.file_size = found.size_bytes
            info.external_attr = _FILE
            if name.endswith("/"):
                info.external_attr = _FOLDER
                file.writestr(info, b"")
                continue
            try:
                first = await _piece(store, job.bucket, found, 0)
            except Refused as refused:
                missing.append(f"{found.key}: {refused}")
                continue
            with file.open(info, "w", force_zip64=found.size_bytes >= 1 << 31) as inside:
                inside.write(first)
                yield written.take()
                for begin in range(len(first), found.size_bytes, PIECE_SIZE_BYTES):
                    # An error here aborts the download, so a truncated file is never taken as
                    # complete.
                    inside.write(await _piece(store, job.bucket, found, begin))
                    yield written.take()
        if missing:
            file.writestr(_free(MISSING, names), "\n".join(missing) + "\n")
    yield written.take()


def name_inside(key: str) -> str:
    """Convert an object key to a ZIP entry name that cannot escape the extraction directory."""
    parts = key.replace("\\", "_").replace("\0", "_").split("/")
    kept = [part + "_" if part in (".", "..") else part.replace(":", "_") for part in parts]
    name = "/".join(part for part in kept if part)
    return (name or "_") + ("/" if key.endswith("/") and name else "")


def _free(name: str, names: set[str]) -> str:
    """Add `name` to `names` and return it, with a number inserted if it is already in use."""
    free, number = name, 1
    while free in names:
        number += 1
        free = f"{number} {name}" if "/" not in name else name.replace("/", f" {number}/", 1)
    names.add(free)
    return free


def _date(modified: str) -> tuple[int, int, int, int, int, int]:
    """Convert an ISO 8601 timestamp to a ZIP date tuple. ZIP cannot represent years before 1980."""
    year, month, day = (int(part) for part in modified[:10].split("-"))
    hour, minute, second = (int(part) for part in modified[11:19].split(":"))
    return max(year, 1980), month, day, hour, minute, second


async def _objects(store: Store, job: Job, missing: list[str]) -> AsyncIterator[answers.Listed]:
    for key in job.keys:
        try:
            told = await store.head(job.bucket, key, "")
        except Refused as refused:
            missing.append(f"{key}: {refused}")
            continue
        yield answers.headed(key, told)
    for folder in job.folders:
        async for each in _within(store, job.bucket, folder):
            yield each


async def _within(store: Store, bucket: str, folder: str) -> AsyncIterator[answers.Listed]:
    token = ""
    while True:
        query = (
            *(("list-type", "2"), ("encoding-type", "url"), ("prefix", folder)),
            *((("continuation-token", token),) if token else ()),
        )
        found = read(answers.folder_in, (await store.ask("GET", bucket, query=query)).body)
        for each in found.objects:
            yield each
        token = found.following
        if not token:
            return


async def _piece(store: Store, bucket: str, found: answers.Listed, begin: int) -> bytes:
    if not found.size_bytes:
        return b""
    end = min(begin + PIECE_SIZE_BYTES, found.size_bytes) - 1
    headers = {"range": f"bytes={begin}-{end}"}
    if found.etag:
        headers["if-match"] = found.etag
    return (await store.ask("GET", bucket, found.key, headers=headers)).body
