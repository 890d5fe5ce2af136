"""Concurrent edits of a policy in the console."""

import json
import re
from collections.abc import Callable
from typing import Any
from urllib.parse import urlencode

import pytest
from fastapi import Request
from fastapi.responses import HTMLResponse

from ops.console.app import Console
from ops.console.pages import identity, principals
from ops.console.session import SessionCookies
from ops.console.store import StoreEndpoints
from tests.support.doubles.console_app import app_rendering_with
from tests.support.doubles.console_iam import Iam, create_iam
from tests.support.doubles.metadata_doubles import SeededRandomness, TestClock


def policy(name: str) -> str:
    statement = {"Sid": name, "Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def trust(name: str) -> str:
    who = {"Sid": name, "Effect": "Allow", "Principal": "*", "Action": "sts:AssumeRole"}
    return json.dumps({"Version": "2012-10-17", "Statement": [who]})


class Listing(Iam):
    """An IAM store that has no buckets."""

    is_root = True
    access_key = "AKIA"

    async def list_buckets(self, **_: Any) -> tuple[tuple[()], str]:
        return (), ""


class Browser:
    """A fake browser that keeps the last page that the console rendered."""

    def __init__(self, store: Listing) -> None:
        clock = TestClock()
        sessions = SessionCookies(bytes(32), clock, SeededRandomness(0))
        self._templates = Console(
            StoreEndpoints("http://h", "", "us-east-1"), sessions, clock
        )._templates
        self._store = store
        self._routes = principals.routes | identity.routes
        self.page = ""

    def _show(
        self, request: Request, template: str, status: int = 200, **context: Any
    ) -> HTMLResponse:
        common = {"session": None, "note": "", "current_path": "/identity", "back": "/"}
        self.page = self._templates.get_template(f"{template}.html").render(common | context)
        return HTMLResponse(status_code=status)

    async def request(self, method: str, path: str, **form: str) -> int:
        text = urlencode(form).encode()

        async def receive() -> dict[str, Any]:
            return {"type": "http.request", "body": text}

        scope: dict[str, Any] = {
            "type": "http",
            "method": method,
            "headers": [],
            "query_string": text,
        }
        scope |= {"path": path, "app": app_rendering_with(self._show)}
        response = await self._routes[method, path](Request(scope, receive), self._store)  # type: ignore[arg-type]
        return response.status_code

    def seen(self, about: dict[str, str]) -> str:
        """Return the fingerprint in the form that edits the given document."""
        forms = re.findall("<form.*?</form>", self.page, re.DOTALL)
        fields = ['name="text"', *(f'name="{name}" value="{of}"' for name, of in about.items())]
        (form,) = (each for each in forms if all(field in each for field in fields))
        (mark,) = re.findall('name="seen" value="([^"]+)"', form)
        return str(mark)


@pytest.mark.parametrize(
    ("page", "action", "about", "written"),
    [
        ("/identity/user", "/identity/document", {"kind": "user", "name": "u", "policy": "p"}, policy),
        ("/identity/role", "/identity/document", {"kind": "role", "name": "r", "policy": ""}, trust),
        ("/identity/policy", "/identity/policy", {"arn": "arn:aws:iam::000000000000:policy/m"}, policy),
    ],
)  # fmt: skip
async def test_saving_a_policy_does_not_overwrite_a_concurrent_change(
    page: str, action: str, about: dict[str, str], written: Callable[[str], str]
) -> None:
    iam = await create_iam()
    store = Listing(iam.rig)
    await store.iam("CreateUser", UserName="u")
    await store.iam("PutUserPolicy", UserName="u", PolicyName="p", PolicyDocument=policy("a"))
    await store.iam("CreateRole", RoleName="r", AssumeRolePolicyDocument=trust("a"))
    await store.iam("CreatePolicy", PolicyName="m", PolicyDocument=policy("a"))
    browser = Browser(store)
    assert await browser.request("GET", page, **about) == 200
    seen = browser.seen(about)
    assert await browser.request("POST", action, **about, text=written("theirs"), seen=seen) == 303
    mine = {**about, "text": written("mine")}
    assert await browser.request("POST", action, **mine, seen=seen) == 409
    assert ("Someone else changed this" in browser.page, "mine" in browser.page) == (True, True)
    assert await browser.request("POST", action, **mine, seen=browser.seen(about)) == 303


async def test_typed_text_is_kept_if_the_policy_was_deleted_concurrently() -> None:
    iam = await create_iam()
    store = Listing(iam.rig)
    await store.iam("CreateUser", UserName="u")
    browser = Browser(store)
    about = {"kind": "user", "name": "u", "policy": "p"}
    typed = {**about, "text": policy("mine")}
    assert await browser.request("POST", "/identity/document", **typed, seen="of-former") == 409
    assert "mine" in browser.page
    seen = browser.seen(about)
    assert await browser.request("POST", "/identity/document", **typed, seen=seen) == 303
