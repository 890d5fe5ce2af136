"""Moving objects to another bucket in the console."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from ops.console.copies import ObjectRef, copy_object, move_object
from ops.console.store import ConsoleError, StoreClient

SOURCE, TARGET = ObjectRef("a", "k"), ObjectRef("b", "k")


class MultipartSource(StoreClient):
    """A store whose source is replaced while it is copied in parts."""

    def __init__(self) -> None:
        self.methods: list[str] = []

    async def request(self, method: str, *args: Any, **options: Any) -> Any:
        self.methods.append(method)
        if "x-amz-copy-source-if-match" in (options.get("headers") or {}):
            raise ConsoleError(412, "PreconditionFailed", "")
        described = {"etag": '"1"', "content-length": str(1 << 30), "last-modified": "now"}
        body = (
            b"<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>"
        )
        return SimpleNamespace(headers=described, body=body)

    async def get_tags(self, *_: str) -> tuple[()]:
        return ()


class Objects(StoreClient):
    """A store that maps objects to ETags. `later` overwrites the source during a copy."""

    def __init__(self, later: str = "") -> None:
        self.stored = {SOURCE[:2]: '"1"'}
        self.later = later

    async def request(self, method: str, *args: Any, **options: Any) -> Any:
        place, headers = args[:2], options.get("headers") or {}
        tag = self.stored.get(place, "")
        if headers.get("if-match", tag) != tag:
            raise ConsoleError(412, "PreconditionFailed", "")
        if method == "DELETE":
            del self.stored[place]
        elif method == "PUT":
            self.stored[place] = self.stored[SOURCE[:2]]
            self.stored[SOURCE[:2]] = self.later or self.stored[SOURCE[:2]]
        described = {"etag": tag, "content-length": "1", "last-modified": "now"}
        return SimpleNamespace(headers=described, body=b"<CopyObjectResult/>")


def test_move_deletes_the_source() -> None:
    store = Objects()
    asyncio.run(move_object(store, SOURCE, TARGET))
    assert store.stored == {TARGET[:2]: '"1"'}


def test_source_overwritten_during_a_move_is_kept() -> None:
    store = Objects(later='"2"')
    with pytest.raises(ConsoleError, match="the new one remains"):
        asyncio.run(move_object(store, SOURCE, TARGET))
    assert store.stored == {SOURCE[:2]: '"2"', TARGET[:2]: '"1"'}


def test_multipart_copy_is_aborted_if_the_source_is_replaced() -> None:
    store = MultipartSource()
    with pytest.raises(ConsoleError, match="Try again"):
        asyncio.run(copy_object(store, SOURCE, TARGET))
    assert store.methods[-1] == "DELETE", "the upload is aborted"
