"""The previews of objects."""

import asyncio
from types import SimpleNamespace
from typing import Any

import httpx
import pytest

from ops.console.app import Console
from ops.console.pages.login import SESSION_COOKIE
from ops.console.responses import VersionPage
from ops.console.session import Session, SessionCookies
from ops.console.store import StoreClient, StoreEndpoints
from ops.console.views.previews import TEXT_SIZE_BYTES_MAX, choose_preview
from tests.support.doubles.metadata_doubles import SeededRandomness, TestClock


@pytest.mark.parametrize("size_bytes", [TEXT_SIZE_BYTES_MAX, TEXT_SIZE_BYTES_MAX + 1])
def test_truncated_preview_shows_a_notice(size_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    headers = {
        "content-length": str(size_bytes),
        "content-type": "text/plain",
        "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT",
    }

    async def request(*_: Any, **options: Any) -> Any:
        return SimpleNamespace(headers=headers, body=b"x" * TEXT_SIZE_BYTES_MAX)

    async def resolved(found: Any) -> Any:
        return found

    monkeypatch.setattr(StoreClient, "request", request)
    monkeypatch.setattr(StoreClient, "get_tags", lambda *_: resolved(()))
    monkeypatch.setattr(StoreClient, "list_versions", lambda *_: resolved(VersionPage((), "")))
    monkeypatch.setattr(StoreClient, "get_setting", lambda *_: resolved(""))

    async def fetch_page() -> str:
        clock = TestClock()
        sessions = SessionCookies(bytes(32), clock, SeededRandomness(0))
        app = Console(StoreEndpoints("http://h", "", "us-east-1"), sessions, clock).create_app()
        cookies = {SESSION_COOKIE: sessions.begin(Session("AKIA", "secret", 0, is_root=True))}
        transport = httpx.ASGITransport(app)
        async with httpx.AsyncClient(
            transport=transport, base_url="http://console", cookies=cookies
        ) as client:
            return (await client.get("/object?bucket=b&key=a.log")).text

    page = asyncio.run(fetch_page())
    assert "xxx</pre>" in page
    assert ("only the beginning" in page) == (size_bytes > TEXT_SIZE_BYTES_MAX)


def test_a_wav_file_with_a_generic_type_is_played():
    assert choose_preview("a.wav", "binary/octet-stream") == ("audio", "audio/wav")
