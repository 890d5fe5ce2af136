"""File names of downloads and archive entries, previews, and deletion of objects."""

import asyncio
from types import SimpleNamespace
from typing import Any
from urllib.parse import unquote, urlencode

import pytest
from fastapi import Request

from ops.console.archive import safe_zip_entry_name
from ops.console.copies import ObjectRef
from ops.console.pages import browse as pages
from ops.console.pages.objects import delete_prompt
from ops.console.store import ConsoleError, StoreClient
from ops.console.views.previews import Preview, choose_preview, decode_text


@pytest.mark.parametrize(
    ("key", "name"),
    [
        ("a/b.txt", "a/b.txt"),
        ("/etc/passwd", "etc/passwd"),
        ("../../up", ".._/.._/up"),
        ("a\\..\\b", "a_.._b"),
        ("C:/x", "C_/x"),
        ("folder/", "folder/"),
        ("//", "_"),
    ],
)
def test_archive_entry_names_cannot_escape_the_target_directory(key: str, name: str) -> None:
    assert safe_zip_entry_name(key) == name


def test_download_is_named_after_its_folder() -> None:
    class Listed(StoreClient):
        def __init__(self) -> None:
            pass

        async def list_folder(self, *_: Any, **__: Any) -> Any:
            return None

    async def receive() -> dict[str, Any]:
        form = {"bucket": "b", "prefix": "2026/Фото 1/", "folder": "2026/Фото 1/a/"}
        return {"type": "http.request", "body": urlencode(form).encode()}

    request = Request({"type": "http", "method": "POST", "headers": []}, receive)
    disposition = asyncio.run(pages._download_zip(request, Listed())).headers["content-disposition"]
    assert disposition.endswith("; filename*=UTF-8''%D0%A4%D0%BE%D1%82%D0%BE%201.zip")


@pytest.mark.parametrize(
    ("key", "content_type", "preview"),
    [
        ("a", "image/png", Preview("image", "image/png")),
        ("a.html", "text/html; charset=utf-8", Preview("text", "text/html")),
        ("a.PDF", "binary/octet-stream", Preview("pdf", "application/pdf")),
        ("film.mp4", "", Preview("video", "video/mp4")),
        ("a", "audio/mpeg", Preview("audio", "audio/mpeg")),
        ("a.log", "", Preview("text", "text/plain")),
        ("a.png", "application/x-thing", Preview("")),
        ("a", "", Preview("")),
    ],
)
def test_preview_kind_follows_content_type_or_extension(
    key: str, content_type: str, preview: Preview
) -> None:
    assert choose_preview(key, content_type) == preview


@pytest.mark.parametrize(
    ("version", "headers", "expected"),
    [
        ("", {"x-amz-version-id": "f00"}, "can be restored"),
        ("", {"x-amz-version-id": "null"}, "Delete a/b?"),
        ("", {}, "Permanently delete"),
        ("f00", {"x-amz-version-id": "f00"}, "Permanently delete this version of a/b"),
    ],
)
def test_delete_prompt_names_the_object_and_whether_it_can_be_restored(
    version: str, headers: dict[str, str], expected: str
) -> None:
    prompt = delete_prompt(ObjectRef("bucket", "a/b", version), headers, 0)
    assert "a/b" in prompt
    assert expected in prompt
    assert ("restored" in prompt) == ("restored" in expected)
    for keep_seconds in (None, 86_400):
        prompt = delete_prompt(ObjectRef("bucket", "a/b", version), headers, keep_seconds)
        assert "Permanently" not in prompt
        assert ("history" in prompt) != ("restored" in expected)


def test_text_truncated_within_a_character_is_decoded() -> None:
    assert decode_text("añ€".encode()[:-1]) == "añ"
    assert decode_text("é".encode("latin-1") + b"t") == "ét"
    assert decode_text(b"\x00\x01") is None
    assert decode_text(b"\x80\x01\x02") is None


@pytest.mark.parametrize(("stored", "is_deleted"), [('"1"', True), ('"2"', False)])
def test_object_is_deleted_only_if_its_etag_is_unchanged(stored: str, is_deleted: bool) -> None:
    class Replaced(StoreClient):
        def __init__(self) -> None:
            self.stored = stored

        async def request(self, method: str, *_: Any, **options: Any) -> Any:
            if "headers" not in options:
                raise ConsoleError(400, "InvalidRequest", "the bucket has no change feed")
            if options["headers"] != {"if-match": self.stored}:
                raise ConsoleError(412, "PreconditionFailed", "")
            self.stored = ""
            return SimpleNamespace(headers={"x-amz-delete-marker": "true"})

    async def receive() -> dict[str, Any]:
        form = {"bucket": "b", "key": "k", "version": "", "etag": "1"}
        return {"type": "http.request", "body": urlencode(form).encode()}

    scope = {"type": "http", "method": "POST", "headers": [], "path_params": {"action": "delete"}}
    store = Replaced()
    if is_deleted:
        response = asyncio.run(pages._run_bulk_action(Request(scope, receive), store))
        assert "Deleted k." in unquote(response.headers["set-cookie"])
    else:
        with pytest.raises(ConsoleError, match="k was replaced"):
            asyncio.run(pages._run_bulk_action(Request(scope, receive), store))
    assert bool(store.stored) != is_deleted
