"""Confirmations and concurrent edits on the bucket settings page."""

import asyncio
from typing import Any
from urllib.parse import urlencode

import pytest
from fastapi import Request, Response

from ops.console.app import Console
from ops.console.pages import settings as pages
from ops.console.session import SessionCookies
from ops.console.store import StoreClient, StoreEndpoints
from tests.support.doubles.console_app import app_rendering_with
from tests.support.doubles.metadata_doubles import SeededRandomness, TestClock

TAG = "<Tagging><TagSet><Tag><Key>{}</Key><Value></Value></Tag></TagSet></Tagging>"


class Bucket(StoreClient):
    """A store that holds the settings documents of one bucket."""

    def __init__(self) -> None:
        self.texts = {"tagging": TAG.format("first")}

    @property
    def is_operator(self) -> bool:
        return False

    @property
    def is_root(self) -> bool:
        return True

    async def get_versioning(self, bucket: str) -> str:
        return "Enabled"

    async def get_setting(self, bucket: str, name: str) -> str:
        return self.texts.get(name, "")

    async def set_setting(self, bucket: str, name: str, text: str, headers: Any = None) -> None:
        self.texts[name] = text


LOCKED = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"


@pytest.mark.parametrize("lock", ["", LOCKED])
def test_enabling_object_lock_requires_confirmation(lock: str) -> None:
    clock = TestClock()
    sessions = SessionCookies(bytes(32), clock, SeededRandomness(0))
    templates = Console(StoreEndpoints("http://h", "", "us-east-1"), sessions, clock)._templates
    common = {"session": None, "note": "", "current_path": "/settings", "back": "/"}
    store = Bucket()
    store.texts["object-lock"] = lock
    page = ""

    def show(_: Request, template: str, status: int = 200, **context: Any) -> Response:
        nonlocal page
        page = templates.get_template(f"{template}.html").render(common | context)
        return Response(status_code=status)

    scope = {
        "type": "http",
        "app": app_rendering_with(show),
        "method": "GET",
        "headers": [],
        "query_string": b"bucket=b&edit=object-lock",
    }
    asyncio.run(pages._show_settings(Request(scope), store))
    assert ("Enable object lock for b?" in page) == (not lock)


async def test_saving_a_setting_does_not_overwrite_a_concurrent_change() -> None:
    settings: dict[str, Any] = {}

    def show(_: Request, __: str, status: int = 200, **context: Any) -> Response:
        settings.update(context["settings"])
        return Response(status_code=status)

    store = Bucket()

    async def request(method: str, **form: str) -> int:
        async def receive() -> dict[str, Any]:
            return {"type": "http.request", "body": urlencode(form).encode()}

        scope = {
            "type": "http",
            "app": app_rendering_with(show),
            "method": method,
            "headers": [],
            "query_string": b"bucket=b&edit=tagging",
        }
        status: int = (
            await pages.routes[method, "/settings"](Request(scope, receive), store)
        ).status_code
        return status

    await request("GET")
    seen = settings["tagging"].seen
    store.texts["tagging"] = TAG.format("of-somebody-else")
    mine = {"bucket": "b", "name": "tagging", "text": TAG.format("mine")}
    assert await request("POST", **mine, seen=seen) == 409
    assert "of-somebody-else" in store.texts["tagging"]
    assert ("mine" in settings["tagging"].text, settings["tagging"].error[:7]) == (
        True,
        "Someone",
    )
    assert await request("POST", **mine, seen=settings["tagging"].seen) == 303
    assert "mine" in store.texts["tagging"]
