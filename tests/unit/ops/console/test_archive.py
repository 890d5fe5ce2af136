"""Downloading a folder as a ZIP archive."""

import asyncio
import io
import stat
import zipfile
from types import SimpleNamespace
from typing import Any

from ops.console.archive import stream_zip
from ops.console.bulk import BulkJob
from ops.console.store import StoreClient


class Folder(StoreClient):
    """A store with an explicit folder marker and one file in that folder."""

    def __init__(self) -> None:
        pass

    async def request(
        self, method: str, bucket: Any = None, key: Any = None, *_: Any, **__: Any
    ) -> Any:
        if key is not None:
            return SimpleNamespace(body=b"x")
        listed = "".join(
            f"<Contents><Key>{name}</Key><Size>{size}</Size>"
            "<LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>"
            for name, size in (("a/", 0), ("a/b", 1))
        )
        return SimpleNamespace(body=f"<ListBucketResult>{listed}</ListBucketResult>".encode())


def test_archive_entries_have_usable_permissions() -> None:
    async def download() -> bytes:
        return b"".join(
            [piece async for piece in stream_zip(Folder(), BulkJob("download", "b", (), ("a/",)))]
        )

    with zipfile.ZipFile(io.BytesIO(asyncio.run(download()))) as file:
        modes = {info.filename: info.external_attr >> 16 for info in file.infolist()}
        assert file.read("a/b") == b"x"
    assert {name: stat.filemode(mode) for name, mode in modes.items()} == {
        "a/": "drwxr-xr-x",
        "a/b": "-rw-r--r--",
    }
