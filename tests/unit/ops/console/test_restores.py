"""Restoring the deleted objects of a folder, and emptying a bucket."""

import asyncio
import re
from types import SimpleNamespace
from typing import Any

import pytest

from ops.console import bulk
from ops.console.bulk import BulkJob, run_bulk_job_step
from ops.console.store import StoreClient


class Versions(StoreClient):
    """A store whose versions are tuples of key, version ID and a delete marker flag."""

    def __init__(self, *versions: tuple[str, str, bool]) -> None:
        self.stored = list(versions)

    async def request(self, method: str, *_: Any, **options: Any) -> Any:
        if method == "POST":
            gone = re.findall("<VersionId>(.+?)<", options["body"].decode())
            self.stored = [each for each in self.stored if each[1] not in gone]
            return SimpleNamespace(body=b"<DeleteResult/>")
        query = dict(options["query"])
        return SimpleNamespace(body=self._page(query, int(query["max-keys"])).encode())

    def _page(self, query: dict[str, str], limit: int) -> str:
        key, version = query.get("key-marker", ""), query.get("version-id-marker", "")
        left = [
            each
            for each in self.stored
            if each[0] > key or (version and each[0] == key and each[1] > version)
        ]
        listed, latest = "", {each[0]: each[1] for each in reversed(self.stored)}
        for name, number, is_marker in left[:limit]:
            kind = "DeleteMarker" if is_marker else "Version"
            is_latest = str(latest[name] == number).lower()
            listed += (
                f"<{kind}><Key>{name}</Key><VersionId>{number}</VersionId><Size>1</Size>"
                f"<IsLatest>{is_latest}</IsLatest><LastModified>2026-01-01T00:00:00.000Z"
                f"</LastModified></{kind}>"
            )
        if left[limit:]:
            name, number, _ = left[limit - 1]
            listed += f"<NextKeyMarker>{name}</NextKeyMarker>"
            listed += f"<NextVersionIdMarker>{number}</NextVersionIdMarker>"
        return f"<ListVersionsResult>{listed}</ListVersionsResult>"


def test_whole_folder_is_restored_across_page_boundaries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk, "DELETES_PER_STEP", 4)
    store = Versions(
        *(("f/a", "1", False), ("f/b", "2", True), ("f/b", "3", False)),
        *(("f/c", "4", True), ("f/c", "5", False), ("f/d", "6", True), ("f/d", "7", False)),
    )

    async def restore() -> None:
        job = BulkJob("restore", "b", folders=("f/",))
        done = await run_bulk_job_step(store, job, "")
        while done.next_cursor:
            done = await run_bulk_job_step(store, job, done.next_cursor)

    asyncio.run(restore())
    assert [each[1] for each in store.stored] == ["1", "3", "5", "7"]


def test_an_emptied_bucket_has_no_unfinished_uploads() -> None:
    class Uploads(StoreClient):
        def __init__(self) -> None:
            self.left = list(range(5))

        async def request(self, method: str, *_: Any, **options: Any) -> Any:
            if method == "DELETE":
                self.left.pop(0)
            if "uploads" not in dict(options.get("query", ())):
                return SimpleNamespace(body=b"<ListVersionsResult/>")
            listed = "".join(
                f"<Upload><Key>k</Key><UploadId>{each}</UploadId></Upload>"
                for each in self.left[:2]
            )
            body = f"<ListMultipartUploadsResult>{listed}</ListMultipartUploadsResult>"
            return SimpleNamespace(body=body.encode())

    store = Uploads()
    asyncio.run(run_bulk_job_step(store, BulkJob("empty", "b", folders=("",)), "0//"))
    assert not store.left
