"""Reads forms, and judges where a request of a browser comes from."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from hashlib import sha256
from typing import Any, Final
from urllib.parse import parse_qsl, quote, urlencode

from fastapi import Request, Response
from fastapi.responses import RedirectResponse
from starlette.datastructures import URL
from starlette.routing import Route

from ops.console.store import Refused
from ops.text.language import say

NOTE_COOKIE: Final = "ostraka-console-note"
"""What the next page says, once. In an address it would be anybody's to write."""
FORM_SIZE_BYTES_MAX: Final = 1 << 20
NOTE_LENGTH_MAX: Final = 600

Form = dict[str, list[str]]


async def form_of(request: Request) -> Form:
    """The fields of a form, each with all its values. Raises Refused."""
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > FORM_SIZE_BYTES_MAX:
            raise Refused(413, "", say("error_page.too_large"))
    form: Form = {}
    for name, value in parse_qsl(body.decode(errors="replace"), keep_blank_values=True):
        form.setdefault(name, []).append(value)
    return form


def one(form: Form, name: str) -> str:
    """The field's first value, or ""."""
    return form.get(name, [""])[0]


def mark_of(text: str) -> str:
    """Another one for each text: forms have in `seen` that of what their page showed."""
    return sha256(text.encode()).hexdigest()[:16]


async def demand_seen(form: Form, now: Callable[[], Awaitable[str]]) -> None:
    """Raises Refused where a form would replace what somebody has changed since its page was opened."""
    if "seen" in form and one(form, "seen") != mark_of(await now()):
        raise Refused(409, "", say("setting.conflict"))


def to(page: str, note: str, **asked: str) -> Response:
    """Leads to a page, which shows the note."""
    response = RedirectResponse(f"{page}?{urlencode(asked)}" if asked else page, 303)
    return with_note(response, note)


def with_note(response: Response, note: str) -> Response:
    """The response; the next page shows the note."""
    if len(note) > NOTE_LENGTH_MAX:  # browsers drop cookies that are too long
        note = note[:NOTE_LENGTH_MAX] + "…"
    response.set_cookie(NOTE_COOKIE, quote(note), max_age=60, httponly=True, samesite="strict")
    return response


async def parts(*asked: Awaitable[Any]) -> list[Any]:
    """What a page is made of; in place of a part that is refused, its Refused. That is raised when all
    are, or when the store cannot answer."""
    found = await asyncio.gather(*asked, return_exceptions=True)
    refusals = [part for part in found if isinstance(part, BaseException)]
    for error in refusals:
        if not isinstance(error, Refused) or error.status >= 500 or len(refusals) == len(found):
            raise error
    return found


def page_of(request: Request) -> str:
    """The address that shows this page again. For one that a form made, that of the form."""
    return _path_of(request.url) if request.method == "GET" else page_before(request)


def page_before(request: Request) -> str:
    """The address of our page that led here; "/" for none."""
    form = URL(request.headers.get("referer", ""))
    for route in request.app.routes:  # a page that a form made has no address of its own
        if isinstance(route, Route) and route.path == form.path and "GET" in (route.methods or ()):
            return _path_of(form)
    return "/"


def _path_of(address: URL) -> str:
    return address.path + (f"?{address.query}" if address.query else "")


def own_page(wanted: str) -> str:
    """A page of ours to lead to: two slashes at the beginning would lead to another site, also with blanks
    between them, which browsers pass over."""
    return "/" + re.sub(r"[\0-\x20]", "", wanted).lstrip("/\\")


def is_own(request: Request) -> bool:
    """Whether a request that changes something was made by a page of ours."""
    site = request.headers.get("sec-fetch-site")
    if site is not None:
        return site == "same-origin"
    origin, host = request.headers.get("origin"), request.headers.get("host", "")
    # No page can make a browser send the header of proxies to another site.
    hosts = host, request.headers.get("x-forwarded-host", host)
    return origin is None or origin.partition("://")[2] in hosts


def is_encrypted(request: Request) -> bool:
    """Whether the browser speaks TLS, to us or to a proxy in front."""
    told = request.headers.get("x-forwarded-proto", "").partition(",")[0]
    return "https" in (request.url.scheme, told.strip())


def is_scripted(request: Request) -> bool:
    """Whether a script of ours asks, which shows texts and no pages."""
    return request.method in ("PUT", "DELETE") or "json" in request.headers.get("accept", "")
