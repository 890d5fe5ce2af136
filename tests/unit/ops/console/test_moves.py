"""Objects that the console moves to another bucket."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from ops.console.copies import ObjectRef, copy_object, move_object
from ops.console.store import ConsoleError, StoreClient

SOURCE, TARGET = ObjectRef("a", "k"), ObjectRef("b", "k")


class Large(StoreClient):
    """A store whose source is replaced while it is copied in parts."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def request(self, method: str, *about: Any, **told: Any) -> Any:
        self.asked.append(method)
        if "x-amz-copy-source-if-match" in (told.get("headers") or {}):
            raise ConsoleError(412, "PreconditionFailed", "")
        described = {"etag": '"1"', "content-length": str(1 << 30), "last-modified": "now"}
        body = (
            b"<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>"
        )
        return SimpleNamespace(headers=described, body=body)

    async def get_tags(self, *_: str) -> tuple[()]:
        return ()


class Objects(StoreClient):
    """A store with the entity tags of its objects. `later` is stored at the source during a copy."""

    def __init__(self, later: str = "") -> None:
        self.stored = {SOURCE[:2]: '"1"'}
        self.later = later

    async def request(self, method: str, *about: Any, **told: Any) -> Any:
        place, headers = about[:2], told.get("headers") or {}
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


def test_a_moved_object_is_in_one_place() -> None:
    store = Objects()
    asyncio.run(move_object(store, SOURCE, TARGET))
    assert store.stored == {TARGET[:2]: '"1"'}


def test_what_is_stored_during_a_move_stays() -> None:
    store = Objects(later='"2"')
    with pytest.raises(ConsoleError, match="the new one remains"):
        asyncio.run(move_object(store, SOURCE, TARGET))
    assert store.stored == {SOURCE[:2]: '"2"', TARGET[:2]: '"1"'}


def test_a_large_file_that_is_replaced_meanwhile_is_not_told_as_taken() -> None:
    store = Large()
    with pytest.raises(ConsoleError, match="Try again"):
        asyncio.run(copy_object(store, SOURCE, TARGET))
    assert store.asked[-1] == "DELETE", "of the upload"
