"""Changing tags, retention and legal hold on an object's page."""

import asyncio
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlencode

import pytest
from fastapi import Request

from ops.console.forms import fingerprint
from ops.console.pages import objects as pages
from ops.console.pages.objects import object_fingerprint, object_lock_form_values
from ops.console.store import ConsoleError, StoreClient


class Locked(StoreClient):
    """A store that records each document put, and whether it bypasses governance retention."""

    def __init__(self) -> None:
        self.changes: list[tuple[str, str, bool]] = []

    async def request(self, method: str, *args: Any, **options: Any) -> Any:
        ((name, _),), body = args[2], args[3].decode().partition('/">')[2]
        self.changes.append((name, body, "x-amz-bypass-governance-retention" in options["headers"]))
        return SimpleNamespace(headers={}, body=b"")


GOVERNANCE_HEADERS = {
    "x-amz-object-lock-mode": "GOVERNANCE",
    "x-amz-object-lock-retain-until-date": "2026-01-31T08:00:00Z",
}
HELD = ("legal-hold", "<Status>ON</Status></LegalHold>", False)
ENDED = ("retention", "</Retention>", True)
LOCKED = (
    "<Mode>COMPLIANCE</Mode><RetainUntilDate>2026-02-01T23:59:59Z</RetainUntilDate></Retention>"
)


@pytest.mark.parametrize(
    ("current", "typed", "changes"),
    [
        (GOVERNANCE_HEADERS, {}, []),
        (GOVERNANCE_HEADERS, {"hold": "on"}, [HELD]),
        (GOVERNANCE_HEADERS, {"mode": "", "until": ""}, [ENDED]),
        ({}, {"mode": "COMPLIANCE", "until": "2026-02-01"}, [("retention", LOCKED, False)]),
    ],
)
def test_only_edited_lock_fields_are_sent(
    current: dict[str, str], typed: dict[str, str], changes: list[tuple[str, str, bool]]
) -> None:
    lock = object_lock_form_values(current)
    form = {"bucket": "b", "key": "k", **{f"was_{name}": lock[name] for name in lock}, **lock}

    async def receive() -> dict[str, Any]:
        return {"type": "http.request", "body": urlencode(form | typed).encode()}

    page: Any = pages.routes["POST", "/object/lock"]
    store = Locked()
    asyncio.run(page(Request({"type": "http", "method": "POST", "headers": []}, receive), store))
    assert store.changes == changes


@pytest.mark.parametrize(
    ("path", "more"), [("/object/lock", object_lock_form_values({})), ("/object/tags", ())]
)
def test_object_replaced_since_the_page_was_opened_is_not_changed(
    path: str, more: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Replaced(Locked):
        version = ""

        async def head_object(self, *_: str) -> dict[str, str]:
            return {"x-amz-version-id": self.version}

        async def get_tags(self, *_: str) -> tuple[()]:
            return ()

    async def corrected(*args: Any) -> None:
        raise args[-1]

    seen = fingerprint(object_fingerprint({"x-amz-version-id": "1"}, more))
    form = {"bucket": "b", "key": "k", "hold": "on", "name": "a", "value": "b", "seen": seen}

    async def receive() -> dict[str, Any]:
        return {"type": "http.request", "body": urlencode(form).encode()}

    monkeypatch.setattr(pages, "_render_with_error", corrected)
    page: Any = pages.routes["POST", path]
    request = Request({"type": "http", "method": "POST", "headers": []}, receive)
    store = Replaced()
    store.version = "2"
    with pytest.raises(ConsoleError, match="Someone else changed this"):
        asyncio.run(page(request, store))
    assert not store.changes
    store.version = "1"
    asyncio.run(page(Request(request.scope, receive), store))
    assert len(store.changes) == 1
