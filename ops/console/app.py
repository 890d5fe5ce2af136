"""The console's FastAPI application: session checks, security headers and template rendering."""

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlencode

from fastapi import FastAPI, Request, Response
from fastapi.responses import HTMLResponse, PlainTextResponse, RedirectResponse
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from starlette.requests import ClientDisconnect

from ops.config.sign_in_settings import RETURN_PATH
from ops.console.forms import (
    NOTE_COOKIE,
    form_of,
    is_own,
    is_scripted,
    mark_of,
    one,
    own_page,
    page_before,
    page_of,
    with_note,
)
from ops.console.handlers import Handler, Routes
from ops.console.pages.browse import BrowsePages
from ops.console.pages.buckets import BucketPages
from ops.console.pages.drives import DrivePages
from ops.console.pages.identity import IdentityPages
from ops.console.pages.live import LivePages
from ops.console.pages.login import COOKIE, LoginPages
from ops.console.pages.objects import ObjectPages
from ops.console.pages.principals import HolderPages
from ops.console.pages.roles import RolePages
from ops.console.pages.settings import SettingPages
from ops.console.pages.status import StorePages
from ops.console.pages.uploads import UploadPages
from ops.console.session import Sessions
from ops.console.sign_in import SignIn
from ops.console.static_files import ConsoleFiles
from ops.console.store import CredentialsOver, Place, Refused, Store
from ops.text.language import (
    LANGUAGE_COOKIE,
    languages,
    number_text,
    say,
    speak,
    spoken,
    texts_for_scripts,
)
from ops.text.units import size_text
from placement.runtime.clock import Clock

LANGUAGE_SECONDS: Final = 365 * 86_400
_HERE: Final = Path(__file__).parent
_HEADERS: Final = {
    "content-security-policy": "default-src 'none'; style-src 'self'; script-src 'self';"
    " img-src 'self'; connect-src 'self'; form-action 'self'; frame-ancestors 'none';"
    " base-uri 'none'",
    "x-content-type-options": "nosniff",
    # A stricter policy stops browsers from sending Origin with forms.
    "referrer-policy": "same-origin",
    "cache-control": "no-store",
}


class Console:
    """Builds the console's web application from its pages, templates and sessions."""

    def __init__(
        self,
        place: Place,
        sessions: Sessions,
        clock: Clock,
        sign_in: SignIn | None = None,
    ) -> None:
        self._place = place
        self._sessions = sessions
        self._clock = clock
        self._login = LoginPages(self._page, place, sessions, clock, sign_in)
        self._files = ConsoleFiles()
        self._templates = Environment(
            loader=FileSystemLoader(_HERE / "templates"),
            autoescape=True,
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._templates.filters |= {"size": size_text, "number": number_text, "mark": mark_of}
        self._templates.globals |= {
            "say": say,
            "spoken": spoken,
            "languages": languages,
            "texts_for_scripts": texts_for_scripts,
            "static": self._files.address,
            "today": self._today,
        }
        self._templates.tests["refused"] = lambda part: isinstance(part, Refused)

    def _today(self) -> str:
        """Return today's date in UTC, which is the earliest expiration date that forms accept."""
        return datetime.fromtimestamp(self._clock.now_ns() / 1e9, UTC).date().isoformat()

    def app(self) -> FastAPI:
        app = FastAPI(openapi_url=None, redirect_slashes=False)
        app.mount("/static", self._files)
        app.middleware("http")(self._guard)
        for status in (404, 405):
            app.add_exception_handler(status, self._no_page)
        app.add_api_route("/health/live", _live, methods=["GET"])
        app.add_api_route("/language", _choose_language, methods=["POST"])
        self._login.add_to(app)
        for method, path, page in self._routes():
            app.add_api_route(path, self._signed_in(page), methods=[method])
        return app

    def _routes(self) -> Routes:
        return (
            *BucketPages(self._page, self._clock).routes(),
            *BrowsePages(self._page, self._clock).routes(),
            *ObjectPages(self._page, self._clock).routes(),
            *UploadPages().routes(),
            *SettingPages(self._page).routes(),
            *IdentityPages(self._page).routes(),
            *HolderPages(self._page, self._clock).routes(),
            *RolePages(self._page).routes(),
            *LivePages(self._page).routes(),
            *StorePages(self._page).routes(),
            *DrivePages(self._page).routes(),
        )

    async def _guard(
        self, request: Request, answer: Callable[[Request], Awaitable[Response]]
    ) -> Response:
        """Select the request's language, reject cross-site writes, and add the security headers."""
        accepted = request.headers.get("accept-language", "")
        speak(request.cookies.get(LANGUAGE_COOKIE, ""), accepted)
        if request.method not in ("GET", "HEAD") and not is_own(request):
            response: Response = HTMLResponse(say("error_page.cross_site"), 403)
        else:
            response = await answer(request)
        for name, value in _HEADERS.items():
            response.headers.setdefault(name, value)
        return response

    def _signed_in(self, page: Handler) -> Callable[[Request], Awaitable[Response]]:
        async def answered(request: Request) -> Response:
            cookie = request.cookies.get(COOKIE, "")
            session = self._sessions.find(cookie)
            if session is None:
                return _to_login(request, say("login.expired") if cookie else "")
            if session.operates is None and request.method == "GET":
                renewed = await self._login.renewed(request, session)
                if renewed is not None:
                    return renewed
            store = Store(self._place, session, self._clock, request.url.hostname or "")
            try:
                return await page(request, store)
            except Refused as refused:
                if is_scripted(request):
                    return PlainTextResponse(str(refused), refused.status)
                return self._page(request, "refused", refused.status, refused=refused)
            except CredentialsOver:
                return _to_login(request, say("login.credentials_invalid"))
            except ClientDisconnect:
                return Response(status_code=400)  # The client is no longer there to read it.
            finally:
                store.close()

        return answered

    def _page(
        self, request: Request, template: str, status: int = 200, **told: Any
    ) -> HTMLResponse:
        note, at = unquote(request.cookies.get(NOTE_COOKIE, "")), request.url.path
        about = {
            "session": self._sessions.find(request.cookies.get(COOKIE, "")),
            "note": note,
            "at": at,
            "back": "/" if at == RETURN_PATH else page_of(request),
            "before": page_before(request),
            "of_form": request.method == "POST",
        }
        text = self._templates.get_template(f"{template}.html").render({**about, **told})
        page = HTMLResponse(text, status)
        if note:
            page.delete_cookie(NOTE_COOKIE)
        return page

    async def _no_page(self, request: Request, error: Exception) -> Response:
        refused = Refused(getattr(error, "status_code", 404), "", say("error_page.not_found"))
        return self._page(request, "refused", refused.status, refused=refused)


def _to_login(request: Request, note: str) -> Response:
    """Redirect to the login page, which returns to the current page after sign-in.

    Requests from scripts get a 401 response instead.
    """
    if is_scripted(request):
        return PlainTextResponse(note or say("login.again"), 401)
    response = RedirectResponse(f"/login?{urlencode({'back': page_of(request)})}", 303)
    response.delete_cookie(COOKIE)
    return with_note(response, note) if note else response


async def _choose_language(request: Request) -> Response:
    """Save the selected language in a cookie, and redirect back to the page."""
    form = await form_of(request)
    response = RedirectResponse(own_page(one(form, "back")), 303)
    response.set_cookie(
        LANGUAGE_COOKIE,
        one(form, "language") if one(form, "language") in languages() else "",
        max_age=LANGUAGE_SECONDS,
        httponly=True,
        samesite="lax",  # The cookie must also be sent on return from an identity provider.
    )
    return response


async def _live() -> Response:
    """Respond to a liveness probe of the console process. The store's health is not checked."""
    return PlainTextResponse("ok\n")
